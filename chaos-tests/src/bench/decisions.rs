//! How long the cluster needs to decide: to commit a command, to carry out a rollout, to continue without its leader,
//! and to roll back a failed rollout. The apps are fakes.

use super::benchmarks::Benchmarks;
use super::fake::{ApiClient, FakeCluster, VERSIONS};
use super::hot::lift_quarantines;
use super::logs::LogLine;
use super::timings::{Timings, ms_between};
use crate::report::{Figure, RunReport};
use crate::wait;
use anyhow::{Context as _, ensure};
use jiff::Timestamp;
use relupd_sys::clock::wall;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;

const ROLLOUT_FIGURES: &[&str] = &[OVERHEAD, OVERHEAD_IN_COMMITS, COMMIT_P50, COMMIT_P99];
pub(super) const FIGURES: &[&str] =
    &[OVERHEAD, OVERHEAD_IN_COMMITS, COMMIT_P50, COMMIT_P99, HALT, REVERT, PROGRESS, DEATH];

pub(super) async fn measure(bench: &Benchmarks, report: &mut RunReport) -> anyhow::Result<()> {
    let mut fakes = FakeCluster::start(bench, "fake").await?;
    if bench.wants(ROLLOUT_FIGURES) {
        measure_rollouts(&mut fakes, report).await?;
    }
    if bench.wants(&[HALT, REVERT]) {
        measure_verdicts(&mut fakes, report).await?;
    }
    if bench.wants(&[PROGRESS, DEATH]) {
        measure_kills(&mut fakes, report).await?;
    }
    Ok(())
}

const COMMIT_P50: &str = "commit_p50_ms";
const COMMIT_P99: &str = "commit_p99_ms";

const COMMITS_PER_ROLLOUT: usize = 5;

const COMMIT_APP: &str = "touched";

/// Times a few commands, one after the other, from the proposal at the leader until they are applied there.
async fn time_commits(fakes: &mut FakeCluster, leader: usize, samples: &mut Timings) -> anyhow::Result<()> {
    fakes.logs.clear()?;
    for _ in 0..COMMITS_PER_ROLLOUT {
        ensure!(fakes.apis[leader].propose(COMMIT_APP).await?, "the leader has no quorum");
    }
    let is_commit =
        |entry: &&LogLine| entry.node == leader && entry.has_message("committed and applied here");
    let commits = Vec::from_iter(fakes.logs.lines()?.iter().filter(is_commit));
    ensure!(commits.len() >= COMMITS_PER_ROLLOUT, "only {} commits are in the log", commits.len());
    for entry in commits {
        samples.push(entry.number("micros").context("a commit without its duration")? as f64 / 1000.0);
    }
    Ok(())
}

const OVERHEAD: &str = "rollout_overhead_per_node_p99_ms";
const OVERHEAD_IN_COMMITS: &str = "rollout_overhead_to_commit_p50";

const ROLLOUTS: usize = 220;
const NODES: f64 = 3.0;

/// The first rollouts find cold caches, and have to place the versions.
const WARM_UP: usize = 6;

/// The daemons still work for a moment after a rollout has completed. That would slow the commits, and flatter the ratio.
const CLEANUP: Duration = Duration::from_millis(100);

const ROLLOUT_APP: &str = "rolling";

/// Commits and rollouts alternate, so that both meet the same pauses of the machine and its disk.
async fn measure_rollouts(fakes: &mut FakeCluster, report: &mut RunReport) -> anyhow::Result<()> {
    fakes.apply(COMMIT_APP, "", "0s").await?;
    fakes.add_app(ROLLOUT_APP, "", "0s").await?;
    let leader = fakes.leader(0).await?;
    let (mut commits, mut samples) = (Timings::default(), Timings::default());
    for number in 0..WARM_UP + ROLLOUTS {
        if number == WARM_UP {
            (commits, samples) = Default::default();
        }
        tokio::time::sleep(CLEANUP).await;
        time_commits(fakes, leader, &mut commits).await?;
        let plan = fakes.apis[0].plan(ROLLOUT_APP, VERSIONS[(number + 1) % 2]).await?;
        samples.push(time_rollout(fakes, &plan).await? / NODES);
    }
    let (p99, commit_p99) = (samples.percentile(99), commits.percentile(99));
    let (p50, commit_p50) = (samples.percentile(50), commits.percentile(50));
    report.extend([
        Figure::cost(COMMIT_P50, commit_p50, "ms"),
        Figure::measured(COMMIT_P99, commit_p99, "ms"),
        Figure::measured(OVERHEAD, p99, "ms"),
        Figure::measured("rollout_overhead_to_commit_p99", p99 / commit_p99, "times"),
        Figure::cost(OVERHEAD_IN_COMMITS, p50 / commit_p50, "times"),
    ]);
    report.note(format!(
        "commit: from the proposal at the leader until applied there, one command at a time; {}",
        commits.describe()
    ));
    report.note(format!(
        "{OVERHEAD}: from the request to start a plan until `Complete` is applied at the leader, \
         divided by three; {}",
        samples.describe()
    ));
    Ok(())
}

