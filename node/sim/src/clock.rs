//! A host's clocks. A daemon reads only its host's clock, which has its own rate and may jump ahead. Uses only integer
//! arithmetic, so that every machine computes the same results.

use relupd_sys::clock::Monotonic;
use std::time::Duration;

const MILLION: u128 = 1_000_000;

#[derive(Clone, Debug)]
pub struct Clock {
    /// The true time and the clock's reading when its rate last changed.
    base: (Duration, Duration),
    /// Microseconds of this clock per second of true time.
    rate: u128,
    /// Error of the wall clock, in milliseconds.
    wall_ms: i64,
    /// Sum of all jumps.
    jumped: Duration,
}

impl Clock {
    /// `drift_ppm`: microseconds gained per second. `wall_ms`: error of the wall clock in milliseconds.
    pub fn new(drift_ppm: i64, wall_ms: i64) -> Self {
        let rate = u128::from(1_000_000_u64.saturating_add_signed(drift_ppm));
        Self { base: (Duration::ZERO, Duration::ZERO), rate, wall_ms, jumped: Duration::ZERO }
    }

    /// The monotonic clock's reading at this true time.
    pub fn local(&self, now: Duration) -> Duration {
        let passed = now.saturating_sub(self.base.0).as_nanos();
        self.base.1 + nanos(passed * self.rate / MILLION)
    }

    /// The earliest true time at which the monotonic clock shows `local`.
    pub fn true_time(&self, local: Duration) -> Duration {
        let left = local.saturating_sub(self.base.1).as_nanos();
        self.base.0 + nanos((left * MILLION).div_ceil(self.rate))
    }

    /// Jumps ahead, as if the host had been suspended.
    pub fn jump(&mut self, now: Duration, by: Duration) {
        self.base = (now, self.local(now) + by);
        self.jumped += by;
    }

    /// Sum of all jumps.
    pub fn jumped(&self) -> Duration {
        self.jumped
    }

    /// `ppm`: microseconds gained per second from now on.
    pub fn drift(&mut self, now: Duration, ppm: i64) {
        self.base = (now, self.local(now));
        self.rate = u128::from(1_000_000_u64.saturating_add_signed(ppm));
    }

    pub fn set_wall(&mut self, wrong_by_ms: i64) {
        self.wall_ms = wrong_by_ms;
    }

    /// In milliseconds since the epoch.
    pub fn wall_ms(&self, now: Duration) -> i64 {
        /// Every simulation starts on 2026-01-01.
        const BEGIN_MS: i64 = 1_767_225_600_000;
        let passed = i64::try_from(now.as_millis()).unwrap_or(i64::MAX / 2);
        BEGIN_MS + passed + self.wall_ms
    }
}

/// Like `flatten().min()`, which is several times slower, and this runs for every event.
pub fn earliest<T: Ord + Copy, const N: usize>(times: [Option<T>; N]) -> Option<T> {
    let mut earliest = None;
    for time in times {
        if time.is_some() && (earliest.is_none() || time < earliest) {
            earliest = time;
        }
    }
    earliest
}

fn nanos(count: u128) -> Duration {
    Duration::from_nanos(u64::try_from(count).unwrap_or(u64::MAX))
}

/// The monotonic clock of one process, which starts at 0.
#[derive(Clone, Copy, Debug)]
pub struct ProcessClock {
    started: Duration,
}

impl ProcessClock {
    pub fn start(clock: &Clock, now: Duration) -> Self {
        Self { started: clock.local(now) }
    }

    pub fn monotonic(self, clock: &Clock, now: Duration) -> Monotonic {
        Monotonic::from_start(clock.local(now).saturating_sub(self.started))
    }

    /// The true time at which this process reads `at`.
    pub fn true_time(self, clock: &Clock, at: Monotonic) -> Duration {
        clock.true_time(self.started + at.since(Monotonic::default()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn true_time_is_the_inverse_of_local_time() {
        for ppm in [-700, 0, 300] {
            let mut clock = Clock::new(ppm, 0);
            clock.jump(Duration::from_secs(5), Duration::from_secs(90));
            for local in [100_u64, 1_000, 86_400].map(Duration::from_secs) {
                let when = clock.true_time(local);
                assert!(clock.local(when) >= local);
                assert!(clock.local(when) - local < Duration::from_micros(1));
            }
        }
    }
}
