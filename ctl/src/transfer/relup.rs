//! Has the cluster derive a relup, and sends it the project's appups that it lacks.

use crate::connection::{Session, answer};
use crate::files::{self, MAX_TEXT_MIB};
use crate::output::OutputFormat;
use relupd_proto::api::v1::{self, Appup, MissingAppup};
use relupd_release::appup::{self, AppupError};
use relupd_release::{FormatError, saved};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

/// The project directories that contain applications; the project's own come first.
const APP_DIRS: [&str; 6] = ["apps", "lib", "_checkouts", "deps", "_build/prod/lib", "_build/default/lib"];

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

pub(crate) fn announce(found: Vec<FoundAppup>, format: OutputFormat) -> impl Iterator<Item = Appup> {
    found.into_iter().map(move |found| {
        format.note(format!("using {} from this project", found.path.display()));
        found.appup
    })
}

#[derive(Debug, PartialEq)]
pub(crate) struct FoundAppup {
    pub(crate) path: PathBuf,
    pub(crate) appup: Appup,
}

/// Why `content` is not a valid appup; `None` if it is one, for any version.
pub(crate) fn syntax_error(content: &[u8]) -> Option<String> {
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
pub(crate) fn find_appups(project: &Path, missing: &[MissingAppup], format: OutputFormat) -> Vec<FoundAppup> {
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
        let content = match files::read(&path, MAX_TEXT_MIB) {
            Err(error)
                if files::is_kind(&error, ErrorKind::NotFound)
                    || files::is_kind(&error, ErrorKind::NotADirectory) =>
            {
                return None;
            }
            read => format.ok_or_warn(read, "ignoring an appup")?,
        };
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
