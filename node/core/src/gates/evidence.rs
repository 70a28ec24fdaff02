//! Decides whether a trial has shown enough for its bake to end early.

use super::rates::FASTEST_SLOW;
use super::reference::Reference;
use super::sample::{LATENCY_BUCKETS, Rates};
use super::signature::{Cause, Source};
use super::trial::Trial;
use crate::spec::{GateAction, Signal};
use std::time::Duration;

/// The share of failed work that the evidence has to rule out, and the probability that it does so wrongly.
const BROKEN: f64 = 0.02;
const LEVEL: f64 = 1e-3;

/// The share that fails in a release that works. Most apps have a few failures.
const WORKING: f64 = 0.002;

/// Timers and caches need some time to reach the changed code with old state.
const SHORTEST_CANARY_BAKE: Duration = Duration::from_secs(15);

/// Long enough for the processes that crash at the load.
const SHORTEST_BAKE: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Evidence {
    /// There is a sign of a regression, something is unknown, or the bake has a fixed length.
    Lacking,
    /// There is no sign of a regression, but this node has not seen enough of the release.
    Clean,
    /// Every changed function has run, and enough work has succeeded.
    Enough,
}

impl Evidence {
    /// Weighs a trial that has no findings.
    pub(super) fn of(trial: &Trial, reference: &Reference<'_>) -> Self {
        let is_known = |signature| reference.knows(trial, signature);
        let has_new_crash = trial.crashes.keys().any(|one| one.cause != Cause::Shutdown && !is_known(one));
        let (succeeded, failed) = (trial.rates.succeeded() as f64, failures(trial, reference) as f64);
        let is_visible = trial.is_complete() && !trial.misses_crashes;
        let may_end_early = trial.subject.may_end_early && trial.subject.is_hot;
        if !may_end_early || !is_visible || has_new_crash || failed > BROKEN * (succeeded + failed) {
            return Self::Lacking;
        }
        let has_all_run = trial.exercise().is_some_and(|exercise| exercise.ran == exercise.changed);
        if has_all_run && rules_out_failures(succeeded, failed) { Self::Enough } else { Self::Clean }
    }

    /// How long a node with this evidence has to bake; `None` for its whole bake. `is_shown` is whether another node has
    /// had enough evidence, which counts for all that follow the canary.
    #[must_use]
    pub const fn shortest_bake(self, is_canary: bool, is_shown: bool) -> Option<Duration> {
        match self {
            Self::Enough if is_canary => Some(SHORTEST_CANARY_BAKE),
            Self::Enough => Some(SHORTEST_BAKE),
            Self::Clean if is_shown && !is_canary => Some(SHORTEST_BAKE),
            Self::Clean | Self::Lacking => None,
        }
    }
}

/// Wald's sequential test. Unlike a confidence interval, it keeps its level although it is repeated after every sample.
fn rules_out_failures(succeeded: f64, failed: f64) -> bool {
    let for_each_success = ((1.0 - WORKING) / (1.0 - BROKEN)).ln();
    let for_each_failure = (WORKING / BROKEN).ln();
    succeeded * for_each_success + failed * for_each_failure >= -LEVEL.ln()
}

/// The work that has failed, and whatever else a gate would fail the node for if it went on. A job that has met an outage
/// is neither a success nor a failure.
fn failures(trial: &Trial, reference: &Reference<'_>) -> u64 {
    let rates = &trial.rates;
    let if_failing =
        |signal, count| if trial.subject.gates.action(signal) == GateAction::Fail { count } else { 0 };
    let failed = rates.unanswered().saturating_add(rates.failed_events).saturating_add(rates.failed_jobs);
    let in_outages =
        trial.crashes.iter().filter(|(one, _)| (one.source, one.cause) == (Source::Job, Cause::Outage));
    // A channel or a server may crash without any work being counted as failed.
    failed
        .max(trial.crash_count)
        .saturating_sub(in_outages.map(|(_, seen)| seen.count).sum())
        .max(if_failing(Signal::Errors, rates.errors))
        .saturating_add(if_failing(Signal::Latency, unusually_slow(rates, &reference.recent)))
}

/// The requests that took twice as long as almost any did before.
fn unusually_slow(now: &Rates, before: &Rates) -> u64 {
    let was_rare = |slow: &usize| before.slower_than(slow - 1) as f64 <= BROKEN * before.timed() as f64;
    (FASTEST_SLOW..LATENCY_BUCKETS).find(was_rare).map_or(0, |slow| now.slower_than(slow))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_takes_380_successes_and_127_more_for_each_failure() {
        for (least, failed) in [(380.0, 0.0), (507.0, 1.0), (1645.0, 10.0)] {
            assert!(rules_out_failures(least, failed), "{least}");
            assert!(!rules_out_failures(least - 1.0, failed), "{least}");
        }
    }
}
