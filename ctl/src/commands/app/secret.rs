//! `relupctl app secret`.

use crate::connection::{Session, answer, present};
use crate::error::Context as _;
use crate::files::dotenv::{self, Variable};
use crate::files::{self, reference};
use crate::output::human;
use crate::project::git::Git;
use crate::prompt::hidden::hidden_line;
use crate::view::secret::{hint, secrets_text};
use clap::Subcommand;
use relupd_core::spec::check_secret;
use relupd_core::{bail, ensure, message};
use relupd_proto::api::v1;
use relupd_release::saved::read_at_most;
use serde::Serialize;
use std::io::{self, IsTerminal as _};
use std::path::{Path, PathBuf};

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Set the value of a secret
    ///
    /// The value takes effect with the next rollout, which restarts the app. A rollback restores the previous value.
    /// The value is read from stdin, because command lines are visible to every user on the host.
    /// A terminal prompts for it. The trailing newline of a single-line value is removed.
    #[command(
        after_long_help = "Example:\n  relupctl app secret set shop DB_PASSWORD\n  relupctl secrets set shop DB_PASSWORD"
    )]
    Set {
        /// Name of the app
        app: String,
        /// Name of the secret
        name: String,
        /// Optional, and has no effect: the value is always read from stdin
        #[arg(value_name = "-")]
        from: Option<String>,
    },
    /// Set secrets from a .env file
    ///
    /// Each NAME=VALUE becomes a secret. Comments, `export`, quotes and quoted values with several lines work as usual,
    /// but nothing is expanded. A value that is only a variable, a command or a password manager's reference is refused,
    /// unless it is in single quotes. If any line is invalid, nothing is set.
    #[command(
        after_long_help = "Example:\n  relupctl app secret import shop .env.production\n  relupctl secrets import shop .env.production"
    )]
    Import {
        /// Name of the app
        app: String,
        /// File to read, or `-` for stdin
        file: PathBuf,
    },
    /// List an app's secrets, without their values
    ///
    /// Also shows which secrets the spec refers to but are not set, and which are waiting for the next rollout.
    #[command(after_long_help = "Example:\n  relupctl app secret list shop\n  relupctl secrets list shop")]
    List {
        /// Name of the app
        app: String,
    },
    /// Remove a secret that the spec no longer uses
    ///
    /// Old values are kept for as long as a rollback could need them.
    #[command(
        after_long_help = "Example:\n  relupctl app secret remove shop DB_PASSWORD\n  relupctl secrets remove shop DB_PASSWORD"
    )]
    Remove {
        /// Name of the app
        app: String,
        /// Name of the secret
        name: String,
    },
}

/// `own` are the apps of the project in this directory, with its main one first.
pub(super) async fn run(command: Command, session: &Session, own: &[String]) -> anyhow::Result<()> {
    let mut apps = session.apps();
    if let Command::Set { app, .. } | Command::Import { app, .. } = &command {
        check_app(session, app, own).await?;
    }
    match command {
        Command::Set { app, name, from } => {
            if from.is_some_and(|from| from != "-") {
                bail!(
                    "secret not set: command lines are visible to every user on this host";
                    hint: "provide the value on stdin, and rotate the secret if you just typed its real value"
                );
            }
            let value = value().await?;
            if value.ends_with(b" ") || value.ends_with(b"\t") {
                session.format.note("note: the value ends with whitespace, which is kept");
            }
            let request = v1::SetSecretRequest { app: app.clone(), name, value };
            let v1::SetSecretResponse { secret, unchanged } = answer(apps.set_secret(request).await)?;
            let set = SetSecret { secret: present(secret)?, unchanged };
            session.format.print(&set, |set| set.text(&app))?;
            session.format.note(hint(&set.secret));
        }
        Command::Import { app, file } => import(session, &app, &file).await?,
        Command::List { app } => {
            let list = answer(apps.list_secrets(v1::ListSecretsRequest { app: app.clone() }).await)?;
            session.format.print(&list.secrets, |secrets| secrets_text(&app, secrets, human::now()))?;
        }
        Command::Remove { app, name } => {
            let request = v1::RemoveSecretRequest { app: app.clone(), name: name.clone() };
            let removed = answer(apps.remove_secret(request).await)?;
            session.format.print(&removed, |_| format!("secret {name} removed from app {app}"))?;
            session.format.note("instances keep the value until the next rollout; a rollback can restore it");
        }
    }
    Ok(())
}

/// An app can get secrets before its first spec, so the cluster cannot catch a mistyped name.
async fn check_app(session: &Session, app: &str, own: &[String]) -> anyhow::Result<()> {
    let found = answer(session.apps().get_app(v1::GetAppRequest { name: app.to_owned() }).await);
    if found.as_ref().is_err_and(|error| error.has_code("not-found")) {
        match own.first() {
            Some(main) => ensure!(
                own.iter().any(|own| own == app),
                "no secret was set: app {app} does not exist, and this project's app is {main}";
                hint: "check the name; for a new app, run this in the directory of its spec"
            ),
            None => session.format.note(format!("note: app {app} does not exist yet")),
        }
    } else {
        session.format.ok_or_warn(found, &format!("cannot check that app {app} exists"));
    }
    Ok(())
}

