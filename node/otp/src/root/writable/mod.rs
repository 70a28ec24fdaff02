//! `[paths] writable`: paths inside a release that the app writes to. They are links into the app's working directory,
//! so all versions share them. The shipped content stays in the release, and the app's user merges it into the shared
//! files when a version starts.

pub(crate) mod merge;

use relupd_host::driver::removal::SHIPPED;
use relupd_host::files::{AtPath as _, PathError, ensure_directory, exists, read_optional, sync_tree};
use relupd_sys::durable;
use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

/// In the release handler's directory for a release: the paths that are links, one per line.
pub(crate) const LIST: &str = "writable";
/// In the app's working directory.
const SHARED: &str = "shared";

/// Finds the links in a placed tree whose list is missing.
pub(crate) fn find_links(tree: &Path, patterns: &BTreeSet<String>) -> Result<Vec<PathBuf>, PathError> {
    Ok(all_matches(tree, patterns)?.into_iter().filter(|path| tree.join(path).is_symlink()).collect())
}

pub(crate) fn all_matches(tree: &Path, patterns: &BTreeSet<String>) -> Result<BTreeSet<PathBuf>, PathError> {
    let mut paths: BTreeSet<PathBuf> = BTreeSet::new();
    for pattern in patterns {
        paths.extend(find_matches(tree, pattern)?);
    }
    // A link covers everything below it.
    let is_covered = |path: &Path| path.ancestors().skip(1).any(|parent| paths.contains(parent));
    Ok(paths.iter().filter(|path| !is_covered(path)).cloned().collect())
}

/// A release's own links are relative.
fn is_shared(path: &Path) -> bool {
    fs::read_link(path).is_ok_and(|target| target.is_absolute())
}

/// Makes these paths the only links in a placed tree, and returns them. The app's data is kept. The list names every
/// path before it is moved, so the next call finishes an interrupted one.
pub(crate) fn relink(
    tree: &Path,
    release: &Path,
    patterns: &BTreeSet<String>,
    home: &Path,
) -> Result<Vec<PathBuf>, PathError> {
    let (listed, wanted) = (linked_paths(release)?, all_matches(tree, patterns)?);
    let is_linked = |path: &PathBuf| {
        fs::read_link(tree.join(path)).is_ok_and(|target| target == home.join(SHARED).join(unversioned(path)))
    };
    if listed.iter().eq(&wanted) && listed.iter().all(is_linked) {
        return Ok(listed);
    }
    for path in listed.iter().chain(&wanted) {
        restore_shipped(tree, path)?;
    }
    sync_tree(tree)?;
    write_list(release, &Vec::from_iter(all_matches(tree, patterns)?))?;
    let paths = link_to_shared(tree, patterns, home)?;
    sync_tree(tree)?;
    Ok(paths)
}

/// Replaces a link with the content that the release shipped there, if any.
fn restore_shipped(tree: &Path, path: &Path) -> Result<(), PathError> {
    let (here, shipped) = (tree.join(path), tree.join(SHIPPED));
    let kept = shipped.join(unversioned(path));
    if is_shared(&here) {
        fs::remove_file(&here).at(&here)?;
    }
    if fs::symlink_metadata(&kept).is_ok() && fs::symlink_metadata(&here).is_err() {
        fs::rename(&kept, &here).at(&kept)?;
    }
    // Empty directories would be in the way if one of them becomes writable itself.
    for directory in kept.ancestors().skip(1).take_while(|directory| directory.starts_with(&shipped)) {
        let _in_use = fs::remove_dir(directory);
    }
    Ok(())
}

