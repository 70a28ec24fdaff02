//! Changes files and release trees atomically: a crash at any point leaves either the old or the new one, complete.

use relupd_core::driver::DriverError;
use relupd_core::ids::ReleaseVersion;
use relupd_sys::durable::{self, sync_directory};
use relupd_sys::fail_point;
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};

/// An I/O error and the path that caused it.
#[derive(Debug)]
pub struct PathError {
    pub path: PathBuf,
    pub source: io::Error,
}

/// The outer error means that the file could not be read; the inner result comes from parsing it.
pub type ReadResult<T, E> = Result<Result<T, E>, PathError>;

pub trait AtPath<T> {
    fn at(self, path: &Path) -> Result<T, PathError>;
}

impl<T> AtPath<T> for io::Result<T> {
    fn at(self, path: &Path) -> Result<T, PathError> {
        self.map_err(|source| PathError { path: path.to_owned(), source })
    }
}

/// Runs file operations on a blocking thread.
pub async fn blocking<T: Send + 'static>(
    what: &'static str,
    work: impl FnOnce() -> Result<T, PathError> + Send + 'static,
) -> Result<T, DriverError> {
    match tokio::task::spawn_blocking(work).await {
        Ok(Ok(value)) => Ok(value),
        Ok(Err(PathError { path, source })) => Err(DriverError::Io { what, path, source }),
        Err(ended) => Err(DriverError::Failed { what, reason: ended.to_string().into() }),
    }
}

pub fn exists(path: &Path) -> Result<bool, PathError> {
    path.try_exists().at(path)
}

pub fn read_optional(path: &Path) -> io::Result<Option<Vec<u8>>> {
    durable::if_found(fs::read(path))
}

/// Like [`durable::if_found`], but also `None` for a path that this user cannot reach. Use it for files that relupd
/// would have created, because it has created none in such a place.
pub(crate) fn if_reachable<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    const UNREACHABLE: [io::ErrorKind; 2] = [io::ErrorKind::PermissionDenied, io::ErrorKind::NotADirectory];
    match result {
        Err(error) if UNREACHABLE.contains(&error.kind()) => Ok(None),
        result => durable::if_found(result),
    }
}

/// Durably removes a file or a link. Unlike [`durable::remove`], it needs no access to a directory that lacks the file.
pub fn remove_if_present(path: &Path) -> Result<(), PathError> {
    match path.symlink_metadata() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        found => found.and_then(|_| durable::remove(path)).at(path),
    }
}

/// Creates a directory with this mode, regardless of the umask. An existing directory keeps its mode.
pub fn ensure_directory(path: &Path, mode: u32) -> io::Result<()> {
    if path.is_dir() {
        return Ok(());
    }
    fail_point::file("mkdir", path)?;
    fs::DirBuilder::new().recursive(true).mode(mode).create(path)?;
    fs::set_permissions(path, fs::Permissions::from_mode(mode))
}

/// Flushes a whole tree at once. Call it before a rename, so that no name ever refers to unwritten data.
pub fn sync_tree(tree: &Path) -> Result<(), PathError> {
    fail_point::file("syncfs", tree).at(tree)?;
    let file = File::open(tree).at(tree)?;
    rustix::fs::syncfs(&file).map_err(io::Error::from).at(tree)
}

/// The entries of a directory. One that does not exist has none.
pub fn entries(directory: &Path) -> Result<Vec<fs::DirEntry>, PathError> {
    let listing = durable::if_found(fs::read_dir(directory)).at(directory)?;
    listing.into_iter().flatten().map(|entry| entry.at(directory)).collect()
}

/// Deletes the chosen entries of a directory. Does not follow links, which may point to the app's data.
pub(crate) fn delete_entries(
    directory: &Path,
    is_chosen: impl Fn(&fs::DirEntry) -> bool,
) -> Result<(), PathError> {
    for entry in entries(directory)?.into_iter().filter(is_chosen) {
        let path = entry.path();
        let is_directory = entry.file_type().at(&path)?.is_dir();
        if is_directory { fs::remove_dir_all(&path) } else { fs::remove_file(&path) }.at(&path)?;
    }
    Ok(())
}

