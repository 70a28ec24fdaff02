//! Updates the files that all versions share when a version starts.

use super::{SHARED, find_matches, linked_paths, unversioned};
use crate::root::layout::{Layout, ReleaseTree};
use relupd_core::ids::ReleaseVersion;
use relupd_host::driver::removal::{MARKER, SHIPPED};
use relupd_host::files::{AtPath as _, PathError, entries, exists, read_optional};
use relupd_sys::durable;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

/// Merges a version's shipped content into the shared files, keeping those the app has changed. Runs as the app's user.
pub(crate) fn update_shared(layout: &Layout, version: &ReleaseVersion, home: &Path) -> Result<(), PathError> {
    let tree = layout.tree(version);
    for path in linked_paths(&layout.release(version))? {
        let unversioned = unversioned(&path);
        let (shipped, target) =
            (tree.root().join(SHIPPED).join(&unversioned), home.join(SHARED).join(&unversioned));
        let parent = target.parent().unwrap_or(home);
        fs::create_dir_all(parent).at(parent)?;
        let mut others = other_shipped(layout, tree.root(), &unversioned)?;
        if let Some((written, placed_at)) = written_in_tree(layout, &path)? {
            carry_over(&written, &target, placed_at)?;
            // What the app has not changed there is that version's shipped content.
            others.extend(placed_at.map(|placed_at| Shipped { path: written, placed_at }));
        }
        match exists(&shipped)? {
            true => merge(&shipped, &target, &others)?,
            false => fs::create_dir_all(&target).at(&target)?,
        }
    }
    Ok(())
}

/// Finds the files that the permanent version wrote in its own tree before the path was declared writable, and the time
/// when relupd placed that version, if it did.
fn written_in_tree(layout: &Layout, path: &Path) -> Result<Option<(PathBuf, Option<SystemTime>)>, PathError> {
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
    let written =
        found.into_iter().find(|path| fs::symlink_metadata(path).is_ok_and(|found| !found.is_symlink()));
    let Some(written) = written else { return Ok(None) };
    let placed_at = modified(&layout.release(&pointer.release).join(MARKER))?;
    Ok(Some((written, placed_at)))
}

/// Copies the files that the target lacks, and those that the app has written since they were last copied, as it does after
/// a rollback.
fn carry_over(written: &Path, target: &Path, placed_at: Option<SystemTime>) -> Result<(), PathError> {
    if !written.is_dir() {
        let is_newer = placed_at.is_some() && modified(written)? > placed_at.max(modified(target)?);
        return if is_newer || !exists(target)? { copy(written, target) } else { Ok(()) };
    }
    fs::create_dir_all(target).at(target)?;
    for entry in fs::read_dir(written).at(written)? {
        let name = entry.at(written)?.file_name();
        carry_over(&written.join(&name), &target.join(&name), placed_at)?;
    }
    Ok(())
}

fn copy(from: &Path, to: &Path) -> Result<(), PathError> {
    let mode = fs::metadata(from).at(from)?.permissions().mode();
    durable::replace(to, &fs::read(from).at(from)?, mode & 0o777 | 0o600).at(to)
}

/// What another version has at a path.
struct Shipped {
    path: PathBuf,
    /// A path may have become writable after the app wrote there. Files that are newer than this are the app's.
    placed_at: SystemTime,
}

impl Shipped {
    /// A file that cannot be read is not equal, so the shared one is kept as the app's.
    fn equals(&self, content: &[u8]) -> bool {
        modified(&self.path).is_ok_and(|at| at.is_some_and(|at| at <= self.placed_at))
            && fs::read(&self.path).is_ok_and(|shipped| shipped == content)
    }
}

/// `None` if there is no such file.
fn modified(path: &Path) -> Result<Option<SystemTime>, PathError> {
    durable::if_found(path.metadata().and_then(|found| found.modified())).at(path)
}

/// The content that other versions shipped at this path.
fn other_shipped(layout: &Layout, tree: &Path, unversioned: &Path) -> Result<Vec<Shipped>, PathError> {
    let trees =
        entries(&layout.versions())?.into_iter().map(|entry| entry.path()).filter(|path| path != tree);
    let shipped = |tree: PathBuf| {
        let version = tree.file_name()?.to_str()?.parse().ok()?;
        // If a version cannot be read, its content counts as the app's, and is kept.
        let placed_at = modified(&layout.release(&version).join(MARKER)).ok()??;
        Some(Shipped { path: tree.join(SHIPPED).join(unversioned), placed_at })
    };
    Ok(trees.filter_map(shipped).filter(|one| one.path.exists()).collect())
}

fn merge(shipped: &Path, target: &Path, others: &[Shipped]) -> Result<(), PathError> {
    if !shipped.is_dir() {
        let there = read_optional(target).at(target)?;
        if there.is_none_or(|there| others.iter().any(|other| other.equals(&there))) {
            copy(shipped, target)?;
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
    use crate::root::writable::{link_to_shared, matches_pattern, relink, shipped_path, write_list};
    use std::collections::{BTreeMap, BTreeSet};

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
    fn a_version_that_brings_the_writable_path_gets_its_own_files_and_all_that_the_app_wrote() {
        let host = Host::new();
        host.start("1", &[("table", "2024a"), ("poll", "never")]);
        let (tree, release) = (host.0.path().join("versions/1"), host.0.path().join("releases/1"));
        relink(&tree, &release, &BTreeSet::new(), host.0.path()).unwrap();
        fs::remove_dir_all(host.0.path().join(SHARED)).unwrap();
        fs::write(host.0.path().join("releases/start_erl.data"), "13.1 1").unwrap();
        let write = |name: &str, content: &str, after_seconds| {
            let path = tree.join("lib/tz-1/priv").join(name);
            fs::write(&path, content).unwrap();
            let later = modified(&release.join(MARKER)).unwrap().unwrap()
                + std::time::Duration::from_secs(after_seconds);
            fs::File::open(&path).unwrap().set_modified(later).unwrap();
        };
        write("poll", "today", 1);
        host.start("2", &[("table", "2025b"), ("poll", "never")]);
        assert_eq!(host.seen("2"), files(&[("table", "2025b"), ("poll", "today")]));

        // The deploy is rolled back, and the old version keeps writing in its own tree.
        write("poll", "tomorrow", 3600);
        write("upload", "photo", 3600);
        host.update_shared("2");
        assert_eq!(host.seen("2"), files(&[("table", "2025b"), ("poll", "tomorrow"), ("upload", "photo")]));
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
        let later = modified(&release.join(MARKER)).unwrap().unwrap() + std::time::Duration::from_secs(1);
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

    #[test]
    fn a_file_of_unknown_age_does_not_pass_as_unchanged() {
        let directory = tempfile::tempdir().unwrap();
        let written = directory.path().join("written");
        let target = directory.path().join("target");
        // A link to itself fails for root too.
        std::os::unix::fs::symlink(&written, &written).unwrap();
        fs::write(&target, "old").unwrap();
        let error = carry_over(&written, &target, Some(SystemTime::UNIX_EPOCH)).unwrap_err();
        assert_eq!(error.path, written);
    }
}