async fn import(session: &Session, app: &str, file: &Path) -> anyhow::Result<()> {
    let text = if file == Path::new("-") { files::read_stdin()? } else { files::read_text(file)? };
    let invalid = || format!("no secret was set from {}", file.display());
    let (empty, variables): (Vec<_>, Vec<_>) =
        dotenv::parse(&text).with_context(invalid)?.into_iter().partition(|(_, one)| one.value.is_empty());
    ensure!(!variables.is_empty(), "{}: it has no values", invalid());
    refuse_references(app, &variables).with_context(invalid)?;
    for (name, Variable { value, line, .. }) in &variables {
        check_secret(name, value.as_bytes())
            .with_context(|| format!("line {line}: {name}"))
            .with_context(invalid)?;
    }
    let mut all = Vec::new();
    for (name, Variable { value, written, line }) in variables {
        if reference::differs_in_shell(&written) {
            session.format.note(format!(
                "note: a shell would read {name} on line {line} differently; nothing in it is expanded or run"
            ));
        }
        let request = v1::SetSecretRequest { app: app.to_owned(), name: name.clone(), value: value.into() };
        let set = answer(session.apps().set_secret(request).await);
        let v1::SetSecretResponse { secret, unchanged } =
            set.with_context(|| format!("cannot set {name}, after {} others", all.len()))?;
        all.push(SetSecret { secret: present(secret)?, unchanged });
    }
    session.format.print(&all, |all| all.iter().map(|set| set.text(app)).collect())?;
    empty.iter().for_each(|(name, _)| session.format.note(format!("skipped {name}, which is empty")));
    if file != Path::new("-") {
        Git::warn_unless_ignored(file, session.format);
    }
    Ok(())
}

/// Such files hold no secrets, so teams commit them. The app would run with a key that anybody can read.
fn refuse_references(app: &str, variables: &[(String, Variable)]) -> anyhow::Result<()> {
    let mut found = Vec::from_iter(variables.iter().filter_map(|(name, Variable { written, line, .. })| {
        Some((line, format!("line {line}: {name} is {}", reference::stands_for(written)?)))
    }));
    found.sort();
    ensure!(
        found.is_empty(),
        "{}", Vec::from_iter(found.iter().map(|(_, text)| text.as_str())).join("; ");
        hint: "pipe the real values in, as in `op inject -i FILE | relupctl app secret import {app} -`, or \
         one at a time, as in `COMMAND | relupctl app secret set {app} NAME`; if this text is the secret \
         itself, put it in single quotes"
    );
    Ok(())
}

#[derive(Serialize)]
struct SetSecret {
    #[serde(flatten)]
    secret: v1::Secret,
    unchanged: bool,
}

impl SetSecret {
    fn text(&self, app: &str) -> String {
        let how = if self.unchanged { "unchanged" } else { "set" };
        format!("secret {} {how} for app {app}\n", self.secret.name)
    }
}

async fn value() -> anyhow::Result<Vec<u8>> {
    if io::stdin().is_terminal() {
        ensure!(
            io::stderr().is_terminal(),
            "cannot prompt for the value: stderr is not a terminal";
            hint: "pipe the value into the command"
        );
        let line = hidden_line("Value (one line, hidden): ").await.context("secret not set")?;
        return line.map(Vec::from).context(message!(
            "secret not set: the value does not fit on one line"; hint: "read it from a file with `< FILE`"
        ));
    }
    let read = read_at_most(io::stdin(), files::MAX_TEXT_MIB).context("cannot read the value from stdin")?;
    Ok(piped_value(&read).to_vec())
}

/// Strips the newline that `echo` adds and an editor's byte order mark. A multi-line value is a file, such as a key,
/// whose parser may need the final newline.
fn piped_value(read: &[u8]) -> &[u8] {
    let value = read.strip_prefix("\u{feff}".as_bytes()).unwrap_or(read);
    let line = value.strip_suffix(b"\r\n").or_else(|| value.strip_suffix(b"\n"));
    line.filter(|line| !line.contains(&b'\n')).unwrap_or(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_line_loses_its_newline_and_several_keep_theirs() {
        for (read, value) in [
            ("hunter2\n", "hunter2"),
            ("\u{feff}hunter2\r\n", "hunter2"),
            ("hunter2 ", "hunter2 "),
            ("\u{feff}-----BEGIN-----\nAAAA\n-----END-----\n", "-----BEGIN-----\nAAAA\n-----END-----\n"),
        ] {
            assert_eq!(piped_value(read.as_bytes()), value.as_bytes());
        }
    }
}
