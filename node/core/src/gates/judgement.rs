//! Applies an app's gates to the evidence about a trial.

use super::crashes::{Judged, count_spreading, new_crashes, repeated_crashes};
use super::evidence::Evidence;
use super::history::{Baseline, History};
use super::outages::suspected;
use super::rates::{FEWEST_REQUESTS, worse};
use super::reference::Reference;
use super::sample::{HANG, Rates};
use super::signature::Source;
use super::trial::Trial;
use crate::ids::RolloutId;
use crate::spec::{GateAction, Signal};
use crate::state::rollout::finding::{Exercise, Finding, Observed, Outage, QueryResult, Requests, Tally};
use std::time::Duration;

/// The most new crashes to list. One bug often has several signatures, and the state keeps the warnings of every node.
const LISTED_CRASHES: usize = 3;

/// However short a bake is, it waits this long for a judgement of what happened at the load.
pub(crate) const FIRST_JUDGEMENT_WITHIN: Duration = Duration::from_secs(8);

/// How long a suspected outage must last to get a warning. Until then, requests that are merely under way can look like one.
const WORTH_A_WARNING: Duration = HANG;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Judgement {
    pub rollout: RolloutId,
    pub failure: Option<Finding>,
    pub warnings: Vec<Finding>,
    /// A new crash repeats, and a longer bake may show whether that is chance.
    pub is_undecided: bool,
    /// The bake must not end, because a gate still lacks its result.
    pub is_pending: bool,
    /// What all this is based on. `None` for an app without a VM.
    pub observed: Option<Observed>,
    pub evidence: Evidence,
    /// Which changed functions have run, if that is known.
    pub exercise: Option<Exercise>,
}

impl Judgement {
    /// Judges a trial by its gates. `age` is the time since the trial began.
    pub(super) fn of(trial: &Trial, history: &History, age: Duration) -> Self {
        let rollout = trial.subject.rollout;
        let mut judgement = Self {
            rollout,
            failure: None,
            warnings: Vec::new(),
            is_undecided: false,
            is_pending: false,
            observed: None,
            evidence: Evidence::Lacking,
            exercise: trial.exercise().filter(|_| trial.subject.has_format_16),
        };
        if trial.subject.is_first {
            judgement.add_first_crashes(trial);
            return judgement;
        }
        if trial.subject.has_vm {
            if trial.subject.goes_back {
                judgement.add_outage(trial, traffic_before(trial, history), 0);
            } else {
                judgement.add_signals(trial, history);
            }
            // A VM is slowest to report just when much crashes.
            let awaits_load = trial.sees_requests.is_none() && age < FIRST_JUDGEMENT_WITHIN;
            judgement.is_pending |= awaits_load;
            judgement.is_pending &= age < trial.subject.bake + trial.subject.longest_wait;
        }
        if !trial.subject.goes_back {
            judgement.add_requests(trial);
        }
        judgement.add_queries(trial);
        if trial.subject.may_end_early && judgement.failure.is_none() && judgement.warnings.is_empty() {
            judgement.evidence = Evidence::of(trial, &Reference::new(history, trial));
        }
        judgement.observed = trial.subject.has_vm.then(|| observed(trial, judgement.evidence));
        judgement
    }

    /// A first installation has nothing to go back to, so its crashes only warn.
    fn add_first_crashes(&mut self, trial: &Trial) {
        if trial.subject.gates.action(Signal::Crashes) != GateAction::Ignore {
            self.warnings
                .extend(repeated_crashes(trial).into_iter().take(LISTED_CRASHES).map(Finding::NewCrash));
        }
    }

    fn add(&mut self, action: GateAction, finding: Finding) {
        match action {
            GateAction::Fail if self.failure.is_none() => self.failure = Some(finding),
            GateAction::Fail | GateAction::Warn => self.warnings.push(finding),
            GateAction::Ignore => {}
        }
    }

    fn add_signals(&mut self, trial: &Trial, history: &History) {
        let (gates, reference) = (&trial.subject.gates, Reference::new(history, trial));
        if Signal::ALL.iter().all(|signal| gates.action(*signal) == GateAction::Ignore) {
            return;
        }
        // A VM that is too busy to report keeps the evidence against it.
        if let Some(reason) = trial.lost.clone() {
            self.add(GateAction::Warn, Finding::NoCollector { reason });
        }
        if trial.has_gap {
            self.add(
                GateAction::Warn,
                Finding::NoCollector { reason: "the collector exited, and was restarted".to_owned() },
            );
        }
        let mut listed = 0;
        for judged in new_crashes(trial, &reference) {
            let Judged { crash, source, is_excused, is_undecided, is_pending } = judged;
            let action = match source {
                Source::Response => gates.action_in_outage(Signal::ServerErrors, true),
                Source::OlderCollector | Source::Process | Source::Job => gates.action(Signal::Crashes),
            };
            let is_excused = is_excused && action == GateAction::Fail;
            self.is_undecided |= is_excused && is_undecided;
            self.is_pending |= is_excused && is_pending;
            let action = if is_excused { GateAction::Warn } else { action };
            let fails = action == GateAction::Fail && self.failure.is_none();
            if fails || (action != GateAction::Ignore && listed < LISTED_CRASHES) {
                listed += 1;
                self.add(action, Finding::NewCrash(crash));
            }
        }
        let recent = history.baseline_of(&trial.subject.from.version).map(Baseline::recent);
        let outage =
            self.add_outage(trial, traffic_before(trial, history), count_spreading(trial, &reference));
        if !reference.is_usable() {
            return self.warnings.extend(trial.lost.is_none().then_some(Finding::NoBaseline));
        }
        for signal in Signal::ALL.into_iter().filter(|signal| outage != Some(*signal)) {
            if let Some(rate) = worse(signal, trial, recent) {
                self.add(gates.action(signal), Finding::Rate(rate));
            }
        }
    }

