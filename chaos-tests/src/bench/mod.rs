//! Measures relupd against its performance targets, mostly on three real daemons on this machine, with QUIC, mutual TLS
//! and fsync. Times are taken where things happen: from the daemons' logs, or right before this program kills
//! something.

mod aging;
mod canary;
mod checks;
mod console;
mod costs;
mod cuts;
mod decisions;
mod deploy;
mod fake;
mod hot;
mod logs;
mod ordinary;
mod processes;
mod web;

use crate::artifacts::Binaries;
use crate::report::RunReport;
use futures::future::LocalBoxFuture;
use jiff::Timestamp;
use std::path::PathBuf;

type Measure = for<'a> fn(&'a Benchmarks, &'a mut RunReport) -> LocalBoxFuture<'a, anyhow::Result<()>>;

/// Each measurement with the figures that select it, in the order in which they run.
const MEASUREMENTS: &[(&[&str], Measure)] = &[
    (decisions::FIGURES, |bench, report| Box::pin(decisions::measure(bench, report))),
    (&[hot::OUTAGE, hot::VM_DEATH], |bench, report| Box::pin(hot::measure_cluster(bench, report))),
    (&[hot::UPGRADE, hot::DOWNGRADE], |bench, report| Box::pin(hot::measure_driver(bench, report))),
    (
        &[cuts::REQUESTS, cuts::RATE, cuts::CUT, cuts::LOST, cuts::SUSPEND, cuts::SUSPEND_DOWN],
        |bench, report| Box::pin(cuts::measure(bench, report)),
    ),
    (&[costs::FIRST, costs::PLACE, costs::DISK], |bench, report| Box::pin(costs::measure(bench, report))),
    (
        &[ordinary::VMS_ENDED_BY_PLANS, ordinary::CUT, ordinary::FRAMES, ordinary::MIX_FAILED],
        |bench, report| Box::pin(ordinary::measure(bench, report)),
    ),
    (&[console::PROMPT, console::RPC], |bench, report| Box::pin(console::measure(bench, report))),
    (&[processes::CPU, processes::MEMORY], |bench, report| Box::pin(processes::measure(bench, report))),
    (&[canary::THROUGHPUT, canary::OUTAGES, canary::CAUGHT, canary::FALSE, canary::HALT], |bench, report| {
        Box::pin(canary::measure(bench, report))
    }),
    (&[deploy::OVERHEAD, deploy::UPLOADED], |bench, report| Box::pin(deploy::measure(bench, report))),
    (&[checks::CPU], |bench, report| Box::pin(checks::measure(bench, report))),
    (&[web::LATENCY], |bench, report| Box::pin(web::measure(bench, report))),
    (&[aging::ELECTIONS, aging::CPU], |bench, report| Box::pin(aging::measure(bench, report))),
];

/// The names that select a measurement.
#[must_use]
pub fn figures() -> Vec<&'static str> {
    MEASUREMENTS.iter().flat_map(|(figures, _)| figures.iter().copied()).collect()
}

#[derive(Debug)]
pub struct Benchmarks {
    pub directory: PathBuf,
    pub binaries: Binaries,
    /// Measures only these figures, or all if empty.
    pub only: Vec<String>,
}

impl Benchmarks {
    /// A failed measurement does not stop the others: its figures are missing, and its error is returned.
    pub async fn run(&self, report: &mut RunReport) -> Vec<anyhow::Error> {
        let mut failed = Vec::new();
        for (figures, measure) in MEASUREMENTS {
            if self.wants(figures) {
                failed.extend(measure(self, report).await.err());
            }
        }
        failed
    }

    fn wants(&self, figures: &[&str]) -> bool {
        self.only.is_empty() || figures.iter().any(|figure| self.only.iter().any(|only| only == figure))
    }
}

/// In milliseconds.
#[derive(Clone, Debug, Default)]
struct Timings(Vec<f64>);

impl Timings {
    fn push(&mut self, ms: f64) {
        self.0.push(ms);
    }

    fn len(&self) -> usize {
        self.0.len()
    }

    /// Percentile by nearest rank. Infinity without samples, so that no bound holds.
    fn percentile(&self, percent: usize) -> f64 {
        let mut sorted = self.0.clone();
        sorted.sort_by(f64::total_cmp);
        let rank = (sorted.len() * percent).div_ceil(100).max(1);
        sorted.get(rank - 1).copied().unwrap_or(f64::INFINITY)
    }

    fn describe(&self) -> String {
        let [p50, p90, p99, max] = [50, 90, 99, 100].map(|percent| self.percentile(percent));
        format!("{} samples: p50 {p50:.1}, p90 {p90:.1}, p99 {p99:.1}, max {max:.1} ms", self.len())
    }
}

/// All daemons on this machine share its clock.
fn ms_between(from: Timestamp, to: Timestamp) -> f64 {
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
    fn each_name_selects_one_measurement() {
        let names = figures();
        for (index, name) in names.iter().enumerate() {
            assert!(!names[..index].contains(name), "{name} is there twice");
        }
    }

    #[test]
    fn no_samples_hold_no_bound() {
        assert_eq!(Timings::default().percentile(99), f64::INFINITY);
    }
}
