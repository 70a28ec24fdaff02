//! A part of a log, small enough for one message.

use jiff::Timestamp;
use relupd_core::duration;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

/// The size of a part, in bytes.
pub(crate) const PART: usize = 256 << 10;

/// Where a reader starts that has no position yet.
#[derive(Clone, Copy, Debug)]
pub(super) enum Start {
    /// This number of lines before the end.
    Newest(u32),
    Since(Timestamp),
}

#[derive(Debug, thiserror::Error, miette::Diagnostic)]
pub enum LogError {
    #[error("cannot read {path}")]
    File { path: PathBuf, source: io::Error },
    #[error("cannot run journalctl")]
    Journal(#[from] io::Error),
    #[error("journalctl exited with {0}")]
    Ended(String),
    #[error("journalctl timed out after {}", duration::format(JOURNAL_TIMEOUT))]
    TimedOut,
    #[error("invalid search: {0}")]
    Search(String),
}

/// Invalid UTF-8 is read as Latin-1, which OTP's logger writes by default.
pub(crate) fn text(bytes: &[u8]) -> String {
    let chunks = bytes.utf8_chunks();
    chunks
        .flat_map(|chunk| chunk.valid().chars().chain(chunk.invalid().iter().copied().map(char::from)))
        .collect()
}

pub(super) const JOURNAL_TIMEOUT: Duration = Duration::from_secs(10);
