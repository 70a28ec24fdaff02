//! Copies a release's own files, such as `conf/shop.yml`, to the app's working directory. relx starts a VM in the
//! release's directory, so apps name such files by relative paths.
//!
//! They are copies because an app may write to them or next to them, and a link would put that data in a release, which
//! is deleted later. A record lists what was copied. Whatever differs from the record is the app's, and is left alone.

use super::layout::Layout;
use relupd_core::ids::{Digest, ReleaseVersion};
use relupd_host::files::{AtPath as _, PathError, directories, entries, read_optional};
use relupd_sys::durable;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Component, Path, PathBuf};
use std::{fs, io};

/// In the working directory.
const RECORD: &str = ".relupd-copies";

/// The working directory may be the release root, where relupd uses these names itself.
const RESERVED: [&str; 6] = ["bin", "current", "lib", "releases", "shared", "versions"];

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Content {
    Directory,
    File(Digest),
    Link(PathBuf),
    /// A socket, a device, or something that cannot be read.
    Other,
}

/// What relupd may have put at each path. An interrupted update leaves two candidates.
type Record = BTreeMap<PathBuf, BTreeSet<Content>>;

/// SQLite keeps changes in these files next to a database, which itself still looks like the shipped one.
const JOURNALS: [&str; 3] = ["-journal", "-shm", "-wal"];

