//! Hot upgrades of ordinary releases under load: Cowboy with busy websockets, whose Ranch has an appup of its
//! own, and a release built by mix. Also repeated plans for apps without a top supervisor.

use super::benchmarks::Benchmarks;
use super::fake::path_str;
use super::hot::wait_until_healthy_on;
use crate::artifacts::{ElixirSamples, Samples};
use crate::cluster::{APP, LocalCluster, SpecConfig, free_port};
use crate::http::{self, WebsocketResults, Websockets};
use crate::report::{Figure, RunReport};
use crate::witness::AppSnapshot;
use anyhow::ensure;
use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::task::JoinSet;

pub(super) const VMS_ENDED_BY_PLANS: &str = "vms_ended_by_looking";
pub(super) const CUT: &str = "websockets_cut";
pub(super) const FRAMES: &str = "websocket_frames_answered";
pub(super) const MIX_FAILED: &str = "requests_of_a_mix_release_failed";

const NODES: u8 = 3;
const PLANS: u32 = 20;

/// Websockets on each node, the pause between frames of one, and the frames after which its client opens the
/// next.
const WEBSOCKETS: u32 = 12;
const PACE: Duration = Duration::from_millis(3);
const FRAMES_OF_ONE: u32 = 400;

pub(super) async fn measure(bench: &Benchmarks, report: &mut RunReport) -> anyhow::Result<()> {
    if bench.wants(&[VMS_ENDED_BY_PLANS]) {
        measure_plans(bench, report).await?;
    }
    if bench.wants(&[CUT, FRAMES]) {
        measure_websockets(bench, report).await?;
    }
    if bench.wants(&[MIX_FAILED]) {
        measure_mix(bench, report).await?;
    }
    Ok(())
}

async fn cluster(bench: &Benchmarks, name: &str, size: u8) -> anyhow::Result<LocalCluster> {
    let mut cluster = LocalCluster::prepare(&bench.directory.join(name), bench.binaries.clone(), size)?;
    cluster.form().await?;
    Ok(cluster)
}

/// Pushes both versions and installs the first.
async fn install(
    cluster: &LocalCluster,
    releases: &Samples,
    versions: [&str; 2],
    spec: &SpecConfig,
) -> anyhow::Result<()> {
    let ctl = cluster.ctl(0);
    for version in versions {
        ctl.run(&["release", "push", path_str(&releases.archive(version))?]).await?;
    }
    ctl.run(&["app", "apply", path_str(&cluster.write_spec(spec)?)?]).await?;
    roll(cluster, APP, versions[0]).await?;
    wait_until_healthy_on(cluster, versions[0]).await
}

async fn roll(cluster: &LocalCluster, app: &str, version: &str) -> anyhow::Result<()> {
    let end = cluster.ctl(0).roll(app, version).await?;
    ensure!(end.summary.phase == "completed", "{}: {}", end.summary.phase, end.summary.reason);
    Ok(())
}

async fn measure_plans(bench: &Benchmarks, report: &mut RunReport) -> anyhow::Result<()> {
    let cluster = cluster(bench, "looks", NODES).await?;
    let releases = Samples::shared().await?;
    let spec = SpecConfig { traits: "gen-top self-top deaf-top", ..SpecConfig::default() };
    install(&cluster, &releases, ["0.1.0", "0.2.0"], &spec).await?;
    let before = AppSnapshot::take_all(&cluster.apps()).await?;
    for _ in 0..PLANS {
        cluster.ctl(0).plan(APP, "0.2.0").await?;
    }
    let after = AppSnapshot::take_all(&cluster.apps()).await?;
    let ended = before.iter().zip(&after).filter(|(before, after)| !before.is_same_vm(after)).count();
    report.push(Figure::exactly(VMS_ENDED_BY_PLANS, ended.try_into()?, 0));
    report.note(format!(
        "{VMS_ENDED_BY_PLANS}: {PLANS} plans over {NODES} nodes, for an app with applications \
         whose top process is a gen_server, the starter itself, or does not answer"
    ));
    Ok(())
}

