//! Finds the crashes that the previous release did not produce, and that repeat too often to be chance.

use super::history::{Baseline, History, SHORTEST_BASELINE};
use super::sample::Rates;
use super::signature::{Cause, Signature};
use super::statistics::chance;
use super::trial::{AT_THE_LOAD, BRIEF_OUTAGE, Occurrences, Trial, meanwhile};
use crate::state::rollout::finding::{Caveat, NewCrash};
use std::cmp::Reverse;
use std::time::Duration;

/// The weight that a crash needs if it runs through a changed module, however long the baseline is.
pub const LEAST_IN_CHANGED_CODE: u64 = 6;

/// The least weight, and the greatest probability of chance.
type Bar = (u64, f64);
pub(super) const IN_CHANGED_CODE: Bar = (LEAST_IN_CHANGED_CODE, 1e-4);
const ELSEWHERE: Bar = (10, 1e-6);
/// The bar from which a crash extends the bake.
pub(super) const SUSPICIOUS: Bar = (3, 0.1);

/// The limit for a renamed crash. One that is this many times as frequent as the crash that it replaces is not the same one.
const MORE_THAN_RENAMED: f64 = 2.0;

/// The time that other nodes get to notice an outage. Their requests may first wait for a timeout.
const OUTAGE_SPREADS: Duration = Duration::from_secs(5);

/// The size of a large burst. At the load, it fails a node even if the processes are not known to be long-lived: they may
/// have started after a boot, or the VM may have the collector of 0.3.0. Later, this many long-lived ones do in any code.
const LARGE_BURST: u64 = 32;

/// The bake waits this long to see whether a crash outlasts a brief outage.
const WAITS_FOR: Duration = BRIEF_OUTAGE.saturating_add(Duration::from_secs(2));

/// The previous release, on this node and on its peers.
pub(super) struct Reference<'r> {
    baselines: Vec<&'r Baseline>,
    pub(super) totals: Rates,
    history: &'r History,
    /// Crashes in requests were invisible then, and are visible now.
    saw_less: bool,
}

impl<'r> Reference<'r> {
    pub(super) fn new(history: &'r History, trial: &'r Trial) -> Self {
        let own = history.baseline_of(&trial.subject.from.version);
        let baselines: Vec<_> =
            own.into_iter().chain(trial.peers.values().map(|peer| &peer.baseline)).collect();
        let totals = baselines.iter().fold(Rates::default(), |sum, one| sum.plus(&one.totals));
        // A peer with an older daemon does not report missed crashes, but it runs the same release as this node.
        let missed =
            own.map_or_else(|| baselines.iter().any(|one| one.misses_crashes), |own| own.misses_crashes);
        Self { baselines, totals, history, saw_less: missed && !trial.misses_crashes }
    }

    pub(super) fn is_usable(&self) -> bool {
        self.totals.span >= SHORTEST_BASELINE
    }

    /// Sums the baselines, without the time since this crash began during the rollout, which cannot show that it is new.
    pub(super) fn totals_before(&self, signature: &Signature) -> Rates {
        self.baselines.iter().fold(Rates::default(), |sum, one| sum.plus(one.totals_before(signature)))
    }

    pub(super) fn can_rule_out(&self, signature: &Signature) -> bool {
        self.totals_before(signature).span >= SHORTEST_BASELINE
    }

    pub(super) fn count(&self, signature: &Signature) -> u64 {
        self.baselines
            .iter()
            .filter_map(|one| one.crashes.get(signature))
            .fold(0, |sum, count| sum.saturating_add(*count))
    }

    fn signatures(&self) -> impl Iterator<Item = &'r Signature> {
        self.baselines.iter().flat_map(|one| one.crashes.keys())
    }

    /// Whether an earlier release had this crash, on this node or on a peer.
    pub(super) fn had(&self, trial: &Trial, signature: &Signature) -> bool {
        self.history.had(signature) || trial.peers.values().any(|peer| peer.earlier.contains(signature))
    }

    /// Estimates how many crashes the baseline missed: about as many as its rare ones. Each is another chance to be wrong.
    pub(super) fn unseen_crashes(&self) -> f64 {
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
            // The old code still ran for the first moments of the trial.
            let is_gone =
                trial.crashes.get(old).is_none_or(|seen| seen.last_by <= trial.loaded_at + AT_THE_LOAD);
            place(old).is_some() && is_related && old.cause == new.cause && is_gone
        };
        self.signatures().filter(is_alike).map(|old| self.count(old)).max().unwrap_or(0)
    }
}