/// Whether any release on this host has files to copy.
pub(crate) fn are_needed(layout: &Layout) -> Result<bool, PathError> {
    for version in directories(&layout.versions())?.iter().filter_map(|name| name.parse().ok()) {
        if !top_level(layout.standalone(&version).root())?.is_empty() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// What a start of this version copies, relative to the working directory.
pub(crate) fn paths(layout: &Layout, version: &ReleaseVersion) -> Result<Vec<PathBuf>, PathError> {
    Ok(shipped(layout.standalone(version).root())?.into_keys().collect())
}

/// The files that this version changes, but for which the app has something of its own. Runs as the app's user.
pub(crate) fn conflicts(
    layout: &Layout,
    version: &ReleaseVersion,
    home: &Path,
) -> Result<Vec<PathBuf>, PathError> {
    let (mut shipped, record) = (shipped(layout.standalone(version).root())?, read_record(home)?);
    shipped.retain(|path, next| {
        let is_own = |found: Content| found != *next && !is_untouched(home, &record, path, &found);
        *next != Content::Directory
            && !is_recorded(&record, path, next)
            && content(&home.join(path)).map_or_else(|| has_journal(home, &record, path), is_own)
    });
    Ok(shipped.into_keys().collect())
}

/// Copies only what `home` lacks, for a task of a version that does not run yet. Runs as the app's user.
pub(crate) fn add_missing(layout: &Layout, version: &ReleaseVersion, home: &Path) -> Result<(), PathError> {
    let (tree, stored) = (layout.standalone(version), read_record(home)?);
    let (mut missing, mut record) = (shipped(tree.root())?, stored.clone());
    let is_free = |path: &Path| {
        path.ancestors().skip(1).all(|parent| {
            content(&home.join(parent)).is_none_or(|found| found == Content::Directory)
                || parent.as_os_str().is_empty()
        })
    };
    let permanent = layout.read_permanent().at(layout.root())?;
    let running = permanent.target().map(|pointer| layout.standalone(&pointer.release));
    // An earlier task may have brought a file for a release that never ran.
    let is_left_over = |path: &Path, found: &Content| {
        *found != Content::Directory
            && is_untouched(home, &stored, path, found)
            && running.as_ref().is_none_or(|tree| content(&tree.root().join(path)).is_none())
    };
    missing.retain(|path, next| {
        is_free(path)
            && match content(&home.join(path)) {
                None => !has_journal(home, &stored, path),
                Some(found) => found != *next && *next != Content::Directory && is_left_over(path, &found),
            }
    });
    for (path, next) in &missing {
        record.entry(path.clone()).or_default().insert(next.clone());
    }
    write_record(home, &stored, &record)?;
    missing.iter().try_for_each(|(path, next)| {
        copy(&tree.root().join(path), &home.join(path), next).at(&home.join(path))
    })
}

fn is_recorded(record: &Record, path: &Path, content: &Content) -> bool {
    record.get(path).is_some_and(|own| own.contains(content))
}

/// Whether this is a copy that the app has not written to.
/// Whether the file is still what relupd has copied to `home`.
pub(crate) fn is_copy(home: &Path, path: &Path) -> bool {
    let Some((below, record)) = path.strip_prefix(home).ok().zip(read_record(home).ok()) else {
        return false;
    };
    record.contains_key(below)
        && content(path).is_some_and(|found| is_untouched(home, &record, below, &found))
}

fn is_untouched(home: &Path, record: &Record, path: &Path, found: &Content) -> bool {
    is_recorded(record, path, found) && !has_journal(home, record, path)
}

fn has_journal(home: &Path, record: &Record, path: &Path) -> bool {
    JOURNALS.iter().any(|ending| {
        let mut journal = path.as_os_str().to_owned();
        journal.push(ending);
        home.join(&journal).exists() && !record.contains_key(Path::new(&journal))
    })
}

/// Makes the copies in `home` those of this version. Runs as the app's user. Returns the paths where the app has
/// something of its own instead of a new file of the release.
pub(crate) fn update(
    layout: &Layout,
    version: &ReleaseVersion,
    home: &Path,
) -> Result<Vec<PathBuf>, PathError> {
    let tree = layout.standalone(version);
    let (shipped, mut record) = (shipped(tree.root())?, read_record(home)?);
    let stored = record.clone();
    let is_copy = |path: &Path, found: &Content| is_untouched(home, &stored, path, found);

    // Entries follow their directory in this order, so the reverse empties a directory before it removes it.
    for path in stored.keys().rev().filter(|path| has_real_parents(home, path)) {
        let (target, next) = (home.join(path), shipped.get(path));
        match content(&target) {
            Some(found) if !is_copy(path, &found) || next == Some(&found) => {}
            // It stays if the app has files in it.
            Some(Content::Directory) => drop(fs::remove_dir(&target)),
            Some(_) if next.is_none_or(|next| *next == Content::Directory) => {
                durable::remove(&target).at(&target)?;
            }
            Some(_) | None => {}
        }
    }

    let (mut pending, mut kept) = (Vec::new(), Vec::new());
    for (path, next) in &shipped {
        let is_below = |above: &PathBuf| path.starts_with(above);
        if kept.iter().any(is_below) {
            continue;
        }
        // A link that becomes a directory was removed above, so nothing is read through it.
        match content(&home.join(path)) {
            Some(found) if found == *next => {}
            Some(found) if found == Content::Directory || !is_copy(path, &found) => kept.push(path.clone()),
            // SQLite would replay the journal of a database that was moved away over the new one.
            None if has_journal(home, &stored, path) => kept.push(path.clone()),
            Some(_) | None => pending.push((path, next)),
        }
    }
    // The record comes first, or an interruption would leave copies that look like the app's own files.
    for (path, next) in &pending {
        record.entry((*path).clone()).or_default().insert((*next).clone());
    }
    write_record(home, &stored, &record)?;
    for (path, next) in pending {
        let target = home.join(path);
        copy(&tree.root().join(path), &target, next).at(&target)?;
    }
    let announced = record.clone();
    record.retain(|path, _| shipped.contains_key(path));
    for (path, own) in record.iter_mut().filter(|(path, _)| !kept.contains(path)) {
        own.retain(|one| shipped.get(path) == Some(one));
    }
    write_record(home, &announced, &record)?;
    // A file that the app has changed is only worth reporting if the release has changed it too.
    kept.retain(|path| shipped[path] == Content::Directory || !is_recorded(&stored, path, &shipped[path]));
    Ok(kept)
}

fn top_level(tree: &Path) -> Result<Vec<PathBuf>, PathError> {
    let names = entries(tree)?.into_iter().map(|entry| entry.file_name());
    Ok(names.filter(|name| is_copied(&name.to_string_lossy())).map(PathBuf::from).collect())
}

/// Leaves out what the app's user cannot read in the release either. Any other failure is an error, because an
/// update deletes the copies of files that are not listed.
fn shipped(tree: &Path) -> Result<BTreeMap<PathBuf, Content>, PathError> {
    let (mut open, mut found) = (top_level(tree)?, BTreeMap::new());
    while let Some(path) = open.pop() {
        let source = tree.join(&path);
        let content = unless_denied(read_content(&source)).at(&source)?.flatten();
        let Some(content) = content.filter(|one| *one != Content::Other) else { continue };
        if content == Content::Directory
            && let Some(below) = unless_denied(fs::read_dir(&source)).at(&source)?
        {
            for entry in below {
                open.push(path.join(entry.at(&source)?.file_name()));
            }
        }
        let content = match content {
            // What it leads to may not be among the copies.
            Content::Link(target) if leads_to_reserved(&path, &target) => Content::Link(tree.join(&path)),
            other => other,
        };
        found.insert(path, content);
    }
    Ok(found)
}

fn unless_denied<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(None),
        result => result.map(Some),
    }
}

