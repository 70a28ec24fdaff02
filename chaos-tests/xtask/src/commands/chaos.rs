//! Runs the test harness, and finds its reports.

use crate::job::Job;
use std::process::Command;

pub(super) const DEBUG: &str = "target/debug/chaos";

/// For the suites that time code in the harness, or that need a fast client.
pub(super) const OPTIMIZED: &str = "target/release/chaos";

/// The programs in the package.
pub(super) const PACKAGED: &str = "target/dist";

/// Returns the command for a subcommand with its options, and the report that it writes.
pub(super) fn command(job: &Job<'_>, harness: &str, programs: &str, line: &str) -> (Command, String) {
    let (subcommand, options) = line.split_once(' ').unwrap_or((line, ""));
    let mut command = job.command(&format!("{harness} --programs {programs} {subcommand}"));
    let report;
    if matches!(subcommand, "hosts" | "zoo") {
        report = format!("{}/report.json", job.directory);
        command.args(["--report", &report]);
    } else {
        // The daemons' sockets are below this directory, and the path of a socket has at most 107 bytes.
        let mut directory = format!("target/{subcommand}");
        // A run of the crash matrix empties its directory, which must not remove the logs of another layout.
        if let Some(rest) = options.strip_prefix("--layout ") {
            directory += &format!("/{}", rest.split(' ').next().unwrap_or(rest));
        }
        report = format!("{directory}/report.json");
        command.args(["--directory", &directory]);
    }
    command.args(options.split_whitespace());
    (command, report)
}

/// Plays a suite with the package's programs.
pub(super) fn play(job: &mut Job<'_>, line: &str) -> anyhow::Result<()> {
    play_with(job, DEBUG, PACKAGED, line)
}

pub(super) fn play_with(job: &mut Job<'_>, harness: &str, programs: &str, line: &str) -> anyhow::Result<()> {
    let (mut command, report) = command(job, &format!("{harness} --measure"), programs, line);
    job.measure(&report, &mut command)
}

/// A part that fails does not stop the others.
pub(super) fn each<T>(
    job: &mut Job<'_>,
    parts: impl IntoIterator<Item = T>,
    mut play: impl FnMut(&mut Job<'_>, T) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let mut failures = Vec::new();
    for part in parts {
        if let Err(error) = play(job, part) {
            failures.push(format!("{error:#}"));
        }
        anyhow::ensure!(!job.run.is_interrupted(), "interrupted");
    }
    anyhow::ensure!(failures.is_empty(), "{}", failures.join("\n"));
    Ok(())
}
