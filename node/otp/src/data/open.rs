//! Lists the files that a process has open for writing.

use relupd_sys::durable::if_found;
use rustix::fs::OFlags;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::{fs, io};

pub(super) struct WrittenFile {
    pub(super) path: PathBuf,
    /// The descriptor in `/proc`. It also reaches a file in the process's private /tmp.
    pub(super) link: PathBuf,
    pub(super) is_readable: bool,
    pub(super) is_append_only: bool,
}

/// Fails if the process has exited or belongs to another user.
pub(super) fn written_files(pid: u32) -> io::Result<Vec<WrittenFile>> {
    let proc = Path::new("/proc").join(pid.to_string());
    // Checks access first: without it, the descriptors may still be listed, but cannot be resolved.
    proc.join("cwd").read_link()?;
    let mut files = Vec::new();
    for entry in fs::read_dir(proc.join("fd"))? {
        let name = entry?.file_name();
        if let Ok(descriptor @ 3..) = name.to_string_lossy().parse::<u32>() {
            files.extend(written_file(&proc, descriptor)?);
        }
    }
    Ok(files)
}

/// `None` if the descriptor is something else, or has been closed in the meantime.
fn written_file(proc: &Path, descriptor: u32) -> io::Result<Option<WrittenFile>> {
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
    let flags = OFlags::from_bits_retain(flags);
    let is_readable = flags.contains(OFlags::RDWR);
    let is_append_only = flags.contains(OFlags::APPEND) && !is_readable;
    Ok((is_readable || flags.contains(OFlags::WRONLY)).then_some(WrittenFile {
        path,
        link,
        is_readable,
        is_append_only,
    }))
}
