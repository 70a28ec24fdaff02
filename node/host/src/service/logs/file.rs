//! The log of an app that the daemon starts. It is a file so that it outlives the daemon.
//!
//! A long log is rotated to `NAME.log.1`. Readers see both files as one stream, with positions counted from the first
//! byte that the app ever printed. `NAME.log.dropped` holds the position at which the older file starts.
//!
//! Lines have no times of their own, so `NAME.log.times` records how long the log was at which time.

#![expect(
    clippy::disallowed_types,
    reason = "synchronous code takes the lock, never across an await, and ignores poison"
)]

use jiff::Timestamp;
use relupd_sys::durable::{blocking, if_found};
use rustix::fs::{FallocateFlags, fallocate};
use std::fs::{self, DirEntry, File, OpenOptions};
use std::io::{self, Read as _, Seek as _, SeekFrom, Write as _};
use std::os::unix::fs::{FileExt as _, MetadataExt as _, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// In bytes. A longer log is rotated.
const MAX_BYTES: u64 = 16 * 1024 * 1024;

/// A multiple of the block size of every file system.
const BLOCK: u64 = 64 << 10;

/// How often to check the size of running apps' logs.
const INTERVAL: Duration = Duration::from_secs(10);

const LOSSY_ROTATION: &str = "relupd: this log was rotated; output from that instant may be missing\n";

/// Keeps readers from seeing a rotation half done.
fn lock() -> MutexGuard<'static, ()> {
    static ROTATION: Mutex<()> = Mutex::new(());
    ROTATION.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Rotates the logs in this directory. Runs until it is dropped.
pub async fn rotate_logs(directory: PathBuf) {
    loop {
        tokio::time::sleep(INTERVAL).await;
        let logs = directory.clone();
        if let Err(error) = blocking(move || rotate_all(&logs)).await {
            tracing::warn!(directory = %directory.display(), %error, "cannot rotate an app's log");
        }
    }
}

/// Tries every log, then returns the first error.
fn rotate_all(directory: &Path) -> io::Result<()> {
    let Some(entries) = if_found(fs::read_dir(directory))? else { return Ok(()) };
    let entries = entries.collect::<io::Result<Vec<_>>>()?;
    let logs = entries.iter().map(DirEntry::path).filter(|path| path.extension() == Some("log".as_ref()));
    let check = |log: PathBuf| {
        // Without this time, a search only starts earlier.
        let _lost = record_time(&log);
        if length(&log) > MAX_BYTES { rotate(&log) } else { Ok(()) }
    };
    logs.map(check).fold(Ok(()), io::Result::and)
}

fn times(path: &Path) -> PathBuf {
    path.with_extension("log.times")
}

/// Pairs of a Unix time and a position, oldest first. Everything before the position was written by that second.
/// Without a readable record, a search only starts earlier in the log.
fn recorded_times(path: &Path) -> Vec<(i64, u64)> {
    let parse = |line: &str| -> Option<(i64, u64)> {
        let (second, position) = line.split_once(' ')?;
        Some((second.parse().ok()?, position.parse().ok()?))
    };
    fs::read_to_string(times(path)).unwrap_or_default().lines().filter_map(parse).collect()
}

/// Records the log's end, if it has changed. The record takes the log's modification time, to detect that.
pub(super) fn record_time(path: &Path) -> io::Result<()> {
    let modified = path.metadata()?.modified()?;
    if times(path).metadata().and_then(|found| found.modified()).is_ok_and(|at| at == modified) {
        return Ok(());
    }
    let log = Log::open(path)?;
    let mut record = append_to(&times(path))?;
    record.write_all(format!("{} {}\n", path.metadata()?.mtime(), log.end).as_bytes())?;
    record.set_modified(modified)
}

fn length(path: &Path) -> u64 {
    fs::metadata(path).map_or(0, |found| found.len())
}

pub(super) fn older(path: &Path) -> PathBuf {
    path.with_extension("log.1")
}

/// 0 if the record is missing or unreadable. A reader then loses its position, but the log stays readable.
fn dropped(path: &Path) -> u64 {
    fs::read_to_string(path.with_extension("log.dropped"))
        .ok()
        .and_then(|text| text.parse().ok())
        .unwrap_or(0)
}

fn add_dropped(path: &Path, bytes: u64) {
    // On a full disk a reader loses its position, which must not stop the rotation.
    let _lost = fs::write(path.with_extension("log.dropped"), (dropped(path) + bytes).to_string());
}

fn drop_older(path: &Path) {
    let bytes = length(&older(path));
    if fs::remove_file(older(path)).is_ok() {
        add_dropped(path, bytes);
        let start = dropped(path);
        let kept = recorded_times(path).into_iter().filter(|(_, position)| *position >= start);
        let kept: String = kept.map(|(second, position)| format!("{second} {position}\n")).collect();
        let _lost = fs::write(times(path), kept);
    }
}

/// A running app keeps the file open, so the log is copied rather than renamed. ext4 and XFS can then remove the copied
/// blocks while the app appends. On other file systems the file must be emptied.
pub(super) fn rotate(path: &Path) -> io::Result<()> {
    let _lock = lock();
    drop_older(path);
    let log = OpenOptions::new().read(true).write(true).open(path)?;
    let blocks = log.metadata()?.len().saturating_sub(1) / BLOCK * BLOCK;
    let moved = || {
        let mut copy = OpenOptions::new().create_new(true).write(true).mode(0o640).open(older(path))?;
        io::copy(&mut (&log).take(blocks), &mut copy)?;
        if fallocate(&log, FallocateFlags::COLLAPSE_RANGE, 0, blocks).is_err() {
            io::copy(&mut &log, &mut copy)?;
            log.set_len(0)?;
            append_to(path)?.write_all(LOSSY_ROTATION.as_bytes())?;
        }
        Ok(())
    };
    // Empty the log even if the copy fails, because it may be what filled the disk.
    moved().inspect_err(|_| {
        let (_partial, bytes) = (fs::remove_file(older(path)), length(path));
        if log.set_len(0).is_ok() {
            add_dropped(path, bytes);
        }
    })
}

fn append_to(path: &Path) -> io::Result<File> {
    OpenOptions::new().create(true).append(true).mode(0o640).open(path)
}

/// Opens the log for a new process. If it is too long, it is renamed first.
pub(crate) fn open(path: &Path) -> io::Result<File> {
    if length(path) > MAX_BYTES {
        start_anew(path)?;
    }
    append_to(path)
}

/// Rotates a log that no process has open.
pub(super) fn start_anew(path: &Path) -> io::Result<()> {
    let _lock = lock();
    drop_older(path);
    fs::rename(path, older(path))?;
    append_to(path).map(drop)
}

/// Both files of a log. No log is rotated while this exists.
pub(super) struct Log {
    /// Each file, with the position after its last byte.
    files: Vec<(File, u64)>,
    pub(super) start: u64,
    pub(super) end: u64,
    _lock: MutexGuard<'static, ()>,
}

impl Log {
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        let (_lock, start) = (lock(), dropped(path));
        let mut log = Self { files: Vec::new(), start, end: start, _lock };
        for path in [&older(path), path] {
            if let Some(file) = if_found(File::open(path))? {
                log.end += file.metadata()?.len();
                log.files.push((file, log.end));
            }
        }
        Ok(log)
    }

    pub(super) fn read(&self, from: u64, to: u64) -> io::Result<Vec<u8>> {
        let (mut bytes, mut begins) = (Vec::new(), self.start);
        for (file, ends) in &self.files {
            let (from, to) = (from.clamp(begins, *ends), to.clamp(begins, *ends));
            let mut part = vec![0; usize::try_from(to - from).map_err(io::Error::other)?];
            file.read_exact_at(&mut part, from - begins)?;
            bytes.append(&mut part);
            begins = *ends;
        }
        Ok(bytes)
    }

    /// Returns the start of a line, before which everything is older than `since`. The lines of up to one [`INTERVAL`]
    /// after it may be older too.
    pub(super) fn find_since(&self, path: &Path, since: Timestamp) -> io::Result<u64> {
        let last = path.metadata().ok().map(|found| (found.mtime(), self.end));
        let is_earlier = |(second, position): &(i64, u64)| {
            *second < since.as_second() && (self.start..=self.end).contains(position)
        };
        match recorded_times(path).into_iter().chain(last).rfind(is_earlier) {
            Some((_, position)) if position < self.end => Ok(self.find_before(position + 1, 1)?.0),
            Some(_) => Ok(self.end),
            None => Ok(self.start),
        }
    }

    /// Returns where the newest `wanted` lines start, and how many of them are missing.
    pub(super) fn find_newest(&self, wanted: u32) -> io::Result<(u64, u32)> {
        self.find_before(self.end, wanted)
    }

    fn find_before(&self, end: u64, mut wanted: u32) -> io::Result<(u64, u32)> {
        if wanted == 0 || self.start == end {
            return Ok((end, wanted));
        }
        // The last byte belongs to the last line, whatever it is.
        let mut to = end - 1;
        while to > self.start {
            let from = to.saturating_sub(BLOCK).max(self.start);
            for (at, _) in self.read(from, to)?.iter().enumerate().rev().filter(|(_, byte)| **byte == b'\n') {
                wanted -= 1;
                if wanted == 0 {
                    return Ok((from + at as u64 + 1, 0));
                }
            }
            to = from;
        }
        Ok((self.start, wanted - 1))
    }
}

