//! Whether a cluster gets slower as its history grows.

use super::Benchmarks;
use super::costs::usages;
use super::fake::FakeCluster;
use crate::report::{Figure, RunReport};

pub(super) const CPU: &str = "aged_rollout_cpu_ratio";
const BOUND: f64 = 1.2;

const APP: &str = "aging";

/// The first and the last batch are compared.
const BATCHES: usize = 10;
const RELEASES_PER_BATCH: usize = 30;

pub(super) async fn measure(bench: &Benchmarks, report: &mut RunReport) -> anyhow::Result<()> {
    let mut fakes = FakeCluster::start(bench, "aging").await?;
    fakes.add_app(APP, "", "0s").await?;
    let cpu_seconds = |fakes: &FakeCluster| {
        anyhow::Ok(usages(&fakes.cluster)?.iter().map(|usage| usage.cpu_seconds).sum::<f64>())
    };
    let (mut batches, mut previous) = (Vec::new(), super::fake::VERSIONS[0].to_owned());
    for batch in 0..BATCHES {
        let before = cpu_seconds(&fakes)?;
        for number in 0..RELEASES_PER_BATCH {
            let version = format!("1.{batch}.{number}");
            fakes.push(&version).await?;
            fakes.roll(0, APP, &version).await?;
            fakes.roll(0, APP, &previous).await?;
            previous = version;
        }
        batches.push(cpu_seconds(&fakes)? - before);
    }
    report.push(Figure::at_most(CPU, batches[BATCHES - 1] / batches[0], "times", BOUND));
    report.note(format!(
        "{CPU}: CPU time of three daemons for each {RELEASES_PER_BATCH} releases, each pushed, deployed and \
         followed by the one before: {batches:.2?} s"
    ));
    Ok(())
}