async fn time_rollout(fakes: &mut FakeCluster, plan: &str) -> anyhow::Result<f64> {
    fakes.logs.clear()?;
    let began = wall();
    let id = fakes.apis[0].start(plan).await?;
    let ends = ["Complete", "Halt", "Refuse"];
    let ended = fakes.logs.wait_for("a rollout ends", |entry| {
        entry.field("rollout") == id && ends.iter().any(|end| entry.decided(end))
    });
    let ended = ended.await?;
    ensure!(ended.decided("Complete"), "rollout {id}: {}", ended.field("decisions"));
    Ok(ms_between(began, ended.at))
}

const PROGRESS: &str = "leader_kill_to_progress_p99_ms";
const DEATH: &str = "node_death_detected_p99_ms";
const PROGRESS_TARGET: f64 = 1000.0;
const DEATH_TARGET: f64 = 2000.0;

const KILLS: usize = 50;

/// The leader is killed during rollouts of this app.
const KILL_APP: &str = "interrupted";
const KILL_BAKE: &str = "200ms";

/// Commands about this app show whether the cluster can decide.
const PROBE: &str = "probe";

/// Between two attempts of a survivor.
const PACE: Duration = Duration::from_millis(5);

async fn measure_kills(fakes: &mut FakeCluster, report: &mut RunReport) -> anyhow::Result<()> {
    fakes.add_app(KILL_APP, "", KILL_BAKE).await?;
    fakes.apply(PROBE, "", KILL_BAKE).await?;
    let (mut progress, mut deaths) = (Timings::default(), Timings::default());
    for number in 0..KILLS {
        let leader = fakes.leader(number % 3).await?;
        let survivors: Vec<usize> = (0..3).filter(|index| *index != leader).collect();
        let (decided, seen) = kill_leader(fakes, leader, &survivors, VERSIONS[(number + 1) % 2]).await?;
        progress.push(decided);
        deaths.push(seen);
    }
    report.push(Figure::cost(PROGRESS, progress.percentile(99), "ms").with_target(PROGRESS_TARGET));
    report.push(Figure::cost(DEATH, deaths.percentile(99), "ms").with_target(DEATH_TARGET));
    report.note(format!(
        "{PROGRESS}: from kill -9 until a later command is applied at both survivors; {}",
        progress.describe()
    ));
    report.note(format!(
        "{DEATH}: from kill -9 until gossip calls the node dead at both survivors; {}",
        deaths.describe()
    ));
    Ok(())
}

async fn kill_leader(
    fakes: &mut FakeCluster,
    leader: usize,
    survivors: &[usize],
    version: &str,
) -> anyhow::Result<(f64, f64)> {
    let killed_id = node_id(fakes, leader).await?;
    let by = *survivors.first().context("no survivor")?;
    let plan = fakes.apis[by].plan(KILL_APP, version).await?;
    fakes.logs.clear()?;
    let id = fakes.apis[by].start(&plan).await?;
    fakes.logs.wait_for("the first node is told to upgrade", |entry| entry.decided("Upgrade")).await?;

    let killed_at = wall();
    let probes: Vec<_> =
        survivors.iter().map(|index| tokio::spawn(wait_for_decision(fakes.apis[*index].clone()))).collect();
    fakes.cluster.kill_daemon(leader)?;
    let mut decided: f64 = 0.0;
    for probe in probes {
        decided = decided.max(ms_between(killed_at, probe.await??));
    }
    let mut seen: f64 = 0.0;
    for survivor in survivors {
        let gone = fakes.logs.wait_for("gossip notices the dead node", |entry| {
            entry.node == *survivor
                && entry.at >= killed_at
                && entry.has_message("liveness by gossip")
                && entry.field("node") == killed_id
                && entry.field("liveness") == "dead"
        });
        seen = seen.max(ms_between(killed_at, gone.await?.at));
    }
    fakes.cluster.start_daemon(leader).await?;
    let completes = fakes.logs.wait_for("the rollout completes", |entry| {
        entry.field("rollout") == id && (entry.decided("Complete") || entry.decided("Halt {"))
    });
    let end = completes.await?;
    anyhow::ensure!(end.decided("Complete"), "rollout {id}: {}", end.field("decisions"));
    fakes.cluster.wait_until_settled().await?;
    Ok((decided, seen))
}

/// Returns when the first command sent from now on was accepted.
async fn wait_for_decision(api: ApiClient) -> anyhow::Result<Timestamp> {
    loop {
        if api.propose(PROBE).await? {
            return Ok(wall());
        }
        tokio::time::sleep(PACE).await;
    }
}

async fn node_id(fakes: &FakeCluster, index: usize) -> anyhow::Result<String> {
    let status = fakes.cluster.ctl(index).status().await?;
    let name = fakes.cluster.members()[index].name();
    let node = status.cluster.nodes.into_iter().find(|node| node.name == name);
    Ok(node.context("the node is not in its own status")?.id)
}