/// Replaces these paths with links in a tree that is about to be placed. Returns the paths.
pub(crate) fn link_to_shared(
    tree: &Path,
    patterns: &BTreeSet<String>,
    home: &Path,
) -> Result<Vec<PathBuf>, PathError> {
    let paths = all_matches(tree, patterns)?;
    for path in &paths {
        let (here, kept) = (tree.join(path), tree.join(SHIPPED).join(unversioned(path)));
        // Set each directory's mode explicitly, so that the app can read it regardless of the daemon's umask.
        for directory in unversioned(path).ancestors().skip(1).collect::<Vec<_>>().into_iter().rev() {
            let directory = tree.join(SHIPPED).join(directory);
            ensure_directory(&directory, 0o755).at(&directory)?;
        }
        for directory in
            path.ancestors().skip(1).collect::<Vec<_>>().into_iter().rev().map(|above| tree.join(above))
        {
            if !exists(&directory)? {
                ensure_directory(&directory, 0o755).at(&directory)?;
            }
        }
        if fs::symlink_metadata(&here).is_ok() {
            fs::rename(&here, &kept).at(&here)?;
        }
        symlink(home.join(SHARED).join(unversioned(path)), &here).at(&here)?;
    }
    Ok(paths.into_iter().collect())
}

/// Deletes the links that [`link_to_shared`] created in a tree. The app's data is kept.
pub(crate) fn unlink_from_shared(tree: &Path, release: &Path) -> Result<(), PathError> {
    let links = linked_paths(release)?.into_iter().map(|path| tree.join(path));
    links.filter(|link| link.is_symlink()).try_for_each(|link| fs::remove_file(&link).at(&link))
}

/// The location of a path's shipped content. If the path is a link, its target is readable only by the app.
pub(crate) fn shipped_path(tree: &Path, path: &Path) -> PathBuf {
    let here = tree.join(path);
    if here.is_symlink() { tree.join(SHIPPED).join(unversioned(path)) } else { here }
}

pub(crate) fn write_list(release: &Path, paths: &[PathBuf]) -> Result<(), PathError> {
    let text: String = paths.iter().map(|path| format!("{}\n", path.display())).collect();
    let list = release.join(LIST);
    if text.is_empty() && !exists(&list)? {
        Ok(())
    } else {
        durable::replace(&list, text.as_bytes(), 0o644).at(&list)
    }
}

/// The paths of a placed release that are links.
pub(crate) fn linked_paths(release: &Path) -> Result<Vec<PathBuf>, PathError> {
    let list = release.join(LIST);
    let text = read_optional(&list).at(&list)?.unwrap_or_default();
    Ok(String::from_utf8_lossy(&text).lines().map(PathBuf::from).collect())
}

/// Paths in a tree, where `*` matches any part of a name. What follows the last `*`, or the application's directory, need
/// not exist: the app creates it.
fn find_matches(tree: &Path, pattern: &str) -> Result<Vec<PathBuf>, PathError> {
    let mut found = vec![PathBuf::new()];
    let mut parts = pattern.split('/').peekable();
    while let Some(part) = parts.next() {
        let is_last = parts.peek().is_none();
        let is_literal = !parts.clone().any(|later| later.contains('*'));
        let mut next = Vec::new();
        // What is below a link belongs to the app.
        for path in found.into_iter().filter(|path| !is_shared(&tree.join(path))) {
            if !part.contains('*') {
                let may_be_new =
                    is_last || (is_literal && path != Path::new("lib") && path != Path::new("releases"));
                let path = path.join(part);
                if may_be_new || exists(&tree.join(&path))? {
                    next.push(path);
                }
                continue;
            }
            let directory = tree.join(&path);
            for entry in fs::read_dir(&directory).at(&directory)? {
                let name = entry.at(&directory)?.file_name();
                if matches_pattern(&name.to_string_lossy(), part) {
                    next.push(path.join(name));
                }
            }
        }
        found = next;
    }
    Ok(found)
}

fn matches_pattern(name: &str, pattern: &str) -> bool {
    match pattern.split_once('*') {
        None => name == pattern,
        Some((begin, rest)) => name.strip_prefix(begin).is_some_and(|name| {
            name.char_indices()
                .map(|(at, _)| at)
                .chain([name.len()])
                .any(|at| matches_pattern(&name[at..], rest))
        }),
    }
}

/// The same path for all versions of an application: `lib/tzdata-1.1.1/priv` becomes `lib/tzdata/priv`.
fn unversioned(path: &Path) -> PathBuf {
    let mut parts: Vec<OsString> = path.iter().map(OsString::from).collect();
    if let [lib, application, ..] = parts.as_mut_slice()
        && lib == "lib"
        && let Some((name, _)) = application.to_string_lossy().split_once('-')
    {
        *application = name.into();
    }
    parts.iter().collect()
}
