//! Applies an app's gates to the evidence about a trial.

use super::crashes::{Reference, new_crashes};
use super::history::{Baseline, History};
use super::rates::worse;
use super::trial::Trial;
use crate::ids::RolloutId;
use crate::spec::{GateAction, Signal};
use crate::state::finding::{Caveat, Finding, QueryResult};

/// One bug often has several signatures, and the state keeps the warnings of every node.
const LISTED_CRASHES: usize = 3;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Judgement {
    pub rollout: RolloutId,
    pub failure: Option<Finding>,
    pub warnings: Vec<Finding>,
    /// A new crash repeats, and a longer bake may show whether that is chance.
    pub is_undecided: bool,
    /// The bake must not end, because a gate still lacks its result.
    pub is_pending: bool,
}

impl Judgement {
    pub(super) fn of(trial: &Trial, history: &History) -> Self {
        let rollout = trial.subject.rollout;
        let mut judgement =
            Self { rollout, failure: None, warnings: Vec::new(), is_undecided: false, is_pending: false };
        if trial.subject.has_vm {
            judgement.add_signals(trial, history);
        }
        judgement.add_requests(trial);
        judgement.add_queries(trial);
        judgement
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
        if let Some(reason) = trial.lost.clone() {
            return self.add(GateAction::Warn, Finding::NoCollector { reason });
        }
        if trial.has_gap {
            self.add(
                GateAction::Warn,
                Finding::NoCollector { reason: "the collector exited, and was restarted".to_owned() },
            );
        }
        let action = gates.action(Signal::Crashes);
        for crash in new_crashes(trial, &reference).into_iter().take(LISTED_CRASHES) {
            let is_excused = action == GateAction::Fail && crash.caveat.is_some();
            self.is_undecided |= is_excused && crash.caveat == Some(Caveat::TooRare);
            self.add(if is_excused { GateAction::Warn } else { action }, Finding::NewCrash(crash));
        }
        if !reference.is_usable() {
            return self.add(GateAction::Warn, Finding::NoBaseline);
        }
        for signal in Signal::ALL {
            if let Some(rate) =
                worse(signal, trial, history.baseline_of(&trial.subject.from.version).map(Baseline::recent))
            {
                self.add(gates.action(signal), Finding::Rate(rate));
            }
        }
    }

    /// Requests that cannot be counted never hold up a bake.
    fn add_requests(&mut self, trial: &Trial) {
        let (gates, served) = (&trial.subject.gates, trial.rates.requests);
        let wanted = gates.min_requests;
        let can_fail = [Signal::ServerErrors, Signal::Latency]
            .map(|signal| gates.action(signal))
            .contains(&GateAction::Fail);
        if !trial.subject.has_vm || trial.sees_requests == Some(false) {
            self.warnings.extend((wanted > 0 || can_fail).then_some(Finding::NoTelemetry));
        } else if trial.lost.is_none() && served < wanted.into() {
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
            let Some((result, beyond)) = last.filter(|_| !has_passed) else { continue };
            let finding = Finding::Prometheus { check: check.name.clone(), result: result.clone() };
            if matches!(result, QueryResult::Unknown { .. }) {
                self.add(GateAction::Warn, finding);
            } else if *beyond >= trial.subject.failed_after {
                self.add(check.action, finding);
            }
        }
    }
}
