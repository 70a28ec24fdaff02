//! Finds the data files that a process has open for writing. Uses only `/proc`, and never queries the VM.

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
    let descriptors = fs::read_dir(proc.join("fd"))?
        .flatten()
        .filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok());
    let files: BTreeSet<DataFile> =
        descriptors.filter(|number| *number > 2).filter_map(|number| classify(&proc, number)).collect();
    Ok(files.into_iter().collect())
}

fn classify(proc: &Path, descriptor: u32) -> Option<DataFile> {
    let link = proc.join(format!("fd/{descriptor}"));
    let path = link.read_link().ok().filter(|path| path.is_absolute())?;
    // Deleted files and memory files have no links.
    link.metadata().ok().filter(|found| found.is_file() && found.nlink() > 0)?;
    let info = fs::read_to_string(proc.join(format!("fdinfo/{descriptor}"))).ok()?;
    let flags =
        info.lines().find_map(|line| u32::from_str_radix(line.strip_prefix("flags:")?.trim(), 8).ok())?;
    let flags = Some(OFlags::from_bits_retain(flags))
        .filter(|flags| flags.intersects(OFlags::WRONLY | OFlags::RDWR))?;
    let directory = path.parent()?;
    if proc.join("root").join(directory.strip_prefix("/").ok()?).join("schema.DAT").is_file() {
        return Some(DataFile { path: directory.to_owned(), kind: DataKind::Mnesia });
    }
    let mut magic = [0; 4];
    if File::open(&link).and_then(|file| file.read_exact_at(&mut magic, 4)).is_ok() && magic == DETS_MAGIC {
        return Some(DataFile { path, kind: DataKind::Dets });
    }
    // Two processes can append to one log.
    (!flags.contains(OFlags::APPEND)).then_some(DataFile { path, kind: DataKind::Other })
}