/// A crash that the gate reports, and what it means for the bake.
pub(super) struct Judged {
    pub(super) crash: NewCrash,
    /// A longer bake may show whether it is chance.
    pub(super) is_undecided: bool,
    /// It fails the node unless it stops within a few seconds.
    pub(super) is_pending: bool,
}

/// The number of crashes in the trial that are new, do not look like an outage, and have also begun on an unchanged node.
/// A crash that a refactoring has only renamed does not spread.
pub(super) fn count_spreading(trial: &Trial, reference: &Reference<'_>) -> u64 {
    let spreads = |signature: &Signature| {
        let is_new = signature.cause == Cause::Code && reference.count(signature) == 0;
        is_new && reference.can_rule_out(signature) && trial.has_begun_on_a_peer(signature)
    };
    trial.crashes.iter().filter(|(signature, _)| spreads(signature)).map(|(_, seen)| seen.count).sum()
}

/// Returns the trial's crashes that the gate reports. Those without a caveat come first, then the most frequent.
pub(super) fn new_crashes(trial: &Trial, reference: &Reference<'_>) -> Vec<Judged> {
    let candidates = trial.crashes.iter().filter(|(signature, _)| signature.cause != Cause::Shutdown);
    let mut found: Vec<_> =
        candidates.filter_map(|(signature, seen)| judge(trial, reference, signature, seen)).collect();
    found.sort_by_key(|Judged { crash, .. }| (crash.caveat, Reverse(crash.is_changed), Reverse(crash.count)));
    found
}

/// Judges one crash of the trial. `None` if the baseline makes it plausible.
fn judge(
    trial: &Trial,
    reference: &Reference<'_>,
    signature: &Signature,
    seen: &Occurrences,
) -> Option<Judged> {
    let changed = trial.changed_modules.as_ref().and_then(|changed| signature.frame_in(changed));
    let is_changed = changed.is_some();
    let before = reference.count(signature);
    // Most signatures are known, and this runs for each of them after every sample.
    if before > 0 && seen.long_lived == 0 {
        return None;
    }
    let mut is_pending = false;
    let is_recent = trial.sampled_from.saturating_sub(seen.first_by) < WAITS_FOR;
    let caveat = if is_burst(trial, reference, signature, seen, is_changed) {
        // Later than the load, it takes a moment to see whether the processes' successors crash too.
        is_pending = is_recent && !is_at_the_load(trial, seen) && seen.lasted < BRIEF_OUTAGE;
        is_pending.then_some(Caveat::Outage)
    } else if before > 0 {
        return None;
    } else {
        match repetition(trial, reference, signature, seen, is_changed) {
            Repetition::Significant if seen.lasted >= BRIEF_OUTAGE => None,
            Repetition::Significant => {
                is_pending = is_recent;
                Some(Caveat::Outage)
            }
            Repetition::Excused(caveat) => Some(caveat),
            // The process has lost its state, which is how a wrong hot upgrade often shows.
            Repetition::Plausible if is_changed && seen.long_lived > 0 => {
                Some(if reference.had(trial, signature) { Caveat::SeenBefore } else { Caveat::TooRare })
            }
            Repetition::Plausible => return None,
        }
    };
    let crash = NewCrash {
        signature: changed
            .map_or_else(|| signature.to_string(), |frame| format!("{} in {frame}", signature.kind)),
        is_changed,
        count: seen.count,
        long_lived: Some(seen.long_lived).filter(|count| *count > 0),
        within: trial.rates.span.saturating_sub(seen.first_at).max(Duration::from_secs(1)),
        peers: trial.peers_without(signature),
        caveat,
    };
    let is_undecided = caveat == Some(Caveat::TooRare) && seen.weight() >= SUSPICIOUS.0;
    Some(Judged { crash, is_undecided, is_pending })
}

