//! Compares a trial's rates with the node's own time before the upgrade, and with untouched nodes at the same time.

use super::sample::{LATENCY_BUCKETS, Rates};
use super::statistics::chance;
use super::trial::{Trial, meanwhile};
use crate::spec::Signal;
use crate::state::rollout::finding::{Measure, WorseRate};
use std::time::Duration;

/// The least number of events, and the greatest probability of chance against both references together.
const LEAST: u64 = 5;
const LEVEL: f64 = 1e-4;

/// Each reference alone only has to agree.
const AGREES: f64 = 0.05;

/// Errors and 5xx responses must be more than this many times as frequent.
const FACTOR: f64 = 2.0;

/// A shorter period, or one with fewer requests, is not a reference.
const SHORTEST: Duration = Duration::from_secs(5);
pub(super) const FEWEST_REQUESTS: u64 = 20;

/// Requests faster than 2^6 ms are never slow: a busy scheduler delays them that much.
pub(super) const FASTEST_SLOW: usize = 6;

/// Memory must grow by this many bytes, and by this share of what is in use.
const LEAST_GROWTH: u64 = 32_000_000;
const LEAST_GROWTH_SHARE: f64 = 0.1;
const STEADY: f64 = 0.01;

/// `before` is this node's recent time with the previous release.
pub(super) fn worse(signal: Signal, trial: &Trial, before: Option<Rates>) -> Option<WorseRate> {
    let needs_requests = matches!(signal, Signal::ServerErrors | Signal::Latency);
    // Requests without a duration would pass for fast ones.
    let requests = |rates: &Rates| if signal == Signal::Latency { rates.timed() } else { rates.requests };
    let is_enough = |rates: &Rates| {
        if needs_requests { requests(rates) >= FEWEST_REQUESTS } else { rates.span >= SHORTEST }
    };
    // A node that has been upgraded since still shows which problems it shared until then.
    let elsewhere = Some(meanwhile(trial.peers.values())).filter(is_enough);
    // Untouched nodes may share this one's problem. They become a reference a little later, as they are asked less often.
    let is_early =
        trial.untouched().next().is_some() && elsewhere.is_none() && trial.rates.span < 2 * SHORTEST;
    let periods = Periods { now: trial.rates, before: before.filter(is_enough), elsewhere };
    let per_request = |now: &Rates, then: &Rates| requests(now) as f64 / requests(then) as f64;
    let found = |slower_than, count: &dyn Fn(&Rates) -> u64| {
        let measure =
            |rates: Rates| Measure { count: count(&rates), requests: requests(&rates), span: rates.span };
        WorseRate {
            signal,
            slower_than,
            now: measure(periods.now),
            before: periods.before.map(measure),
            elsewhere: periods.elsewhere.map(measure),
            peers: trial
                .peers
                .iter()
                .filter(|(_, peer)| !peer.meanwhile().span.is_zero())
                .map(|(name, _)| name.clone())
                .collect(),
            outage: None,
        }
    };
    match signal {
        _ if is_early => None,
        Signal::Crashes => None,
        Signal::Errors => {
            let count = |rates: &Rates| rates.errors;
            periods
                .exceeds(count(&periods.now), count, Rates::relative_to, FACTOR)
                .then(|| found(Duration::ZERO, &count))
        }
        Signal::ServerErrors => {
            let count = |rates: &Rates| rates.server_errors;
            periods
                .exceeds(count(&periods.now), count, per_request, FACTOR)
                .then(|| found(Duration::ZERO, &count))
        }
        // More requests take twice as long as some duration than used to take that duration.
        Signal::Latency => (FASTEST_SLOW..LATENCY_BUCKETS - 1)
            .rfind(|&slow| {
                periods.exceeds(
                    periods.now.slower_than(slow),
                    |then| then.slower_than(slow - 1),
                    per_request,
                    1.0,
                )
            })
            .map(|slow| found(Duration::from_millis(1 << slow), &|rates| rates.slower_than(slow))),
        Signal::Memory => periods.leaks(trial).then(|| found(Duration::ZERO, &growth)),
    }
}

struct Periods {
    now: Rates,
    before: Option<Rates>,
    elsewhere: Option<Rates>,
}

impl Periods {
    fn references(&self) -> impl Iterator<Item = &Rates> {
        self.before.iter().chain(&self.elsewhere)
    }

    /// Whether `count` is significantly more than `factor` times what the references predict. `ratio` compares the
    /// sizes of two periods.
    fn exceeds(
        &self,
        count: u64,
        counted: impl Fn(&Rates) -> u64,
        ratio: impl Fn(&Rates, &Rates) -> f64,
        factor: f64,
    ) -> bool {
        let against =
            |then: &Rates, factor: f64| chance(count, counted(then), factor * ratio(&self.now, then));
        let together = self.references().fold(Rates::default(), |sum, one| sum.plus(one));
        count >= LEAST
            && against(&together, factor) <= LEVEL
            && self.references().all(|one| against(one, 1.0) <= AGREES)
    }

    /// Whether memory grows steadily, by a lot, and much faster than in every reference.
    fn leaks(&self, trial: &Trial) -> bool {
        let speed = |rates: &Rates| growth(rates) as f64 / rates.span.as_secs_f64();
        let least = LEAST_GROWTH.max((trial.memory.latest as f64 * LEAST_GROWTH_SHARE) as u64);
        growth(&self.now) >= least
            && chance(trial.memory.rises, trial.memory.falls, 1.0) <= STEADY
            && self
                .references()
                .map(speed)
                .reduce(f64::max)
                .is_some_and(|then| speed(&self.now) > FACTOR * then)
    }
}

fn growth(rates: &Rates) -> u64 {
    rates.memory_growth.try_into().unwrap_or(0)
}
