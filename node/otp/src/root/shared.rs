//! Places releases in the shared layout, with one `lib` for all. Existing directories must match byte for byte. Missing
//! ones are renamed into place.

use crate::root::disk::RegisteredReleases;
use crate::root::layout::{Layout, SHIPPED};
use relupd_core::ids::ReleaseName;
use relupd_host::driver::backend::StagedRelease;
use relupd_host::driver::removal::MARKER;
use relupd_host::files::{
    AtPath, PathError, ensure_directory, exists, move_tree, read_optional, remove_tree, sync_tree,
};
use relupd_release::rel::Rel;
use relupd_sys::durable;
use std::fs;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};

pub(crate) struct SharedPlacement {
    pub(crate) layout: Layout,
    pub(crate) name: ReleaseName,
    pub(crate) release: StagedRelease,
    pub(crate) rel: Rel,
    pub(crate) registered: RegisteredReleases,
}

impl SharedPlacement {
    /// Returns the first path that exists with different content. In that case only missing directories were placed.
    pub(crate) fn run(&self) -> Result<Option<PathBuf>, PathError> {
        let root = self.layout.root();
        for directory in
            [root.to_owned(), self.layout.shared().libraries(), self.layout.releases(), root.join("bin")]
        {
            ensure_directory(&directory, 0o755).at(&directory)?;
        }
        sync_tree(&self.release.tree)?;
        for (place, registered) in self.directories() {
            let staged = self.release.tree.join(&place);
            let target = root.join(&place);
            if exists(&target)? {
                if !exists(&staged)? {
                    continue;
                }
                let is_own = place.starts_with("releases");
                let result = if is_own {
                    compare_release(&staged, &target)?
                } else {
                    compare_trees(&staged, &target)?
                };
                match (result, registered) {
                    (Comparison::Same, _) => continue,
                    // Some files were deleted.
                    (Comparison::Incomplete, true) => {
                        fill(&staged, &target)?;
                        continue;
                    }
                    (Comparison::Different, true) => return Ok(Some(target)),
                    // Left by an interrupted attempt, since no registered release uses it.
                    (Comparison::Incomplete | Comparison::Different, false) => remove_tree(&target)?,
                }
            }
            move_tree(&staged, &target)?;
        }
        self.place_scripts()?;
        let marker = self.layout.release(&self.release.version).join(MARKER);
        durable::replace(&marker, self.release.manifest.to_string().as_bytes(), 0o644).at(&marker)?;
        Ok(None)
    }

    /// The release's directories relative to the root, and whether a registered release uses each.
    fn directories(&self) -> Vec<(PathBuf, bool)> {
        let named = |name: &String| {
            self.registered.entries().any(|(_, entry)| entry.directories().any(|d| &d == name))
        };
        let libraries = self.rel.applications.iter().map(ToString::to_string);
        let mut directories: Vec<_> =
            libraries.map(|name| (Path::new("lib").join(&name), named(&name))).collect();
        let erts_named = self.registered.entries().any(|(_, entry)| entry.erts == self.rel.erts);
        directories.push((PathBuf::from(format!("erts-{}", self.rel.erts)), erts_named));
        let version = &self.release.version;
        let release_named = self.registered.entry(version).is_some();
        directories.push((Path::new("releases").join(version.as_str()), release_named));
        directories
    }

    /// Writes `bin/REL-VSN`, which a commit copies to `bin/REL`. Other scripts are only added if they are missing.
    fn place_scripts(&self) -> Result<(), PathError> {
        let staged = self.release.tree.join("bin");
        if !exists(&staged)? {
            return Ok(());
        }
        let own = staged.join(self.name.as_str());
        if let Some(content) = read_optional(&own).at(&own)? {
            let target = self.layout.script_of(&self.name, &self.release.version);
            durable::replace(&target, &content, 0o755).at(&target)?;
        }
        for entry in fs::read_dir(&staged).at(&staged)? {
            let entry = entry.at(&staged)?;
            let name = entry.file_name();
            let target = self.layout.root().join("bin").join(&name);
            let is_script = name.to_string_lossy().starts_with(self.name.as_str());
            if !is_script && entry.file_type().at(&staged)?.is_file() && !exists(&target)? {
                let content = fs::read(entry.path()).at(&target)?;
                durable::replace(&target, &content, 0o755).at(&target)?;
            }
        }
        Ok(())
    }
}

/// How a placed directory compares with a staged one. relupd's own files in it are ignored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Comparison {
    Same,
    /// The existing files match, but some are missing.
    Incomplete,
    Different,
}

/// Compares a release's own directory, whose configuration may have been rendered on this node. If the cluster has
/// generated a new relup, it replaces the existing one.
pub(crate) fn compare_release(staged: &Path, target: &Path) -> Result<Comparison, PathError> {
    let (shipped, relup) = (target.join(SHIPPED), target.join("relup"));
    let as_placed = |name: &str| match name {
        "sys.config" if shipped.exists() => Some(shipped.clone()),
        "relup" => None,
        name => Some(target.join(name)),
    };
    let mut result = Comparison::Same;
    for entry in fs::read_dir(staged).at(staged)? {
        let entry = entry.at(staged)?;
        let Some(other) = as_placed(&entry.file_name().to_string_lossy()) else { continue };
        result = result.max(compare_entry(&entry, &other)?);
    }
    let made = staged.join("relup");
    if result != Comparison::Different
        && let Some(content) = read_optional(&made).at(&made)?
        && read_optional(&relup).at(&relup)?.as_ref() != Some(&content)
    {
        durable::replace(&relup, &content, 0o644).at(&relup)?;
    }
    Ok(result)
}

