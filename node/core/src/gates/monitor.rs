//! Files each sample under the baseline or the trial, and says when the judgement has changed. It does no I/O: the
//! daemon and the simulator take the samples, and ask the peers.

use super::activity::{Activity, Part, Subject};
use super::exposure::Exposure;
use super::history::{Baseline, History, PeerBaseline};
use super::judgement::Judgement;
use super::outages::shows_outage;
use super::sample::{ProxyTotals, Rates, Sample};
use super::trial::Trial;
use super::watch::{LateCrash, Predecessor};
use crate::clock::Monotonic;
use crate::ids::ReleaseVersion;
use crate::state::rollout::finding::{Finding, QueryResult};
use crate::state::rollout::harm::Harm;
use jiff::Timestamp;
use relupd_release::function::{ChangedCode, FunctionId};
use std::collections::BTreeSet;
use std::mem;
use std::time::Duration;

const SAMPLE_IN_TRIAL: Duration = Duration::from_millis(250);
const SAMPLE_IN_ROLLOUT: Duration = Duration::from_secs(1);
const SAMPLE_OTHERWISE: Duration = Duration::from_secs(10);

/// Late in a rollout, many upgraded nodes ask the same few untouched ones, so they ask less often after their bake.
const ASK_IN_BAKE: Duration = Duration::from_secs(2);
const ASK_AFTERWARDS: Duration = Duration::from_secs(30);

/// Each change of the warnings, or of the functions that have run, is an entry in the cluster's log.
const WARNINGS_LAST: Duration = Duration::from_secs(1);
const CHECK_FUNCTIONS_EVERY: Duration = Duration::from_secs(1);

/// With more functions that have not run, as after the upgrade of a library, one may run for the first time at any moment.
const FEW_FUNCTIONS: usize = 50;

#[derive(Debug, Default)]
pub struct Monitor {
    history: History,
    activity: Activity,
    /// Whether the last attempt to take a sample succeeded.
    is_sampling: bool,
    /// The proxy's totals at the last sample, unless that had telemetry or the app has changed since.
    proxy: Option<ProxyTotals>,
    /// The running release's traffic since the last sample in which it did not work.
    since_outage: Rates,
    /// The current trial, or the last one until its outcome is known.
    trial: Option<Trial>,
    /// What has begun here since the current rollout did.
    exposure: Option<Exposure>,
    began: Monotonic,
    asked_at: Option<Monotonic>,
    /// When the VM was last asked which functions have run.
    checked_at: Option<Monotonic>,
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

    /// The time between samples; `None` while it is not known which release they belong to.
    #[must_use]
    pub const fn sample_interval(&self) -> Option<Duration> {
        match self.activity {
            Activity::Unknown | Activity::Changing(_) => None,
            Activity::Running(_) => Some(SAMPLE_OTHERWISE),
            Activity::Exposed(..) => Some(SAMPLE_IN_ROLLOUT),
            Activity::Trial(_) => Some(SAMPLE_IN_TRIAL),
        }
    }

    /// Whether a sample has to be taken before switching to `next`. Otherwise, what the VM has collected so far belongs
    /// to `next`: above all, the crashes just after a load belong to its trial.
    #[must_use]
    pub fn samples_before(&self, next: &Activity) -> bool {
        match (&self.activity, next) {
            (Activity::Unknown, _) | (_, Activity::Unknown) => false,
            (current, Activity::Trial(_)) => matches!(current, Activity::Trial(_)),
            // The canary may have changed before this node learns that it may.
            (Activity::Running(_) | Activity::Exposed(_, Part::Preparing), Activity::Exposed(_, part)) => {
                *part == Part::Preparing
            }
            (Activity::Changing(new), Activity::Running(_) | Activity::Exposed(..)) => {
                next.settled_version() != Some(new) || self.trial.is_some()
            }
            _ => true,
        }
    }

