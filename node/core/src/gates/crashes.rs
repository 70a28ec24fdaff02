//! Finds the crashes that the previous release did not produce, or only rarely, and that repeat too often to be chance.

use super::reference::Reference;
use super::signature::{Cause, Signature, Source};
use super::statistics::chance;
use super::surges::{Surge, surge};
use super::trial::{AT_THE_LOAD, BRIEF_OUTAGE, Occurrences, Trial, meanwhile};
use crate::state::rollout::finding::{Caveat, NewCrash};
use relupd_release::function::FunctionId;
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

/// A crash that the gate reports, and what it means for the bake.
pub(super) struct Judged {
    pub(super) crash: NewCrash,
    pub(super) source: Source,
    /// It does not fail the node, whatever its gate says.
    pub(super) is_excused: bool,
    /// A longer bake may show whether it is chance.
    pub(super) is_undecided: bool,
    /// It fails the node unless it stops within a few seconds.
    pub(super) is_pending: bool,
}

/// The number of crashes in the trial that are new, do not look like an outage, and have also begun on an unchanged node.
/// A crash that a refactoring has only renamed does not spread.
pub(super) fn count_spreading(trial: &Trial, reference: &Reference<'_>) -> u64 {
    let spreads = |signature: &Signature| {
        let is_new =
            signature.cause == Cause::Code && signature.source.is_logged() && reference.count(signature) == 0;
        is_new && reference.can_rule_out(signature) && trial.has_begun_on_a_peer(signature)
    };
    trial.crashes.iter().filter(|(signature, _)| spreads(signature)).map(|(_, seen)| seen.count).sum()
}

/// Returns the trial's crashes that the gate reports. Those without a caveat come first, then the most frequent.
pub(super) fn new_crashes(trial: &Trial, reference: &Reference<'_>) -> Vec<Judged> {
    let candidates = trial.crashes.iter().filter(|(signature, _)| signature.cause != Cause::Shutdown);
    let mut found: Vec<_> =
        candidates.filter_map(|(signature, seen)| judge(trial, reference, signature, seen)).collect();
    found.sort_by_key(|Judged { crash, is_excused, .. }| {
        (*is_excused, crash.caveat, Reverse(crash.is_changed), Reverse(crash.count))
    });
    found
}

/// Judges one crash of the trial. `None` if the baseline makes it plausible.
fn judge(
    trial: &Trial,
    reference: &Reference<'_>,
    signature: &Signature,
    seen: &Occurrences,
) -> Option<Judged> {
    let as_new = judge_as_new(trial, reference, signature, seen);
    let is_known =
        |judged: &Judged| matches!(judged.crash.caveat, Some(Caveat::SeenBefore | Caveat::Renamed));
    if as_new.as_ref().is_none_or(is_known) {
        judge_as_known(trial, reference, signature, seen).or(as_new)
    } else {
        as_new
    }
}

fn judge_as_known(
    trial: &Trial,
    reference: &Reference<'_>,
    signature: &Signature,
    seen: &Occurrences,
) -> Option<Judged> {
    if seen.weight() < SUSPICIOUS.0 || reference.saw_less || !reference.can_rule_out(signature) {
        return None;
    }
    let known =
        if reference.knows(trial, signature) { signature } else { reference.vanished(trial, signature)? };
    let Surge { count, within, usual, caveat } = surge(trial, reference, known, seen)?;
    let caveat = caveat.or_else(|| may_be_an_outage(trial, signature, seen).then_some(Caveat::Outage));
    let crash = NewCrash {
        count,
        within,
        long_lived: None,
        peers: Vec::new(),
        ..described(trial, signature, seen, caveat)
    };
    let crash = match trial.subject.has_format_16 {
        true => NewCrash { usual: Some(usual), ..crash },
        false => NewCrash { caveat: Some(Caveat::SeenBefore), ..crash },
    };
    let is_undecided = caveat == Some(Caveat::TooRare);
    Some(Judged {
        crash,
        source: signature.source,
        is_excused: caveat.is_some(),
        is_undecided,
        is_pending: false,
    })
}

