//! `relupctl app secret`.

mod file_name;
mod import;
mod set;

use crate::connection::contexts::Contexts;
use crate::connection::{Session, Target, answer};
use crate::error::Context as _;
use crate::files;
use crate::hosts::site_access;
use crate::output::human;
use crate::project::Project;
use crate::prompt::hidden::hidden_line;
use crate::prompt::risk::{Consent, Risks};
use crate::scope::Scope;
use crate::view::secret::{apply_hint, hint, is_pending, secrets_text};
use clap::Subcommand;
use relupd_core::ids::AppName;
use relupd_core::risk::{FORCE, Risk, RiskKind};
use relupd_core::spec::{AppSpec, check_secret_name};
use relupd_core::{Message, ensure, message};
use relupd_proto::api::v1;
use relupd_release::saved::{self, read_at_most};
use set::{refuse_reference, set_secret, warn_of_reference};
use std::io::{self, IsTerminal as _};
use std::path::{Path, PathBuf};

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Set the value of a secret
    ///
    /// The value takes effect with the next `relupctl deploy`, but not with a restart. A rollback restores the old one.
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
        /// Import it even if it is named after another environment
        #[arg(long)]
        force: bool,
        /// Never ask; stop instead if another flag is needed to continue
        #[arg(long, short)]
        yes: bool,
    },
    /// List an app's secrets, without their values
    ///
    /// Also shows which secrets the spec refers to but are not set, and which are waiting for the next deploy.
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

impl Command {
    /// Refuses a value that was typed as an argument. This comes first, because other errors quote the arguments.
    pub(crate) fn refuse_typed_value(&self) -> Result<(), Message> {
        ensure!(
            !matches!(self, Self::Set { app, name, .. } if name == "-" && !app.contains('=')),
            "`-` needs both the app and the name of the secret before it";
            hint: "leave it out; the value is read from stdin anyway"
        );
        let is_app = |app: &str| app.parse::<AppName>().is_ok();
        let has_value = match self {
            Self::Set { app, name, from } => {
                !is_app(app) || name.contains('=') || from.as_ref().is_some_and(|from| from != "-")
            }
            Self::Import { app, file, .. } => {
                app.contains('=') || (file.to_string_lossy().contains('=') && !file.exists())
            }
            Self::Remove { app, name } => app.contains('=') || name.contains('='),
            Self::List { app } => app.contains('='),
        };
        ensure!(
            !has_value,
            "nothing was changed: a secret's value cannot be an argument, because command lines are visible to every user on this host";
            hint: "run `relupctl secrets set APP NAME`, which reads the value from stdin or asks for it. Rotate the secret if you just typed its real value"
        );
        match self {
            Self::Set { name, .. } | Self::Remove { name, .. } => {
                check_secret_name(name).map_err(|error| Message::of(&error))
            }
            Self::Import { .. } | Self::List { .. } => Ok(()),
        }
    }
}

pub(super) async fn run(command: Command, session: &Session, scope: &Scope) -> anyhow::Result<()> {
    let mut apps = session.apps();
    if let Command::Set { app, .. } | Command::Import { app, .. } = &command {
        check_app(session, app, scope).await?;
    }
    match command {
        Command::Set { app, name, .. } => {
            let value = value().await?;
            if value.ends_with(b" ") || value.ends_with(b"\t") {
                session.format.note("note: the value ends with whitespace, which is kept");
            }
            refuse_reference(&name, &String::from_utf8_lossy(&value))?;
            warn_of_reference(session, &name, &String::from_utf8_lossy(&value));
            let set = set_secret(session, &app, &name, value).await?;
            site_access::confirm_secrets(session, &app, std::slice::from_ref(&set.secret)).await?;
            session.format.print(&set, |set| set.text(&app))?;
            let spec = own_spec(scope, &app);
            session.format.note(hint(&with_variables(set.secret, spec.as_ref()), &app, spec.is_some()));
        }
        Command::Import { app, file, force, yes } => {
            let mut consent = Consent::new(session.format, yes).with_flag(FORCE, force);
            consent
                .obtain(
                    session.format,
                    &Risks::of(wrong_environment(session, scope, &file)),
                    "no secret was set",
                )
                .await?;
            let all = import::run(session, &app, &file).await?;
            let secrets = Vec::from_iter(all.iter().map(|set| set.secret.clone()));
            site_access::confirm_secrets(session, &app, &secrets).await?;
            let spec = own_spec(scope, &app);
            if all.into_iter().any(|set| is_pending(&with_variables(set.secret, spec.as_ref()))) {
                session.format.note(apply_hint(&app, spec.is_some()));
            }
        }
        Command::List { app } => {
            let secrets = list(session, &app, own_spec(scope, &app).as_ref()).await?;
            session.format.print(&secrets, |secrets| secrets_text(&app, secrets, human::now()))?;
        }
        Command::Remove { app, name } => {
            let request = v1::RemoveSecretRequest { app: app.clone(), name: name.clone() };
            let removed = answer(apps.remove_secret(request).await)?;
            session.format.print(&removed, |_| format!("secret {name} removed from app {app}"))?;
            session.format.note("instances keep the value until the next deploy; a rollback can restore it");
        }
    }
    Ok(())
}

