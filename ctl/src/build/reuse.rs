//! Skips the build of a deploy that changes only secrets or the spec.
//!
//! A deploy that changes nothing at all still builds. That is how a new toolchain gets into a release.

use super::uncommitted;
use crate::connection::{Session, answer, stored_spec};
use crate::project::git::Git;
use crate::project::{Project, Selected};
use crate::transfer::push::available_manifest;
use relupd_proto::api::v1;

/// The deployed release, if the checkout has its sources and only settings are new. In doubt, the project is built.
pub(crate) async fn deployed_release(
    session: &Session,
    project: &Project,
    environment: Option<&str>,
    selected: &Selected,
    app: &v1::App,
) -> Option<v1::Release> {
    let commit = app.commit.as_ref().filter(|commit| !commit.dirty)?;
    let is_same_release = app.release == selected.spec.release.as_str()
        && project.builds_like(&project.at_commit(&commit.id)?, environment)
        && has_same_sources(project, &commit.id)?;
    if !is_same_release || !has_new_settings(session, selected, app).await? {
        return None;
    }
    // After a restore, no host may have its files.
    available_manifest(session, &app.release, &app.current).await.ok()??;
    let request = v1::ListReleasesRequest { name: app.release.clone() };
    let catalog = answer(session.releases().list_releases(request).await).ok()?;
    catalog.releases.into_iter().find(|release| release.version == app.current)
}

/// Whether the spec is the only file that differs from the commit, in later commits or in the work tree.
/// `None` means unknown, and the project is then built.
fn has_same_sources(project: &Project, commit: &str) -> Option<bool> {
    let spec = project.path.canonicalize().ok()?;
    let without_spec = format!(":(exclude,literal){}", project.path.file_name()?.to_str()?);
    let compare =
        ["diff-tree", "-r", "--quiet", "--ignore-submodules=none", commit, "HEAD", "--", ":/", &without_spec];
    if Git(project.directory()).run(&compare).is_err() {
        return Some(false);
    }
    Some(uncommitted::edits(project.directory()).ok()?.iter().all(|path| *path == spec))
}

async fn has_new_settings(session: &Session, selected: &Selected, app: &v1::App) -> Option<bool> {
    let stored = match stored_spec::parse(&app.name, &app.spec) {
        Ok(stored) => stored,
        Err(error) => {
            // The deploy brings its own spec, and its plan lists the keys that change, so it can continue.
            session.format.note(error.context("warning: building the release again"));
            return None;
        }
    };
    if stored.entries() != selected.spec.entries() {
        return Some(true);
    }
    let pending =
        answer(session.apps().diff_app(v1::DiffAppRequest { name: app.name.clone() }).await).ok()?;
    Some(!pending.changes.is_empty() || !pending.hosts.is_empty())
}