fn judge_as_new(
    trial: &Trial,
    reference: &Reference<'_>,
    signature: &Signature,
    seen: &Occurrences,
) -> Option<Judged> {
    let is_changed = changed_frame(trial, signature).is_some();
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
    let is_undecided = caveat == Some(Caveat::TooRare) && seen.weight() >= SUSPICIOUS.0;
    let crash = described(trial, signature, seen, caveat);
    Some(Judged { crash, source: signature.source, is_excused: caveat.is_some(), is_undecided, is_pending })
}

/// The crashes that repeat in an app's first installation, the most frequent first. Nothing shows whether they are new.
pub(super) fn repeated_crashes(trial: &Trial) -> Vec<NewCrash> {
    let repeated = (trial.crashes.iter())
        .filter(|(signature, seen)| signature.cause != Cause::Shutdown && seen.weight() >= SUSPICIOUS.0);
    let mut found = Vec::from_iter(
        repeated.map(|(signature, seen)| described(trial, signature, seen, Some(Caveat::NoBaseline))),
    );
    found.sort_by_key(|crash| Reverse(crash.count));
    found
}

fn changed_frame<'s>(trial: &Trial, signature: &'s Signature) -> Option<&'s FunctionId> {
    signature.frame_in(&trial.changed.as_ref()?.modules)
}

fn described(trial: &Trial, signature: &Signature, seen: &Occurrences, caveat: Option<Caveat>) -> NewCrash {
    let changed = changed_frame(trial, signature);
    NewCrash {
        signature: changed
            .map_or_else(|| signature.to_string(), |frame| format!("{} in {frame}", signature.kind)),
        is_changed: changed.is_some(),
        count: seen.count,
        long_lived: Some(seen.long_lived).filter(|count| *count > 0),
        within: trial.rates.span.saturating_sub(seen.first_at).max(Duration::from_secs(1)),
        peers: trial.peers_without(signature),
        caveat,
        usual: None,
    }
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
    if !signature.source.is_logged() || (seen.long_lived == 0 && seen.outside_requests < LARGE_BURST) {
        return false;
    }
    let (is_at_the_load, before) = (is_at_the_load(trial, seen), reference.count(signature));
    let (least, _) = if is_changed { IN_CHANGED_CODE } else { ELSEWHERE };
    let expected = match before.max(count_vanished(trial, reference, signature)) {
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

fn count_vanished(trial: &Trial, reference: &Reference<'_>, signature: &Signature) -> u64 {
    reference.vanished(trial, signature).map_or(0, |old| reference.count(old))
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
    let vanished = count_vanished(trial, reference, signature);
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
    } else if may_be_an_outage(trial, signature, seen) {
        Caveat::Outage
    } else if is_significant {
        return Repetition::Significant;
    } else {
        Caveat::TooRare
    })
}

/// Whether a dependency that is down explains the crash.
fn may_be_an_outage(trial: &Trial, signature: &Signature, seen: &Occurrences) -> bool {
    signature.cause == Cause::Outage
        && match signature.source {
            // Other nodes may not run this queue, and the job is retried.
            Source::Job => true,
            // Nothing in the response points to a dependency, and no other node could show that one is down.
            Source::Response if trial.peers.is_empty() => false,
            Source::OlderCollector | Source::Process | Source::Response => {
                !is_only_here(trial, signature, seen)
            }
        }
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
    let on_peers = trial.untouched().map(|peer| peer.count_meanwhile(signature)).sum();
    let by_chance = chance(weight, on_peers, here.relative_to(&elsewhere));
    // Without telemetry, all that is known is that they run.
    let is_busy = elsewhere.visits() > 0 || (trial.sees_requests == Some(false) && !elsewhere.span.is_zero());
    here.span >= OUTAGE_SPREADS && is_busy && clears(ELSEWHERE, weight, by_chance)
}

pub(super) fn clears((least, level): Bar, weight: u64, by_chance: f64) -> bool {
    weight >= least && by_chance <= level
}