/// Checks the app's name. An app can get secrets before its first spec, so the cluster cannot catch a mistyped one.
async fn check_app(session: &Session, app: &str, scope: &Scope) -> anyhow::Result<()> {
    let neighbors = scope.project.iter().flat_map(Project::neighbors);
    let others = neighbors.filter_map(|spec| spec.app(scope.global.environment()));
    let own = Vec::from_iter(scope.own_app().into_iter().chain(others));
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
    } else if found.as_ref().is_err_and(|error| error.has_code("forbidden")) {
        found?;
    } else {
        session.format.ok_or_warn(found, &format!("cannot check that app {app} exists"));
    }
    Ok(())
}

/// The risk that the secrets of one environment go to another.
fn wrong_environment(session: &Session, scope: &Scope, file: &Path) -> Option<Risk> {
    let context = match session.target() {
        Target::Remote(remote) => remote.context.as_deref(),
        Target::Socket(_) => None,
    };
    let target = scope.global.environment().or(context)?;
    let contexts = Contexts::read().unwrap_or_default();
    let other_contexts = contexts.names().into_iter().filter(|name| Some(*name) != context);
    let environments = scope.project.iter().flat_map(Project::environments);
    let known = Vec::from_iter(environments.chain(other_contexts).map(str::to_owned));
    let other = file_name::other_environment(file, target, &known)?;
    let what = format!("{} is named after {other}, but its secrets go to {target}", file.display());
    Some(Risk::new(RiskKind::WrongEnvironment, what))
}

/// The spec of the project in this directory, if it is that of this app. The cluster has none before the first deploy.
fn own_spec(scope: &Scope, app: &str) -> Option<AppSpec> {
    let project = scope.project_if_readable()?;
    let target = &scope.global.target;
    let selected = if target.local {
        project.select_local(|table| table)
    } else {
        project.select(target.env.as_deref())
    };
    Some(selected.ok()?.spec).filter(|spec| spec.name.as_str() == app)
}

/// The app's secrets, including those that only the project's spec refers to so far.
async fn list(session: &Session, app: &str, spec: Option<&AppSpec>) -> anyhow::Result<Vec<v1::Secret>> {
    let request = v1::ListSecretsRequest { app: app.to_owned() };
    let mut secrets = match answer(session.apps().list_secrets(request).await) {
        Err(error) if error.has_code("not-found") && spec.is_some() => Vec::new(),
        listed => listed?.secrets,
    };
    for name in spec.map(AppSpec::required_secrets).unwrap_or_default() {
        if secrets.iter().all(|secret| secret.name != name) {
            secrets.push(v1::Secret { name: name.to_owned(), ..Default::default() });
        }
    }
    secrets.sort_by(|one, other| one.name.cmp(&other.name));
    Ok(secrets.into_iter().map(|secret| with_variables(secret, spec)).collect())
}

/// Adds the variables of the project's spec to a secret that the cluster's spec does not use yet.
fn with_variables(mut secret: v1::Secret, spec: Option<&AppSpec>) -> v1::Secret {
    if let Some(spec) = spec.filter(|_| secret.variables.is_empty()) {
        secret.variables = spec.users_of_secret(&secret.name);
    }
    if secret.passed && secret.variables.is_empty() {
        secret.variables.push(secret.name.clone());
    }
    secret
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
            "secret not set: the value has more than one line"; hint: "read it from a file with `< FILE`"
        ));
    }
    let read = read_at_most(io::stdin(), files::MAX_TEXT_MIB).context("cannot read the value from stdin")?;
    Ok(piped_value(&read))
}

/// Decodes a value, and strips the newline that `echo` adds. A multi-line value is a file, such as a key, whose parser
/// may need the final newline. A value that is not text stays as it is, and is refused as a secret without being quoted.
fn piped_value(read: &[u8]) -> Vec<u8> {
    let (value, None) = saved::decode(read) else { return read.to_vec() };
    let line = value.strip_suffix("\r\n").or_else(|| value.strip_suffix('\n'));
    line.filter(|line| !line.contains('\n')).unwrap_or(&*value).as_bytes().to_vec()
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

    #[test]
    fn utf16_is_decoded_and_a_binary_value_is_unchanged() {
        assert_eq!(piped_value(b"\xff\xfeo\0k\0\r\0\n\0"), b"ok");
        assert_eq!(piped_value(b"gr\xfc\n"), b"gr\xfc\n");
    }
}
