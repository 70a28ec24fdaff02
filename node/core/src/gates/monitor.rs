//! Files each sample under the baseline or the trial, and says when the judgement has changed. It does no I/O: the
//! daemon and the simulator take the samples, and ask the peers.

use super::activity::Activity;
use super::history::{Baseline, History, PeerBaseline};
use super::judgement::Judgement;
use super::sample::Sample;
use super::trial::Trial;
use crate::clock::Monotonic;
use crate::state::finding::{Finding, QueryResult};
use jiff::Timestamp;
use std::collections::BTreeSet;
use std::time::Duration;

const SAMPLE_IN_TRIAL: Duration = Duration::from_millis(250);
const SAMPLE_OTHERWISE: Duration = Duration::from_secs(10);

/// Late in a rollout, many upgraded nodes ask the same few untouched ones, so they ask less often after their bake.
const ASK_IN_BAKE: Duration = Duration::from_secs(2);
const ASK_AFTERWARDS: Duration = Duration::from_secs(30);

/// Each change of the warnings is an entry in the cluster's log.
const WARNINGS_LAST: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub struct Monitor {
    history: History,
    activity: Activity,
    /// Whether the last attempt to take a sample succeeded.
    is_sampling: bool,
    /// The current trial, or the last one until its outcome is known.
    trial: Option<Trial>,
    began: Monotonic,
    asked_at: Option<Monotonic>,
    /// The peers have responded since the last sample.
    has_asked: bool,
    published: Option<(Judgement, Monotonic)>,
}

impl Monitor {
    #[must_use]
    pub fn new(history: History) -> Self {
        Self { history, ..Self::default() }
    }

    #[must_use]
    pub const fn history(&self) -> &History {
        &self.history
    }

    #[must_use]
    pub const fn activity(&self) -> &Activity {
        &self.activity
    }

    /// The time between samples; `None` while they would be discarded.
    #[must_use]
    pub const fn sample_interval(&self) -> Option<Duration> {
        match self.activity {
            Activity::Unknown | Activity::Changing => None,
            Activity::Running(_) => Some(SAMPLE_OTHERWISE),
            Activity::Trial(_) => Some(SAMPLE_IN_TRIAL),
        }
    }

    /// Whether a sample has to be taken before switching to `next`. After the agent has opened the app, what the VM has
    /// collected meanwhile still belongs to the release that it runs.
    #[must_use]
    pub const fn samples_before(&self, next: &Activity) -> bool {
        !matches!((&self.activity, next), (Activity::Unknown, Activity::Running(_)) | (_, Activity::Unknown))
    }

    pub fn switch(&mut self, next: Activity, now: Monotonic) {
        match &next {
            Activity::Running(version) => {
                let kept = self.trial.take().filter(|trial| trial.subject.to.version == *version);
                // If the version is the same, this may be the end of a rollback.
                if self.history.baseline.as_ref().is_none_or(|baseline| baseline.version != *version) {
                    let baseline = self.history.baseline.insert(Baseline::new(version.clone()));
                    if let Some(trial) = kept {
                        baseline.add(
                            &trial.rates,
                            trial.crashes.iter().map(|(signature, seen)| (signature, seen.count)),
                        );
                    }
                }
            }
            Activity::Trial(subject) => {
                self.trial = Some(Trial::new(subject.clone()));
                (self.began, self.asked_at, self.published) = (now, None, None);
            }
            Activity::Unknown | Activity::Changing => {}
        }
        self.activity = next;
    }

    /// Takes a sample, or the reason why there is none.
    pub fn record(&mut self, sample: Result<&Sample, &str>, at: Timestamp) {
        (self.is_sampling, self.has_asked) = (sample.is_ok(), false);
        match (&self.activity, sample, &mut self.trial) {
            (Activity::Running(version), Ok(sample), _) => {
                self.history.note(sample, version, true, at);
                let crashes = sample.signatures.iter().map(|crashes| (&crashes.signature, crashes.count));
                if let Some(baseline) = &mut self.history.baseline {
                    baseline.add(&sample.rates, crashes);
                }
            }
            (Activity::Trial(subject), Ok(sample), Some(trial)) => {
                self.history.note(sample, &subject.to.version, false, at);
                trial.add(sample);
            }
            (Activity::Trial(_), Err(reason), Some(trial)) => trial.lost = Some(reason.to_owned()),
            _ => {}
        }
    }

