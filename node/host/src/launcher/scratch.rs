//! Finds room for the few files that a start writes, so that an installed release can start on a full disk.

use super::task::PRIVATE;
use relupd_core::ids::Digest;
use std::fs::{self, DirBuilder};
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

/// Enough for a boot script and a configuration, in bytes.
const NEEDED: usize = 1 << 20;

/// The private directory in `home`, or one in memory if that has no room.
pub fn choose(home: &Path) -> PathBuf {
    let private = home.join(PRIVATE);
    let has_no_room = probe(&private).is_err_and(|error| {
        matches!(
            error.kind(),
            ErrorKind::StorageFull | ErrorKind::QuotaExceeded | ErrorKind::ReadOnlyFilesystem
        )
    });
    let spare = in_memory(home);
    if has_no_room && create(&spare).is_ok() && is_own(&spare) { spare } else { private }
}

/// Deletes the directory in memory, where a configuration may hold secrets.
pub(super) fn delete(home: &Path) -> io::Result<()> {
    let spare = in_memory(home);
    if is_own(&spare) { fs::remove_dir_all(spare) } else { Ok(()) }
}

/// The free space of a file system would show neither a quota nor a lack of inodes.
fn probe(private: &Path) -> io::Result<()> {
    create(private)?;
    let path = private.join(".probe");
    let written = fs::write(&path, vec![0; NEEDED]);
    let _never_created = fs::remove_file(&path);
    written
}

fn create(directory: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(directory)
}

fn in_memory(home: &Path) -> PathBuf {
    Path::new("/dev/shm").join(format!("relupd-{}", Digest::of(home.as_os_str().as_bytes())))
}

/// Every user can create entries in /dev/shm.
fn is_own(directory: &Path) -> bool {
    directory.symlink_metadata().is_ok_and(|found| {
        found.is_dir() && found.uid() == rustix::process::geteuid().as_raw() && found.mode() & 0o777 == 0o700
    })
}