    pub fn switch(&mut self, next: Activity, now: Monotonic) {
        // A node takes the place of a skipped canary in the middle of its trial, and must not forget what it has seen.
        if let (Activity::Trial(subject), Activity::Trial(_), Some(trial)) =
            (&next, &self.activity, &mut self.trial)
            && subject.bake != trial.subject.bake
            && **subject == (Subject { bake: subject.bake, ..Subject::clone(&trial.subject) })
        {
            trial.subject = subject.clone();
            self.activity = next;
            return;
        }
        let is_change = match next {
            Activity::Changing(_) => true,
            Activity::Trial(_) => self.activity.settled_version().is_some(),
            Activity::Unknown | Activity::Running(_) | Activity::Exposed(..) => false,
        };
        // A node that joins an app cannot tell which of its crashes are new.
        let is_first = matches!(&next, Activity::Trial(subject) if subject.is_first);
        if (is_change && self.history.baseline.is_some()) || is_first {
            self.history.watch = Some(self.history.new_watch());
        }
        match &next {
            Activity::Running(version) => {
                self.run(version);
                self.end_exposure();
            }
            Activity::Exposed(subject, part) => {
                self.run(&subject.from.version);
                if self
                    .exposure
                    .as_ref()
                    .is_some_and(|known| known.evidence.subject.rollout != subject.rollout)
                {
                    self.end_exposure();
                }
                if *part != Part::Preparing {
                    self.exposure.get_or_insert_with(|| Exposure::new(subject.clone()));
                }
            }
            Activity::Trial(subject) => {
                self.trial = Some(Trial { since_outage: self.since_outage, ..Trial::new(subject.clone()) });
                (self.began, self.asked_at, self.published) = (now, None, None);
            }
            // A restart keeps the slot, so the proxy's next totals may include responses of two instances.
            Activity::Unknown | Activity::Changing(_) => self.proxy = None,
        }
        self.activity = next;
    }

    /// A crash that outlasts its rollout has to be reported, even if the last deploy was long ago.
    fn end_exposure(&mut self) {
        if let Some(baseline) = &mut self.history.baseline {
            baseline.end_rollout();
        }
        if self.exposure.take().is_some_and(|exposure| !exposure.evidence.crashes.is_empty()) {
            self.history.resumed_watch().prolong();
        }
    }

    /// Starts the baseline of `version`, with its trial if that was not rolled back.
    fn run(&mut self, version: &ReleaseVersion) {
        // New settings keep the version, so the version alone does not tell.
        let is_rolled_back = matches!(self.activity, Activity::Changing(_));
        let kept = self.trial.take().filter(|trial| trial.subject.to.version == *version && !is_rolled_back);
        let mut previous = None;
        if self.history.baseline_of(version).is_none() {
            previous = self.history.baseline.replace(Baseline::new(version.clone()));
            self.history.unrun.clear();
            self.since_outage = Rates::default();
        }
        let Some(trial) = kept else { return };
        self.history.unrun.extend(trial.unrun.iter().flatten().cloned());
        trial.crashes.keys().for_each(|signature| self.history.settle(signature, version));
        if let Some(baseline) = &mut self.history.baseline {
            baseline.follow_collector(trial.misses_crashes, trial.sees_jobs);
            baseline.add(&trial.rates, trial.crashes.iter().map(|(signature, seen)| (signature, seen.count)));
        }
        if let Some(watch) = &mut self.history.watch {
            if let Some((Baseline { mut crashes, totals, .. }, changed)) = previous.zip(trial.changed.clone())
            {
                crashes.retain(|old, _| !trial.has_recurred(old));
                watch.predecessor = Predecessor {
                    crashes,
                    span: totals.span,
                    changed_modules: changed.modules,
                    elapsed: trial.rates.span,
                };
            }
            let peers = trial.peers.into_values();
            watch.elsewhere =
                peers.flat_map(|peer| peer.baseline.crashes.into_keys().chain(peer.earlier)).collect();
        }
    }

    /// Gives a sample without telemetry the requests that the proxy has counted since the last one. Call it for every
    /// sample, before [`Self::record`]. `totals` are those of the current slot; the first ones are only a starting point.
    pub fn fill_requests(&mut self, sample: &mut Sample, totals: Option<ProxyTotals>) {
        if sample.sees_requests {
            self.proxy = None;
        } else if let Some(now) = totals {
            sample.sees_requests = true;
            if let Some(before) = self.proxy.replace(now).filter(|before| before.slot == now.slot) {
                let (rates, responses) = (&mut sample.rates, now.responses.saturating_sub(before.responses));
                (rates.started, rates.requests) = (responses, responses);
                rates.server_errors = now.server_errors.saturating_sub(before.server_errors);
            }
        } else {
            // The proxy is late, and its next totals include these requests. The bake must still wait for them.
            sample.sees_requests = self.proxy.is_some();
        }
    }