    pub fn set_changed_modules(&mut self, modules: BTreeSet<String>) {
        if let Some(trial) = &mut self.trial {
            trial.changed_modules = Some(modules);
        }
    }

    pub fn queried(&mut self, check: &str, result: QueryResult) {
        let Some(trial) = &mut self.trial else { return };
        let beyond = trial.queries.get(check).map_or(0, |(_, beyond)| *beyond);
        let beyond = match result {
            QueryResult::Passed => 0,
            QueryResult::Below { .. } | QueryResult::Above { .. } => beyond + 1,
            QueryResult::Unknown { .. } => beyond,
        };
        trial.queries.insert(check.to_owned(), (result, beyond));
    }

    /// The new crashes that have repeated within an hour after the last change, the most frequent first.
    #[must_use]
    pub fn late_crashes(&self) -> Vec<LateCrash> {
        self.history.late_crashes()
    }

    /// This node's response to a peer.
    #[must_use]
    pub fn baseline(&self) -> Option<PeerBaseline> {
        let is_current = self.is_sampling && matches!(self.activity, Activity::Running(_));
        Some(PeerBaseline { baseline: self.history.baseline.clone()?, is_current })
    }

    /// Whether to ask the peers now. They are always asked before a node fails, since they may have the same problem.
    #[must_use]
    pub fn wants_peers(&self, now: Monotonic) -> bool {
        let Activity::Trial(subject) = &self.activity else { return false };
        let is_baking = now.since(self.began) <= subject.bake.saturating_mul(2);
        let pause = if is_baking { ASK_IN_BAKE } else { ASK_AFTERWARDS };
        let is_due = self.asked_at.is_none_or(|at| now.since(at) >= pause);
        let would_fail = || self.evaluate().is_some_and(|judgement| judgement.failure.is_some());
        subject.has_vm && !self.has_failed() && (is_due || (!self.has_asked && would_fail()))
    }

    /// Takes the responses of the peers, by name.
    pub fn hear(&mut self, responses: Vec<(String, PeerBaseline)>, now: Monotonic) {
        (self.asked_at, self.has_asked) = (Some(now), true);
        if let Some(trial) = &mut self.trial {
            trial.hear(responses);
        }
    }

    /// The judgement, if the agent should get a new one. A failure is final.
    pub fn judge(&mut self, now: Monotonic) -> Option<Judgement> {
        if self.has_failed() || self.wants_peers(now) {
            return None;
        }
        let mut next = self.evaluate()?;
        if let Some((last, at)) = self.published.as_ref().filter(|_| next.failure.is_none()) {
            let is_alike = |(one, other): (&Finding, &Finding)| {
                (one.gate(), one.subject()) == (other.gate(), other.subject())
            };
            let is_news = last.warnings.len() != next.warnings.len()
                || !last.warnings.iter().zip(&next.warnings).all(is_alike);
            // Counts change with every sample, so they are refreshed each time that the trial's age has doubled.
            let lasts = if is_news { WARNINGS_LAST } else { at.since(self.began).max(WARNINGS_LAST) };
            if now.since(*at) < lasts || last.warnings == next.warnings {
                next.warnings.clone_from(&last.warnings);
                let (is_same, at) = (next == *last, *at);
                self.published = Some((next.clone(), at));
                return (!is_same).then_some(next);
            }
        }
        self.published = Some((next.clone(), now));
        Some(next)
    }

    fn has_failed(&self) -> bool {
        self.published.as_ref().is_some_and(|(judgement, _)| judgement.failure.is_some())
    }

    fn evaluate(&self) -> Option<Judgement> {
        let trial = self.trial.as_ref().filter(|_| matches!(self.activity, Activity::Trial(_)))?;
        Some(Judgement::of(trial, &self.history))
    }
}