pub(crate) fn compare_trees(staged: &Path, target: &Path) -> Result<Comparison, PathError> {
    let mut result = Comparison::Same;
    for entry in fs::read_dir(staged).at(staged)? {
        let entry = entry.at(staged)?;
        result = result.max(compare_entry(&entry, &target.join(entry.file_name()))?);
    }
    Ok(result)
}

fn compare_entry(staged: &fs::DirEntry, other: &Path) -> Result<Comparison, PathError> {
    let path = staged.path();
    let kind = staged.file_type().at(&path)?;
    let there = match fs::symlink_metadata(other) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(Comparison::Incomplete),
        there => there.at(other)?.file_type(),
    };
    // Do not follow links: they may point to a directory, or dangle.
    let is_same = if kind.is_symlink() {
        there.is_symlink() && fs::read_link(other).at(other)? == fs::read_link(&path).at(&path)?
    } else if kind.is_dir() {
        if there.is_dir() {
            return compare_trees(&path, other);
        }
        false
    } else {
        there.is_file() && read_optional(other).at(other)? == Some(fs::read(&path).at(&path)?)
    };
    Ok(if is_same { Comparison::Same } else { Comparison::Different })
}

/// Adds missing files and leaves existing ones unchanged.
pub(crate) fn fill(staged: &Path, target: &Path) -> Result<(), PathError> {
    for entry in fs::read_dir(staged).at(staged)? {
        let entry = entry.at(staged)?;
        let (path, other) = (entry.path(), target.join(entry.file_name()));
        let kind = entry.file_type().at(&path)?;
        match (exists(&other)?, kind.is_dir()) {
            (true, true) => fill(&path, &other)?,
            (true, false) => {}
            (false, true) => move_tree(&path, &other)?,
            (false, false) if kind.is_symlink() => {
                symlink(fs::read_link(&path).at(&path)?, &other).at(&other)?;
            }
            (false, false) => {
                let mode = fs::metadata(&path).at(&path)?.permissions().mode();
                durable::replace(&other, &fs::read(&path).at(&path)?, mode & 0o7777).at(&other)?;
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::PathBuf;

    fn two_trees(directory: &Path) -> [PathBuf; 2] {
        ["staged", "target"].map(|name| directory.join(name))
    }

    #[test]
    fn links_are_compared_by_their_targets() {
        let directory = tempfile::tempdir().unwrap();
        let [staged, target] = two_trees(directory.path());
        for tree in [&staged, &target] {
            fs::create_dir_all(tree.join("priv")).unwrap();
            symlink("priv", tree.join("static")).unwrap();
            symlink("nowhere", tree.join("dangling")).unwrap();
        }
        assert_eq!(compare_trees(&staged, &target).unwrap(), Comparison::Same);

        fs::remove_file(target.join("dangling")).unwrap();
        assert_eq!(compare_trees(&staged, &target).unwrap(), Comparison::Incomplete);
        symlink("elsewhere", target.join("dangling")).unwrap();
        assert_eq!(compare_trees(&staged, &target).unwrap(), Comparison::Different);
        fs::remove_file(target.join("dangling")).unwrap();
        fs::create_dir(target.join("dangling")).unwrap();
        assert_eq!(compare_trees(&staged, &target).unwrap(), Comparison::Different);
    }

    #[test]
    fn a_file_is_not_the_same_as_a_directory_or_a_link_in_its_place() {
        let directory = tempfile::tempdir().unwrap();
        let [staged, target] = two_trees(directory.path());
        for tree in [&staged, &target] {
            fs::create_dir_all(tree).unwrap();
        }
        fs::write(staged.join("file"), "content").unwrap();
        fs::create_dir(target.join("file")).unwrap();
        assert_eq!(compare_trees(&staged, &target).unwrap(), Comparison::Different);
        fs::remove_dir(target.join("file")).unwrap();
        symlink(staged.join("file"), target.join("file")).unwrap();
        assert_eq!(compare_trees(&staged, &target).unwrap(), Comparison::Different);
    }

    #[test]
    fn missing_files_are_restored_and_existing_ones_are_kept() {
        let directory = tempfile::tempdir().unwrap();
        let [staged, target] = two_trees(directory.path());
        fs::create_dir_all(staged.join("ebin/deep")).unwrap();
        fs::create_dir_all(target.join("ebin")).unwrap();
        for file in ["start.boot", "ebin/shop.beam", "ebin/deep/file"] {
            fs::write(staged.join(file), "content").unwrap();
        }
        symlink("ebin", staged.join("link")).unwrap();
        fs::write(target.join("ebin/shop.beam"), "content").unwrap();
        fs::write(target.join("own"), "relupd's").unwrap();
        assert_eq!(compare_trees(&staged, &target).unwrap(), Comparison::Incomplete);
        let again = directory.path().join("again");
        fs::create_dir(&again).unwrap();
        fill(&staged, &again).unwrap();
        fill(&again, &target).unwrap();
        assert_eq!(fs::read_to_string(target.join("start.boot")).unwrap(), "content");
        assert_eq!(fs::read_to_string(target.join("ebin/deep/file")).unwrap(), "content");
        assert_eq!(fs::read_link(target.join("link")).unwrap(), Path::new("ebin"));
        assert_eq!(fs::read_to_string(target.join("own")).unwrap(), "relupd's");
    }
}