    /// Takes a sample, or the reason why there is none.
    pub fn record(&mut self, sample: Result<&Sample, &str>, at: Timestamp) {
        (self.is_sampling, self.has_asked) = (sample.is_ok(), false);
        let sample = match sample {
            Ok(sample) => sample,
            Err(reason) => {
                if let (Activity::Trial(_), Some(trial)) = (&self.activity, &mut self.trial) {
                    trial.lost = Some(reason.to_owned());
                }
                return;
            }
        };
        match self.activity.clone() {
            Activity::Unknown => self.watch(sample, at),
            Activity::Running(version) => self.record_settled(sample, &version, at),
            Activity::Exposed(subject, _) => self.record_exposed(sample, &subject, at),
            // The new release ran for part of this sample, so none of it may excuse a later attempt.
            Activity::Changing(version) => {
                self.watch(sample, at);
                self.history.note(sample, &version, at);
            }
            Activity::Trial(subject) => self.record_trial(sample, &subject, at),
        }
    }

    fn record_settled(&mut self, sample: &Sample, version: &ReleaseVersion, at: Timestamp) {
        self.watch(sample, at);
        self.history.note(sample, version, at);
        sample.signatures.iter().for_each(|crashes| self.history.settle(&crashes.signature, version));
        self.history.peaks.add(sample, at);
        self.since_outage = if shows_outage(&sample.rates) {
            Rates::default()
        } else {
            self.since_outage.plus(&sample.rates)
        };
        let crashes = sample.signatures.iter().map(|crashes| (&crashes.signature, crashes.count));
        if let Some(baseline) = &mut self.history.baseline {
            baseline.follow_collector(sample.misses_crashes, sample.sees_jobs);
            baseline.add(&sample.rates, crashes);
        }
    }

    /// The rates still go into the baseline, where the nodes on trial read them.
    fn record_exposed(&mut self, sample: &Sample, subject: &Subject, at: Timestamp) {
        let Some(exposure) = &mut self.exposure else {
            return self.record_settled(sample, &subject.from.version, at);
        };
        let known = exposure.take_new(sample, &self.history);
        let mut new = sample.clone();
        new.signatures.retain(|crashes| !known.signatures.contains(crashes));
        self.history.note(&new, &subject.to.version, at);
        if let Some(baseline) = &mut self.history.baseline {
            new.signatures.iter().for_each(|crashes| baseline.set_aside(&crashes.signature));
        }
        self.record_settled(&known, &subject.from.version, at);
    }

    fn record_trial(&mut self, sample: &Sample, subject: &Subject, at: Timestamp) {
        let mut sample = sample.clone();
        self.history.note(&sample, &subject.to.version, at);
        let is_first = self.trial.as_ref().is_some_and(|trial| trial.sees_requests.is_none());
        // The old code ran for most of the first sample, and a migration or another node may have broken it.
        if is_first && let Some(exposure) = self.exposure.as_ref() {
            sample
                .signatures
                .retain(|crashes| crashes.signature.matches_in(&exposure.evidence.crashes).next().is_none());
        }
        self.watch(&sample, at);
        if let Some(trial) = &mut self.trial {
            trial.add(&sample);
            trial.is_counted_by_proxy = self.proxy.is_some();
        }
    }

    fn watch(&mut self, sample: &Sample, at: Timestamp) {
        let Some(mut watch) = self.history.watch.take() else { return };
        if self.activity.settled_version().is_some() && watch.has_ended(at) {
            return;
        }
        watch.predecessor.elapsed = watch.predecessor.elapsed.saturating_add(sample.rates.span);
        for crashes in &sample.signatures {
            // A rollback's sample begins with more crashes of the release that failed.
            let is_of_failed_release = matches!(self.activity, Activity::Changing(_))
                && self.trial.as_ref().is_none_or(|trial| trial.crashes.contains_key(&crashes.signature));
            watch.add(crashes, is_of_failed_release || self.history.had(&crashes.signature), at);
        }
        self.history.watch = Some(watch);
    }

    pub fn set_changed_code(&mut self, changed: ChangedCode) {
        if let Some(trial) = &mut self.trial {
            trial.changed = Some(changed);
        }
    }

    /// The changed functions that have not been seen to run, if the VM should be asked about them before the next sample.
    pub fn functions_to_check(&mut self, now: Monotonic) -> Option<BTreeSet<FunctionId>> {
        let functions = match (&self.activity, &self.trial) {
            (Activity::Trial(subject), Some(trial)) if !subject.goes_back => {
                let is_due = self.checked_at.is_none_or(|at| now.since(at) >= CHECK_FUNCTIONS_EVERY);
                let all = trial.changed.as_ref().map(|changed| &changed.functions);
                trial.unrun.as_ref().or(all).filter(|_| is_due)?
            }
            (Activity::Running(_) | Activity::Exposed(..), _) => &self.history.unrun,
            _ => return None,
        };
        self.checked_at = Some(now);
        (!functions.is_empty()).then(|| functions.clone())
    }

