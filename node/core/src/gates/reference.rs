//! What the previous release did on this node and on its peers, which a trial is compared with.

use super::history::{Baseline, History, SHORTEST_BASELINE};
use super::peaks::per_minute;
use super::sample::Rates;
use super::signature::Signature;
use super::trial::Trial;

pub(super) struct Reference<'r> {
    baselines: Vec<&'r Baseline>,
    pub(super) totals: Rates,
    /// This node's last minutes, or else `totals`.
    pub(super) recent: Rates,
    history: &'r History,
    /// Crashes in requests were invisible then, and are visible now.
    pub(super) saw_less: bool,
}

impl<'r> Reference<'r> {
    pub(super) fn new(history: &'r History, trial: &'r Trial) -> Self {
        let own = history.baseline_of(&trial.subject.from.version);
        let baselines: Vec<_> =
            own.into_iter().chain(trial.peers.values().map(|peer| &peer.baseline)).collect();
        let totals = baselines.iter().fold(Rates::default(), |sum, one| sum.plus(&one.totals));
        let recent = own.map(Baseline::recent).filter(|own| own.span >= SHORTEST_BASELINE).unwrap_or(totals);
        // A peer with an older daemon does not report missed crashes, but it runs the same release as this node.
        let missed =
            own.map_or_else(|| baselines.iter().any(|one| one.misses_crashes), |own| own.misses_crashes);
        Self { baselines, totals, recent, history, saw_less: missed && !trial.misses_crashes }
    }

    pub(super) fn is_usable(&self) -> bool {
        self.totals.span >= SHORTEST_BASELINE
    }

    /// Sums the baselines that could see this crash, without the time since it began during the rollout, which cannot show
    /// that it is new.
    pub(super) fn totals_before(&self, signature: &Signature) -> Rates {
        let seeing = self.baselines.iter().filter(|one| one.sees_jobs || signature.source.is_logged());
        seeing.fold(Rates::default(), |sum, one| sum.plus(one.totals_before(signature)))
    }

    pub(super) fn can_rule_out(&self, signature: &Signature) -> bool {
        self.totals_before(signature).span >= SHORTEST_BASELINE
    }

    pub(super) fn count(&self, signature: &Signature) -> u64 {
        self.baselines.iter().fold(0, |sum, one| sum.saturating_add(one.count(signature)))
    }

    fn signatures(&self) -> impl Iterator<Item = &'r Signature> {
        self.baselines.iter().flat_map(|one| one.crashes.keys())
    }

    /// Whether an earlier release had this crash, on this node or on a peer.
    pub(super) fn had(&self, trial: &Trial, signature: &Signature) -> bool {
        let mut on_peers = trial.peers.values().flat_map(|peer| &peer.earlier);
        self.history.had(signature) || on_peers.any(|earlier| earlier.matches(signature))
    }

    pub(super) fn knows(&self, trial: &Trial, signature: &Signature) -> bool {
        self.count(signature) > 0 || self.had(trial, signature)
    }

    /// The most of these crashes that one node has had in a minute. A baseline may be shorter than that, or come from an
    /// older daemon, so its average counts too.
    pub(super) fn busiest_minute(&self, trial: &Trial, signature: &Signature) -> u64 {
        let peaks = trial.peers.values().map(|peer| &peer.peaks).chain([&self.history.peaks]);
        let averages = (self.baselines.iter())
            .map(|one| per_minute(one.count(signature), one.totals.span.max(SHORTEST_BASELINE)));
        peaks.map(|peaks| peaks.of(signature)).chain(averages).fold(1, u64::max)
    }

    /// Estimates how many crashes the baseline missed: about as many as its rare ones. Each is another chance to be wrong.
    pub(super) fn unseen_crashes(&self) -> f64 {
        1.0 + self.signatures().filter(|signature| self.count(signature) == 1).count() as f64
    }

    /// The most frequent crash that has not recurred, and that may only look different after a refactoring.
    pub(super) fn vanished(&self, trial: &Trial, new: &Signature) -> Option<&'r Signature> {
        let changed = trial.changed.as_ref().map(|changed| &changed.modules);
        self.signatures()
            .filter(|old| old.may_have_become(new, changed) && !trial.has_recurred(old))
            .max_by_key(|old| self.count(old))
    }
}
