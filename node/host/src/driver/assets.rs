//! Adds the digested assets of other releases to a placed release, and removes them again.
//!
//! They are hard links, which appear atomically, replace nothing, need no space and outlive the release that they came
//! from. A list in the application's directory names each one before it is created and until it is deleted, so the next
//! call finishes an interrupted one.

use crate::files::{AtPath as _, PathError, ensure_directory, if_reachable, sync_tree};
use relupd_release::{Manifest, MemberPath, ReleaseVersion};
use relupd_sys::{durable, fail_point};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// In `lib/APP-VSN`: the added files, one per line.
const LIST: &str = ".relupd-assets";

/// A release whose assets another one gets.
#[derive(Clone, Debug)]
pub struct Neighbor {
    pub version: ReleaseVersion,
    pub manifest: Arc<Manifest>,
    pub files: NeighborFiles,
}

#[derive(Clone, Debug)]
pub enum NeighborFiles {
    Placed,
    Staged(PathBuf),
    /// Its assets are kept where they have been added already.
    Absent,
}

/// Makes `wanted` the only added files of an application's directory. Each has a path relative to that directory, and
/// the file to link to, if this host has it.
pub fn share(directory: &Path, wanted: &BTreeMap<&str, Option<PathBuf>>) -> Result<(), PathError> {
    let listed = read_list(directory)?;
    let is_free = |name: &str| directory.join(name).symlink_metadata().is_err() && is_direct(directory, name);
    let sources = wanted.iter().filter_map(|(name, source)| Some((*name, source.as_deref()?)));
    let missing: BTreeMap<&str, &Path> = sources.filter(|(name, _)| is_free(name)).collect();
    let all: BTreeSet<&str> = listed.iter().map(MemberPath::as_str).chain(missing.keys().copied()).collect();
    let (kept, stale): (BTreeSet<&str>, BTreeSet<&str>) =
        all.iter().copied().partition(|name| wanted.contains_key(name));
    if missing.is_empty() && stale.is_empty() {
        return Ok(());
    }
    if all.len() > listed.len() {
        write_list(directory, &all)?;
    }
    for name in stale.into_iter().filter(|name| is_direct(directory, name)) {
        let path = directory.join(name);
        durable::remove_if_exists(&path).at(&path)?;
    }
    // One file that fails must not cost the others.
    let linked = Vec::from_iter(missing.into_iter().map(|(name, source)| link(source, directory, name)));
    sync_tree(directory)?;
    write_list(directory, &kept)?;
    linked.into_iter().collect()
}

/// Whether no part of `path` below `directory` is a symbolic link. Those of `[paths] writable` lead to the app's data.
#[must_use]
pub fn is_direct(directory: &Path, path: &str) -> bool {
    let mut parts = Path::new(path).ancestors().filter(|part| !part.as_os_str().is_empty());
    !parts.any(|part| directory.join(part).is_symlink())
}

fn link(source: &Path, directory: &Path, name: &str) -> Result<(), PathError> {
    // One at a time, so that the app can read each regardless of the daemon's umask.
    for parent in name.match_indices('/').map(|(at, _)| directory.join(&name[..at])) {
        ensure_directory(&parent, 0o755).at(&parent)?;
    }
    let path = directory.join(name);
    fail_point::file("link", &path).and_then(|()| fs::hard_link(source, &path)).at(source)
}

/// The files that were added to an application's directory.
pub fn read_list(directory: &Path) -> Result<BTreeSet<MemberPath>, PathError> {
    let list = directory.join(LIST);
    if !if_reachable(list.symlink_metadata()).at(&list)?.is_some_and(|found| found.is_file()) {
        return Ok(BTreeSet::new());
    }
    Ok(fs::read_to_string(&list).at(&list)?.lines().filter_map(|line| line.parse().ok()).collect())
}

fn write_list(directory: &Path, names: &BTreeSet<&str>) -> Result<(), PathError> {
    let (list, text) = (directory.join(LIST), String::from_iter(names.iter().flat_map(|name| [*name, "\n"])));
    if text.is_empty() { durable::remove(&list) } else { durable::replace(&list, text.as_bytes(), 0o644) }
        .at(&list)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An application's directory, and a file of another release.
    fn prepared(root: &Path) -> (PathBuf, Option<PathBuf>) {
        fs::create_dir_all(root.join("shop-1/priv")).unwrap();
        fs::write(root.join("source"), "theirs").unwrap();
        (root.join("shop-1"), Some(root.join("source")))
    }

    #[test]
    fn only_added_files_are_ever_removed() {
        let root = tempfile::tempdir().unwrap();
        let (directory, source) = prepared(root.path());
        let read = |name: &str| fs::read_to_string(directory.join(name)).ok();
        fs::write(directory.join("priv/written"), "the app's").unwrap();
        let wanted = BTreeMap::from([("priv/static/a", source.clone()), ("priv/written", source)]);
        for wanted in [&wanted, &wanted, &BTreeMap::from([("priv/static/a", None)])] {
            share(&directory, wanted).unwrap();
            assert_eq!(read("priv/static/a").unwrap(), "theirs");
        }
        share(&directory, &BTreeMap::new()).unwrap();
        assert_eq!((read("priv/static/a"), read(LIST)), (None, None));
        assert_eq!(read("priv/written").unwrap(), "the app's");
    }

    #[test]
    fn a_file_that_fails_is_reported_and_added_by_the_next_call() {
        let root = tempfile::tempdir().unwrap();
        let (directory, source) = prepared(root.path());
        let late = root.path().join("late");
        let wanted = BTreeMap::from([("priv/a", Some(late.clone())), ("priv/b", source)]);
        assert_eq!(share(&directory, &wanted).unwrap_err().path, late);
        assert!(directory.join("priv/b").exists());
        fs::write(late, "").unwrap();
        share(&directory, &wanted).unwrap();
        assert!(directory.join("priv/a").exists());
    }

    #[test]
    fn nothing_is_added_or_removed_through_a_link() {
        let root = tempfile::tempdir().unwrap();
        let (directory, source) = prepared(root.path());
        share(&directory, &BTreeMap::from([("priv/a", source.clone())])).unwrap();
        let data = root.path().join("data");
        fs::rename(directory.join("priv"), &data).unwrap();
        std::os::unix::fs::symlink(&data, directory.join("priv")).unwrap();
        share(&directory, &BTreeMap::from([("priv/b", source)])).unwrap();
        assert!(data.join("a").exists() && !data.join("b").exists());
    }

    #[test]
    fn a_list_that_cannot_be_inspected_is_not_empty() {
        let parent = tempfile::tempdir().unwrap();
        let looping = parent.path().join("shop-1.0.0");
        std::os::unix::fs::symlink(&looping, &looping).unwrap();
        assert!(read_list(&looping).is_err());
    }
}