    /// Takes those of [`Self::functions_to_check`] that have still not run.
    pub fn record_unrun(&mut self, unrun: BTreeSet<FunctionId>, at: Timestamp) {
        // The functions that run at once in a trial say nothing about its crashes.
        let before = match (&self.activity, &mut self.trial) {
            (Activity::Trial(_), Some(trial)) => trial.unrun.replace(unrun.clone()).unwrap_or_default(),
            _ => mem::replace(&mut self.history.unrun, unrun.clone()),
        };
        let ran = Vec::from_iter(before.difference(&unrun).cloned());
        if !ran.is_empty() {
            // In a trial, many functions run for the first time.
            let is_rare = self.activity.settled_version().is_some() && before.len() <= FEW_FUNCTIONS;
            self.history.resumed_watch().add_first_runs(ran, is_rare, at);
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

    /// The new crashes that have followed the last change or the first run of its code, the most frequent first.
    #[must_use]
    pub fn late_crashes(&self) -> Vec<LateCrash> {
        match (&self.activity, &self.history.watch) {
            (Activity::Running(version), Some(watch)) => watch.repeated(version),
            _ => Vec::new(),
        }
    }

    /// This node's response to a peer.
    #[must_use]
    pub fn baseline(&self) -> Option<PeerBaseline> {
        let is_current = self.is_sampling && self.activity.settled_version().is_some();
        self.history.for_peer(is_current)
    }

    /// The crashes that have begun here while the rollout changes other nodes. `None` while the peers have to be asked.
    #[must_use]
    pub fn harms(&self) -> Option<Vec<Harm>> {
        let harms = self.exposure.as_ref().map(|exposure| exposure.harms(&self.history)).unwrap_or_default();
        (harms.is_empty() || self.has_asked).then_some(harms)
    }

    /// Whether to ask the peers now. They are always asked before a node fails, since they may have the same problem.
    #[must_use]
    pub fn wants_peers(&self, now: Monotonic) -> bool {
        let Activity::Trial(subject) = &self.activity else { return false };
        let is_baking = now.since(self.began) <= subject.bake.saturating_add(subject.longest_bake);
        let has_outage = self.trial.as_ref().is_some_and(|trial| trial.outage.is_some());
        let pause = if is_baking || has_outage { ASK_IN_BAKE } else { ASK_AFTERWARDS };
        let is_due = self.asked_at.is_none_or(|at| now.since(at) >= pause);
        let would_fail = || self.evaluate(now).is_some_and(|judgement| judgement.failure.is_some());
        subject.has_vm
            && !subject.is_first
            && !self.has_failed()
            && (is_due || (!self.has_asked && would_fail()))
    }

    /// Takes the responses of the peers, by name.
    pub fn hear(&mut self, responses: Vec<(String, PeerBaseline)>, now: Monotonic) {
        (self.asked_at, self.has_asked) = (Some(now), true);
        match (&self.activity, &mut self.exposure, &mut self.trial) {
            (Activity::Exposed(..), Some(exposure), _) => exposure.evidence.hear(responses),
            (_, _, Some(trial)) => trial.hear(responses),
            _ => {}
        }
    }

    /// The judgement, if the agent should get a new one. A failure is final.
    pub fn judge(&mut self, now: Monotonic) -> Option<Judgement> {
        if self.has_failed() || self.wants_peers(now) {
            return None;
        }
        let mut next = self.evaluate(now)?;
        if next.failure.is_none()
            && let Some((last, at)) = self.published.as_ref()
        {
            let is_alike = |(one, other): (&Finding, &Finding)| {
                (one.gate(), one.subject()) == (other.gate(), other.subject())
            };
            let is_news = last.warnings.len() != next.warnings.len()
                || !last.warnings.iter().zip(&next.warnings).all(is_alike);
            // Counts change with every sample, so they are refreshed each time that the trial's age has doubled.
            let lasts = if is_news { WARNINGS_LAST } else { at.since(self.began).max(WARNINGS_LAST) };
            // The bake may end now, and with it the chance to withdraw a warning that it waits.
            let is_released = last.is_pending && !next.is_pending;
            if (now.since(*at) < lasts && !is_released) || last.warnings == next.warnings {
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

    fn evaluate(&self, now: Monotonic) -> Option<Judgement> {
        if !matches!(self.activity, Activity::Trial(_)) {
            return None;
        }
        let trial = self.trial.as_ref()?;
        Some(Judgement::of(trial, &self.history, now.since(self.began)))
    }
}
