//! Prints a run's progress. A closed terminal does not end the run, because its logs and exit code still matter.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::Path;
use std::time::Instant;

pub(crate) fn say(line: &str) {
    let _closed = writeln!(io::stdout().lock(), "{line}");
}

/// Prints what has been added to a log since the last call.
pub(crate) fn follow(log: &mut File) {
    let mut stdout = io::stdout().lock();
    let _closed = io::copy(log, &mut stdout).and_then(|_| stdout.flush());
}

/// A step may write bytes that are not text.
pub(crate) fn read_log(path: &Path) -> io::Result<String> {
    Ok(String::from_utf8_lossy(&fs::read(path)?).into_owned())
}

#[expect(clippy::disallowed_methods, reason = "the daemon's clock is product code")]
pub(crate) fn start_stopwatch() -> Instant {
    Instant::now()
}

pub(crate) fn minutes_and_seconds(seconds: u64) -> String {
    format!("{}m {}s", seconds / 60, seconds % 60)
}
