//! The app's working directory and private files.

use crate::reuse;
use crate::root::layout::Layout;
use jiff::Timestamp;
use relupd_core::ids::AppName;
use relupd_host::launcher::error::{LaunchError, io_error};
use relupd_host::service::{STATE_DIRECTORIES, user};
use relupd_sys::clock::wall;
use relupd_sys::durable;
use std::ffi::OsString;
use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

/// For files that only the app may read, such as configurations with secrets.
const PRIVATE: &str = ".release";

/// Appended to the version to name its completed configuration, and the one that a preflight check has completed.
pub(super) const COMPLETED: &str = ".config";
pub(super) const TRIED: &str = ".tried";

/// Appended to the version to name slot b's private directory, because both slots may run the same version.
pub(crate) const OF_SLOT_B: &str = "@b";

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Home {
    pub(crate) directory: PathBuf,
    /// Holds the app's private files and the files that its versions share.
    pub(crate) data: PathBuf,
}

impl Home {
    /// Finds the directories for the current process, which is about to exec the app.
    pub(crate) fn find(root: &Path, app: &AppName) -> Result<Self, LaunchError> {
        let here = std::env::current_dir().map_err(|source| io_error("find", Path::new("."), source))?;
        let data = Path::new(STATE_DIRECTORIES).join(app.as_str());
        // `relupctl app setup` creates this directory if systemd starts the app.
        let is_unit = std::env::var_os("INVOCATION_ID").is_some() && data.is_dir();
        let given = std::env::var_os("STATE_DIRECTORY").map(PathBuf::from);
        Ok(Self::of(root, here, is_unit.then_some(data), given.as_deref()))
    }

    /// `data` is the state directory if systemd starts the app. `given` is the one that its unit sets.
    fn of(root: &Path, here: PathBuf, data: Option<PathBuf>, given: Option<&Path>) -> Self {
        match data {
            None => Self { directory: root.to_owned(), data: root.to_owned() },
            Some(data) if given == Some(&data) => Self { directory: data.clone(), data },
            Some(data) => Self { directory: here, data },
        }
    }

    pub(crate) fn private(&self) -> PathBuf {
        self.data.join(PRIVATE)
    }

    /// Deletes the completed configurations of versions removed from this host, and those of plans that never started.
    /// Failures are retried on the next call.
    pub(crate) fn prune_removed(&self, layout: &Layout) {
        for entry in fs::read_dir(self.private()).into_iter().flatten().flatten() {
            let name = entry.file_name().to_string_lossy().into_owned();
            let version =
                [COMPLETED, TRIED, OF_SLOT_B].iter().find_map(|end| name.strip_suffix(end)).unwrap_or(&name);
            // relupd's other entries here have no digits in their names.
            let is_version = version.contains(|c: char| c.is_ascii_digit()) && !version.starts_with('.');
            let is_removed =
                is_version && layout.releases().join(version).try_exists().is_ok_and(|is_placed| !is_placed);
            if is_removed || (name.ends_with(TRIED) && has_expired(&entry)) {
                let _left = fs::remove_file(entry.path()).or_else(|_| fs::remove_dir_all(entry.path()));
            }
        }
    }

    /// The value of HOME. An explicit setting is kept, but not the default that systemd takes from `/etc/passwd`.
    pub(crate) fn variable(&self) -> OsString {
        let home = std::env::var_os("HOME");
        let keeps_its_own = self.directory != self.data;
        match home {
            Some(home) if keeps_its_own || Some(&home) != user::own_home().as_ref() => home,
            Some(_) | None => self.directory.clone().into(),
        }
    }
}

/// Creates an empty directory that only the app can access.
pub(super) fn make_private(parent: &Path, name: &str) -> Result<PathBuf, LaunchError> {
    let path = parent.join(name);
    durable::if_found(fs::remove_dir_all(&path))
        .and_then(|_| DirBuilder::new().recursive(true).mode(0o700).create(&path))
        .map_err(|source| io_error("create", &path, source))?;
    Ok(path)
}

/// An entry of unknown age counts as expired, so that it is not reused.
fn has_expired(entry: &fs::DirEntry) -> bool {
    let written =
        entry.metadata().and_then(|found| found.modified()).ok().and_then(|at| Timestamp::try_from(at).ok());
    written.is_none_or(|at| wall().duration_since(at).unsigned_abs() > reuse::LIFETIME)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_app_under_systemd_never_writes_in_its_release_root() {
        let (root, data) = (Path::new("/opt/shop"), Path::new("/var/lib/relupd-app/shop"));
        let home = |here: &str, is_unit: bool, given| {
            let home = Home::of(root, here.into(), is_unit.then(|| data.to_owned()), given);
            (home.directory, home.data)
        };
        let paths = |directory: &Path, data: &Path| (directory.to_owned(), data.to_owned());
        assert_eq!(home("/opt/shop", false, None), paths(root, root));
        assert_eq!(home("/", true, Some(data)), paths(data, data));
        // Units that predate relupd have their own working directory, often the root itself.
        assert_eq!(home("/", true, None), paths(Path::new("/"), data));
        assert_eq!(home("/opt/shop", true, None), paths(root, data));
    }
}
