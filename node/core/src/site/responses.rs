//! Counts of requests, failures and latencies.

use crate::gates::Rates;
use serde::{Deserialize, Serialize};
use std::iter::Sum;
use std::time::Duration;

/// The upper bounds of the latency buckets, in milliseconds. The last bucket also has all slower requests.
const BOUNDS: [u64; 28] = [
    1, 2, 3, 5, 7, 10, 15, 20, 30, 50, 70, 100, 150, 200, 300, 500, 700, 1_000, 1_500, 2_000, 3_000, 5_000,
    7_000, 10_000, 15_000, 20_000, 30_000, 60_000,
];

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "[u64; 2]", into = "[u64; 2]")]
pub struct Tally {
    pub requests: u64,
    /// A part of `requests`.
    pub failed: u64,
}

impl Tally {
    #[must_use]
    pub const fn fails_at_least(self, percent: u64) -> bool {
        self.failed > 0 && self.failed.saturating_mul(100) >= self.requests.saturating_mul(percent)
    }

    #[must_use]
    pub const fn plus(self, more: Self) -> Self {
        Self {
            requests: self.requests.saturating_add(more.requests),
            failed: self.failed.saturating_add(more.failed),
        }
    }
}

impl<'t> Sum<&'t Self> for Tally {
    fn sum<I: Iterator<Item = &'t Self>>(tallies: I) -> Self {
        tallies.copied().fold(Self::default(), Self::plus)
    }
}

impl From<[u64; 2]> for Tally {
    fn from([requests, failed]: [u64; 2]) -> Self {
        Self { requests, failed }
    }
}

impl From<Tally> for [u64; 2] {
    fn from(tally: Tally) -> Self {
        [tally.requests, tally.failed]
    }
}

/// What the visitors of a host got during some time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Responses {
    /// How long requests were counted. Zero means that their number is unknown.
    pub span: Duration,
    pub tally: Tally,
    /// Requests that got the 503 page because an operator wanted that. They are not part of `tally`.
    pub maintenance: u64,
    /// Requests whose client left early. They were neither served nor failed, so they are not part of `tally` either.
    pub abandoned: u64,
    latencies: [u64; BOUNDS.len()],
}

impl Responses {
    /// For an app that is not behind the proxy, from its own telemetry.
    #[must_use]
    pub fn of_vm(rates: &Rates) -> Self {
        let tally = Tally {
            requests: rates.requests.saturating_sub(rates.health_checks),
            failed: rates.server_errors.saturating_sub(rates.failed_checks),
        };
        let mut responses = Self { span: rates.span, tally, ..Self::default() };
        if tally.requests > 0 {
            for (exponent, count) in rates.latencies.iter().enumerate() {
                responses.add_latency(1 << exponent, *count);
            }
        }
        responses
    }

    pub fn add_latency(&mut self, milliseconds: u64, count: u64) {
        let bucket = BOUNDS.partition_point(|bound| *bound < milliseconds).min(BOUNDS.len() - 1);
        self.latencies[bucket] = self.latencies[bucket].saturating_add(count);
    }

    #[must_use]
    pub fn plus(self, more: &Self) -> Self {
        Self {
            span: self.span.saturating_add(more.span),
            tally: self.tally.plus(more.tally),
            maintenance: self.maintenance.saturating_add(more.maintenance),
            abandoned: self.abandoned.saturating_add(more.abandoned),
            latencies: std::array::from_fn(|bucket| {
                self.latencies[bucket].saturating_add(more.latencies[bucket])
            }),
        }
    }

    /// Extrapolates from the reports that were `received` to all that were `sent`.
    #[must_use]
    pub fn scaled(self, received: u64, sent: u64) -> Self {
        if received == 0 || sent <= received {
            return self;
        }
        let scale = |count: u64| count.saturating_mul(sent) / received;
        Self {
            span: self.span,
            tally: Tally { requests: scale(self.tally.requests), failed: scale(self.tally.failed) },
            maintenance: scale(self.maintenance),
            abandoned: scale(self.abandoned),
            latencies: self.latencies.map(scale),
        }
    }

    /// `None` if it is unknown.
    #[must_use]
    pub fn per_second(&self) -> Option<f64> {
        let all = self.tally.requests.saturating_add(self.maintenance).saturating_add(self.abandoned);
        (!self.span.is_zero()).then(|| all as f64 / self.span.as_secs_f64())
    }

    /// This share of the requests took at most so many milliseconds. `None` if no request was timed.
    #[must_use]
    pub fn percentile(&self, percent: u64) -> Option<u64> {
        let timed = self.latencies.into_iter().fold(0, u64::saturating_add);
        let mut missing = timed.saturating_mul(percent).div_ceil(100).max(1);
        for (bound, count) in BOUNDS.into_iter().zip(self.latencies) {
            if count >= missing {
                return Some(bound);
            }
            missing -= count;
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_percentile_is_the_bound_of_its_bucket() {
        let mut responses = Responses::default();
        assert_eq!(responses.percentile(95), None);
        responses.add_latency(0, 94);
        responses.add_latency(120, 5);
        responses.add_latency(u64::MAX, 1);
        assert_eq!([50, 95, 100].map(|percent| responses.percentile(percent).unwrap()), [1, 150, 60_000]);
    }

    #[test]
    fn health_checks_are_not_visitors() {
        let rates =
            Rates { requests: 9, health_checks: 5, server_errors: 6, failed_checks: 5, ..Rates::default() };
        assert_eq!(Responses::of_vm(&rates).tally, Tally { requests: 4, failed: 1 });
    }
}
