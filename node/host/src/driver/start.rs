//! Prepares an app's start for both drivers: its user, its run directory and its stop marker.

use crate::files::{AtPath as _, PathError, blocking, delete_entries, ensure_directory, remove_if_present};
use crate::service::ServiceState;
use crate::service::foreign::{self, ForeignProcess};
use crate::service::user::{self, UserError};
use relupd_core::agent::action::RootPolicy;
use relupd_core::driver::DriverError;
use relupd_core::ids::AppName;
use relupd_core::{Message, message};
use relupd_sys::durable;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AppUser {
    pub name: String,
    pub uid: u32,
    pub gid: u32,
}

impl AppUser {
    pub fn lookup(name: &str) -> Result<Self, UserError> {
        user::lookup(name).map(|user| Self { name: name.to_owned(), uid: user.uid, gid: user.gid })
    }
}

/// Prepares the run directory for the user `name` (`None` for the daemon's own) and returns that user's id. A previous
/// version may run as a different user than `planned`, the one in the spec.
pub fn prepare_run_directory(
    path: &Path,
    planned: Option<&AppUser>,
    name: Option<&str>,
) -> Result<u32, DriverError> {
    let user = match name {
        Some(name) if planned.is_none_or(|planned| planned.name != name) => {
            let failed = |error: UserError| DriverError::Failed {
                what: "look up the app's user",
                reason: Message::of(&error),
            };
            Some(AppUser::lookup(name).map_err(failed)?)
        }
        Some(_) => planned.cloned(),
        None => None,
    };
    create_run_directory(path, user.as_ref())?;
    Ok(user.map_or_else(|| rustix::process::geteuid().as_raw(), |user| user.uid))
}

/// Creates the run directory, where only relupd may write. The app's group may reach the socket and read the trial file.
fn create_run_directory(path: &Path, user: Option<&AppUser>) -> Result<(), DriverError> {
    let io = |source| DriverError::Io { what: "create the run directory", path: path.to_owned(), source };
    ensure_directory(path.parent().unwrap_or(path), 0o711).map_err(io)?;
    ensure_directory(path, 0o710).map_err(io)?;
    let Some(user) = user else { return Ok(()) };
    // An unprivileged daemon relies on root having set up the host.
    if std::fs::metadata(path).map_err(io)?.gid() == user.gid {
        return Ok(());
    }
    std::os::unix::fs::chown(path, None, Some(user.gid)).map_err(|source| match source.kind() {
        std::io::ErrorKind::PermissionDenied => DriverError::Failed {
            what: "set the group of the app's run directory",
            reason: message!(
                "{} does not belong to the group of user {}, and only root can change that",
                path.display(), user.name;
                hint: "run `relupctl app setup APP` as root on this node"
            ),
        },
        _ => io(source),
    })
}

/// The app's VM, if relupd did not start it.
pub async fn foreign_vm(root: &Path, state: &ServiceState) -> Result<Option<ForeignProcess>, DriverError> {
    let root = root.to_owned();
    let found =
        blocking("look for the app's VM", move || foreign::find(&root, None).at(Path::new("/proc"))).await?;
    Ok(match state {
        ServiceState::Stopped => found,
        // An adopted unit still runs its original process, which systemd can stop.
        ServiceState::Running { pid, .. } => found
            .filter(|found| found.identity.pid == *pid)
            .map(|found| ForeignProcess { may_be_stopped: true, ..found }),
    })
}

/// The marker of a stopped app in its release root. The app's unit starts at boot, before the daemon could keep it stopped.
const STOPPED: &str = ".stopped";

/// The marker of a permanently stopped app. It names the app, because another one may reuse the release root.
fn retired_marker(root: &Path, app: &AppName) -> PathBuf {
    root.join(format!("{STOPPED}-{app}"))
}

pub fn is_marked_stopped(root: &Path, app: &AppName) -> bool {
    root.join(STOPPED).exists() || retired_marker(root, app).exists()
}

/// Whether the app was removed from this root, and has not run since. A stopped app has both markers.
pub fn is_retired(root: &Path, app: &AppName) -> bool {
    retired_marker(root, app).exists() && matches!(root.join(STOPPED).try_exists(), Ok(false))
}

/// Marks the app as stopped in its release root. Call this after all of the app's processes have exited.
pub async fn mark_stopped(root: &Path, app: &AppName) -> Result<(), DriverError> {
    // Another app that starts from this root removes the first marker.
    let marks = [root.join(STOPPED), retired_marker(root, app)];
    blocking("stop", move || marks.iter().try_for_each(|mark| durable::replace(mark, b"", 0o644).at(mark)))
        .await
}

pub async fn clear_stopped(root: &Path, app: &AppName) -> Result<(), DriverError> {
    if !is_marked_stopped(root, app) {
        return Ok(());
    }
    let marks = [root.join(STOPPED), retired_marker(root, app)];
    blocking("start", move || marks.iter().try_for_each(|mark| durable::remove(mark).at(mark))).await
}

const NOT_OURS: [ErrorKind; 2] = [ErrorKind::PermissionDenied, ErrorKind::ReadOnlyFilesystem];

/// Marks an app as permanently stopped in its release root, and purges the root if `outcome` requires it.
pub async fn retire(root: &Path, app: &AppName, outcome: RootPolicy) -> Result<(), DriverError> {
    // After any other failure the root may exist, and a reboot would start the app from it.
    if root
        .metadata()
        .is_err_and(|error| matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory))
    {
        return Ok(());
    }
    let (root, mark) = (root.to_owned(), retired_marker(root, app));
    blocking("retire the app in its release root", move || {
        match durable::replace(&mark, b"", 0o644) {
            // If relupd cannot write here, it has not installed anything here.
            Err(error) if outcome != RootPolicy::Purged && NOT_OURS.contains(&error.kind()) => return Ok(()),
            marked => marked.at(&mark)?,
        }
        if outcome == RootPolicy::Kept {
            remove_if_present(&root.join(STOPPED))?;
        }
        if outcome == RootPolicy::Purged {
            empty(&root.join("versions"), &[])?;
            // The marker is removed last, so that a reboot cannot start the remaining files.
            empty(&root, &[&root.join("versions"), &mark])?;
            durable::remove(&mark).at(&mark)?;
        }
        Ok(())
    })
    .await
}

/// Empties a directory. The release root and its `versions` are kept, because root created them.
fn empty(directory: &Path, kept: &[&Path]) -> Result<(), PathError> {
    delete_entries(directory, |entry| !kept.contains(&entry.path().as_path()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_root_that_cannot_be_inspected_is_not_reported_as_purged() {
        let parent = tempfile::tempdir().unwrap();
        let root = parent.path().join("shop");
        let app: AppName = "shop".parse().unwrap();
        retire(&root, &app, RootPolicy::Purged).await.expect("there is no root");
        std::os::unix::fs::symlink(&root, &root).unwrap();
        assert!(retire(&root, &app, RootPolicy::Purged).await.is_err());
    }

    #[test]
    fn an_app_that_may_only_be_stopped_is_not_retired() {
        let root = tempfile::tempdir().unwrap();
        let app: AppName = "shop".parse().unwrap();
        std::fs::write(retired_marker(root.path(), &app), "").unwrap();
        assert!(is_retired(root.path(), &app));
        std::os::unix::fs::symlink(STOPPED, root.path().join(STOPPED)).unwrap();
        assert!(!is_retired(root.path(), &app));
    }
}
