//! Prints a rollout as one line for each change.

use crate::output::{self, human};
use crate::view::rollout::{phase_text, task_state, with_crash};
use jiff::Timestamp;
use relupd_core::message::escaped;
use relupd_proto::api::v1;
use std::collections::{BTreeMap, BTreeSet};

/// Prints a line for each change, and remembers what was printed last.
#[derive(Default)]
pub(crate) struct Lines {
    /// Leaves out the steps and phases that a good rollout passes in a moment.
    is_brief: bool,
    phase: String,
    was_routine: bool,
    reason: String,
    /// The step of each node, by node ID.
    nodes: BTreeMap<String, String>,
    tasks: Tasks,
    warnings: Warnings,
}

/// The warnings that were shown: by node, and by text without its figures.
#[derive(Default)]
pub(crate) struct Warnings(BTreeSet<(String, String)>);

impl Warnings {
    /// Returns the warnings that have not been shown yet.
    pub(crate) fn updates(&mut self, rollout: &v1::Rollout) -> Vec<String> {
        let all =
            rollout.nodes.iter().flat_map(|node| node.warnings.iter().map(move |warning| (node, warning)));
        let new = all.filter(|(node, warning)| {
            let words =
                warning.text.split_whitespace().filter(|word| !word.contains(|c: char| c.is_ascii_digit()));
            self.0.insert((node.node_id.clone(), words.collect()))
        });
        new.map(|(node, warning)| format!("{}: warning: {}", node.node_name, warning.text)).collect()
    }
}

/// The last state shown and the number of output bytes shown, by task ID.
#[derive(Default)]
pub(crate) struct Tasks(BTreeMap<String, (String, u64)>);

impl Tasks {
    /// Returns the state changes and output lines that have not been shown yet.
    pub(crate) fn updates(&mut self, rollout: &v1::Rollout) -> Vec<String> {
        let mut lines = Vec::new();
        for task in &rollout.tasks {
            let (state, shown) = self.0.entry(task.id.clone()).or_default();
            let now = task_state(task);
            let is_new = *state != now;
            if is_new && state.is_empty() {
                lines.push(now.clone());
            }
            let start = usize::try_from(shown.saturating_sub(task.output_dropped)).unwrap_or(usize::MAX);
            let new = task.output.get(start..).unwrap_or_default();
            if task.output_dropped > *shown {
                let missed = task.output_dropped - *shown;
                lines.push(format!(
                    "{}: ({missed} bytes omitted; see {} on {})",
                    task.name, task.log, task.node_name
                ));
            }
            lines.extend(new.lines().map(|line| format!("{}: {}", task.name, escaped(line))));
            *shown = task.output_dropped + task.output.len() as u64;
            if is_new && !state.is_empty() {
                lines.push(now.clone());
            }
            *state = now;
        }
        lines
    }
}

impl Lines {
    pub(crate) fn new(verbose: bool) -> Self {
        Self { is_brief: !verbose, ..Self::default() }
    }

    pub(crate) fn print(&mut self, change: &v1::WatchRolloutResponse, now: Timestamp) -> anyhow::Result<()> {
        let time = now.strftime("%TZ");
        let summary = change.rollout.as_ref().and_then(|rollout| rollout.summary.as_ref());
        self.changes(change).iter().try_for_each(|line| {
            let line = output::with_hints(&output::one_line(line));
            let line = summary.map_or_else(|| line.clone(), |summary| with_crash(summary, &line));
            output::line(&format!("{time}  {line}"))
        })
    }

    pub(crate) fn changes(&mut self, change: &v1::WatchRolloutResponse) -> Vec<String> {
        let Some(rollout) = &change.rollout else { return Vec::new() };
        let mut lines = self.tasks.updates(rollout);
        for node in &rollout.nodes {
            let now = step_text(node);
            // Every node starts as planned, so that step is not printed.
            let before =
                self.nodes.entry(node.node_id.clone()).or_insert_with(|| human::label(v1::NodeStep::Planned));
            if *before != now && !(self.is_brief && is_routine_step(node)) {
                lines.push(format!("{}: {now}", node.node_name));
                *before = now;
            }
        }
        lines.extend(self.warnings.updates(rollout));
        if let Some(summary) = &rollout.summary {
            let now = phase_line(summary);
            // The first line names the rollout, and a line after a pause says that it continues.
            let is_skipped = self.is_brief && is_routine_phase(summary) && self.was_routine;
            self.was_routine = is_routine_phase(summary);
            if self.phase != now && !is_skipped {
                // The phases after a failure share its reason; print it only once.
                let is_known = self.reason == summary.reason;
                lines.push(if is_known { phase_text(summary) } else { now.clone() });
                self.phase = now;
                self.reason.clone_from(&summary.reason);
            }
        }
        lines
    }
}

fn is_routine_step(node: &v1::NodeProgress) -> bool {
    use v1::NodeStep::{Assigned, Committed, Committing, Draining, Prepared, Preparing, ReadyToCommit};
    // The detail of a prepared node repeats its checks, which the result lists.
    (node.detail.is_empty() || node.step() == Prepared)
        && matches!(
            node.step(),
            Preparing | Prepared | Assigned | Draining | ReadyToCommit | Committing | Committed
        )
}

fn is_routine_phase(summary: &v1::RolloutSummary) -> bool {
    use v1::Phase::{Committing, Completed, Preparing, Rolling};
    summary.paused_by.is_empty() && matches!(summary.phase(), Preparing | Rolling | Committing | Completed)
}

/// `rolled back: by relup down`
pub(crate) fn step_text(node: &v1::NodeProgress) -> String {
    human::step(node.step()) + &human::prefixed(": ", &node.detail)
}

/// `rollout r3 is halted: web-2: health check ready failed: ...`
pub(crate) fn phase_line(summary: &v1::RolloutSummary) -> String {
    phase_text(summary) + &human::prefixed(": ", &summary.reason)
}
