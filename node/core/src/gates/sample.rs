//! What the collector in a VM counts, and the proxy for an app without telemetry.

use super::signature::Signature;
use crate::slots::Slot;
use serde::{Deserialize, Serialize};
use std::time::Duration;

pub const LATENCY_BUCKETS: usize = 16;

/// A request that takes this long counts as one that hangs. It is about 2^`HANG_EXPONENT` ms.
pub(super) const HANG: Duration = Duration::from_secs(4);
const HANG_EXPONENT: usize = 12;

/// What happened in a VM since the previous sample, and its size now.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sample {
    pub rates: Rates,
    pub signatures: Vec<Crashes>,
    /// Includes the crashes for whose signatures the collector had no room.
    pub crashes: u64,
    /// Of children, by their supervisors.
    pub restarts: u64,
    /// In bytes.
    pub memory: u64,
    pub processes: u64,
    pub run_queue: u64,
    /// Whether a library in the app, or else the proxy, reports its requests.
    pub sees_requests: bool,
    /// The collector had exited, and its counts were lost.
    pub follows_gap: bool,
    /// The collector cannot see crashes in requests.
    pub misses_crashes: bool,
    /// The collector follows jobs, events and responses, as it does since 0.7.0.
    pub sees_jobs: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Crashes {
    pub signature: Signature,
    pub count: u64,
    /// A hash of the remote client, if the requests of only one caused them.
    pub client: Option<u64>,
    /// How many of them ended a process that had lived since the last installation or boot.
    pub long_lived: u64,
}

/// The responses that the proxy has passed on from one slot, since an unknown time. Health checks do not pass the proxy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProxyTotals {
    pub slot: Slot,
    pub responses: u64,
    pub server_errors: u64,
}

/// Counts over a period.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rates {
    pub span: Duration,
    /// Log events at the level `error` or above.
    pub errors: u64,
    /// Requests that have ended.
    pub requests: u64,
    /// Requests that have begun. Those that hang are only counted here.
    #[serde(default)]
    pub started: u64,
    /// The health checks among `requests` and `started`.
    #[serde(default)]
    pub health_checks: u64,
    /// The health checks among `server_errors`.
    #[serde(default)]
    pub failed_checks: u64,
    pub server_errors: u64,
    /// Events of LiveViews and messages to channels, and those of them that raised an exception.
    #[serde(default)]
    pub events: u64,
    #[serde(default)]
    pub failed_events: u64,
    /// Jobs that succeeded or crashed, and those of them that crashed.
    #[serde(default)]
    pub jobs: u64,
    #[serde(default)]
    pub failed_jobs: u64,
    /// Bucket N has the requests that took less than 2^N ms, and the last one all slower ones.
    pub latencies: [u64; LATENCY_BUCKETS],
    /// In bytes.
    pub memory_growth: i64,
}

impl Rates {
    #[must_use]
    pub fn plus(self, more: &Self) -> Self {
        Self {
            span: self.span.saturating_add(more.span),
            memory_growth: self.memory_growth.saturating_add(more.memory_growth),
            ..self.combined(more, u64::saturating_add)
        }
    }

    /// What was added since the counts were `earlier`.
    pub(super) fn since(self, earlier: &Self) -> Self {
        Self {
            span: self.span.saturating_sub(earlier.span),
            memory_growth: self.memory_growth.saturating_sub(earlier.memory_growth),
            ..self.combined(earlier, u64::saturating_sub)
        }
    }

    fn combined(self, other: &Self, with: fn(u64, u64) -> u64) -> Self {
        Self {
            errors: with(self.errors, other.errors),
            requests: with(self.requests, other.requests),
            started: with(self.started, other.started),
            health_checks: with(self.health_checks, other.health_checks),
            failed_checks: with(self.failed_checks, other.failed_checks),
            server_errors: with(self.server_errors, other.server_errors),
            events: with(self.events, other.events),
            failed_events: with(self.failed_events, other.failed_events),
            jobs: with(self.jobs, other.jobs),
            failed_jobs: with(self.failed_jobs, other.failed_jobs),
            latencies: std::array::from_fn(|bucket| with(self.latencies[bucket], other.latencies[bucket])),
            ..self
        }
    }

    /// The number of requests that took 2^`exponent` ms or longer.
    #[must_use]
    pub fn slower_than(&self, exponent: usize) -> u64 {
        self.latencies.iter().skip(exponent + 1).fold(0, |sum, count| sum.saturating_add(*count))
    }

    /// The requests whose duration is known, which excludes those that the proxy counted.
    #[must_use]
    pub fn timed(&self) -> u64 {
        self.slower_than(0).saturating_add(self.latencies[0]).min(self.requests)
    }

    /// The requests that began, without health checks. An older relupd only counted those that ended.
    pub(super) fn received(&self) -> u64 {
        self.started.max(self.requests).saturating_sub(self.health_checks)
    }

    /// The 5xx responses, without those to health checks, which have their own rules.
    pub(super) const fn with_5xx(&self) -> u64 {
        self.server_errors.saturating_sub(self.failed_checks)
    }

    /// The requests that ended in time and without a 5xx status, without health checks.
    pub(super) fn answered(&self) -> u64 {
        let failed = self.with_5xx().max(self.slower_than(HANG_EXPONENT));
        self.requests.saturating_sub(self.health_checks).saturating_sub(failed)
    }

    /// How many more requests began than were answered. Late responses to earlier requests do not add to it.
    pub(super) fn unanswered(&self) -> u64 {
        self.started.saturating_sub(self.health_checks).saturating_sub(self.answered())
    }

    /// The requests and events.
    pub(super) const fn visits(&self) -> u64 {
        self.requests.saturating_add(self.events)
    }

    /// The requests, events and jobs.
    pub(super) const fn work(&self) -> u64 {
        self.visits().saturating_add(self.jobs)
    }

    pub(super) const fn succeeded_jobs(&self) -> u64 {
        self.jobs.saturating_sub(self.failed_jobs)
    }

    /// The work that has succeeded, without health checks.
    pub(super) fn succeeded(&self) -> u64 {
        let events = self.events.saturating_sub(self.failed_events);
        self.answered().saturating_add(events).saturating_add(self.succeeded_jobs())
    }

    /// How many times as many errors this period would have as `other`, at equal rates. Some come with time and others
    /// with work, so this is the larger of the two ratios.
    pub(super) fn relative_to(&self, other: &Self) -> f64 {
        let by_time = self.span.as_secs_f64() / other.span.as_secs_f64();
        by_time.max(self.work() as f64 / other.work().max(1) as f64)
    }
}