/// Whether many processes crashed that had run well until then. Each is evidence of its own, and none will crash again,
/// so this needs neither a baseline nor repetition.
fn is_burst(
    trial: &Trial,
    reference: &Reference<'_>,
    signature: &Signature,
    seen: &Occurrences,
    is_changed: bool,
) -> bool {
    if seen.long_lived == 0 && seen.outside_requests < LARGE_BURST {
        return false;
    }
    let (is_at_the_load, before) = (is_at_the_load(trial, seen), reference.count(signature));
    let (least, _) = if is_changed { IN_CHANGED_CODE } else { ELSEWHERE };
    let expected = match before.max(reference.vanished(trial, signature)) {
        0 => 0.0,
        count => count as f64 * trial.rates.relative_to(&reference.totals),
    };
    let exceeds = |count: u64, least: u64| count as f64 >= least as f64 + 2.0 * expected;
    let is_many = exceeds(seen.long_lived, least);
    let is_blamed = if before > 0 || reference.had(trial, signature) {
        // A few processes may crash in this way at every boot.
        is_changed && exceeds(seen.long_lived_at_load, LARGE_BURST)
    } else if is_at_the_load && !trial.subject.is_hot {
        // The baseline may not include a boot, and a few workers may always have crashed once while they start.
        exceeds(seen.long_lived, LARGE_BURST) || (is_changed && exceeds(seen.outside_requests, LARGE_BURST))
    } else if is_at_the_load {
        is_many || (is_changed && exceeds(seen.outside_requests, LARGE_BURST))
    } else {
        // While a dependency is down, new processes crash as well. Stale state only affects the old ones.
        is_many && (is_changed || seen.long_lived >= LARGE_BURST) && 2 * seen.count <= 3 * seen.long_lived
    };
    is_blamed && signature.cause == Cause::Code && seen.client.is_none()
}

fn is_at_the_load(trial: &Trial, seen: &Occurrences) -> bool {
    seen.first_at <= trial.loaded_at + AT_THE_LOAD
}

/// What the frequency of a crash says, if the baseline lacks it.
enum Repetition {
    Plausible,
    Excused(Caveat),
    Significant,
}

fn repetition(
    trial: &Trial,
    reference: &Reference<'_>,
    signature: &Signature,
    seen: &Occurrences,
    is_changed: bool,
) -> Repetition {
    if seen.weight() < SUSPICIOUS.0 {
        return Repetition::Plausible;
    }
    let bar = if is_changed { IN_CHANGED_CODE } else { ELSEWHERE };
    let ratio = trial.rates.relative_to(&reference.totals_before(signature));
    let unseen = reference.unseen_crashes();
    let by_chance = chance(seen.weight(), 0, ratio);
    let is_significant = clears(bar, seen.weight(), by_chance * unseen);
    let vanished = reference.vanished(trial, signature);
    let may_be_renamed =
        vanished > 0 && chance(seen.count, vanished, MORE_THAN_RENAMED * ratio) * unseen > bar.1;
    Repetition::Excused(if !reference.can_rule_out(signature) || reference.saw_less {
        Caveat::NoBaseline
    } else if by_chance > SUSPICIOUS.1 || (may_be_renamed && !is_significant) {
        return Repetition::Plausible;
    } else if may_be_renamed {
        Caveat::Renamed
    } else if reference.had(trial, signature) {
        Caveat::SeenBefore
    } else if seen.client.is_some() {
        Caveat::OneClient
    } else if signature.cause == Cause::Outage && !is_only_here(trial, signature, seen) {
        Caveat::Outage
    } else if is_significant {
        return Repetition::Significant;
    } else {
        Caveat::TooRare
    })
}

/// Whether untouched nodes served enough requests without this crash during the same period. Only that can rule out an
/// outage. The past cannot, because an outage can start at any time.
fn is_only_here(trial: &Trial, signature: &Signature, seen: &Occurrences) -> bool {
    if trial.has_begun_on_a_peer(signature) {
        return false;
    }
    let Some(mark) = seen.mark else { return false };
    let (here, elsewhere) =
        (trial.rates.since(&mark.here), meanwhile(trial.untouched()).since(&mark.elsewhere));
    let weight = seen.weight() - mark.weight;
    let by_chance = chance(weight, 0, here.relative_to(&elsewhere));
    // Without telemetry, all that is known is that they run.
    let is_busy = elsewhere.requests > 0 || (trial.sees_requests == Some(false) && !elsewhere.span.is_zero());
    here.span >= OUTAGE_SPREADS && is_busy && clears(ELSEWHERE, weight, by_chance)
}

pub(super) fn clears((least, level): Bar, weight: u64, by_chance: f64) -> bool {
    weight >= least && by_chance <= level
}
