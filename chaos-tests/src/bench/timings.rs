//! Measured times, and their percentiles.

use jiff::Timestamp;

/// In milliseconds.
#[derive(Clone, Debug, Default)]
pub(super) struct Timings(pub(super) Vec<f64>);

impl Timings {
    pub(super) fn push(&mut self, ms: f64) {
        self.0.push(ms);
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    /// Percentile by nearest rank. Infinity without samples, so that no bound holds.
    pub(super) fn percentile(&self, percent: usize) -> f64 {
        let mut sorted = self.0.clone();
        sorted.sort_by(f64::total_cmp);
        let rank = (sorted.len() * percent).div_ceil(100).max(1);
        sorted.get(rank - 1).copied().unwrap_or(f64::INFINITY)
    }

    pub(super) fn describe(&self) -> String {
        let [p50, p90, p99, max] = [50, 90, 99, 100].map(|percent| self.percentile(percent));
        format!("{} samples: p50 {p50:.1}, p90 {p90:.1}, p99 {p99:.1}, max {max:.1} ms", self.len())
    }
}

/// All daemons on this machine share its clock.
pub(super) fn ms_between(from: Timestamp, to: Timestamp) -> f64 {
    (to.as_microsecond() - from.as_microsecond()) as f64 / 1000.0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_are_samples_by_nearest_rank() {
        let samples = Timings((1..=200).rev().map(f64::from).collect());
        assert_eq!(samples.percentile(50), 100.0);
        assert_eq!(samples.percentile(99), 198.0);
        assert_eq!(samples.percentile(100), 200.0);
    }

    #[test]
    fn no_samples_hold_no_bound() {
        assert_eq!(Timings::default().percentile(99), f64::INFINITY);
    }
}
