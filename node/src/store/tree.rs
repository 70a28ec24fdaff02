//! Copies a release's files from the store into a directory tree, using reflinks where the file system supports them.
//! It never links to the store, which is what a damaged tree is repaired from.

use super::files::{Files, require_space, sync_folder};
use super::key::{StoreError, StoreKey};
use super::sharing::SharedFiles;
use relupd_core::ids::Digest;
use relupd_release::manifest::{EntryKind, Manifest, Mode};
use relupd_sys::durable::if_found;
use relupd_sys::fail_point;
use std::collections::BTreeSet;
use std::fs::{self, File, OpenOptions, Permissions};
use std::io::{Read as _, Write as _};
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};

const CHUNK: usize = 64 * 1024;
/// The app's user reads the tree, so the mode is set explicitly, regardless of the daemon's umask.
const DIRECTORY: u32 = 0o755;

/// Builds the tree next to `into`, syncs it, then renames it, so that `into` is complete once it exists. Replaces a
/// tree left by an earlier call.
pub(super) fn build(
    files: &Files,
    manifest: &Manifest,
    into: &Path,
    shared: SharedFiles,
) -> Result<(), StoreError> {
    let parent = into.parent().unwrap_or(Path::new("/"));
    fs::create_dir_all(parent).map_err(StoreError::io("create the directory", parent, 0))?;
    let partial = partial(into);
    let point = |operation| {
        fail_point::file(operation, Path::new("staging/tree")).map_err(StoreError::io(operation, into, 0))
    };
    remove_tree(&partial)?;
    require_space(parent, manifest.size())?;
    let built = fill(files, manifest, &partial, shared).and_then(|()| {
        remove_tree(into)?;
        point("rename")?;
        fs::rename(&partial, into).map_err(StoreError::io("rename to", into, 0))?;
        point("fsync")?;
        sync_folder(parent)
    });
    if built.is_err() {
        // The original error is more useful than one from the cleanup.
        let _ = fs::remove_dir_all(&partial);
    }
    built
}

fn fill(files: &Files, manifest: &Manifest, root: &Path, mut shared: SharedFiles) -> Result<(), StoreError> {
    create_folder(root)?;
    for folder in folders(manifest) {
        create_folder(&root.join(folder))?;
    }
    let mut chunk = vec![0; CHUNK];
    for entry in manifest.entries() {
        let path = entry.path.below(root);
        match &entry.kind {
            EntryKind::File { mode, size, digest } => {
                if !shared.link(entry, &path).map_err(StoreError::io("create", &path, *size))? {
                    copy(files, (*digest, *size, *mode), &path, &mut chunk)?;
                }
            }
            EntryKind::Symlink { target } => {
                symlink(target.as_str(), &path).map_err(StoreError::io("create the link", &path, 0))?;
            }
            EntryKind::Directory => {}
        }
    }
    fail_point::file("syncfs", Path::new("staging/tree")).map_err(StoreError::io("sync", root, 0))?;
    // Flush the file system once instead of once per file: a release has hundreds of files.
    let folder = File::open(root).map_err(StoreError::io("open", root, 0))?;
    rustix::fs::syncfs(&folder).map_err(|errno| StoreError::io("sync", root, 0)(errno.into()))
}

fn copy(
    files: &Files,
    (content, size, mode): (Digest, u64, Mode),
    path: &Path,
    chunk: &mut [u8],
) -> Result<(), StoreError> {
    let wanted = StoreKey::Blob(content);
    let (mut source, _) = files.find(wanted)?.ok_or(StoreError::Missing(wanted))?;
    // Other users cannot read the file until it has its final mode.
    fail_point::file("create", Path::new("staging/file")).map_err(StoreError::io("create", path, size))?;
    let opened = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path);
    let mut target = opened.map_err(StoreError::io("create", path, size))?;
    // Share the blocks if the file system supports it. The content is read anyway, because a stored file may be
    // corrupt.
    let is_cloned = rustix::fs::ioctl_ficlone(&target, &source).is_ok();
    let mut hasher = blake3::Hasher::new();
    fail_point::file("write", Path::new("staging/file")).map_err(StoreError::io("write", path, size))?;
    loop {
        let length = source.read(chunk).map_err(StoreError::io("read", &files.path(wanted), 0))?;
        if length == 0 {
            break;
        }
        hasher.update(&chunk[..length]);
        if !is_cloned {
            target.write_all(&chunk[..length]).map_err(StoreError::io("write", path, size))?;
        }
    }
    if Digest::from(hasher.finalize()) != content {
        return Err(files.discard(wanted));
    }
    let mode = Permissions::from_mode(mode.bits());
    target.set_permissions(mode).map_err(StoreError::io("set the mode of", path, 0))
}

/// All directories below the tree's root, parents before children.
fn folders(manifest: &Manifest) -> BTreeSet<&str> {
    let mut folders = BTreeSet::new();
    for entry in manifest.entries() {
        folders.extend(entry.path.ancestors());
        if entry.kind == EntryKind::Directory {
            folders.insert(entry.path.as_str());
        }
    }
    folders
}

fn create_folder(path: &Path) -> Result<(), StoreError> {
    let created = fail_point::file("mkdir", Path::new("staging/directory"))
        .and_then(|()| fs::create_dir(path))
        .and_then(|()| fs::set_permissions(path, Permissions::from_mode(DIRECTORY)));
    created.map_err(StoreError::io("create the directory", path, 0))
}

fn remove_tree(path: &Path) -> Result<(), StoreError> {
    if_found(fs::remove_dir_all(path)).map(drop).map_err(StoreError::io("remove the old tree", path, 0))
}

fn partial(into: &Path) -> PathBuf {
    let mut name = into.file_name().unwrap_or_default().to_owned();
    name.push(".partial");
    into.with_file_name(name)
}
