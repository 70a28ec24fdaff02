//! What a step's command can do: run programs, pick samples, and report figures and skips.

use crate::level::Level;
use crate::process::{self, Placement};
use crate::results::{Measurements, read_json};
use crate::run::Run;
use crate::sample;
use anyhow::{Context as _, ensure};
use std::fs::{self, File};
use std::io::{ErrorKind, Write as _};
use std::path::Path;
use std::process::{Command, Stdio};

/// A line of a log that starts with this word names something that was not checked.
pub(crate) const SKIPPED: &str = "SKIPPED";

#[derive(Debug)]
pub(crate) struct Job<'r> {
    pub(crate) run: &'r Run,
    pub(crate) seed: u64,
    /// For the step's own files, relative to the top of the repository.
    pub(crate) directory: String,
    pub(crate) placement: Placement,
    pub(crate) log: File,
    pub(crate) measurements: Measurements,
}

impl Job<'_> {
    /// Whether a suite runs whole, and not as a sample.
    pub(crate) fn is_whole(&self) -> bool {
        self.run.level == Level::All
    }

    pub(crate) fn say(&self, line: &str) -> anyhow::Result<()> {
        writeln!(&self.log, "{line}").context("cannot write the log")
    }

    pub(crate) fn skip(&self, what: &str, why: &str) -> anyhow::Result<()> {
        self.say(&format!("{SKIPPED} {what}: {why}"))
    }

    /// Splits the line at its spaces. No shell sees it.
    pub(crate) fn command(&self, line: &str) -> Command {
        self.place(self.placement, line)
    }

    fn place(&self, placement: Placement, line: &str) -> Command {
        let mut words = line.split_whitespace();
        let mut command = placement.command(words.next().unwrap_or_default());
        command.args(words).current_dir(&self.run.root).stdin(Stdio::null());
        // The suites run make for the sample apps, which must not inherit the variables of this run's make.
        command.env_remove("MAKEFLAGS").env_remove("MAKELEVEL");
        command
    }

    pub(crate) fn run(&self, line: &str) -> anyhow::Result<()> {
        self.execute(&mut self.command(line))
    }

    /// Installs what `deploy/setup.sh` has for this purpose.
    pub(crate) fn install(&self, purpose: &str) -> anyhow::Result<()> {
        self.execute(&mut self.place(Placement::Terminal, &format!("deploy/setup.sh {purpose}")))
    }

    pub(crate) fn execute(&self, command: &mut Command) -> anyhow::Result<()> {
        let code = self.exit_code(command)?;
        ensure!(code == 0, "`{}` exited with {code}", describe(command));
        Ok(())
    }

    pub(crate) fn exit_code(&self, command: &mut Command) -> anyhow::Result<i32> {
        command.stdout(self.log.try_clone()?);
        self.wait_for(command)
    }

    /// Returns the standard output of a command that must succeed.
    pub(crate) fn output(&self, command: &mut Command) -> anyhow::Result<String> {
        let file = self.run.root.join(&self.directory).join("output");
        command.stdout(File::create(&file)?);
        let code = self.wait_for(command)?;
        ensure!(code == 0, "`{}` exited with {code}", describe(command));
        Ok(fs::read_to_string(file)?)
    }

    fn wait_for(&self, command: &mut Command) -> anyhow::Result<i32> {
        self.say(&format!("+ {}", describe(command)))?;
        command.stderr(self.log.try_clone()?);
        let status = process::run(command, &self.run.interrupted)?;
        status.code().with_context(|| format!("`{}` ended with {status}", describe(command)))
    }

    /// Adds the report that the command writes to the step's result, even if the command fails.
    pub(crate) fn measure(&mut self, report: &str, command: &mut Command) -> anyhow::Result<()> {
        let report = self.run.root.join(report);
        remove_report(&report)?;
        let ended = self.execute(command);
        let collected = self.collect(&report);
        ended.and(collected)
    }

    pub(crate) fn collect(&mut self, report: &Path) -> anyhow::Result<()> {
        let more: Measurements = read_json(report)?;
        self.measurements.figures.extend(more.figures);
        self.measurements.notes.extend(more.notes);
        Ok(())
    }

    pub(crate) fn sample<T: AsRef<str>>(&self, count: usize, items: Vec<T>) -> anyhow::Result<Vec<T>> {
        let picked = sample::pick(&self.seed.to_string(), count, items)?;
        for item in &picked {
            self.say(&format!("picked: {}", item.as_ref()))?;
        }
        Ok(picked)
    }

    /// All of these in a whole suite, and one in a sample.
    pub(crate) fn all_or_one<'i>(&self, items: &[&'i str]) -> anyhow::Result<Vec<&'i str>> {
        if self.is_whole() {
            return Ok(items.to_vec());
        }
        self.sample(1, items.to_vec())
    }
}

/// Some suites merge their figures into an earlier report.
pub(crate) fn remove_report(path: &Path) -> anyhow::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != ErrorKind::NotFound => {
            Err(error).with_context(|| format!("cannot remove {}", path.display()))
        }
        Ok(()) | Err(_) => Ok(()),
    }
}

/// Shortens long lists of files and tests.
fn describe(command: &Command) -> String {
    const LONGEST: usize = 240;
    let words = process::words(command).join(" ");
    match words.char_indices().nth(LONGEST) {
        Some((end, _)) => format!("{} ...", &words[..end]),
        None => words,
    }
}