/// The sorted names of a directory's subdirectories, except for relupd's hidden ones.
pub fn directories(path: &Path) -> Result<Vec<String>, PathError> {
    let mut names = Vec::new();
    for entry in entries(path)? {
        let name = entry.file_name().to_string_lossy().into_owned();
        if !name.starts_with('.') && entry.file_type().at(path)?.is_dir() {
            names.push(name);
        }
    }
    names.sort();
    Ok(names)
}

/// Removes a file or a directory. A directory is renamed first, so that a partly removed one is never mistaken for a
/// complete one.
pub fn remove_tree(path: &Path) -> Result<(), PathError> {
    if path.symlink_metadata().is_ok_and(|found| found.is_file()) {
        return remove_if_present(path);
    }
    let Some((parent, name)) = path.parent().zip(path.file_name()) else { return Ok(()) };
    let doomed = parent.join(format!(".{}.gone", name.to_string_lossy()));
    if exists(&doomed)? {
        fail_point::file("empty", path).at(path)?;
        fs::remove_dir_all(&doomed).at(&doomed)?;
    }
    if exists(path)? {
        fail_point::file("remove", path).at(path)?;
        fs::rename(path, &doomed).at(path)?;
        sync_directory(parent).at(parent)?;
        fail_point::file("empty", path).at(path)?;
        fs::remove_dir_all(&doomed).at(&doomed)?;
    }
    Ok(())
}

/// Renames a staged tree into place, or copies it if it is on another file system.
pub fn move_tree(staged: &Path, target: &Path) -> Result<(), PathError> {
    let parent = target.parent().unwrap_or(Path::new("/"));
    fail_point::file("move", target).at(target)?;
    match fs::rename(staged, target) {
        Err(error) if error.kind() == io::ErrorKind::CrossesDevices => {
            let name = target.file_name().unwrap_or_default().to_string_lossy();
            let temporary = parent.join(format!(".{name}.new"));
            if exists(&temporary)? {
                fs::remove_dir_all(&temporary).at(&temporary)?;
            }
            fail_point::file("write", target).at(target)?;
            copy_tree(staged, &temporary)?;
            sync_tree(&temporary)?;
            fail_point::file("rename", target).at(target)?;
            fs::rename(&temporary, target).at(target)?;
        }
        renamed => renamed.at(target)?,
    }
    sync_directory(parent).at(parent)
}

fn copy_tree(from: &Path, to: &Path) -> Result<(), PathError> {
    fs::create_dir(to).at(to)?;
    fs::set_permissions(to, fs::metadata(from).at(from)?.permissions()).at(to)?;
    for entry in fs::read_dir(from).at(from)? {
        let entry = entry.at(from)?;
        let target = to.join(entry.file_name());
        let kind = entry.file_type().at(from)?;
        if kind.is_dir() {
            copy_tree(&entry.path(), &target)?;
        } else if kind.is_symlink() {
            let link = fs::read_link(entry.path()).at(from)?;
            std::os::unix::fs::symlink(link, &target).at(&target)?;
        } else {
            fs::copy(entry.path(), &target).at(&target)?;
        }
    }
    Ok(())
}

const NAMES: &str = ".ahead";

/// The list `versions/.ahead` of one app: releases that were placed for a plan and that no rollout needs yet. They
/// are removed if the plan is dropped. Change it only while holding the driver's step lock.
#[derive(Clone, Debug)]
pub struct PlannedReleases(PathBuf);

impl PlannedReleases {
    /// The list in the directory that holds the app's versions.
    pub fn of(versions: &Path) -> Self {
        Self(versions.join(NAMES))
    }