/// The last `bytes` of a log, starting no earlier than `begins`. A partial first line is dropped, because a truncated
/// secret might not be recognized.
pub(crate) fn tail(path: &Path, begins: u64, bytes: u64) -> io::Result<Vec<u8>> {
    let mut file = File::open(path)?;
    let length = file.metadata()?.len();
    // The log may have been emptied since then.
    let begins = if begins > length { 0 } else { begins };
    let from = length.saturating_sub(bytes).max(begins);
    file.seek(SeekFrom::Start(from))?;
    let mut tail = Vec::new();
    file.take(bytes).read_to_end(&mut tail)?;
    if from > begins {
        let whole = tail.iter().position(|byte| *byte == b'\n').map_or(tail.len(), |end| end + 1);
        tail.drain(..whole);
    }
    Ok(tail)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_long_log_of_a_running_app_is_rotated() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("shop.log");
        let app = open(&path).expect("a log");
        for (bytes, is_rotated) in [(MAX_BYTES, false), (MAX_BYTES + 1, true)] {
            app.set_len(bytes).expect("longer");
            rotate_all(directory.path()).expect("checked");
            assert_eq!((older(&path).exists(), length(&path) < BLOCK), (is_rotated, is_rotated));
        }
    }

    #[test]
    fn sets_a_long_log_aside_and_keeps_a_short_one() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("shop.log");
        open(&path).and_then(|file| file.set_len(MAX_BYTES)).expect("a log");
        open(&path).and_then(|file| file.set_len(MAX_BYTES + 1)).expect("the same log");
        assert!(!directory.path().join("shop.log.1").exists());
        assert_eq!(open(&path).and_then(|file| file.metadata()).expect("a new log").len(), 0);
        assert!(directory.path().join("shop.log.1").exists());
    }
}
