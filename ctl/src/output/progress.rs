//! Shows that a long transfer is advancing.

use super::{OutputFormat, human};
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use relupd_sys::clock::{Monotonic, monotonic};
use std::time::Duration;

const LINE_INTERVAL: Duration = Duration::from_secs(10);

/// Progress as occasional lines, for logs and for transfers that run side by side. A short transfer gets none.
pub(crate) struct Lines {
    verb: &'static str,
    total: Option<u64>,
    shown_at: Option<Monotonic>,
    done: u64,
}

impl Lines {
    pub(crate) const fn new(verb: &'static str, total: Option<u64>) -> Self {
        Self { verb, total, shown_at: None, done: 0 }
    }

    /// Returns a line if one is due.
    pub(crate) fn advance_to(&mut self, done: u64) -> Option<String> {
        if done == self.done {
            return None;
        }
        self.done = done;
        let now = monotonic();
        if now.since(*self.shown_at.get_or_insert(now)) < LINE_INTERVAL {
            return None;
        }
        self.shown_at = Some(now);
        let total = self.total.map(|total| format!(" of {}", human::size(total))).unwrap_or_default();
        Some(format!("{} {}{total}", self.verb, human::size(done)))
    }
}

/// A bar on a terminal, and lines elsewhere.
pub(crate) struct Upload {
    bar: ProgressBar,
    lines: Lines,
    format: OutputFormat,
}

impl Upload {
    pub(crate) fn new(total: u64, format: OutputFormat) -> Self {
        let style = ProgressStyle::with_template("{bar:30} {decimal_bytes}/{decimal_total_bytes} {eta}");
        let bar = ProgressBar::new(total)
            .with_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()))
            .with_finish(ProgressFinish::AndClear);
        Self { bar, lines: Lines::new("uploaded", Some(total)), format }
    }

    pub(crate) fn add(&mut self, bytes: usize) {
        self.bar.inc(bytes as u64);
        if let Some(line) = self.lines.advance_to(self.bar.position())
            && self.bar.is_hidden()
        {
            self.format.progress(&line);
        }
    }
}
