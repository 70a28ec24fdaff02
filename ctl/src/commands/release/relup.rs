//! `relupctl release relup`: has the cluster generate a relup between pushed releases. That needs the appups of the
//! changed applications. rebar3 and mix omit appups they do not know about, so relupctl also searches the current
//! project.

use crate::connection::{Session, answer};
use crate::error::exit::Exit;
use crate::files::{self, MAX_TEXT_MIB};
use crate::transfer::relup::{announce, derive_one, find_appups, syntax_error};
use crate::view::relup::{derived_text, made_text};
use clap::Args;
use relupd_core::{bail, message};
use relupd_proto::api::v1::{self, Appup};
use relupd_release::saved;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

#[derive(Debug, Args)]
pub(crate) struct RelupArgs {
    /// Old version to upgrade from and downgrade to; can be repeated
    #[arg(long, value_name = "VERSION", required = true)]
    from: Vec<String>,
    /// New version to add the relup to; without --derive, no app may use it yet
    #[arg(long, value_name = "VERSION")]
    to: String,
    /// Make the relup from the code of the two releases instead of requiring appups
    #[arg(long)]
    derive: bool,
    /// Appup from outside the release and this project, named APPLICATION.appup or APPLICATION.appup.src
    #[arg(long, value_name = "FILE")]
    appup: Vec<PathBuf>,
    /// Name of the releases, if several have these versions
    #[arg(long)]
    name: Option<String>,
}

pub(super) async fn make_relup(session: &Session, args: RelupArgs) -> anyhow::Result<Exit> {
    let appups = args.appup.iter().map(|path| read_appup(path)).collect::<anyhow::Result<_>>()?;
    if args.derive {
        return derive(session, args, appups).await;
    }
    let request = v1::MakeRelupRequest {
        name: args.name.unwrap_or_default(),
        from: args.from.clone(),
        to: args.to.clone(),
        appups,
    };
    let made = make(session, request).await?;
    session.format.print(&made, |made| made_text(made, &args.from, session.verbose))?;
    if made.missing.is_empty() {
        session.format.note(format!(
            "review it with `relupctl release show {}` and `relupctl release diff {} {0}`",
            args.to,
            args.from.first().map_or("OLD", String::as_str)
        ));
        return Ok(Exit::Done);
    }
    session.format.note(message!(
        "no relup was generated";
        hint: "save each template here as APPLICATION.appup (rebar3: src/APPLICATION.appup.src), edit \
         it and rerun the command, or pass the files with --appup; with --derive, no appup is needed"
    ));
    Ok(Exit::Refused)
}

/// A verdict of `restart` is not a failure: the relup is stored, and each plan decides again.
async fn derive(session: &Session, args: RelupArgs, appups: Vec<Appup>) -> anyhow::Result<Exit> {
    let mut all = Vec::new();
    for from in BTreeSet::from_iter(args.from) {
        let (name, to) = (args.name.clone().unwrap_or_default(), args.to.clone());
        let request = v1::DeriveRelupRequest { name, from, to, appups: appups.clone(), skip_verdict: false };
        all.push(derive_one(session, request, Path::new("")).await?);
    }
    session.format.print(&all, |all| {
        all.iter().map(|one| derived_text(one, session.verbose)).collect::<Vec<_>>().join("\n\n")
    })?;
    Ok(Exit::Done)
}

/// Requests the relup, and retries with the project's appups if the releases are missing any of them.
async fn make(session: &Session, mut request: v1::MakeRelupRequest) -> anyhow::Result<v1::MakeRelupResponse> {
    let made = answer(session.releases().make_relup(request.clone()).await)?;
    let found = find_appups(Path::new(""), &made.missing, session.format);
    if found.is_empty() {
        return Ok(made);
    }
    request.appups.extend(announce(found, session.format));
    Ok(answer(session.releases().make_relup(request).await)?)
}

/// Reads an appup. As in OTP, the file is named after its application.
fn read_appup(path: &Path) -> anyhow::Result<v1::Appup> {
    let name = path.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default();
    let application = name.strip_suffix(".appup").or_else(|| name.strip_suffix(".appup.src"));
    let Some(application) = application else {
        bail!("invalid appup file name {}", path.display(); hint: "name it APPLICATION.appup");
    };
    let content = files::read(path, MAX_TEXT_MIB)?;
    // Accept any encoding that an editor may use. Files that declare Latin-1 are decoded by the daemon.
    let content = saved::text(&content).map_or(content, String::into_bytes);
    if let Some(why) = syntax_error(&content) {
        bail!("{}: {why}", path.display());
    }
    Ok(v1::Appup { application: application.to_owned(), content })
}
