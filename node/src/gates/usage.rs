//! Sums up the last minutes of an app's samples, for the dashboard. No decision depends on them.

use relupd_core::gates::Sample;
use relupd_proto::api::v1;
use relupd_sys::clock::Monotonic;
use std::collections::VecDeque;
use std::time::Duration;

const PERIOD: Duration = Duration::from_secs(300);

/// Three samples outside of trials.
const OUTDATED_AFTER: Duration = Duration::from_secs(30);

/// Oldest first.
#[derive(Debug, Default)]
pub(super) struct UsageLog(VecDeque<(Monotonic, v1::Usage)>);

impl UsageLog {
    pub(super) fn add(&mut self, sample: &Sample, now: Monotonic) {
        while self.0.front().is_some_and(|(at, _)| now.since(*at) >= PERIOD) {
            self.0.pop_front();
        }
        let rates = &sample.rates;
        // The VM keeps counting while its daemon is down, so this sample says little about the last minutes.
        if rates.span > PERIOD {
            return;
        }
        let span_ms = u64::try_from(rates.span.as_millis()).unwrap_or(u64::MAX);
        let traffic = sample.sees_requests.then_some(v1::Traffic {
            span_ms,
            requests: rates.requests.saturating_sub(rates.health_checks),
            server_errors: rates.server_errors.saturating_sub(rates.failed_checks),
        });
        let usage = v1::Usage { span_ms, error_logs: rates.errors, memory_bytes: sample.memory, traffic };
        self.0.push_back((now, usage));
    }

    /// `None` without a recent sample.
    pub(super) fn total(&self, now: Monotonic) -> Option<v1::Usage> {
        self.0.back().filter(|(at, _)| now.since(*at) < OUTDATED_AFTER)?;
        self.0.iter().map(|(_, usage)| *usage).reduce(followed_by)
    }
}

fn followed_by(earlier: v1::Usage, later: v1::Usage) -> v1::Usage {
    let before = earlier.traffic.unwrap_or_default();
    v1::Usage {
        span_ms: earlier.span_ms.saturating_add(later.span_ms),
        error_logs: earlier.error_logs.saturating_add(later.error_logs),
        memory_bytes: later.memory_bytes,
        traffic: later.traffic.map(|traffic| v1::Traffic {
            span_ms: before.span_ms.saturating_add(traffic.span_ms),
            requests: before.requests.saturating_add(traffic.requests),
            server_errors: before.server_errors.saturating_add(traffic.server_errors),
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use relupd_core::gates::Rates;

    fn at(seconds: u64) -> Monotonic {
        Monotonic::from_start(Duration::from_secs(seconds))
    }

    fn sample(seconds: u64, memory: u64, sees_requests: bool) -> Sample {
        let rates = Rates {
            span: Duration::from_secs(seconds),
            errors: 1,
            requests: 25,
            health_checks: 5,
            server_errors: 3,
            failed_checks: 1,
            ..Rates::default()
        };
        Sample { rates, memory, sees_requests, ..Sample::default() }
    }

    #[test]
    fn the_last_five_minutes_count_without_health_checks() {
        let mut log = UsageLog::default();
        for number in 1..=100 {
            log.add(&sample(10, number, true), at(number * 10));
        }
        let traffic = Some(v1::Traffic { span_ms: 300_000, requests: 600, server_errors: 60 });
        let expected = v1::Usage { span_ms: 300_000, error_logs: 30, memory_bytes: 100, traffic };
        assert_eq!(log.total(at(1_005)), Some(expected));
    }

    #[test]
    fn what_was_not_measured_recently_is_unknown() {
        let mut log = UsageLog::default();
        log.add(&sample(3_600, 1, true), at(0));
        assert_eq!(log.total(at(0)), None);
        log.add(&sample(10, 1, true), at(10));
        log.add(&sample(10, 1, false), at(20));
        assert_eq!(log.total(at(20)).unwrap().traffic, None);
        assert_eq!(log.total(at(50)), None);
    }
}
