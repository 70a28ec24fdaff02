//! A part of a log, small enough for one message.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

/// The size of a part, in bytes.
pub(crate) const PART: usize = 256 << 10;

/// Why there is no output to show.
#[derive(Debug, thiserror::Error)]
pub enum LogError {
    #[error("cannot read {path}")]
    File {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error("cannot run journalctl")]
    Journal(#[from] io::Error),
    #[error("journalctl ended with {0}")]
    Ended(String),
    #[error("journalctl did not end within {}", humantime::format_duration(PATIENCE))]
    Late,
}

/// OTP's logger writes Latin-1 unless it is told otherwise.
pub(crate) fn text(bytes: &[u8]) -> String {
    let chunks = bytes.utf8_chunks();
    chunks
        .flat_map(|chunk| chunk.valid().chars().chain(chunk.invalid().iter().copied().map(char::from)))
        .collect()
}

pub(super) const PATIENCE: Duration = Duration::from_secs(10);
