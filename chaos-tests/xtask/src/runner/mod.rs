//! Starts the steps of a run as the schedule allows, and reports on them. A failure stops only the steps that need it.

#[cfg(test)]
mod tests;

use crate::attempt::{Attempt, has_passed, last_result, log_of};
use crate::level::Level;
use crate::output::{follow, minutes_and_seconds, read_log, say, start_stopwatch};
use crate::process::{POLL, is_root};
use crate::report::Report;
use crate::results::{Outcome, StepResult};
use crate::run::{Options, Run};
use crate::schedule;
use crate::step::{Load, Root, Step};
use anyhow::anyhow;
use std::fs::File;
use std::sync::atomic::Ordering;
use std::thread::{self, Scope, ScopedJoinHandle};

/// Of the log of a failed step.
const LINES_SHOWN: usize = 40;

/// Runs the named steps, or else those of the level. Returns whether all of them passed.
pub(crate) fn run(run: &Run, table: &[Step], named: &[&Step]) -> anyhow::Result<bool> {
    let began = start_stopwatch();
    if run.level.is_long() {
        say(&format!("seed: {}", run.seed));
    }
    let wanted = if named.is_empty() { left_to_do(run, table) } else { named.to_vec() };
    let pending = with_needs(run.level, table, &wanted);
    let wanted = wanted.iter().map(|step| step.name).collect();
    let count = pending.len();
    let only_step = if let [step] = named { Some(step.name) } else { None };
    let mut runner =
        Runner { run, table, only_step, wanted, pending, passed: Vec::new(), failed: Vec::new() };
    thread::scope(|scope| {
        let ended = runner.run_all(scope);
        // The scope waits for the running steps, which may take hours.
        if ended.is_err() {
            run.interrupted.store(true, Ordering::Relaxed);
        }
        ended
    })?;

    let report = runner.write_report()?;
    if run.level.is_long() && named.is_empty() {
        say(report.table().trim_end());
    }
    for (step, result) in &runner.failed {
        let command = command_to_repeat(run.level, &run.options, step.name, result.seed);
        say(&format!("to repeat a step that did not pass: {command}"));
    }
    if run.is_interrupted() && run.level.is_long() {
        say("interrupted; run it again to resume");
    }
    let took = minutes_and_seconds(began.elapsed().as_secs());
    say(&format!("{} of {count} steps passed in {took}", runner.passed.len()));
    Ok(runner.passed.len() == count)
}

fn command_to_repeat(level: Level, options: &Options, step: &str, seed: u64) -> String {
    let mut command = format!("{}{step}", level.command_for_step());
    if level.is_long() {
        command += &format!(" SEED={seed}");
    }
    if let Some(version) = &options.released {
        command += &format!(" RELEASED={version}");
    }
    if !options.tests.is_empty() {
        command += &format!(" TESTS='{}'", options.tests.join(" "));
    }
    command
}

fn left_to_do<'t>(run: &Run, table: &'t [Step]) -> Vec<&'t Step> {
    let mut left = Vec::new();
    for step in schedule::of_level(table, run.level) {
        if run.level.is_long() && has_passed(run, step) {
            say(&format!("{}: already passed", step.name));
        } else {
            left.push(step);
        }
    }
    left
}

fn with_needs(level: Level, table: &[Step], wanted: &[&Step]) -> Vec<Step> {
    let mut steps = schedule::with_needs(table, wanted);
    for step in &mut steps {
        if step.root == Root::Sudo && !is_root() {
            step.load = Load::Alone;
        }
        // Unlike their samples, whole suites compile, run many clusters at once, and compare relupd's speed with other tools.
        if level == Level::All && step.load == Load::Waiting {
            step.load = Load::Busy;
        }
    }
    steps
}

struct Runner<'r> {
    run: &'r Run,
    table: &'r [Step],
    /// The step that was named, if there is just one.
    only_step: Option<&'static str>,
    /// The other steps run only because these need them.
    wanted: Vec<&'static str>,
    pending: Vec<Step>,
    passed: Vec<&'static str>,
    failed: Vec<(Step, StepResult)>,
}

struct Running<'s> {
    step: Step,
    thread: ScopedJoinHandle<'s, anyhow::Result<StepResult>>,
    /// Its log, if that is printed while it runs.
    shown: Option<File>,
}

