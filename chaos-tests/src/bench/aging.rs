//! Whether a cluster keeps its leader under load, and whether it gets slower as its history grows.

use super::Benchmarks;
use super::costs::usages;
use super::fake::{FakeCluster, VERSIONS};
use crate::busy::busy_loops;
use crate::report::{Figure, RunReport};

pub(super) const CPU: &str = "aged_rollout_cpu_ratio";
pub(super) const ELECTIONS: &str = "elections_under_load";
const BOUND: f64 = 1.2;

const APP: &str = "aging";

const RELEASES: usize = 300;

/// Few enough that the new cluster's lists of events and commands are not full yet.
const COMPARED: usize = 12;

/// Ages one cluster on busy CPUs. Then it takes turns with a new one, so that both see the same machine.
pub(super) async fn measure(bench: &Benchmarks, report: &mut RunReport) -> anyhow::Result<()> {
    let mut aged = Deployments::start(bench, "aged").await?;
    let (term, busy) = (aged.term().await?, busy_loops()?);
    while aged.releases < RELEASES {
        aged.next().await?;
    }
    drop(busy);
    report.push(Figure::exactly(ELECTIONS, aged.term().await? - term, 0));

    let mut new = Deployments::start(bench, "new").await?;
    // Not measured, because it finds cold caches.
    new.next().await?;
    let before = (aged.cpu_seconds()?, new.cpu_seconds()?);
    for _ in 0..COMPARED {
        aged.next().await?;
        new.next().await?;
    }
    let (aged, new) = (aged.cpu_seconds()? - before.0, new.cpu_seconds()? - before.1);
    report.push(Figure::at_most(CPU, aged / new, "times", BOUND));
    report.note(format!(
        "{CPU}: CPU time of three daemons for {COMPARED} releases with two rollouts each: {aged:.2} s after \
         {RELEASES} releases, {new:.2} s in a new cluster"
    ));
    Ok(())
}

struct Deployments {
    fakes: FakeCluster,
    releases: usize,
    previous: String,
}

impl Deployments {
    async fn start(bench: &Benchmarks, name: &str) -> anyhow::Result<Self> {
        let mut fakes = FakeCluster::start(bench, name).await?;
        fakes.add_app(APP, "", "0s").await?;
        Ok(Self { fakes, releases: 0, previous: VERSIONS[0].to_owned() })
    }

    /// Pushes a release, deploys it, and returns to the one before.
    async fn next(&mut self) -> anyhow::Result<()> {
        self.releases += 1;
        let version = format!("1.0.{}", self.releases);
        self.fakes.push(&version).await?;
        self.fakes.roll(0, APP, &version).await?;
        self.fakes.roll(0, APP, &self.previous).await?;
        self.previous = version;
        Ok(())
    }

    async fn term(&self) -> anyhow::Result<u64> {
        Ok(self.fakes.cluster.ctl(0).status().await?.cluster.term)
    }

    fn cpu_seconds(&self) -> anyhow::Result<f64> {
        Ok(usages(&self.fakes.cluster)?.iter().map(|usage| usage.cpu_seconds).sum())
    }
}
