//! Records a run: its trace, optional wall times, and the entries for a released relupd to replay.

use relupd_core::format::Format;
use relupd_core::ids::Digest;
use relupd_core::state::ClusterState;
use relupd_core::state::command::Entry;
use relupd_sys::clock::monotonic;
use std::fmt::Write as _;
use std::time::Duration;

/// An incremental FNV-1a hash.
struct Fnv(u64);

impl std::fmt::Write for Fnv {
    fn write_str(&mut self, text: &str) -> std::fmt::Result {
        self.0 =
            text.bytes().fold(self.0, |sum, byte| (sum ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3));
        Ok(())
    }
}

#[derive(Debug, Default)]
pub struct Trace {
    digest: u64,
    /// `None` if the trace is not printed, which also skips formatting the lines.
    lines: Option<String>,
}

impl Trace {
    pub fn new(is_read: bool) -> Self {
        Self { digest: 0x6c62_272e_07bb_0142, lines: is_read.then(String::new) }
    }

    /// Adds a value to the digest.
    pub fn mix(&mut self, value: u64) {
        self.digest = (self.digest ^ value).wrapping_mul(0x0100_0000_01b3).rotate_left(23);
    }

    /// Adds a value's `Debug` text to the digest.
    pub fn mix_text(&mut self, value: &impl std::fmt::Debug) {
        let mut sum = Fnv(0xcbf2_9ce4_8422_2325);
        // Writing to the hash cannot fail.
        let _ = write!(sum, "{value:?}");
        self.mix(sum.0);
    }

    pub fn digest(&self) -> u64 {
        self.digest
    }

    pub fn log(&mut self, at: Duration, place: usize, text: impl FnOnce() -> String) {
        self.line(at, || format!("n{}  {}", place + 1, text()));
    }

    pub fn line(&mut self, at: Duration, text: impl FnOnce() -> String) {
        if let Some(lines) = &mut self.lines {
            // Writing to a String cannot fail.
            let _ = writeln!(lines, "{:>10.3}  {}", at.as_secs_f64(), text());
        }
    }

    pub fn lines(&self) -> &str {
        self.lines.as_deref().unwrap_or_default()
    }
}

#[derive(Clone, Debug, Default)]
pub struct WallTimes {
    /// `None` if disabled, which also skips reading the clock.
    pub times: Option<Vec<Duration>>,
}

impl WallTimes {
    pub fn measure<T>(&mut self, work: impl FnOnce() -> T) -> T {
        let Some(times) = &mut self.times else { return work() };
        let began = monotonic();
        let result = work();
        times.push(monotonic().since(began));
        result
    }

    /// E.g. 990 for the 99th percentile.
    pub fn quantile(&self, per_mille: usize) -> Duration {
        let mut times = self.times.clone().unwrap_or_default();
        times.sort_unstable();
        let last = times.len().saturating_sub(1);
        times.get((times.len() * per_mille / 1000).min(last)).copied().unwrap_or_default()
    }
}

/// Hashing a whole state costs more than applying a hundred entries.
const DIGEST_EVERY: u32 = 50;

/// The entries that a cluster applied while a released relupd could read them. `released/run.sh` replays them with that
/// relupd, and the resulting states must be equal (S8).
///
/// The log is a sequence of frames: a letter, the content's length in four bytes (big endian), the content. `S`
/// is the initial state, `E` an entry, and `D` the digest of the state after it, as text.
#[derive(Debug)]
pub struct EntryLog {
    frames: Vec<u8>,
    entries: u32,
    /// The newest format that the released relupd reads.
    reads: Format,
    /// The format was raised beyond that, so it cannot read further entries.
    closed: bool,
}

impl EntryLog {
    pub fn new(begin: &ClusterState, reads: Format) -> Self {
        let mut log = Self { frames: Vec::new(), entries: 0, reads, closed: begin.format > reads };
        if !log.closed {
            log.frame(b'S', &begin.encode());
        }
        log
    }

    pub fn applied(&mut self, entry: &Entry, after: &ClusterState) {
        if self.closed {
            return;
        }
        // The released relupd cannot read this entry either.
        self.closed = after.format > self.reads;
        if self.closed {
            return;
        }
        self.frame(b'E', &entry.encode(after.format));
        self.entries += 1;
        if self.entries.is_multiple_of(DIGEST_EVERY) {
            self.digest(after);
        }
    }

    /// The whole log; empty if the cluster started in a newer format.
    pub fn end(mut self, state: &ClusterState) -> Vec<u8> {
        if !self.closed {
            self.digest(state);
        }
        self.frames
    }

    fn digest(&mut self, state: &ClusterState) {
        self.frame(b'D', Digest::of(&state.encode()).to_string().as_bytes());
    }

    fn frame(&mut self, letter: u8, content: &[u8]) {
        self.frames.push(letter);
        self.frames.extend(u32::try_from(content.len()).unwrap_or(u32::MAX).to_be_bytes());
        self.frames.extend(content);
    }
}
