//! Deletes a removed release from its release root. The driver first moves its directories to
//! `versions/.removed/MANIFEST`, so that a partial release is never mistaken for a complete one. The files listed in
//! the manifest and the shared assets are then deleted. Any others may be user data, and are moved to `versions/.left`.

use super::assets;
use crate::files::{
    AtPath as _, PathError, blocking, directories, ensure_directory, entries, exists, read_optional,
};
use relupd_core::driver::DriverError;
use relupd_core::ids::{Digest, ReleaseVersion};
use relupd_release::manifest::Manifest;
use relupd_sys::durable::{if_found, sync_directory};
use relupd_sys::fail_point;
use relupd_sys::failure::LogFailure as _;
use std::collections::BTreeMap;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

/// Holds the digest of a placed release's manifest.
pub const MARKER: &str = ".relupd-manifest";

/// The directory in a release that holds the original content of the app's writable paths.
pub const SHIPPED: &str = ".shipped";

/// The prefix of relupd's own files in a release.
const OWN: &str = ".relupd-";

/// Manifests, by version.
pub type PlacedReleases = BTreeMap<ReleaseVersion, Digest>;

/// The result of an attempt to remove a release from a host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Removal {
    Gone,
    /// The running VM uses its files, or it is unknown whether it does.
    InUse,
    /// Another operation on the app is in progress.
    Later,
}

/// The directories in `parent` that relupd has placed.
pub async fn placed_in(parent: PathBuf) -> Result<PlacedReleases, DriverError> {
    blocking("list the placed releases", move || {
        let mut placed = PlacedReleases::new();
        for name in directories(&parent)? {
            placed.extend(name.parse().ok().zip(marker(&parent.join(&name))?));
        }
        Ok(placed)
    })
    .await
}

/// The digest of the manifest that a placed directory was verified against.
/// `None` if the marker is missing or damaged, so that the directory does not count as verified.
pub fn marker(directory: &Path) -> Result<Option<Digest>, PathError> {
    let path = directory.join(MARKER);
    let bytes = read_optional(&path).at(&path)?;
    Ok(bytes.and_then(|bytes| String::from_utf8_lossy(&bytes).trim().parse().ok()))
}

/// The files that removed releases have left in one release root.
#[derive(Clone, Debug)]
pub struct Remains {
    removed: PathBuf,
    left: PathBuf,
}

impl Remains {
    #[must_use]
    pub fn of(root: &Path) -> Self {
        let versions = root.join("versions");
        Self { removed: versions.join(".removed"), left: versions.join(".left") }
    }

    /// Where a release's files wait to be deleted, laid out as in its manifest.
    pub fn tree(&self, manifest: Digest) -> PathBuf {
        self.removed.join(manifest.to_string())
    }

    /// The manifest digests of the trees that are waiting to be deleted.
    pub async fn waiting(&self) -> Result<Vec<Digest>, DriverError> {
        let removed = self.removed.clone();
        let names = blocking("list removed releases", move || directories(&removed)).await?;
        Ok(names.iter().filter_map(|name| name.parse().ok()).collect())
    }

    /// Deletes the files listed in the manifest. Without a manifest, no file is known to belong to the release.
    pub async fn clear(&self, digest: Digest, manifest: Option<Manifest>) -> Result<(), DriverError> {
        let (tree, left) = (self.tree(digest), self.left.clone());
        blocking("delete a removed release", move || {
            let is_listed = |path: &Path| {
                let below = path.strip_prefix(&tree).ok().and_then(Path::to_str);
                manifest.as_ref().zip(below).is_some_and(|(manifest, below)| {
                    manifest.entry(below).is_some() || Path::new(below).starts_with(SHIPPED)
                })
            };
            fail_point::file("empty", Path::new("a removed release")).at(&tree)?;
            delete_listed(&tree, &is_listed)?;
            let mut name =
                manifest.map_or_else(|| digest.to_string(), |manifest| manifest.version().to_string());
            while exists(&left.join(&name))? {
                name.push('+');
            }
            move_aside(&tree, &left.join(name))
        })
        .await
    }

