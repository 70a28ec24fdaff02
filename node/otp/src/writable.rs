//! `[paths] writable`: paths inside a release that the app writes to. They are links into the app's working directory,
//! so all versions share them. The shipped content stays in the release, and the app's user merges it into the shared
//! files when a version starts.

use crate::layout::{Layout, ReleaseTree};
use relupd_core::ids::ReleaseVersion;
use relupd_host::driver::removal::{MARKER, SHIPPED};
use relupd_host::files::{AtPath, PathError, ensure_directory, exists, read_optional, sync_tree};
use relupd_sys::durable;
use std::collections::BTreeSet;
use std::ffi::OsString;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::time::SystemTime;
use std::{fs, io};

/// In the release handler's directory for a release: the paths that are links, one per line.
pub(super) const LIST: &str = "writable";
/// In the app's working directory.
const SHARED: &str = "shared";

/// Finds the links in a placed tree whose list is missing.
pub(super) fn find_links(tree: &Path, patterns: &BTreeSet<String>) -> Result<Vec<PathBuf>, PathError> {
    Ok(all_matches(tree, patterns)?.into_iter().filter(|path| tree.join(path).is_symlink()).collect())
}

fn all_matches(tree: &Path, patterns: &BTreeSet<String>) -> Result<BTreeSet<PathBuf>, PathError> {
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
pub(super) fn relink(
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
pub(super) fn link_to_shared(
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
pub(super) fn unlink_from_shared(tree: &Path, release: &Path) -> Result<(), PathError> {
    let links = linked_paths(release)?.into_iter().map(|path| tree.join(path));
    links.filter(|link| link.is_symlink()).try_for_each(|link| fs::remove_file(&link).at(&link))
}

/// The location of a path's shipped content. If the path is a link, its target is readable only by the app.
pub(super) fn shipped_path(tree: &Path, path: &Path) -> PathBuf {
    let here = tree.join(path);
    if here.is_symlink() { tree.join(SHIPPED).join(unversioned(path)) } else { here }
}

pub(super) fn write_list(release: &Path, paths: &[PathBuf]) -> Result<(), PathError> {
    let text: String = paths.iter().map(|path| format!("{}\n", path.display())).collect();
    let list = release.join(LIST);
    if text.is_empty() && !exists(&list)? {
        Ok(())
    } else {
        durable::replace(&list, text.as_bytes(), 0o644).at(&list)
    }
}

/// The paths of a placed release that are links.
pub(super) fn linked_paths(release: &Path) -> Result<Vec<PathBuf>, PathError> {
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

/// Merges a version's shipped content into the shared files, keeping those the app has changed. Runs as the app's user.
pub(super) fn update_shared(layout: &Layout, version: &ReleaseVersion, home: &Path) -> Result<(), PathError> {
    let tree = layout.tree(version);
    for path in linked_paths(&layout.release(version))? {
        let unversioned = unversioned(&path);
        let (shipped, target) =
            (tree.root().join(SHIPPED).join(&unversioned), home.join(SHARED).join(&unversioned));
        let parent = target.parent().unwrap_or(home);
        fs::create_dir_all(parent).at(parent)?;
        if !exists(&target)?
            && let Some(written) = written_in_tree(layout, &path)?
        {
            merge(&written, &target, &[])?;
        }
        let others = other_shipped(layout, tree.root(), &unversioned)?;
        match exists(&shipped)? {
            true => merge(&shipped, &target, &others)?,
            false => fs::create_dir_all(&target).at(&target)?,
        }
    }
    Ok(())
}

/// Finds the files that the permanent version wrote in its own tree before the path was declared writable.
fn written_in_tree(layout: &Layout, path: &Path) -> Result<Option<PathBuf>, PathError> {
    let permanent = layout.read_permanent().at(&layout.current())?;
    let Some(pointer) = permanent.target() else { return Ok(None) };
    let tree: ReleaseTree = layout.tree(&pointer.release);
    let mut parts: Vec<String> = path.iter().map(|part| part.to_string_lossy().into_owned()).collect();
    if let [lib, application, ..] = parts.as_mut_slice()
        && lib == "lib"
        && let Some((name, _)) = application.split_once('-')
    {
        *application = format!("{name}-*");
    }
    let found = find_matches(tree.root(), &parts.join("/"))?.into_iter().map(|path| tree.root().join(path));
    Ok(found.into_iter().find(|path| fs::symlink_metadata(path).is_ok_and(|found| !found.is_symlink())))
}

/// What another version has at a path.
struct Shipped {
    path: PathBuf,
    /// A path may have become writable after the app wrote there. Files that are newer than this are the app's.
    placed_at: SystemTime,
}

impl Shipped {
    fn equals(&self, content: &[u8]) -> bool {
        modified(&self.path).is_some_and(|at| at <= self.placed_at)
            && fs::read(&self.path).is_ok_and(|shipped| shipped == content)
    }
}

fn modified(path: &Path) -> Option<SystemTime> {
    path.metadata().and_then(|found| found.modified()).ok()
}

/// The content that other versions shipped at this path.
fn other_shipped(layout: &Layout, tree: &Path, unversioned: &Path) -> Result<Vec<Shipped>, PathError> {
    let versions = layout.versions();
    let entries = match fs::read_dir(&versions) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.at(&versions)?,
    };
    let trees = entries.flatten().map(|entry| entry.path()).filter(|path| path != tree);
    let shipped = |tree: PathBuf| {
        let version = tree.file_name()?.to_str()?.parse().ok()?;
        let placed_at = modified(&layout.release(&version).join(MARKER))?;
        Some(Shipped { path: tree.join(SHIPPED).join(unversioned), placed_at })
    };
    Ok(trees.filter_map(shipped).filter(|one| one.path.exists()).collect())
}

fn merge(shipped: &Path, target: &Path, others: &[Shipped]) -> Result<(), PathError> {
    if !shipped.is_dir() {
        let there = read_optional(target).at(target)?;
        if there.is_none_or(|there| others.iter().any(|other| other.equals(&there))) {
            let mode = fs::metadata(shipped).at(shipped)?.permissions().mode();
            durable::replace(target, &fs::read(shipped).at(shipped)?, mode & 0o777 | 0o600).at(target)?;
        }
        return Ok(());
    }
    fs::create_dir_all(target).at(target)?;
    for entry in fs::read_dir(shipped).at(shipped)? {
        let name = entry.at(shipped)?.file_name();
        let others =
            Vec::from_iter(others.iter().map(|other| Shipped { path: other.path.join(&name), ..*other }));
        merge(&shipped.join(&name), &target.join(&name), &others)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;

    struct Host(tempfile::TempDir, Layout);

    impl Host {
        fn new() -> Self {
            let directory = tempfile::tempdir().unwrap();
            let layout = Layout::new(directory.path(), directory.path(), &"shop".parse().unwrap());
            Self(directory, layout)
        }

        /// Places a version whose library has these files, and starts it.
        fn start(&self, version: &str, files: &[(&str, &str)]) {
            let tree = self.0.path().join("versions").join(version);
            for (name, content) in files {
                let path = tree.join(format!("lib/tz-{version}/priv")).join(name);
                fs::create_dir_all(path.parent().unwrap()).unwrap();
                fs::write(path, content).unwrap();
            }
            let patterns = BTreeSet::from(["lib/tz-*/priv".to_owned(), "data".to_owned()]);
            let paths = link_to_shared(&tree, &patterns, self.0.path()).unwrap();
            let release = self.0.path().join("releases").join(version);
            fs::create_dir_all(&release).unwrap();
            write_list(&release, &paths).unwrap();
            fs::write(release.join(MARKER), version).unwrap();
            self.update_shared(version);
        }

        fn update_shared(&self, version: &str) {
            update_shared(&self.1, &version.parse().unwrap(), self.0.path()).unwrap();
        }

        /// The files as a version sees them.
        fn seen(&self, version: &str) -> BTreeMap<String, String> {
            let path = self.0.path().join(format!("versions/{version}/lib/tz-{version}/priv"));
            let entries = fs::read_dir(path).unwrap().map(|entry| entry.unwrap());
            let pair = |entry: fs::DirEntry| {
                (entry.file_name().into_string().unwrap(), fs::read_to_string(entry.path()).unwrap())
            };
            entries.map(pair).collect()
        }
    }

    fn files(files: &[(&str, &str)]) -> BTreeMap<String, String> {
        files.iter().map(|(name, content)| ((*name).to_owned(), (*content).to_owned())).collect()
    }

    #[test]
    fn versions_share_what_the_app_writes_and_the_rest_follows_the_release() {
        let host = Host::new();
        host.start("1", &[("table", "2024a"), ("poll", "never")]);
        fs::write(host.0.path().join("versions/1/lib/tz-1/priv/poll"), "today").unwrap();
        fs::write(host.0.path().join("versions/1/data/row"), "1").unwrap();
        let kept = shipped_path(&host.0.path().join("versions/1"), Path::new("lib/tz-1/priv"));
        assert_eq!(fs::read_to_string(kept.join("poll")).unwrap(), "never");
        host.start("2", &[("table", "2025b"), ("poll", "never"), ("new", "x")]);
        assert_eq!(host.seen("2"), files(&[("table", "2025b"), ("poll", "today"), ("new", "x")]));
        assert_eq!(fs::read_to_string(host.0.path().join("versions/2/data/row")).unwrap(), "1");
        host.update_shared("1");
        assert_eq!(host.seen("1"), files(&[("table", "2024a"), ("poll", "today"), ("new", "x")]));
    }

    #[test]
    fn files_written_before_the_path_was_writable_are_carried_over() {
        let host = Host::new();
        let before = host.0.path().join("lib/tz-1/priv");
        fs::create_dir_all(&before).unwrap();
        fs::write(before.join("poll"), "today").unwrap();
        fs::create_dir_all(host.0.path().join("releases")).unwrap();
        fs::write(host.0.path().join("releases/start_erl.data"), "13.1 1").unwrap();
        host.start("2", &[("poll", "never")]);
        assert_eq!(host.seen("2"), files(&[("poll", "today")]));
    }

    #[test]
    fn a_placed_release_follows_changes_of_the_writable_paths() {
        let host = Host::new();
        host.start("1", &[("table", "2024a"), ("poll", "never")]);
        let (tree, release) = (host.0.path().join("versions/1"), host.0.path().join("releases/1"));
        let private = tree.join("lib/tz-1/priv");
        let change_to = |patterns: &[&str]| {
            let patterns: BTreeSet<String> = patterns.iter().map(|pattern| (*pattern).to_owned()).collect();
            let paths = relink(&tree, &release, &patterns, host.0.path()).unwrap();
            assert_eq!(linked_paths(&release).unwrap(), paths);
            host.update_shared("1");
            paths
        };
        fs::write(private.join("poll"), "today").unwrap();

        assert!(change_to(&[]).is_empty());
        assert!(!private.is_symlink() && !tree.join("data").is_symlink());
        assert_eq!(host.seen("1"), files(&[("table", "2024a"), ("poll", "never")]));

        let written = files(&[("table", "2024a"), ("poll", "today")]);
        for (patterns, link) in [
            (&["lib/tz-*/priv/poll"][..], "lib/tz-1/priv/poll"),
            (&["lib/tz-*/priv", "lib/tz-*/priv/poll"][..], "lib/tz-1/priv"),
            (&["lib/tz-*/priv/p*"][..], "lib/tz-1/priv/poll"),
        ] {
            assert_eq!(change_to(patterns), [PathBuf::from(link)]);
            assert_eq!(host.seen("1"), written, "{patterns:?}");
        }

        // The daemon stopped after it had moved the shipped file, and before it made the link.
        fs::remove_file(private.join("poll")).unwrap();
        assert_eq!(change_to(&["lib/tz-*/priv/p*"]), [PathBuf::from("lib/tz-1/priv/poll")]);
        assert_eq!(host.seen("1"), written);
    }

    #[test]
    fn what_the_app_wrote_in_a_release_is_not_taken_for_shipped_content() {
        let host = Host::new();
        host.start("1", &[("table", "2024a"), ("poll", "never")]);
        let (tree, release) = (host.0.path().join("versions/1"), host.0.path().join("releases/1"));
        relink(&tree, &release, &BTreeSet::new(), host.0.path()).unwrap();
        fs::remove_dir_all(host.0.path().join(SHARED)).unwrap();
        let poll = tree.join("lib/tz-1/priv/poll");
        fs::write(&poll, "today").unwrap();
        let later = modified(&release.join(MARKER)).unwrap() + std::time::Duration::from_secs(1);
        fs::File::open(&poll).unwrap().set_modified(later).unwrap();

        relink(&tree, &release, &BTreeSet::from(["lib/tz-*/priv".to_owned()]), host.0.path()).unwrap();
        host.update_shared("1");
        host.start("2", &[("table", "2025b"), ("poll", "never")]);
        assert_eq!(host.seen("2"), files(&[("table", "2025b"), ("poll", "today")]));
    }

    #[test]
    fn a_path_is_linked_although_its_parent_is_not_shipped() {
        let host = Host::new();
        host.start("1", &[("table", "2024a")]);
        let (tree, release) = (host.0.path().join("versions/1"), host.0.path().join("releases/1"));
        let patterns = ["lib/tz-*/priv/static/uploads", "lib/tz-0/priv", "var/cache/*"].map(str::to_owned);
        let paths = relink(&tree, &release, &patterns.into(), host.0.path()).unwrap();
        assert_eq!(paths, [PathBuf::from("lib/tz-1/priv/static/uploads")]);
        host.update_shared("1");
        fs::write(tree.join("lib/tz-1/priv/static/uploads/photo"), "").unwrap();
        assert!(host.0.path().join("shared/lib/tz/priv/static/uploads/photo").exists());
    }

    #[test]
    fn a_star_matches_any_part_of_a_name() {
        for (name, pattern, like) in [
            ("tzdata-1.1.1", "tzdata-*", true),
            ("tzdata", "tzdata-*", false),
            ("a.db", "*.db", true),
            ("a.dbx", "*.db", false),
            ("abcabc", "a*c", true),
            ("\u{fc}b", "*b", true),
        ] {
            assert_eq!(matches_pattern(name, pattern), like, "{name} {pattern}");
        }
    }
}
