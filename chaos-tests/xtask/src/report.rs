//! The report of a level: `report.json`, and the table in `results.md`.

use crate::output::minutes_and_seconds;
use crate::results::{Outcome, StepResult, write_json};
use crate::run::Run;
use anyhow::Context as _;
use serde::Serialize;
use std::fs;

#[derive(Debug, Serialize)]
pub(crate) struct Report {
    pub(crate) passed: bool,
    commit: String,
    seed: u64,
    /// The sum over all steps, which overlap.
    seconds: u64,
    pub(crate) steps: Vec<StepResult>,
}

impl Report {
    pub(crate) fn new(run: &Run, passed: bool, steps: Vec<StepResult>) -> Self {
        let seconds = steps.iter().map(|step| step.seconds).sum();
        Self { passed, commit: run.commit.clone(), seed: run.seed, seconds, steps }
    }

    pub(crate) fn write(&self, run: &Run) -> anyhow::Result<()> {
        let directory = run.root.join(run.level.directory());
        write_json(&directory.join("report.json"), self)?;
        fs::write(directory.join("results.md"), self.table()).context("cannot write results.md")
    }

    pub(crate) fn table(&self) -> String {
        let mut table = "| step | result | time |\n|---|---|---|\n".to_owned();
        for step in &self.steps {
            let mut result = step.result.describe().to_owned();
            if step.result == Outcome::Passed && step.failures > 0 {
                result += &format!(", but {} of {} attempts failed", step.failures, step.attempts);
            }
            table += &format!("| {} | {result} | {} |\n", step.name, minutes_and_seconds(step.seconds));
        }
        let result = if self.passed { "passed" } else { "not passed" };
        table
            + &format!(
                "| sum, with seed {} | {result} | {} |\n",
                self.seed,
                minutes_and_seconds(self.seconds)
            )
    }
}
