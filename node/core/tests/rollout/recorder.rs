//! Records what the tests apply, so that a release can pin its format (`recorded.rs` replays the result):
//!
//! ```text
//! RECORD_LOGS=/tmp/logs cargo test -p relupd-core --test rollout
//! cat /tmp/logs/format-16/* | gzip -9n > node/core/tests/rollout/format-16.log.gz
//! ```
//!
//! A log is a sequence of frames: a letter, the content's length in four bytes (big endian), and the content.
//! `S` is a state to start from, `E` an entry, and `D` the digest of the state so far, as text.

use relupd_core::ids::Digest;
use relupd_core::state::command::Entry;
use relupd_core::state::{ClusterState, Outcome};
use std::fs;
use std::path::PathBuf;

pub struct Recorder {
    folder: PathBuf,
    frames: Vec<u8>,
    /// The state after the last entry.
    last: Option<ClusterState>,
}

impl Recorder {
    pub fn from_environment() -> Option<Self> {
        Some(Self { folder: std::env::var_os("RECORD_LOGS")?.into(), frames: Vec::new(), last: None })
    }

    pub fn apply(&mut self, state: &mut ClusterState, entry: &Entry) -> Outcome {
        // Tests also change the state directly, which no replay could follow.
        if self.last.as_ref() != Some(state) {
            self.write_log();
            self.frame(b'S', &state.encode());
        }
        self.frame(b'E', &entry.encode(state.format));
        let outcome = state.apply(entry);
        self.last = Some(state.clone());
        outcome
    }

    fn write_log(&mut self) {
        let Some(last) = self.last.take() else { return };
        self.frame(b'D', last.digest().to_string().as_bytes());
        let frames = std::mem::take(&mut self.frames);
        let folder = self.folder.join(format!("format-{}", last.format));
        fs::create_dir_all(&folder).unwrap();
        // Named by content: many tests start the same way, and each log is needed only once.
        fs::write(folder.join(Digest::of(&frames).to_string()), frames).unwrap();
    }

    fn frame(&mut self, letter: u8, content: &[u8]) {
        self.frames.push(letter);
        self.frames.extend(u32::try_from(content.len()).unwrap().to_be_bytes());
        self.frames.extend(content);
    }
}

impl Drop for Recorder {
    fn drop(&mut self) {
        self.write_log();
    }
}