const HALT: &str = "verdict_to_halt_p99_ms";
const REVERT: &str = "verdict_to_revert_started_p99_ms";
const HALT_TARGET: f64 = 20.0;
const REVERT_TARGET: f64 = 50.0;

const VERDICTS: usize = 100;

const VERDICT_APP: &str = "judged";
const VERDICT_BAKE: &str = "300ms";

/// Longer than it takes to judge health and report it.
const PATIENCE: Duration = Duration::from_secs(20);

async fn measure_verdicts(fakes: &mut FakeCluster, report: &mut RunReport) -> anyhow::Result<()> {
    let addresses: Vec<SocketAddr> = fakes.cluster.apps().into_iter().map(|(_, address)| address).collect();
    let mut health_ports = Vec::new();
    for address in &addresses {
        health_ports.push(Some(HealthPort::open(*address).await?));
    }
    let port = addresses.first().context("no node")?.port();
    fakes.add_app(VERDICT_APP, &health(port), VERDICT_BAKE).await?;
    let (mut halts, mut reverts) = (Timings::default(), Timings::default());
    for number in 0..VERDICTS {
        let failing = number % 2;
        wait_until_healthy(fakes).await?;
        let [verdict, halted, back] = fail_health(fakes, failing, &mut health_ports[failing]).await?;
        halts.push(ms_between(verdict.at, halted.at));
        reverts.push(ms_between(verdict.at, back.at));
        health_ports[failing] = Some(HealthPort::open(addresses[failing]).await?);
        lift_quarantines(&fakes.cluster).await?;
    }
    report.push(Figure::cost(HALT, halts.percentile(99), "ms").with_target(HALT_TARGET));
    report.push(Figure::cost(REVERT, reverts.percentile(99), "ms").with_target(REVERT_TARGET));
    report.note(format!(
        "{HALT}: from the agent's decision until `Halt` is applied at the leader; {}",
        halts.describe()
    ));
    report.note(format!(
        "{REVERT}: from the agent's decision until its driver is called to roll back; {}",
        reverts.describe()
    ));
    Ok(())
}

fn health(port: u16) -> String {
    format!(
        "[health]\ninterval = \"20ms\"\nhealthy_after = 1\nunhealthy_after = 1\nstart_grace = \"0s\"\n\n\
         [[health.check]]\nname = \"port\"\ntcp = \"{{{{node.address}}}}:{port}\"\n"
    )
}

/// Returns the log lines of the failure, the halt and the rollback of a rollout in which this node becomes unhealthy.
async fn fail_health(
    fakes: &mut FakeCluster,
    failing: usize,
    health_port: &mut Option<HealthPort>,
) -> anyhow::Result<[LogLine; 3]> {
    let api = &fakes.apis[0];
    let plan = api.plan(VERDICT_APP, VERSIONS[1]).await?;
    let logs = &mut fakes.logs;
    logs.clear()?;
    let id = api.start(&plan).await?;
    let here = |entry: &LogLine| entry.node == failing && entry.field("app") == VERDICT_APP;
    let bakes = |entry: &LogLine| {
        here(entry) && entry.has_message("attempt") && entry.field("action").contains("Baking")
    };
    logs.wait_for("the node bakes", bakes).await?;
    *health_port = None;
    let judged = |entry: &LogLine| here(entry) && entry.has_message("the rollout failed on this node");
    let verdict = logs.wait_for("a verdict", judged).await?;
    let of_rollout = |entry: &LogLine| entry.field("rollout") == id;
    let halted = logs.wait_for("a halt", |entry| of_rollout(entry) && entry.decided("Halt {")).await?;
    let acts =
        |entry: &LogLine| here(entry) && entry.has_message("acting") && entry.field("action") == "roll_back";
    let back = logs.wait_for("the node rolls back", acts).await?;
    logs.wait_for("the rollout ends", |entry| of_rollout(entry) && entry.decided("FinishReverting")).await?;
    Ok([verdict, halted, back])
}

async fn wait_until_healthy(fakes: &FakeCluster) -> anyhow::Result<()> {
    wait::until("every node is healthy on its old version", PATIENCE, async || {
        let status = fakes.cluster.ctl(0).status().await?;
        for member in fakes.cluster.members() {
            let instance = status.instance(member.name(), VERDICT_APP)?;
            if instance.health != "healthy" || instance.running != VERSIONS[0] {
                return Ok(None);
            }
        }
        Ok(Some(()))
    })
    .await
}

/// The health check connects to this port: the app is healthy while it is open.
struct HealthPort(JoinHandle<()>);

impl HealthPort {
    async fn open(address: SocketAddr) -> anyhow::Result<Self> {
        let listener =
            TcpListener::bind(address).await.context("cannot open the port of the health check")?;
        Ok(Self(tokio::spawn(async move {
            loop {
                // The health check may already have hung up.
                let _connection = listener.accept().await;
            }
        })))
    }
}

impl Drop for HealthPort {
    fn drop(&mut self) {
        self.0.abort();
    }
}