    /// Adds the finding for an outage, if any. Returns the signal whose rate needs no finding, because the outage covers it.
    fn add_outage(&mut self, trial: &Trial, before: Rates, new_crashes: u64) -> Option<Signal> {
        let rate = suspected(trial, before, new_crashes)?;
        let (signal, gates) = (rate.signal, &trial.subject.gates);
        let outside_jobs = trial.crash_count.saturating_sub(trial.rates.failed_jobs);
        let is_by_crashes = signal == Signal::ServerErrors && 2 * outside_jobs > trial.rates.server_errors;
        let action = gates.action_in_outage(signal, is_by_crashes);
        if rate.outage == Some(Outage::Confirmed) {
            self.add(action, Finding::Rate(rate));
            return Some(signal);
        }
        self.is_pending |= action == GateAction::Fail;
        if action != GateAction::Fail || rate.now.span < WORTH_A_WARNING {
            return None;
        }
        self.add(GateAction::Warn, Finding::Rate(rate));
        // A rate that is set to fail does not wait for the outage to last.
        (gates.action(signal) != GateAction::Fail).then_some(signal)
    }

    /// Applies `min_requests`, and warns of missing telemetry. Requests that cannot be counted never hold up a bake.
    fn add_requests(&mut self, trial: &Trial) {
        let (gates, served) = (&trial.subject.gates, trial.rates.work());
        let wanted = gates.min_requests;
        let can_fail = [Signal::ServerErrors, Signal::Latency]
            .map(|signal| gates.action(signal))
            .contains(&GateAction::Fail);
        if !trial.subject.has_vm || trial.sees_requests == Some(false) {
            return self.warnings.extend((wanted > 0 || can_fail).then_some(Finding::NoTelemetry));
        }
        if trial.is_counted_by_proxy && gates.action(Signal::Latency) == GateAction::Fail {
            self.warnings.push(Finding::NoTelemetry);
        }
        if trial.lost.is_none() && served < wanted.into() {
            self.is_pending = true;
            // Before that, too few requests are normal.
            let is_due = trial.rates.span >= trial.subject.bake;
            self.warnings.extend(is_due.then_some(Finding::TooFewRequests { served, wanted }));
        }
    }

    fn add_queries(&mut self, trial: &Trial) {
        for check in &trial.subject.gates.prometheus {
            let last = trial.queries.get(&check.name);
            let has_passed = matches!(last, Some((QueryResult::Passed, _)));
            self.is_pending |= check.action == GateAction::Fail && !has_passed;
            if has_passed {
                continue;
            }
            let Some((result, beyond)) = last else { continue };
            let finding = Finding::Prometheus { check: check.name.clone(), result: result.clone() };
            if matches!(result, QueryResult::Unknown { .. }) {
                self.add(GateAction::Warn, finding);
            } else if *beyond >= trial.subject.failed_after {
                self.add(check.action, finding);
            }
        }
    }
}

/// The requests that the previous release has served: recently on this node, or else anywhere.
fn traffic_before(trial: &Trial, history: &History) -> Rates {
    let recent = history.baseline_of(&trial.subject.from.version).map(Baseline::recent);
    let recent = recent.filter(|recent| recent.received() >= FEWEST_REQUESTS);
    recent.unwrap_or_else(|| Reference::new(history, trial).totals)
}

/// Sums up the trial's work and crashes. Counts with a gap are unknown, because they would look better than they were.
fn observed(trial: &Trial, evidence: Evidence) -> Observed {
    let (span, health_checks) = (trial.rates.span.saturating_sub(trial.loaded_at), trial.rates.health_checks);
    let is_complete = trial.is_complete();
    let requests = Requests { count: trial.rates.received(), failed: trial.rates.with_5xx(), health_checks };
    // Requests count from the end of the installation, and a verdict can come at that very moment.
    let is_counted = trial.sees_requests == Some(true) && !span.is_zero();
    let tally = |count, failed| {
        (is_complete && count > 0 && trial.subject.has_format_16).then_some(Tally { count, failed })
    };
    Observed {
        span,
        events: tally(trial.rates.events, trial.rates.failed_events),
        jobs: tally(trial.rates.jobs, trial.rates.failed_jobs),
        is_conclusive: evidence == Evidence::Enough,
        requests: if is_complete && is_counted { Some(requests) } else { None },
        crashes: if is_complete && !trial.misses_crashes { Some(trial.crash_count) } else { None },
    }
}
