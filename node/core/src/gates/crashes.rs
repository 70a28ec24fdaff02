//! Finds the crashes that the previous release did not produce, and that repeat too often to be chance.

use super::history::Baseline;
use super::sample::Rates;
use super::signature::{Cause, Signature};
use super::statistics::chance;
use super::trial::{Occurrences, Trial, meanwhile};
use crate::state::finding::{Doubt, NewCrash};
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

/// The time that other nodes get to notice an outage. Their requests may first wait for a timeout.
const OUTAGE_SPREADS: Duration = Duration::from_secs(5);

const SHORTEST_BASELINE: Duration = Duration::from_secs(10);

/// The previous release, on this node and on its peers.
pub(super) struct Reference<'r> {
    baselines: Vec<&'r Baseline>,
    totals: Rates,
}

impl<'r> Reference<'r> {
    pub(super) fn new(own: Option<&'r Baseline>, trial: &'r Trial) -> Self {
        let baselines: Vec<_> =
            own.into_iter().chain(trial.peers.values().map(|peer| &peer.baseline)).collect();
        let totals = baselines.iter().fold(Rates::default(), |sum, one| sum.plus(&one.totals));
        Self { baselines, totals }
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

    /// The count of the most frequent crash in changed code that has not recurred. After a refactoring, it may only look
    /// different.
    fn vanished(&self, trial: &Trial) -> u64 {
        let has_vanished = |signature: &&Signature| {
            trial.changed_modules.as_ref().is_none_or(|changed| signature.frame_in(changed).is_some())
                && !trial.crashes.contains_key(signature)
        };
        self.signatures().filter(has_vanished).map(|signature| self.count(signature)).max().unwrap_or(0)
    }
}

/// Those without a doubt come first, then the most frequent.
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
    found.sort_by_key(|crash| (crash.doubt, Reverse(crash.is_changed), Reverse(crash.count)));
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
    let by_chance =
        chance(seen.weight(), reference.vanished(trial), trial.rates.relative_to(&reference.totals));
    let doubt = if !reference.is_usable() {
        Some(Doubt::NoBaseline)
    } else if by_chance > SUSPICIOUS.1 {
        return None;
    } else if seen.client.is_some() {
        Some(Doubt::OneClient)
    } else if signature.cause == Cause::Outage && !is_only_here(trial, seen) {
        Some(Doubt::Outage)
    } else {
        (!clears(bar, seen.weight(), by_chance * reference.unseen_crashes())).then_some(Doubt::TooRare)
    };
    Some(NewCrash {
        signature: changed
            .map_or_else(|| signature.to_string(), |frame| format!("{} in {frame}", signature.kind)),
        is_changed: changed.is_some(),
        count: seen.count,
        within: trial.rates.span.saturating_sub(seen.first_at).max(Duration::from_secs(1)),
        peers: trial.peers.keys().cloned().collect(),
        doubt,
    })
}

/// An outage can start at any time, so the past cannot rule it out. Only untouched nodes can, by serving enough requests
/// without this crash while it goes on.
fn is_only_here(trial: &Trial, seen: &Occurrences) -> bool {
    let Some(mark) = seen.mark else { return false };
    let (here, elsewhere) =
        (trial.rates.since(&mark.here), meanwhile(trial.untouched()).since(&mark.elsewhere));
    let weight = seen.weight() - mark.weight;
    let by_chance = chance(weight, 0, here.relative_to(&elsewhere));
    here.span >= OUTAGE_SPREADS && elsewhere.requests > 0 && clears(ELSEWHERE, weight, by_chance)
}

fn clears((least, level): Bar, weight: u64, by_chance: f64) -> bool {
    weight >= least && by_chance <= level
}
