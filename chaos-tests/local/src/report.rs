//! What a run prints, and its figures.

pub use crate::figures::{Figure, RunReport};

use std::fs;
use std::io::Write as _;

/// A note on where the figures are measured.
#[must_use]
pub fn machine() -> String {
    let cpus = std::thread::available_parallelism().map_or(0, usize::from);
    let info = fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let model = info.lines().find_map(|line| line.strip_prefix("model name")?.split_once(": "));
    let load = fs::read_to_string("/proc/loadavg").unwrap_or_default();
    let load = load.split_whitespace().next().unwrap_or("unknown").to_owned();
    format!(
        "machine: {cpus} CPUs ({}), load average {load} at the start",
        model.map_or("unknown", |(_, name)| name)
    )
}

/// Prints what a run does.
#[derive(Clone, Copy, Debug)]
pub enum Show {
    Stdout,
    /// For tests.
    Silent,
}

impl Show {
    pub fn heading(self, text: &str) {
        self.line(&format!("\n== {text} ==\n"));
    }

    pub fn say(self, text: &str) {
        self.line(text);
    }

    /// Something that was checked, and by which witness.
    pub fn confirmed(self, text: &str) {
        self.line(&format!("  ✓ {text}"));
    }

    /// Indented text, such as the output of a command.
    pub fn block(self, text: &str) {
        for line in text.trim_end().lines() {
            self.line(&format!("    {line}"));
        }
    }

    /// Shows a command as typed on that node.
    pub fn prompt(self, at: &str, arguments: &[&str]) {
        self.line(&format!("{at}$ relupctl {}", arguments.join(" ")));
    }

    fn line(self, text: &str) {
        match self {
            // Continues if stdout is closed, because the exit code still matters.
            Self::Stdout => drop(writeln!(std::io::stdout().lock(), "{text}")),
            Self::Silent => {}
        }
    }
}
