//! `relupctl release relup`: has the cluster generate a relup between pushed releases. That needs the appups of the
//! changed applications. rebar3 and mix omit appups they do not know about, so relupctl also searches the current
//! project.

use crate::connection::{Session, answer};
use crate::error::exit::Exit;
use crate::files::{self, MAX_TEXT_MIB};
use crate::output::{OutputFormat, human};
use crate::view::checks::reasons_text;
use clap::Args;
use relupd_core::{bail, message};
use relupd_proto::api::v1::{self, Appup, MissingAppup};
use relupd_release::appup::{self, AppupError};
use relupd_release::{FormatError, saved};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// The project directories that contain applications; the project's own come first.
const APP_DIRS: [&str; 6] = ["apps", "lib", "_checkouts", "deps", "_build/prod/lib", "_build/default/lib"];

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

/// Derives a relup, and does it again if the project has appups for the applications that changed.
pub(crate) async fn derive_one(
    session: &Session,
    mut request: v1::DeriveRelupRequest,
    project: &Path,
) -> anyhow::Result<v1::DeriveRelupResponse> {
    let derived = answer(session.releases().derive_relup(request.clone()).await)?;
    let changed = derived.derived.iter().map(|one| MissingAppup {
        application: one.name.clone(),
        from: one.from.clone(),
        to: one.to.clone(),
        template: String::new(),
    });
    let mut found = find_appups(project, &changed.collect::<Vec<_>>(), session.format);
    // An appup from the last version bump says nothing about a later change under the same version.
    found.retain(|found| {
        derived.derived.iter().any(|one| one.name == found.appup.application && covers(&found.appup, one))
    });
    if found.is_empty() {
        return Ok(derived);
    }
    request.appups.extend(announce(found, session.format));
    Ok(answer(session.releases().derive_relup(request).await)?)
}

fn covers(appup: &Appup, application: &v1::ApplicationChange) -> bool {
    appup::may_cover(&appup.content, &application.from, application.from != application.to)
}

fn derived_text(derived: &v1::DeriveRelupResponse, verbose: bool) -> String {
    let v1::Release { name, version, .. } = derived.release.clone().unwrap_or_default();
    let appups = match derived.by_appup.as_slice() {
        [] => String::new(),
        some => format!(", with the appup of {}", some.join(", ")),
    };
    let reasons =
        reasons_text(&derived.reasons).filter(|_| verbose).map(|text| text + "\n").unwrap_or_default();
    format!(
        "{}\n{reasons}derived a relup for {name} between {} and {version}{appups}",
        derived.verdict, derived.from
    )
}

fn announce(found: Vec<FoundAppup>, format: OutputFormat) -> impl Iterator<Item = Appup> {
    found.into_iter().map(move |found| {
        format.note(format!("using {} from this project", found.path.display()));
        found.appup
    })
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

fn made_text(made: &v1::MakeRelupResponse, from: &[String], verbose: bool) -> String {
    match &made.release {
        Some(release) => format!(
            "generated a relup for {} {}: from {} and back (digest {}, was {})",
            release.name,
            release.version,
            from.join(", "),
            human::digest(&release.manifest, verbose),
            human::digest(&release.pushed_manifest, verbose)
        ),
        None => made.missing.iter().map(missing_text).collect::<Vec<_>>().join("\n\n"),
    }
}

fn missing_text(appup: &MissingAppup) -> String {
    let MissingAppup { application, from, to, template } = appup;
    format!(
        "application {application} ({from} -> {to}) has no appup; template for {application}.appup:\n\n{template}"
    )
}

#[derive(Debug, PartialEq)]
struct FoundAppup {
    path: PathBuf,
    appup: Appup,
}

/// Why `content` is not a valid appup; `None` if it is one, for any version.
fn syntax_error(content: &[u8]) -> Option<String> {
    match appup::check(content, &"0".parse().ok()?) {
        Err(AppupError::Format(FormatError::Syntax { source, .. })) => Some(source.to_string()),
        Err(AppupError::Format(FormatError::Shape { expected, found, .. })) => {
            Some(format!("expected {expected}, found {found}"))
        }
        Err(AppupError::Format(error)) => Some(error.to_string()),
        Err(AppupError::Version { .. }) | Ok(()) => None,
    }
}

/// Searches the application directories of rebar3 and mix for appups of the right version.
fn find_appups(project: &Path, missing: &[MissingAppup], format: OutputFormat) -> Vec<FoundAppup> {
    missing.iter().filter_map(|missing| find_appup(project, missing, format)).collect()
}

fn find_appup(
    project: &Path,
    MissingAppup { application, to, .. }: &MissingAppup,
    format: OutputFormat,
) -> Option<FoundAppup> {
    let version = to.parse().ok()?;
    let nested = APP_DIRS.iter().map(|dir| project.join(dir).join(application));
    let directories = std::iter::once(project.to_owned()).chain(nested);
    let files = directories.flat_map(|directory| {
        let names = [format!("{application}.appup"), format!("{application}.appup.src")];
        ["ebin", "src", ""]
            .into_iter()
            .flat_map(move |part| names.clone().map(|name| directory.join(part).join(name)))
    });
    files.into_iter().find_map(|path| {
        let content = files::read(&path, MAX_TEXT_MIB).ok()?;
        let content = saved::text(&content).map_or(content, String::into_bytes);
        if let Some(why) = syntax_error(&content) {
            format.note(format!("ignoring {}: {why}", path.display()));
        }
        appup::check(&content, &version).ok()?;
        Some(FoundAppup { path, appup: Appup { application: application.clone(), content } })
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    fn missing(application: &str, to: &str) -> MissingAppup {
        MissingAppup { application: application.to_owned(), to: to.to_owned(), ..MissingAppup::default() }
    }

    fn write(path: &Path, text: &str) {
        fs::create_dir_all(path.parent().expect("a directory")).expect("it can be made");
        fs::write(path, text).expect("it can be written");
    }

    #[test]
    fn the_appup_of_a_dependency_has_to_be_of_its_version() {
        let project = tempfile::tempdir().expect("a directory");
        let (own, built) = ("deps/ranch/ebin/ranch.appup", "_build/prod/lib/ranch/ebin/ranch.appup");
        write(&project.path().join(own), "{\"1.8.0\", [], []}.");
        write(&project.path().join(built), "{\"2.1.0\", [], []}. {\"2.0.0\", [], []}.");
        let found = find_appups(
            project.path(),
            &[missing("ranch", "2.1.0"), missing("cowlib", "2.12.1")],
            OutputFormat::Json,
        );
        assert_eq!(found.iter().map(|found| &found.path).collect::<Vec<_>>(), [&project.path().join(built)]);
    }

    #[test]
    fn the_projects_own_sources_are_searched() {
        let project = tempfile::tempdir().expect("a directory");
        write(&project.path().join("src/shop.appup.src"), "{\"1.1.0\", [], []}.");
        assert_eq!(find_appups(project.path(), &[missing("shop", "1.1.0")], OutputFormat::Json).len(), 1);
        assert_eq!(find_appups(project.path(), &[missing("shop", "1.2.0")], OutputFormat::Json), []);
    }
}
