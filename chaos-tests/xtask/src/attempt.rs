//! Runs one step, and records how it ended.

use crate::job::{Job, SKIPPED};
use crate::level::Level;
use crate::output::{read_log, start_stopwatch};
use crate::process::Placement;
use crate::results::{Measurements, Outcome, StepResult, write_json};
use crate::run::Run;
use crate::sources::Digests;
use crate::step::{Load, Step};
use anyhow::Context as _;
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::path::PathBuf;

/// The step's directory. Its log and its result are beside that, with the same name.
fn directory(run: &Run, step: &Step) -> String {
    let level = if run.level == Level::Release && step.is_part_of_ci() { Level::Ci } else { run.level };
    format!("{}/{}", level.directory(), step.name)
}

pub(crate) fn log_of(run: &Run, step: &Step) -> String {
    directory(run, step) + ".log"
}

fn result_file(run: &Run, step: &Step) -> PathBuf {
    run.root.join(directory(run, step) + ".json")
}

pub(crate) fn last_result(run: &Run, step: &Step) -> StepResult {
    StepResult::load(run, step.name, &result_file(run, step))
}

/// Whether this run can leave the step out.
pub(crate) fn has_passed(run: &Run, step: &Step) -> bool {
    let last = last_result(run, step);
    let has_other_samples = !step.is_part_of_ci() && run.options.seed.is_some_and(|seed| seed != last.seed);
    last.result == Outcome::Passed
        && last.narrowed_by == narrowed_by(run)
        && !has_other_samples
        && forbidden_skip(run, step, &last.skipped).is_none()
}

fn narrowed_by(run: &Run) -> Vec<String> {
    run.options.released.iter().chain(&run.options.tests).cloned().collect()
}

fn forbidden_skip<'s>(run: &Run, step: &Step, skipped: &'s [String]) -> Option<&'s String> {
    let is_strict = run.options.no_skips || (run.level == Level::Release && step.is_part_of_ci());
    // Their database is not reachable everywhere, so `REQUIRE_ADVISORIES` decides.
    if !is_strict || step.name == "advisories" {
        return None;
    }
    skipped.first()
}

#[derive(Debug)]
pub(crate) struct Attempt<'r> {
    step: Step,
    job: Job<'r>,
    result: StepResult,
}

impl<'r> Attempt<'r> {
    /// Records the step as interrupted, which stays if the run is killed.
    pub(crate) fn begin(run: &'r Run, step: Step, is_only_needed: bool) -> anyhow::Result<Self> {
        let last = last_result(run, &step);
        // A retry must not avoid a failing sample, so a step keeps its seed unless another one is given.
        let own_seed = if last.attempts > 0 { last.seed } else { run.seed };
        let seed = run.options.seed.unwrap_or(own_seed);
        let directory = directory(run, &step);
        fs::create_dir_all(run.root.join(&directory))
            .with_context(|| format!("cannot create {directory}"))?;
        let path = run.root.join(log_of(run, &step));
        fs::write(&path, "").with_context(|| format!("cannot write {}", path.display()))?;
        let log = File::options().append(true).open(&path)?;
        let result = StepResult {
            name: step.name.to_owned(),
            result: Outcome::Interrupted,
            // A build that has passed runs again when a run resumes, and its first time is the one that matters.
            seconds: if is_only_needed && last.result == Outcome::Passed { last.seconds } else { 0 },
            attempts: last.attempts + 1,
            failures: last.failures,
            seed,
            commit: run.commit.clone(),
            inputs: run.digests.clone(),
            narrowed_by: narrowed_by(run),
            ..StepResult::default()
        };
        write_json(&result_file(run, &step), &result)?;
        let placement = match step.load {
            Load::Background => Placement::LowPriority,
            Load::Alone => Placement::OwnSession,
            Load::Busy | Load::Waiting | Load::Short => Placement::OwnGroup,
        };
        let job = Job { run, seed, directory, placement, log, measurements: Measurements::default() };
        Ok(Self { step, job, result })
    }

    /// A failure of the step is a result. An error means that the result could not be recorded.
    pub(crate) fn finish(self) -> anyhow::Result<StepResult> {
        let Self { step, mut job, mut result } = self;
        let run = job.run;
        let began = start_stopwatch();
        let ended = (step.command)(&mut job);
        result.seconds += began.elapsed().as_secs();
        result.skipped = skips_in(&read_log(&run.root.join(log_of(run, &step)))?);
        result.result = if run.is_interrupted() {
            Outcome::Interrupted
        } else if let Err(error) = ended {
            job.say(&format!("error: {error:#}"))?;
            Outcome::Failed
        } else if let Some(skip) = forbidden_skip(run, &step, &result.skipped) {
            job.say(&format!("error: this run may skip nothing, so provide what is missing for {skip}"))?;
            Outcome::Failed
        } else if keeps_results(run.level) && Digests::read(&run.root)?.sources != run.digests.sources {
            Outcome::Outdated
        } else {
            Outcome::Passed
        };
        result.failures += u32::from(result.result == Outcome::Failed);
        result.measurements = job.measurements;
        write_json(&result_file(run, &step), &result)?;
        Ok(result)
    }
}

/// Whether a later run may rely on this one.
fn keeps_results(level: Level) -> bool {
    level.is_long() || level == Level::Ci
}

fn skips_in(log: &str) -> Vec<String> {
    let skips = log.lines().filter_map(|line| line.trim_start().strip_prefix(SKIPPED));
    let unique: BTreeSet<&str> = skips.map(|rest| rest.trim_start_matches([':', ' '])).collect();
    unique.into_iter().map(str::to_owned).collect()
}
