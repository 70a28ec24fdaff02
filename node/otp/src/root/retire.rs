//! Cleans up after an app that was removed from this host, and whose files were kept.

use super::disk::{self, ReleasesFile};
use super::layout::{Layout, SHIPPED};
use super::release_root::ReleaseRoot;
use crate::error::Result;
use relupd_core::ids::{ReleaseName, ReleaseVersion};
use relupd_host::files::{
    AtPath as _, PathError, blocking, directories, exists, read_optional, remove_if_present,
};
use relupd_sys::durable;
use std::path::Path;

impl ReleaseRoot {
    /// Call this after the VM has exited.
    pub(crate) async fn delete_secrets(&self) -> Result<()> {
        let layout = self.layout.clone();
        blocking("delete the app's secrets", move || {
            for version in directories(&layout.releases())?.iter().filter_map(|name| name.parse().ok()) {
                restore_configuration(&layout, &version)?;
            }
            // It holds the VM's key and the cookie.
            remove_if_present(&layout.peer_list())
        })
        .await
    }
}

/// Leaves the root without a permanent release, as before a first installation. The releases stay placed.
pub fn uninstall(layout: &Layout, name: &ReleaseName) -> Result<(), PathError> {
    // A rollout reports a RELEASES that is corrupt or belongs to another release.
    let ReleasesFile::Read(registered) = disk::read(layout, name)?.registered else { return Ok(()) };
    [layout.trial(), layout.current(), layout.start_erl()]
        .iter()
        .try_for_each(|pointer| remove_if_present(pointer))?;
    disk::write_releases_file(layout, &registered.all_unpacked())
}

/// Replaces the link to a rendered configuration, which is about to be deleted, with the shipped one.
fn restore_configuration(layout: &Layout, version: &ReleaseVersion) -> Result<(), PathError> {
    let (path, tree) = (layout.release(version).join("sys.config"), layout.tree(version));
    // Only a link to a rendered configuration is absolute.
    if !std::fs::read_link(&path).is_ok_and(|target| target.is_absolute()) {
        return Ok(());
    }
    if tree.is_standalone(layout) {
        let shipped = tree.release(version).join("sys.config");
        let relative = Path::new("../..").join(shipped.strip_prefix(layout.root()).unwrap_or(&shipped));
        return if exists(&shipped)? {
            durable::link(&path, &relative).at(&path)
        } else {
            remove_if_present(&path)
        };
    }
    let kept = layout.release(version).join(SHIPPED);
    match read_optional(&kept).at(&kept)? {
        Some(shipped) => durable::replace(&path, &shipped, 0o644).at(&path),
        None => remove_if_present(&path),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    fn layout(root: &Path) -> Layout {
        Layout::new(root, &root.join("run"), &"shop".parse().unwrap())
    }

    fn write(root: &Path, file: &str, text: &str) {
        let path = root.join(file);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    #[test]
    fn a_release_gets_its_shipped_configuration_back_in_both_layouts() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path();
        write(root, &format!("releases/1/{SHIPPED}"), "[one].");
        write(root, "versions/2/releases/2/sys.config", "[two].");
        for (version, shipped) in [("1", "[one]."), ("2", "[two].")] {
            let release = root.join("releases").join(version);
            fs::create_dir_all(&release).unwrap();
            let path = release.join("sys.config");
            durable::link(&path, &root.join(".release/rendered.config")).unwrap();
            restore_configuration(&layout(root), &version.parse().unwrap()).unwrap();
            assert_eq!(fs::read_to_string(&path).unwrap(), shipped);
            assert!(!fs::read_link(&path).is_ok_and(|target| target.is_absolute()));
        }
    }
}
