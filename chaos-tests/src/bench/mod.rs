//! Measures relupd against its performance targets, mostly on three real daemons on this machine, with QUIC, mutual TLS
//! and fsync. Times are taken where things happen: from the daemons' logs, or right before this program kills
//! something.

mod aging;
mod benchmarks;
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
mod timings;
mod web;

pub use benchmarks::Benchmarks;

use crate::report::RunReport;
use futures::future::LocalBoxFuture;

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

/// A failed measurement does not stop the others: its figures are missing, and its error is returned.
pub async fn run(bench: &Benchmarks, report: &mut RunReport) -> Vec<anyhow::Error> {
    let mut failed = Vec::new();
    for (figures, measure) in MEASUREMENTS {
        if bench.wants(figures) {
            failed.extend(measure(bench, report).await.err());
        }
    }
    failed
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_name_selects_one_measurement() {
        let names = figures();
        for (index, name) in names.iter().enumerate() {
            assert!(!names[..index].contains(name), "{name} is there twice");
        }
    }
}