async fn measure_websockets(bench: &Benchmarks, report: &mut RunReport) -> anyhow::Result<()> {
    let cluster = cluster(bench, "websockets", NODES).await?;
    let releases = Samples::behind_cowboy().await?;
    install(&cluster, &releases, ["1.0.0", "1.1.0"], &SpecConfig::default()).await?;
    let apps = cluster.apps();
    let clients = apps.iter().flat_map(|(_, app)| (0..WEBSOCKETS).map(|_| *app));
    let websockets = Websockets::open(clients, PACE, FRAMES_OF_ONE);
    for version in ["1.1.0", "1.0.0", "1.1.0", "1.0.0"] {
        let end = cluster.ctl(0).roll(APP, version).await?;
        ensure!(end.summary.phase == "completed", "{}: {}", end.summary.phase, end.summary.reason);
        ensure!(
            end.nodes.iter().all(|node| node.measured.is_some()),
            "some nodes were not upgraded hot: {:?}",
            end.nodes
        );
    }
    let WebsocketResults { closed, frames, cut } = websockets.close().await;
    report.push(Figure::exactly(CUT, cut.len().try_into()?, 0));
    report.push(Figure::some(FRAMES, frames));
    report.note(format!(
        "{CUT}: {WEBSOCKETS} websockets of Cowboy on each of {NODES} nodes, with a frame every \
         {PACE:?}, while Cowboy and Ranch went up and down twice; {closed} were closed by their \
         clients, others because: {cut:?}"
    ));
    Ok(())
}

async fn measure_mix(bench: &Benchmarks, report: &mut RunReport) -> anyhow::Result<()> {
    let releases = ElixirSamples::shared().await?;
    let cluster = cluster(bench, "mix", 1).await?;
    let ctl = cluster.ctl(0);
    for version in ["0.1.0", "0.2.0"] {
        ctl.run(&["release", "push", path_str(&releases.with_sasl(version))?]).await?;
    }
    let appup = releases.appup();
    ctl.run(&["release", "relup", "--from", "0.1.0", "--to", "0.2.0", "--appup", path_str(&appup)?]).await?;
    let app = SocketAddr::from((Ipv4Addr::LOCALHOST, free_port(&[Ipv4Addr::LOCALHOST])?));
    let spec = cluster.directory().join("greeter.toml");
    let root = cluster.directory().join("n1/opt/greeter");
    let lines = [
        format!(
            "name = \"greeter\"\nroot = {root:?}\n[environment]\nLC_ALL = \"C.UTF-8\"\nPORT = \"{}\"",
            app.port()
        ),
        "GREET = \"bench\"\n[health]\ninterval = \"300ms\"\n[[health.check]]\nname = \"answers\"".to_owned(),
        format!("http = \"http://{app}/\"\n[upgrade]\nbake = \"2s\"\nmethod = \"hot\""),
    ];
    fs::write(&spec, lines.join("\n"))?;
    ctl.run(&["app", "apply", path_str(&spec)?]).await?;
    roll(&cluster, "greeter", "0.1.0").await?;
    let over = Arc::new(AtomicBool::new(false));
    let mut clients = JoinSet::new();
    for _ in 0..3 {
        clients.spawn(ask(app, Arc::clone(&over)));
    }
    for version in ["0.2.0", "0.1.0", "0.2.0", "0.1.0"] {
        roll(&cluster, "greeter", version).await?;
    }
    over.store(true, Ordering::Relaxed);
    let (asked, failed) =
        clients.join_all().await.into_iter().fold((0, 0), |sum, one| (sum.0 + one.0, sum.1 + one.1));
    report.push(Figure::exactly(MIX_FAILED, failed, 0));
    report.note(format!(
        "{MIX_FAILED}: of {asked} requests, while a release built by mix went up and down twice, hot"
    ));
    Ok(())
}

/// Returns how many requests were sent, and how many failed.
async fn ask(app: SocketAddr, over: Arc<AtomicBool>) -> (u64, u64) {
    let (mut asked, mut failed) = (0, 0);
    while !over.load(Ordering::Relaxed) {
        asked += 1;
        failed += u64::from(!http::get(app, "/").await.is_ok_and(|answer| answer.status == 200));
        tokio::time::sleep(PACE).await;
    }
    (asked, failed)
}
