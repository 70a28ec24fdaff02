//! `relupctl release relup`: the cluster makes the relup between releases that it has. It needs the appups of the applications
//! that change. rebar3 and mix leave those out of a release that they do not know, so relupctl looks for them in the project in
//! the working directory.

use crate::connection::{Session, answer};
use crate::exit::Exit;
use crate::files::{self, MAX_TEXT_MIB};
use crate::human;
use crate::output::OutputFormat;
use anyhow::bail;
use clap::Args;
use relupd_proto::api::v1::{self, Appup, MissingAppup};
use relupd_release::FormatError;
use relupd_release::appup::{self, AppupError};
use relupd_release::saved;
use std::path::{Path, PathBuf};

/// The directories of a project that hold applications, its own first.
const HOLDERS: [&str; 6] = ["apps", "lib", "_checkouts", "deps", "_build/prod/lib", "_build/default/lib"];

#[derive(Debug, Args)]
pub(crate) struct RelupArgs {
    /// Old version, from which the relup leads up and to which it leads back; may be repeated
    #[arg(long, value_name = "VERSION", required = true)]
    from: Vec<String>,
    /// New version, which gets the relup; no app may use it yet
    #[arg(long, value_name = "VERSION")]
    to: String,
    /// Appup that is neither in the release nor in this project, named APPLICATION.appup or APPLICATION.appup.src
    #[arg(long, value_name = "FILE")]
    appup: Vec<PathBuf>,
    /// Name of the releases, if several have these versions
    #[arg(long)]
    name: Option<String>,
}

pub(super) async fn make_relup(session: &Session, args: RelupArgs) -> anyhow::Result<Exit> {
    let appups = args.appup.iter().map(|path| read_appup(path)).collect::<anyhow::Result<_>>()?;
    let request = v1::MakeRelupRequest {
        name: args.name.unwrap_or_default(),
        from: args.from.clone(),
        to: args.to.clone(),
        appups,
    };
    let made = make(session, request).await?;
    session.format.print(&made, |made| made_text(made, &args.from, session.verbose))?;
    if made.missing.is_empty() {
        session.format.hint(&format!(
            "see what it does with `relupctl release show {}`, and what it leaves out with `relupctl release diff {} {0}`",
            args.to,
            args.from.first().map_or("OLD", String::as_str)
        ));
        return Ok(Exit::Done);
    }
    session.format.hint(
        "no relup was made. Save each template as APPLICATION.appup in this directory (with rebar3, as src/APPLICATION.appup.src), correct it, and run the command again; or name the files with --appup",
    );
    Ok(Exit::Refused)
}

/// Asks again with the appups of this project, if the releases lack some that it has.
async fn make(session: &Session, mut request: v1::MakeRelupRequest) -> anyhow::Result<v1::MakeRelupResponse> {
    let made = answer(session.releases().make_relup(request.clone()).await)?;
    let found = find_appups(Path::new(""), &made.missing, session.format);
    if found.is_empty() {
        return Ok(made);
    }
    for found in found {
        session.format.hint(&format!("taken from this project: {}", found.path.display()));
        request.appups.push(found.appup);
    }
    Ok(answer(session.releases().make_relup(request).await)?)
}

/// Reads an appup. As with OTP, the file's name is that of the application.
fn read_appup(path: &Path) -> anyhow::Result<v1::Appup> {
    let name = path.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default();
    let application = name.strip_suffix(".appup").or_else(|| name.strip_suffix(".appup.src"));
    let Some(application) = application else {
        bail!("{}: name the file after its application: APPLICATION.appup", path.display());
    };
    let content = files::read(path, MAX_TEXT_MIB)?;
    // In whatever encoding the editor has saved it. The daemon reads files that declare Latin-1.
    let content = saved::text(&content).map_or(content, String::into_bytes);
    if let Some(why) = syntax_error(&content) {
        bail!("{}: {why}", path.display());
    }
    Ok(v1::Appup { application: application.to_owned(), content })
}

fn made_text(made: &v1::MakeRelupResponse, from: &[String], verbose: bool) -> String {
    match &made.release {
        Some(release) => format!(
            "the relup of {} {} leads up from {} and back, hot (digest {}, before {})",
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
        "application {application} ({from} -> {to}) has no appup; {application}.appup to start from:\n\n{template}"
    )
}

#[derive(Debug, PartialEq)]
struct FoundAppup {
    path: PathBuf,
    appup: Appup,
}

/// Why a text is no appup; `None` if it is one, of whatever version.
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

/// Looks where rebar3 and mix have applications, for appups of the right version.
fn find_appups(project: &Path, missing: &[MissingAppup], format: OutputFormat) -> Vec<FoundAppup> {
    missing.iter().filter_map(|missing| find_appup(project, missing, format)).collect()
}

fn find_appup(
    project: &Path,
    MissingAppup { application, to, .. }: &MissingAppup,
    format: OutputFormat,
) -> Option<FoundAppup> {
    let version = to.parse().ok()?;
    let held = HOLDERS.iter().map(|holder| project.join(holder).join(application));
    let directories = std::iter::once(project.to_owned()).chain(held);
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
            format.hint(&format!("{} is ignored: {why}", path.display()));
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
    fn sources_of_the_project_itself_count_too() {
        let project = tempfile::tempdir().expect("a directory");
        write(&project.path().join("src/shop.appup.src"), "{\"1.1.0\", [], []}.");
        assert_eq!(find_appups(project.path(), &[missing("shop", "1.1.0")], OutputFormat::Json).len(), 1);
        assert_eq!(find_appups(project.path(), &[missing("shop", "1.2.0")], OutputFormat::Json), []);
    }
}