/// Whether a relative link leads into a directory such as `lib`.
fn leads_to_reserved(link: &Path, target: &Path) -> bool {
    let mut parts = Vec::from_iter(link.parent().into_iter().flat_map(Path::components));
    for part in target.components() {
        match part {
            Component::CurDir => {}
            Component::ParentDir => drop(parts.pop()),
            Component::Normal(_) => parts.push(part),
            Component::RootDir | Component::Prefix(_) => return false,
        }
    }
    parts.first().is_some_and(|first| !is_copied(&first.as_os_str().to_string_lossy()))
}

fn is_copied(name: &str) -> bool {
    !RESERVED.contains(&name) && !name.starts_with('.') && !name.starts_with("erts-")
}

/// `None` if nothing is at this path.
fn content(path: &Path) -> Option<Content> {
    read_content(path).unwrap_or(Some(Content::Other))
}

fn read_content(path: &Path) -> io::Result<Option<Content>> {
    let found = match fs::symlink_metadata(path) {
        Err(error) if [io::ErrorKind::NotFound, io::ErrorKind::NotADirectory].contains(&error.kind()) => {
            return Ok(None);
        }
        found => found?,
    };
    let content = if found.is_dir() {
        Content::Directory
    } else if found.is_symlink() {
        Content::Link(fs::read_link(path)?)
    } else if found.is_file() {
        Content::File(fs::File::open(path).and_then(Digest::of_reader)?)
    } else {
        Content::Other
    };
    Ok(Some(content))
}

/// An operator may have replaced a directory with a link to files of their own.
fn has_real_parents(home: &Path, path: &Path) -> bool {
    let mut parents = path.ancestors().skip(1).filter(|parent| !parent.as_os_str().is_empty());
    parents.all(|parent| !home.join(parent).is_symlink())
}

fn copy(from: &Path, to: &Path, content: &Content) -> io::Result<()> {
    match content {
        Content::Directory => fs::create_dir_all(to),
        Content::Link(target) => durable::link(to, target),
        Content::File(_) | Content::Other => {
            let mode = fs::metadata(from)?.permissions().mode();
            durable::replace(to, &fs::read(from)?, mode & 0o777 | 0o600)
        }
    }
}

/// Without a readable record, every file counts as the app's.
fn read_record(home: &Path) -> Result<Record, PathError> {
    let path = home.join(RECORD);
    let text = read_optional(&path).at(&path)?.unwrap_or_default();
    Ok(serde_json::from_slice(&text).unwrap_or_default())
}