impl<'r> Runner<'r> {
    fn run_all<'s>(&mut self, scope: &'s Scope<'s, '_>) -> anyhow::Result<()>
    where
        'r: 's,
    {
        let mut running: Vec<Running<'s>> = Vec::new();
        loop {
            let loads: Vec<Load> = running.iter().map(|one| one.step.load).collect();
            if let Some(index) = schedule::next(&self.pending, &loads, &self.passed)
                && !self.run.is_interrupted()
            {
                let step = self.pending.remove(index);
                running.push(self.start(step, scope)?);
                continue;
            }
            if running.is_empty() {
                return Ok(());
            }
            thread::sleep(POLL);
            running.iter_mut().filter_map(|one| one.shown.as_mut()).for_each(follow);
            if let Some(index) = running.iter().position(|one| one.thread.is_finished()) {
                self.end(running.remove(index))?;
            }
        }
    }

    fn start<'s>(&self, step: Step, scope: &'s Scope<'s, '_>) -> anyhow::Result<Running<'s>>
    where
        'r: 's,
    {
        let attempt =
            Attempt::begin(self.run, step, self.run.level.is_long() && !self.wanted.contains(&step.name))?;
        let log = log_of(self.run, &step);
        // No two steps that fill the machine overlap, so their lines do not mix.
        let fills_machine = matches!(step.load, Load::Alone | Load::Busy);
        let is_shown = self.only_step == Some(step.name) || (fills_machine && !self.run.level.is_long());
        let shown = if is_shown { Some(File::open(self.run.root.join(&log))?) } else { None };
        if self.run.level.is_long() {
            say(&format!("{}: running; the log is {log}", step.name));
        }
        self.write_report()?;
        Ok(Running { step, thread: scope.spawn(|| attempt.finish()), shown })
    }

    fn end(&mut self, running: Running<'_>) -> anyhow::Result<()> {
        let Running { step, thread, mut shown } = running;
        let result = thread.join().map_err(|_| anyhow!("the step `{}` panicked", step.name))??;
        shown.iter_mut().for_each(follow);
        say(&format!(
            "{}: {} ({})",
            step.name,
            result.result.describe(),
            minutes_and_seconds(result.seconds)
        ));
        for skip in &result.skipped {
            say(&format!("SKIPPED in {}: {skip}", step.name));
        }
        if result.result == Outcome::Outdated {
            say("`git status` shows the changed files; new ones count too, unless git ignores them");
        }
        if result.result == Outcome::Failed && shown.is_none() {
            let log = read_log(&self.run.root.join(log_of(self.run, &step)))?;
            let lines: Vec<&str> = log.lines().collect();
            say(&lines[lines.len().saturating_sub(LINES_SHOWN)..].join("\n"));
        }
        match result.result {
            Outcome::Passed => self.passed.push(step.name),
            Outcome::Failed | Outcome::Outdated => {
                self.drop_steps_that_need(step.name);
                self.failed.push((step, result));
            }
            Outcome::Interrupted | Outcome::NotRun => {}
        }
        self.write_report().map(drop)
    }

    fn drop_steps_that_need(&mut self, failed: &'static str) {
        let mut missing = vec![failed];
        self.pending.retain(|step| {
            let Some(need) = step.needs.iter().find(|need| missing.contains(need)) else { return true };
            say(&format!("{}: not run, because it needs {need}", step.name));
            missing.push(step.name);
            false
        });
    }

    /// The report covers the whole level, whichever steps this run has, and any other step that was named.
    fn write_report(&self) -> anyhow::Result<Report> {
        let of_level: Vec<&Step> = schedule::of_level(self.table, self.run.level).collect();
        let passed = self.failed.is_empty() && of_level.iter().all(|step| has_passed(self.run, step));
        let mut listed = of_level;
        listed.extend(self.table.iter().filter(|step| self.wanted.contains(&step.name)));
        let steps = schedule::with_needs(self.table, &listed);
        let report =
            Report::new(self.run, passed, steps.iter().map(|step| last_result(self.run, step)).collect());
        report.write(self.run)?;
        Ok(report)
    }
}