    /// Up to `at_most` of the files that were not listed in any manifest.
    pub async fn strays(&self, at_most: usize) -> Result<Vec<PathBuf>, DriverError> {
        let mut next = vec![self.left.clone()];
        blocking("list files left by removed releases", move || {
            let mut found = Vec::new();
            while found.len() < at_most
                && let Some(path) = next.pop()
            {
                let kind = if_found(path.symlink_metadata())
                    .ok_or_debug("cannot inspect a file of a removed release");
                let Some(kind) = kind.flatten() else { continue };
                // A directory that cannot be listed is reported in place of its files.
                if kind.is_dir()
                    && let Ok(listed) = entries(&path)
                {
                    next.extend(listed.iter().map(fs::DirEntry::path));
                } else {
                    found.push(path);
                }
            }
            found.sort();
            Ok(found)
        })
        .await
    }
}

/// Renames a directory or file, if it still exists.
pub fn move_aside(directory: &Path, to: &Path) -> Result<(), PathError> {
    if !exists(directory)? {
        return Ok(());
    }
    let parents = [to, directory].map(|path| path.parent().unwrap_or(path));
    ensure_directory(parents[0], 0o700).at(to)?;
    fail_point::file("remove", directory).and_then(|()| fs::rename(directory, to)).at(directory)?;
    parents.iter().try_for_each(|parent| sync_directory(parent).at(parent))
}

/// Does not follow links, because those of `[paths] writable` point to the app's data.
fn delete_listed(directory: &Path, is_listed: &dyn Fn(&Path) -> bool) -> Result<(), PathError> {
    assets::share(directory, &BTreeMap::new())?;
    let entries = match fs::read_dir(directory) {
        // Another user created it.
        Err(error) if error.kind() == ErrorKind::PermissionDenied => return Ok(()),
        entries => entries.at(directory)?,
    };
    for entry in entries {
        let entry = entry.at(directory)?;
        let path = entry.path();
        if entry.file_type().at(&path)?.is_dir() {
            delete_listed(&path, is_listed)?;
        } else if is_listed(&path) || entry.file_name().to_string_lossy().starts_with(OWN) {
            fs::remove_file(&path).at(&path)?;
        }
    }
    match fs::remove_dir(directory) {
        Err(error) if [ErrorKind::DirectoryNotEmpty, ErrorKind::PermissionDenied].contains(&error.kind()) => {
            Ok(())
        }
        removed => removed.at(directory),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_is_deleted_and_its_target_is_kept() {
        let root = tempfile::tempdir().unwrap();
        let (tree, data) = (root.path().join("tree"), root.path().join("data"));
        for directory in [&tree, &data] {
            fs::create_dir(directory).unwrap();
            fs::write(directory.join("rows"), "1").unwrap();
        }
        std::os::unix::fs::symlink(&data, tree.join("priv")).unwrap();
        delete_listed(&tree, &|_| true).unwrap();
        assert!(!tree.exists() && data.join("rows").exists());
    }

    #[test]
    fn shared_assets_are_deleted_with_the_release() {
        let root = tempfile::tempdir().unwrap();
        let (tree, source) = (root.path().join("tree"), root.path().join("source"));
        fs::create_dir_all(tree.join("lib/shop-1")).unwrap();
        fs::write(&source, "").unwrap();
        let wanted = BTreeMap::from([("priv/static/app-1111aaaa.css", Some(source.clone()))]);
        assets::share(&tree.join("lib/shop-1"), &wanted).unwrap();
        delete_listed(&tree, &|_| false).unwrap();
        assert!(!tree.exists() && source.exists());
    }

    #[tokio::test]
    async fn without_its_manifest_a_release_is_listed_and_not_deleted() {
        let root = tempfile::tempdir().unwrap();
        let (remains, digest) = (Remains::of(root.path()), Digest::of(b"lost"));
        for _ in 0..2 {
            fs::create_dir_all(remains.tree(digest)).unwrap();
            fs::write(remains.tree(digest).join("file"), "").unwrap();
            assert_eq!(remains.waiting().await.unwrap(), [digest]);
            remains.clear(digest, None).await.unwrap();
        }
        assert_eq!(remains.waiting().await.unwrap(), []);
        assert_eq!(remains.strays(9).await.unwrap().len(), 2);
    }
}
