//! Finds the crashes that the previous release did not produce, and that repeat too often to be chance.

use super::history::{Baseline, History};
use super::sample::Rates;
use super::signature::{Cause, Signature};
use super::statistics::chance;
use super::trial::{Occurrences, Trial, meanwhile};
use crate::state::finding::{Caveat, NewCrash};
use std::cmp::Reverse;
use std::time::Duration;

/// The weight that a crash needs if it runs through a changed module, however long the baseline is.
pub const LEAST_IN_CHANGED_CODE: u64 = 6;

/// The least weight, and the greatest probability of chance.
type Bar = (u64, f64);
const IN_CHANGED_CODE: Bar = (LEAST_IN_CHANGED_CODE, 1e-4);
const ELSEWHERE: Bar = (10, 1e-6);
/// From here on, the bake is extended.
const SUSPICIOUS: Bar = (3, 0.1);

/// A crash this many times as frequent as one that it replaces is not the same one.
const MORE_THAN_RENAMED: f64 = 2.0;

/// The time that other nodes get to notice an outage. Their requests may first wait for a timeout.
const OUTAGE_SPREADS: Duration = Duration::from_secs(5);

const SHORTEST_BASELINE: Duration = Duration::from_secs(10);

/// The previous release, on this node and on its peers.
pub(super) struct Reference<'r> {
    baselines: Vec<&'r Baseline>,
    totals: Rates,
    history: &'r History,
}

impl<'r> Reference<'r> {
    pub(super) fn new(history: &'r History, trial: &'r Trial) -> Self {
        let own = history.baseline_of(&trial.subject.from.version);
        let baselines: Vec<_> =
            own.into_iter().chain(trial.peers.values().map(|peer| &peer.baseline)).collect();
        let totals = baselines.iter().fold(Rates::default(), |sum, one| sum.plus(&one.totals));
        Self { baselines, totals, history }
    }

    pub(super) fn is_usable(&self) -> bool {
        self.totals.span >= SHORTEST_BASELINE
    }

    fn count(&self, signature: &Signature) -> u64 {
        self.baselines
            .iter()
            .filter_map(|one| one.crashes.get(signature))
            .fold(0, |sum, count| sum.saturating_add(*count))
    }

    fn signatures(&self) -> impl Iterator<Item = &'r Signature> {
        self.baselines.iter().flat_map(|one| one.crashes.keys())
    }

    /// A baseline with many rare crashes has probably missed about as many, and each is another chance to be wrong.
    fn unseen_crashes(&self) -> f64 {
        1.0 + self.signatures().filter(|signature| self.count(signature) == 1).count() as f64
    }

    /// The count of the most frequent crash in changed code that has not recurred, and that has this one's type or
    /// function. After a refactoring, it may only look different.
    fn vanished(&self, trial: &Trial, new: &Signature) -> u64 {
        let place = |signature: &Signature| match &trial.changed_modules {
            Some(changed) => signature.frame_in(changed).cloned(),
            None => signature.frames.first().cloned(),
        };
        let is_alike = |old: &&Signature| {
            let is_related = old.kind == new.kind || place(old) == place(new);
            place(old).is_some() && is_related && old.cause == new.cause && !trial.crashes.contains_key(old)
        };
        self.signatures().filter(is_alike).map(|old| self.count(old)).max().unwrap_or(0)
    }
}

/// Those without a caveat come first, then the most frequent.
pub(super) fn new_crashes(trial: &Trial, reference: &Reference<'_>) -> Vec<NewCrash> {
    let is_new = |(signature, seen): &(&Signature, &Occurrences)| {
        seen.weight() >= SUSPICIOUS.0 && signature.cause != Cause::Shutdown && reference.count(signature) == 0
    };
    let judged = trial
        .crashes
        .iter()
        .filter(is_new)
        .filter_map(|(signature, seen)| judge(trial, reference, signature, seen));
    let mut found: Vec<_> = judged.collect();
    found.sort_by_key(|crash| (crash.caveat, Reverse(crash.is_changed), Reverse(crash.count)));
    found
}

/// `None` if the baseline makes it plausible.
fn judge(
    trial: &Trial,
    reference: &Reference<'_>,
    signature: &Signature,
    seen: &Occurrences,
) -> Option<NewCrash> {
    let changed = trial.changed_modules.as_ref().and_then(|changed| signature.frame_in(changed));
    let bar = if changed.is_some() { IN_CHANGED_CODE } else { ELSEWHERE };
    let (ratio, unseen) = (trial.rates.relative_to(&reference.totals), reference.unseen_crashes());
    let by_chance = chance(seen.weight(), 0, ratio);
    let is_significant = clears(bar, seen.weight(), by_chance * unseen);
    let vanished = reference.vanished(trial, signature);
    let may_be_renamed =
        vanished > 0 && chance(seen.count, vanished, MORE_THAN_RENAMED * ratio) * unseen > bar.1;
    let caveat = if !reference.is_usable() {
        Some(Caveat::NoBaseline)
    } else if by_chance > SUSPICIOUS.1 || (may_be_renamed && !is_significant) {
        return None;
    } else if may_be_renamed {
        Some(Caveat::Renamed)
    } else if reference.history.had(signature, &trial.subject.from.version, changed.is_some()) {
        Some(Caveat::SeenBefore)
    } else if seen.client.is_some() {
        Some(Caveat::OneClient)
    } else if signature.cause == Cause::Outage && !is_only_here(trial, seen) {
        Some(Caveat::Outage)
    } else {
        (!is_significant).then_some(Caveat::TooRare)
    };
    Some(NewCrash {
        signature: changed
            .map_or_else(|| signature.to_string(), |frame| format!("{} in {frame}", signature.kind)),
        is_changed: changed.is_some(),
        count: seen.count,
        within: trial.rates.span.saturating_sub(seen.first_at).max(Duration::from_secs(1)),
        peers: trial.peers.keys().cloned().collect(),
        caveat,
    })
}

/// An outage can start at any time, so the past cannot rule it out. Only untouched nodes can, by serving enough requests
/// without this crash during the same period.
fn is_only_here(trial: &Trial, seen: &Occurrences) -> bool {
    let Some(mark) = seen.mark else { return false };
    let (here, elsewhere) =
        (trial.rates.since(&mark.here), meanwhile(trial.untouched()).since(&mark.elsewhere));
    let weight = seen.weight() - mark.weight;
    let by_chance = chance(weight, 0, here.relative_to(&elsewhere));
    // Without telemetry, all that is known is that they run.
    let is_busy = elsewhere.requests > 0 || (trial.sees_requests == Some(false) && !elsewhere.span.is_zero());
    here.span >= OUTAGE_SPREADS && is_busy && clears(ELSEWHERE, weight, by_chance)
}

fn clears((least, level): Bar, weight: u64, by_chance: f64) -> bool {
    weight >= least && by_chance <= level
}