    /// Skips lines that are not versions, since relupd did not write them.
    pub fn read(&self) -> Result<BTreeSet<ReleaseVersion>, PathError> {
        let text = read_optional(&self.0).at(&self.0)?.unwrap_or_default();
        Ok(String::from_utf8_lossy(&text).lines().filter_map(|line| line.parse().ok()).collect())
    }

    /// Call it before the release is placed.
    pub fn add(&self, version: &ReleaseVersion) -> Result<(), PathError> {
        let mut names = self.read()?;
        names.insert(version.clone());
        self.write(&names)
    }

    /// Call it when a rollout needs the release, or when the release is gone.
    pub fn remove(&self, version: &ReleaseVersion) -> Result<(), PathError> {
        let mut names = self.read()?;
        if names.remove(version) { self.write(&names) } else { Ok(()) }
    }

    fn write(&self, names: &BTreeSet<ReleaseVersion>) -> Result<(), PathError> {
        if names.is_empty() {
            return durable::remove(&self.0).at(&self.0);
        }
        let text: String = names.iter().map(|version| format!("{version}\n")).collect();
        durable::replace(&self.0, text.as_bytes(), 0o644).at(&self.0)
    }
}

/// What it takes to switch to a release that is already on the host: bytes and inodes for pointers and settings.
pub const MIN_FREE: u64 = 1 << 20;
pub const MIN_INODES: u64 = 100;

/// Whether the file system of this path is known to have less than that.
#[must_use]
pub fn is_disk_full(path: &Path) -> bool {
    rustix::fs::statvfs(path).is_ok_and(|space| {
        let lacks_inodes = space.f_files > 0 && space.f_favail < MIN_INODES;
        space.f_bavail.saturating_mul(space.f_frsize) < MIN_FREE || lacks_inodes
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copied_tree_keeps_its_links_and_modes() {
        let directory = tempfile::tempdir().unwrap();
        let (from, to) = (directory.path().join("from"), directory.path().join("to"));
        fs::create_dir_all(from.join("bin")).unwrap();
        durable::replace(&from.join("bin/run"), b"#!/bin/sh\n", 0o755).unwrap();
        std::os::unix::fs::symlink("bin", from.join("sbin")).unwrap();
        copy_tree(&from, &to).unwrap();
        assert_eq!(fs::read_link(to.join("sbin")).unwrap(), Path::new("bin"));
        assert_eq!(fs::metadata(to.join("sbin/run")).unwrap().permissions().mode() & 0o777, 0o755);
    }

    /// `paths.writable` can name a single file.
    #[test]
    fn a_tree_to_remove_may_be_a_single_file() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("index.html");
        fs::write(&file, "page").unwrap();
        remove_tree(&file).unwrap();
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0);
    }

    #[test]
    fn a_release_is_listed_until_a_rollout_needs_it() {
        let versions = tempfile::tempdir().unwrap();
        let planned = PlannedReleases::of(versions.path());
        let [one, two] = ["1.0.4+15-b6f1b64", "v2"].map(|version| version.parse::<ReleaseVersion>().unwrap());
        assert_eq!(planned.read().unwrap(), BTreeSet::new());
        planned.add(&one).unwrap();
        planned.add(&two).unwrap();
        planned.remove(&one).unwrap();
        assert_eq!(planned.read().unwrap(), BTreeSet::from([two.clone()]));
        planned.remove(&two).unwrap();
        planned.remove(&two).unwrap();
        assert_eq!(std::fs::read_dir(versions.path()).unwrap().count(), 0);
    }

    #[test]
    fn a_failing_disk_does_not_count_as_an_unreachable_path() {
        for kind in [io::ErrorKind::NotFound, io::ErrorKind::PermissionDenied, io::ErrorKind::NotADirectory] {
            assert_eq!(if_reachable::<()>(Err(kind.into())).unwrap(), None);
        }
        assert!(if_reachable::<()>(Err(rustix::io::Errno::IO.into())).is_err());
    }
}
