//! Decides whether a known crash has gone from rare to constant.

use super::peaks::MINUTE;
use super::reference::Reference;
use super::sample::Rates;
use super::signature::{Signature, Source};
use super::statistics::{burst_weight, chance};
use super::trial::{BRIEF_OUTAGE, Batch, Occurrences, Trial};
use crate::state::rollout::finding::Caveat;
use std::collections::BTreeMap;
use std::time::Duration;

/// A crash has to be this many times as frequent as in its busiest minute.
const FACTOR: f64 = 3.0;

/// It also has to occur this many times as often as it did then. The end of that minute may have cut a burst in two.
const TOTAL_FACTOR: u64 = 2;

/// The least weight, and the greatest probability of chance. The first extends the bake, and the second fails the node.
const SUSPICIOUS: (u64, f64) = (6, 0.01);
const CONSTANT: (u64, f64) = (10, 1e-4);

/// The longest stretch that a brief outage can affect, with the samples at both of its ends.
const STRETCH: Duration = BRIEF_OUTAGE.saturating_add(Duration::from_millis(1500));

/// The last minute of a known crash that is far more frequent than it has ever been.
pub(super) struct Surge {
    pub(super) count: u64,
    pub(super) within: Duration,
    /// The count in its busiest minute before.
    pub(super) usual: u64,
    pub(super) caveat: Option<Caveat>,
}

/// `known` is the signature that the crash had before, which differs after a refactoring.
pub(super) fn surge(
    trial: &Trial,
    reference: &Reference<'_>,
    known: &Signature,
    seen: &Occurrences,
) -> Option<Surge> {
    let (now, within) = (trial.rates.span, trial.rates.span.min(MINUTE));
    let batches = Vec::from_iter(seen.last_minute.iter().copied().filter(|one| now - one.by < MINUTE));
    let usual = reference.busiest_minute(trial, known);
    let growth = growth_of_traffic(&trial.rates, &reference.recent, known.source);
    let exceeds = |batches: &[Batch], span: Duration, (least, level): (u64, f64)| {
        let (count, weight) = (count_of(batches), weight_of(batches));
        let ratio = growth * span.div_duration_f64(MINUTE);
        // The crashes of the busiest minute have come in bursts too.
        let usual_weight = (usual as f64 * weight as f64 / count as f64).ceil() as u64;
        weight >= least
            && count as f64 >= FACTOR * usual as f64 * ratio
            && chance(weight, usual_weight, ratio) <= level
    };
    let count = count_of(&batches);
    if count <= usual || !exceeds(&batches, within, SUSPICIOUS) {
        return None;
    }
    let caveat = if 2 * most_of_one_client(&batches) > count {
        Some(Caveat::OneClient)
    } else if FACTOR * trial.highest_rate_on_a_peer(known) >= count as f64 / within.as_secs_f64() {
        Some(Caveat::Outage)
    } else if count > TOTAL_FACTOR.saturating_mul(usual)
        && exceeds(&without_busiest_stretch(&batches), within.saturating_sub(STRETCH), CONSTANT)
    {
        None
    } else {
        Some(Caveat::TooRare)
    };
    Some(Surge { count, within, usual, caveat })
}

/// How many times as much work there is now, and at least 1. A crash that hits a steady share of it grows as much.
fn growth_of_traffic(now: &Rates, before: &Rates, source: Source) -> f64 {
    // Failed jobs are retried, so they would make their own traffic.
    let work = |rates: &Rates| if source == Source::Job { rates.succeeded_jobs() } else { rates.visits() };
    let per_second = |rates: &Rates| work(rates).max(1) as f64 / rates.span.as_secs_f64();
    if work(now) == 0 { 1.0 } else { (per_second(now) / per_second(before)).max(1.0) }
}

fn count_of(batches: &[Batch]) -> u64 {
    batches.iter().fold(0, |sum, one| sum.saturating_add(one.count))
}

fn weight_of(batches: &[Batch]) -> u64 {
    let seconds = batches.chunk_by(|one, next| one.by.as_secs() == next.by.as_secs());
    seconds.map(|burst| burst_weight(count_of(burst))).sum()
}

fn most_of_one_client(batches: &[Batch]) -> u64 {
    let mut counts = BTreeMap::<u64, u64>::new();
    for batch in batches {
        if let Some(client) = batch.client {
            *counts.entry(client).or_default() += batch.count;
        }
    }
    counts.into_values().max().unwrap_or(0)
}

/// What is left if the worst seconds were a brief outage.
fn without_busiest_stretch(batches: &[Batch]) -> Vec<Batch> {
    let stretch = |start: usize| start..batches.partition_point(|one| one.by < batches[start].by + STRETCH);
    let busiest = (0..batches.len()).map(stretch).max_by_key(|range| count_of(&batches[range.clone()]));
    let busiest = busiest.unwrap_or_default();
    [&batches[..busiest.start], &batches[busiest.end..]].concat()
}
