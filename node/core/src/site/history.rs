//! What one host remembers about an app, in a fixed amount of memory.

use super::responses::{Responses, Tally};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;
use std::time::Duration;

/// A host closes its counts this often.
pub const PERIOD: Duration = Duration::from_secs(5);

pub(super) const PERIODS_PER_MINUTE: usize = 12;
pub(super) const KEPT_PERIODS: usize = 5 * PERIODS_PER_MINUTE;
pub const KEPT_MINUTES: i64 = 6 * 60;

/// What an app's process has used during some time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProcessUsage {
    /// The time that `cpu` covers.
    pub span: Duration,
    pub cpu: Duration,
    /// The highest resident size, in bytes. `None` if no process was seen.
    pub memory: Option<u64>,
    /// Another process has replaced the one before.
    pub restarted: bool,
}

impl ProcessUsage {
    fn followed_by(self, later: Self) -> Self {
        Self {
            span: self.span + later.span,
            cpu: self.cpu + later.cpu,
            memory: self.memory.max(later.memory),
            restarted: self.restarted || later.restarted,
        }
    }

    /// In percent of one core.
    #[must_use]
    pub fn cpu_percent(&self) -> Option<f64> {
        (!self.span.is_zero()).then(|| 100.0 * self.cpu.div_duration_f64(self.span))
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Minute {
    /// Counted from the Unix epoch.
    pub number: i64,
    pub responses: Responses,
    pub process: ProcessUsage,
}

/// What a host reports when the site is judged. It has no timestamps, so a wrong clock cannot hide a failure.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecentResponses {
    /// One for each [`PERIOD`], newest first.
    pub periods: Vec<Tally>,
    pub last_minute: Responses,
}

/// Both lists have the newest entry first.
#[derive(Debug, Default)]
pub struct HostHistory {
    periods: VecDeque<Responses>,
    minutes: VecDeque<Minute>,
}

impl HostHistory {
    /// Adds the period that has just ended.
    pub fn add(&mut self, now: Timestamp, responses: &Responses, process: ProcessUsage) {
        self.periods.truncate(KEPT_PERIODS - 1);
        self.periods.push_front(*responses);

        let number = now.as_second().div_euclid(60);
        // After the clock was set back, some minutes lie in the future.
        self.minutes.retain(|minute| (0..KEPT_MINUTES).contains(&(number - minute.number)));
        match self.minutes.front_mut() {
            Some(minute) if minute.number == number => {
                minute.responses = minute.responses.plus(responses);
                minute.process = minute.process.followed_by(process);
            }
            _ => self.minutes.push_front(Minute { number, responses: *responses, process }),
        }
    }

    #[must_use]
    pub fn recent(&self) -> RecentResponses {
        RecentResponses {
            periods: self.periods.iter().map(|period| period.tally).collect(),
            last_minute: self
                .periods
                .iter()
                .take(PERIODS_PER_MINUTE)
                .fold(Responses::default(), Responses::plus),
        }
    }

    #[must_use]
    pub const fn minutes(&self) -> &VecDeque<Minute> {
        &self.minutes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn add(history: &mut HostHistory, second: i64) {
        let mut responses = Responses::default();
        responses.span = PERIOD;
        responses.tally.requests = 30;
        history.add(Timestamp::from_second(second).unwrap(), &responses, ProcessUsage::default());
    }

    #[test]
    fn the_size_is_fixed_even_if_the_clock_jumps() {
        let mut history = HostHistory::default();
        for second in (0..30_000).step_by(5) {
            add(&mut history, second);
        }
        assert_eq!((history.periods.len(), history.minutes.len()), (60, 360));
        add(&mut history, 20_000);
        assert_eq!(history.minutes[0].number, 333);
        assert_eq!(history.minutes[1].number, 332);
    }

    #[test]
    fn a_rate_covers_only_the_time_that_was_measured() {
        let mut history = HostHistory::default();
        add(&mut history, 0);
        add(&mut history, 600);
        assert_eq!(history.recent().last_minute.per_second(), Some(6.0));
        assert_eq!(Vec::from_iter(history.minutes.iter().map(|minute| minute.number)), [10, 0]);
    }
}
