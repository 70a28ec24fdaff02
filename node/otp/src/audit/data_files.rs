//! Finds the data files that a process has open for writing. Uses only `/proc`, and never queries the VM.

use relupd_sys::durable::if_found;
use rustix::fs::OFlags;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

/// The second word of a DETS file (`dets_v9.erl`).
const DETS_MAGIC: [u8; 4] = [0x00, 0xab, 0xcd, 0xef];

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct DataFile {
    /// For Mnesia, its directory.
    pub path: PathBuf,
    pub kind: DataKind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum DataKind {
    Mnesia,
    Dets,
    Other,
}

/// Fails if the process has exited or belongs to another user.
pub fn data_files(pid: u32) -> io::Result<Vec<DataFile>> {
    let proc = Path::new("/proc").join(pid.to_string());
    // Checks access first: without it, the descriptors may still be listed, but cannot be resolved.
    proc.join("cwd").read_link()?;
    let mut files = BTreeSet::new();
    for entry in fs::read_dir(proc.join("fd"))? {
        let name = entry?.file_name();
        if let Ok(descriptor @ 3..) = name.to_string_lossy().parse::<u32>() {
            files.extend(classify(&proc, descriptor)?);
        }
    }
    Ok(files.into_iter().collect())
}

/// `None` if the descriptor is not a data file, or has been closed in the meantime.
fn classify(proc: &Path, descriptor: u32) -> io::Result<Option<DataFile>> {
    let link = proc.join(format!("fd/{descriptor}"));
    let Some(path) = if_found(link.read_link())?.filter(|path| path.is_absolute()) else { return Ok(None) };
    // Deleted files and memory files have no links. A file whose metadata is unknown may still hold data.
    if link.metadata().is_ok_and(|found| !found.is_file() || found.nlink() == 0) {
        return Ok(None);
    }
    let Some(info) = if_found(fs::read_to_string(proc.join(format!("fdinfo/{descriptor}"))))? else {
        return Ok(None);
    };
    let flags =
        info.lines().find_map(|line| u32::from_str_radix(line.strip_prefix("flags:")?.trim(), 8).ok());
    let flags = flags
        .ok_or_else(|| io::Error::other(format!("cannot parse the flags of descriptor {descriptor}")))?;
    Ok(data_file(proc, &link, path, OFlags::from_bits_retain(flags)))
}

/// `link` is the descriptor in `proc`, and `path` is its target. A file that cannot be read counts as [`DataKind::Other`].
fn data_file(proc: &Path, link: &Path, path: PathBuf, flags: OFlags) -> Option<DataFile> {
    if !flags.intersects(OFlags::WRONLY | OFlags::RDWR) {
        return None;
    }
    let directory = path.parent()?;
    if proc.join("root").join(directory.strip_prefix("/").ok()?).join("schema.DAT").is_file() {
        return Some(DataFile { path: directory.to_owned(), kind: DataKind::Mnesia });
    }
    let mut magic = [0; 4];
    if File::open(link).and_then(|file| file.read_exact_at(&mut magic, 4)).is_ok() && magic == DETS_MAGIC {
        return Some(DataFile { path, kind: DataKind::Dets });
    }
    // Two processes can append to one log.
    (!flags.contains(OFlags::APPEND)).then_some(DataFile { path, kind: DataKind::Other })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_closed_descriptor_is_skipped() {
        let directory = tempfile::tempdir().unwrap();
        let proc = directory.path();
        let path = proc.join("orders");
        fs::write(&path, "").unwrap();
        fs::create_dir(proc.join("fd")).unwrap();
        fs::create_dir(proc.join("fdinfo")).unwrap();
        assert_eq!(classify(proc, 3).unwrap(), None);
        std::os::unix::fs::symlink(&path, proc.join("fd/3")).unwrap();
        fs::write(proc.join("fdinfo/3"), "flags:\t02\n").unwrap();
        assert_eq!(classify(proc, 3).unwrap(), Some(DataFile { path, kind: DataKind::Other }));
        fs::write(proc.join("fdinfo/3"), "").unwrap();
        assert!(classify(proc, 3).is_err());
    }
}
