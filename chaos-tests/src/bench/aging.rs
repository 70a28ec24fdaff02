//! Whether a cluster keeps its leader under load, and whether it gets slower as its history grows.

use super::benchmarks::Benchmarks;
use super::fake::{FakeCluster, VERSIONS};
use crate::busy::busy_loops;
use crate::report::{Figure, RunReport};
use crate::witness::Usage;
use anyhow::Context as _;

pub(super) const CPU: &str = "aged_rollout_cpu_ratio";
pub(super) const ELECTIONS: &str = "elections_under_load";

const APP: &str = "aging";

const RELEASES: usize = 300;

/// Few enough that the new cluster's lists of events and commands are not full yet.
const COMPARED: usize = 12;

/// So few releases take little CPU time, and one snapshot distorts it. The figure is the median over this many new
/// clusters.
const ROUNDS: usize = 7;

/// Ages one cluster on busy CPUs. Then it takes turns with new ones, so that both see the same machine.
pub(super) async fn measure(bench: &Benchmarks, report: &mut RunReport) -> anyhow::Result<()> {
    let mut aged = Deployments::start(bench, "aged").await?;
    let (term, busy) = (aged.term().await?, busy_loops()?);
    while aged.releases < RELEASES {
        aged.next().await?;
    }
    drop(busy);
    report.push(Figure::exactly(ELECTIONS, aged.term().await? - term, 0));

    let mut ratios = Vec::new();
    for round in 0..ROUNDS {
        let mut new = Deployments::start(bench, &format!("new-{round}")).await?;
        ratios.push(cpu_ratio(&mut aged, &mut new).await?);
    }
    ratios.sort_by(f64::total_cmp);
    report.push(Figure::cost(CPU, ratios[ROUNDS / 2], "times"));
    report.note(format!(
        "{CPU}: CPU time of three daemons for {COMPARED} releases with two rollouts each, after at least \
         {RELEASES} releases, relative to a new cluster; the median of {ratios:.2?}"
    ));
    Ok(())
}

async fn cpu_ratio(aged: &mut Deployments, new: &mut Deployments) -> anyhow::Result<f64> {
    // Not measured, because it finds cold caches.
    new.next().await?;
    let before = (aged.cpu_seconds()?, new.cpu_seconds()?);
    for _ in 0..COMPARED {
        aged.next().await?;
        new.next().await?;
    }
    Ok((aged.cpu_seconds()? - before.0) / (new.cpu_seconds()? - before.1))
}

struct Deployments {
    fakes: FakeCluster,
    releases: usize,
    previous: String,
}

impl Deployments {
    async fn start(bench: &Benchmarks, name: &str) -> anyhow::Result<Self> {
        let mut fakes = FakeCluster::start(bench, &format!("aging/{name}")).await?;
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
        let mut seconds = 0.0;
        for member in self.fakes.cluster.members() {
            seconds += member.pid().and_then(Usage::of).context("a daemon has exited")?.cpu_seconds;
        }
        Ok(seconds)
    }
}