/// Writes nothing if nothing has changed, so that an app can start on a full disk.
fn write_record(home: &Path, stored: &Record, record: &Record) -> Result<(), PathError> {
    if stored == record {
        return Ok(());
    }
    let path = home.join(RECORD);
    let text = serde_json::to_vec(record).map_err(io::Error::from);
    text.and_then(|text| durable::replace(&path, &text, 0o644)).at(&path)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::symlink;

    /// A release root that is also the working directory, as for a child process.
    struct Host(tempfile::TempDir);

    impl Host {
        /// A path that ends with a slash is a directory.
        fn with(files: &[(&str, &str)]) -> Self {
            let host = Self(tempfile::tempdir().unwrap());
            files.iter().for_each(|(path, text)| host.write(path, text));
            host
        }

        fn path(&self, path: &str) -> PathBuf {
            self.0.path().join(path)
        }

        fn write(&self, path: &str, text: &str) {
            let (directory, name) = path.rsplit_once('/').unwrap_or(("", path));
            fs::create_dir_all(self.path(directory)).unwrap();
            if !name.is_empty() {
                fs::write(self.path(path), text).unwrap();
            }
        }

        fn read(&self, path: &str) -> Option<String> {
            fs::read_to_string(self.path(path)).ok()
        }

        fn layout(&self) -> Layout {
            Layout::new(self.0.path(), &self.path("run"), &"shop".parse().unwrap())
        }

        fn run(&self, version: &str) -> Vec<PathBuf> {
            update(&self.layout(), &version.parse().unwrap(), self.0.path()).unwrap()
        }
    }

    #[test]
    fn the_copies_follow_the_version_in_both_directions() {
        let host = Host::with(&[
            ("versions/1/conf/shop.yml", "one"),
            ("versions/1/zones/old/a", "a"),
            ("versions/1/logs/", ""),
            ("versions/1/motd", "file"),
            ("versions/2/conf/shop.yml", "two"),
            ("versions/2/motd/en", "directory"),
        ]);
        for _ in 0..2 {
            assert!(host.run("1").is_empty());
            assert_eq!(
                ["conf/shop.yml", "zones/old/a", "motd"].map(|path| host.read(path).unwrap()),
                ["one", "a", "file"]
            );
            assert!(host.path("logs").is_dir());
            assert!(host.run("2").is_empty());
            assert_eq!(
                ["conf/shop.yml", "motd/en"].map(|path| host.read(path).unwrap()),
                ["two", "directory"]
            );
            assert!(!host.path("zones").exists());
        }
    }

    #[test]
    fn what_the_app_has_written_is_never_replaced_or_deleted() {
        let host = Host::with(&[
            ("versions/1/data/seed.db", "seed"),
            ("versions/1/conf/a", "shipped"),
            ("versions/1/conf/b", "same"),
            ("versions/2/data/seed.db", "new seed"),
            ("versions/3/data", "a file"),
            ("conf/a", "mine"),
            ("conf/b", "same"),
        ]);
        assert_eq!(host.run("1"), [Path::new("conf/a")]);
        host.write("data/seed.db", "orders");
        host.write("data/log", "written");
        assert_eq!(host.run("1"), [Path::new("conf/a")], "the release has nothing new for the database");
        assert_eq!(host.run("2"), [Path::new("data/seed.db")]);
        assert_eq!(host.run("3"), [Path::new("data")]);
        let found = ["data/seed.db", "data/log", "conf/a", "conf/b"].map(|path| host.read(path).unwrap());
        assert_eq!(found, ["orders", "written", "mine", "same"]);
    }

    #[test]
    fn nothing_is_changed_behind_a_link_that_replaces_a_directory() {
        let host = Host::with(&[
            ("versions/1/conf/a", "one"),
            ("versions/1/conf/b", "one"),
            ("versions/2/conf/a", "two"),
            ("versions/2/conf/c", "two"),
        ]);
        host.run("1");
        fs::rename(host.path("conf"), host.path("site")).unwrap();
        symlink("site", host.path("conf")).unwrap();
        assert_eq!(host.run("2"), [Path::new("conf")]);
        assert_eq!(["site/a", "site/b"].map(|path| host.read(path).unwrap()), ["one", "one"]);
        assert!(!host.path("site/c").exists());
    }

    #[test]
    fn a_writable_path_leads_to_the_shared_files_which_outlive_its_link() {
        let host = Host::with(&[("versions/1/", ""), ("versions/2/", ""), ("shared/uploads/a", "upload")]);
        symlink(host.path("shared/uploads"), host.path("versions/1/uploads")).unwrap();
        host.run("1");
        assert_eq!(host.read("uploads/a").unwrap(), "upload");
        host.run("2");
        assert!(!host.path("uploads").exists() && host.path("shared/uploads/a").exists());
    }

    #[test]
    fn an_update_that_failed_halfway_is_undone_by_the_next() {
        let host = Host::with(&[
            ("versions/1/a", "one"),
            ("versions/1/b", "one"),
            ("versions/2/a", "two"),
            ("versions/2/b", "two"),
        ]);
        host.run("1");
        // The temporary file for `b` cannot be created.
        host.write(".b.new/", "");
        update(&host.layout(), &"2".parse().unwrap(), host.0.path()).unwrap_err();
        assert_eq!(host.read("a").unwrap(), "two");
        assert!(host.run("1").is_empty());
        assert_eq!(host.read("a").unwrap(), "one");
    }

    #[test]
    fn a_database_with_a_journal_is_the_apps_and_is_named_beforehand() {
        let host =
            Host::with(&[("versions/1/a.db", "seed"), ("versions/2/a.db", "new"), ("versions/3/", "")]);
        let conflicts = |version: &str| conflicts(&host.layout(), &version.parse().unwrap(), host.0.path());
        host.run("1");
        assert!(conflicts("2").unwrap().is_empty());
        host.write("a.db-wal", "orders");
        assert!(conflicts("1").unwrap().is_empty());
        assert_eq!(conflicts("2").unwrap(), [Path::new("a.db")]);
        assert_eq!(host.run("2"), [Path::new("a.db")]);
        host.run("3");
        assert_eq!(host.read("a.db").unwrap(), "seed");
        fs::remove_file(host.path("a.db")).unwrap();
        assert_eq!(host.run("2"), [Path::new("a.db")], "the journal belongs to another database");
    }

    #[test]
    fn a_task_gets_the_files_that_are_missing_until_the_next_update() {
        let host =
            Host::with(&[("versions/1/a", "one"), ("versions/2/a", "two"), ("versions/2/sql/b", "two")]);
        host.run("1");
        host.write("releases/start_erl.data", "14.0 1\n");
        host.write("versions/typo/sql/b", "typo");
        for version in ["typo", "2"] {
            add_missing(&host.layout(), &version.parse().unwrap(), host.0.path()).unwrap();
        }
        assert_eq!(["a", "sql/b"].map(|path| host.read(path).unwrap()), ["one", "two"]);
        host.run("1");
        assert!(!host.path("sql").exists());
    }

    #[test]
    fn a_link_into_an_application_leads_to_the_release() {
        let host = Host::with(&[("versions/1/lib/shop/priv/a", "a"), ("versions/1/web/", "")]);
        symlink("../lib/shop/priv", host.path("versions/1/web/static")).unwrap();
        host.run("1");
        assert_eq!(host.read("web/static/a").unwrap(), "a");
    }

    #[test]
    fn the_names_that_a_release_root_uses_are_not_copied() {
        let names =
            ["bin/shop", "lib/shop-1/priv/a", "erts-14/bin/erl", "releases/COOKIE", "current", ".erlang"];
        let host = Host::with(&[]);
        names.iter().for_each(|name| host.write(&format!("versions/1/{name}"), ""));
        assert!(!are_needed(&host.layout()).unwrap());
        host.run("1");
        assert_eq!(entries(host.0.path()).unwrap().len(), 1);
        host.write("versions/2/conf/", "");
        assert!(are_needed(&host.layout()).unwrap());
    }

    #[test]
    fn a_release_that_cannot_be_read_is_not_taken_for_one_with_fewer_files() {
        let host = Host::with(&[("versions/1/a", "one"), ("versions/2/", "")]);
        host.run("1");
        // Renames build a path that is too long to open, which fails for root too.
        let name = "d".repeat(250);
        host.write("deep/", "");
        for _ in 0..20 {
            host.write("outer/", "");
            fs::rename(host.path("deep"), host.path("outer").join(&name)).unwrap();
            fs::rename(host.path("outer"), host.path("deep")).unwrap();
        }
        fs::rename(host.path("deep"), host.path("versions/2/deep")).unwrap();
        assert!(paths(&host.layout(), &"2".parse().unwrap()).is_err());
        update(&host.layout(), &"2".parse().unwrap(), host.0.path()).unwrap_err();
        assert_eq!(host.read("a").unwrap(), "one");
    }
}
