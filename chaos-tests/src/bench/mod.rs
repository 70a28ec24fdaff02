//! Measures relupd against its performance targets, mostly on three real daemons on this machine, with QUIC, mutual TLS
//! and fsync. Times are taken where things happen: from the daemons' logs, or right before this program kills
//! something.

mod aging;
mod canary;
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
use jiff::Timestamp;
use std::path::PathBuf;

/// In the order in which they are measured.
pub const FIGURES: [&str; 40] = [
    costs::RSS,
    costs::CPU,
    decisions::OVERHEAD,
    decisions::COMMIT_P50,
    decisions::COMMIT_P99,
    decisions::HALT,
    decisions::REVERT,
    decisions::PROGRESS,
    decisions::DEATH,
    hot::OUTAGE,
    hot::VM_DEATH,
    hot::UPGRADE,
    hot::DOWNGRADE,
    cuts::REQUESTS,
    cuts::RATE,
    cuts::CUT,
    cuts::LOST,
    cuts::SUSPEND,
    cuts::SUSPEND_DOWN,
    ordinary::VMS_ENDED_BY_PLANS,
    ordinary::CUT,
    ordinary::FRAMES,
    ordinary::MIX_FAILED,
    costs::FIRST,
    costs::PLACE,
    costs::DISK,
    console::PROMPT,
    console::RPC,
    processes::CPU,
    processes::MEMORY,
    canary::THROUGHPUT,
    canary::OUTAGES,
    canary::CAUGHT,
    canary::FALSE,
    canary::HALT,
    deploy::OVERHEAD,
    deploy::UPLOADED,
    web::LATENCY,
    aging::ELECTIONS,
    aging::CPU,
];

#[derive(Debug)]
pub struct Benchmarks {
    pub directory: PathBuf,
    /// Built with the feature `testing`, which has the fake driver.
    pub binaries: Binaries,
    /// The package's programs.
    pub programs: Binaries,
    /// Measures only these figures, or all if empty.
    pub only: Vec<String>,
}

impl Benchmarks {
    /// A failed measurement does not stop the others: its figures are missing, and its error is returned.
    pub async fn run(&self, report: &mut RunReport) -> Vec<anyhow::Error> {
        let mut failed = Vec::new();
        if self.wants(&[costs::RSS, costs::CPU]) {
            failed.extend(costs::measure_idle(self, report).await.err());
        }
        if self.wants(&FIGURES[2..9]) {
            failed.extend(self.measure_fakes(report).await.err());
        }
        if self.wants(&[hot::OUTAGE, hot::VM_DEATH]) {
            failed.extend(hot::measure_cluster(self, report).await.err());
        }
        if self.wants(&[hot::UPGRADE, hot::DOWNGRADE]) {
            failed.extend(hot::measure_driver(self, report).await.err());
        }
        if self.wants(&FIGURES[13..19]) {
            failed.extend(cuts::measure(self, report).await.err());
        }
        if self.wants(&FIGURES[23..26]) {
            failed.extend(costs::measure_large_release(self, report).await.err());
        }
        if self.wants(&FIGURES[19..23]) {
            failed.extend(ordinary::measure(self, report).await.err());
        }
        if self.wants(&[console::PROMPT, console::RPC]) {
            failed.extend(console::measure(self, report).await.err());
        }
        if self.wants(&[processes::CPU, processes::MEMORY]) {
            failed.extend(processes::measure(self, report).await.err());
        }
        if self.wants(&FIGURES[30..35]) {
            failed.extend(canary::measure(self, report).await.err());
        }
        if self.wants(&[deploy::OVERHEAD, deploy::UPLOADED]) {
            failed.extend(deploy::measure(self, report).await.err());
        }
        if self.wants(&[web::LATENCY]) {
            failed.extend(web::measure(self, report).await.err());
        }
        if self.wants(&[aging::ELECTIONS, aging::CPU]) {
            failed.extend(aging::measure(self, report).await.err());
        }
        failed
    }

    async fn measure_fakes(&self, report: &mut RunReport) -> anyhow::Result<()> {
        let mut cluster = fake::FakeCluster::start(self, "fake").await?;
        if self.wants(&[decisions::OVERHEAD, decisions::COMMIT_P50, decisions::COMMIT_P99]) {
            decisions::measure_rollouts(&mut cluster, report).await?;
        }
        if self.wants(&[decisions::HALT, decisions::REVERT]) {
            decisions::measure_verdicts(&mut cluster, report).await?;
        }
        if self.wants(&[decisions::PROGRESS, decisions::DEATH]) {
            decisions::measure_kills(&mut cluster, report).await?;
        }
        Ok(())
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
    fn no_samples_hold_no_bound() {
        assert_eq!(Timings::default().percentile(99), f64::INFINITY);
    }
}
