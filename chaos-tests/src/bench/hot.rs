//! Hot upgrades of the sample app in real VMs: how long it is silent, how soon the agent reports a killed VM, and how
//! long the driver needs without a cluster.

use super::benchmarks::Benchmarks;
use super::fake::path_str;
use super::logs::{self, DaemonLogs};
use super::timings::{Timings, ms_between};
use crate::artifacts::Samples;
use crate::cluster::{APP, LocalCluster, SpecConfig, free_port};
use crate::load::LoadClient;
use crate::report::{Figure, RunReport};
use crate::{wait, witness};
use anyhow::{Context as _, ensure};
use relupd_core::driver::{Method, Transition};
use relupd_core::ids::{Digest, ReleaseVersion};
use relupd_host::driver::backend::{Installer as _, Process as _, StagedRelease};
use relupd_host::service::child::ChildService;
use relupd_otp::driver::ErlangDriver;
use relupd_otp::settings::{ErlangSettings, Timeouts};
use relupd_sys::clock::{monotonic, wall};
use rustix::process::Signal;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::Ipv4Addr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::process::Command;

pub(super) const OUTAGE: &str = "hot_upgrade_outage_ms";
pub(super) const VM_DEATH: &str = "vm_death_to_verdict_p99_ms";
const OUTAGE_TARGET: f64 = 100.0;
const VM_DEATH_TARGET: f64 = 100.0;

/// Up and down in turn, on three nodes each.
const UPGRADES: usize = 4;

const DEATHS: usize = 20;

/// The node whose VM is killed: the first of the plan.
const VICTIM: usize = 0;

pub(super) const OLD: &str = "0.1.0";
pub(super) const NEW: &str = "0.2.0";

/// A VM takes seconds to start on a busy machine.
const PATIENCE: Duration = Duration::from_secs(60);

pub(super) async fn measure_cluster(bench: &Benchmarks, report: &mut RunReport) -> anyhow::Result<()> {
    let releases = Samples::shared().await?;
    let mut cluster = LocalCluster::prepare(&bench.directory.join("real"), bench.binaries.clone(), 3)?;
    cluster.configure(logs::SETTINGS)?;
    cluster.form().await?;
    let ctl = cluster.ctl(0);
    for version in [OLD, NEW] {
        ctl.run(&["release", "push", path_str(&releases.archive(version))?]).await?;
    }
    apply(&cluster, Duration::from_millis(500)).await?;
    roll(&cluster, OLD).await?;
    wait_until_healthy_on(&cluster, OLD).await?;
    if bench.wants(&[OUTAGE]) {
        measure_outage(&cluster, report).await?;
    }
    if bench.wants(&[VM_DEATH]) {
        measure_vm_deaths(&cluster, report).await?;
    }
    Ok(())
}

async fn measure_outage(cluster: &LocalCluster, report: &mut RunReport) -> anyhow::Result<()> {
    let mut gaps = Timings::default();
    let (mut requests, mut failures) = (0, 0);
    for number in 0..UPGRADES {
        let version = if number.is_multiple_of(2) { NEW } else { OLD };
        let load =
            LoadClient::start(&cluster.apps(), &cluster.directory().join(format!("load-{number}.log")))?;
        roll(cluster, version).await?;
        let record = load.stop().await?;
        gaps.push(record.longest_gap().as_secs_f64() * 1000.0);
        requests += record.requests();
        failures += record.failures().len();
        wait_until_healthy_on(cluster, version).await?;
    }
    report.push(Figure::cost(OUTAGE, gaps.percentile(100), "ms").with_target(OUTAGE_TARGET));
    report.note(format!(
        "{OUTAGE}: the longest time without an answer from one node, in {UPGRADES} hot rollouts \
         over three nodes (up and down), with {requests} requests, of which {failures} failed; \
         longest gap of each rollout: {}",
        gaps.describe()
    ));
    Ok(())
}

async fn measure_vm_deaths(cluster: &LocalCluster, report: &mut RunReport) -> anyhow::Result<()> {
    // Long enough that the VM dies while it bakes.
    apply(cluster, Duration::from_secs(60)).await?;
    let mut logs = DaemonLogs::of(cluster);
    let mut samples = Timings::default();
    for _ in 0..DEATHS {
        samples.push(time_vm_death(cluster, &mut logs).await?);
        wait_until_healthy_on(cluster, OLD).await?;
        lift_quarantines(cluster).await?;
    }
    report.push(Figure::cost(VM_DEATH, samples.percentile(99), "ms").with_target(VM_DEATH_TARGET));
    report.note(format!(
        "{VM_DEATH}: from right before kill -9 of the VM until the agent decides that it has failed; {}",
        samples.describe()
    ));
    Ok(())
}

async fn time_vm_death(cluster: &LocalCluster, logs: &mut DaemonLogs) -> anyhow::Result<f64> {
    let ctl = cluster.ctl(1);
    let plan = ctl.plan(APP, NEW).await?;
    logs.clear()?;
    let id = ctl.start(&plan).await?;
    let bakes = logs.wait_for("the node bakes", |entry| {
        entry.node == VICTIM && entry.has_message("attempt") && entry.field("action").contains("Baking")
    });
    bakes.await?;
    let vm = witness::app_processes(cluster.members()[VICTIM].state_dir());
    let vm = *vm.first().context("the app does not run as a child process")?;
    let killed_at = wall();
    vm.signal(Signal::KILL, false);
    let verdict = logs.wait_for("a verdict", |entry| {
        entry.node == VICTIM && entry.has_message("the rollout failed on this node")
    });
    let ms = ms_between(killed_at, verdict.await?.at);
    let end = ctl.watch_to_end(&id).await?;
    ensure!(end.summary.phase == "reverted", "rollout {id} is {}: {}", end.summary.phase, end.summary.reason);
    Ok(ms)
}

pub(super) async fn apply(cluster: &LocalCluster, bake: Duration) -> anyhow::Result<()> {
    let spec = SpecConfig { bake, ..SpecConfig::default() };
    cluster.ctl(0).run(&["app", "apply", path_str(&cluster.write_spec(&spec)?)?]).await?;
    Ok(())
}

async fn roll(cluster: &LocalCluster, version: &str) -> anyhow::Result<()> {
    let end = cluster.ctl(0).roll(APP, version).await?;
    ensure!(end.summary.phase == "completed", "{}: {}", end.summary.phase, end.summary.reason);
    Ok(())
}

pub(super) async fn wait_until_healthy_on(cluster: &LocalCluster, version: &str) -> anyhow::Result<()> {
    wait::until(&format!("every node is healthy on {version}"), PATIENCE, async || {
        let status = cluster.ctl(0).status().await?;
        for member in cluster.members() {
            let instance = status.instance(member.name(), APP)?;
            if instance.health != "healthy" || instance.running != version {
                return Ok(None);
            }
        }
        Ok(Some(()))
    })
    .await
}

pub(super) async fn lift_quarantines(cluster: &LocalCluster) -> anyhow::Result<()> {
    let ctl = cluster.ctl(0);
    for quarantine in ctl.status().await?.quarantines {
        let digest = quarantine["digest"].as_str().context("the quarantine has no digest")?;
        ctl.run(&["quarantine", "lift", digest]).await?;
    }
    Ok(())
}

pub(super) const UPGRADE: &str = "hot_upgrade_driver_ms_p50";
pub(super) const DOWNGRADE: &str = "hot_downgrade_driver_ms_p50";
const DRIVER_TARGET: f64 = 500.0;
const HOSTS: usize = 15;

pub(super) async fn measure_driver(bench: &Benchmarks, report: &mut RunReport) -> anyhow::Result<()> {
    let releases = Samples::shared().await?;
    let (mut upgrades, mut downgrades) = (Timings::default(), Timings::default());
    let mut preflights = Timings::default();
    for number in 0..HOSTS {
        let directory = bench.directory.join("driver").join(number.to_string());
        let host = time_host(bench, &releases, &directory).await?;
        upgrades.push(host.upgrade);
        downgrades.push(host.downgrade);
        preflights.push(host.preflight);
    }
    report.push(Figure::cost(UPGRADE, upgrades.percentile(50), "ms").with_target(DRIVER_TARGET));
    report.push(Figure::cost(DOWNGRADE, downgrades.percentile(50), "ms").with_target(DRIVER_TARGET));
    report.note(format!(
        "{UPGRADE}: unpack the release into the staging directory, place and register it, install \
         it by relup, and verify it, on a host that has never had it; {}. Without preflight, which \
         runs on every node before any is changed, and is mostly the smoke boot of the runtime \
         system; {}",
        upgrades.describe(),
        preflights.describe()
    ));
    report.note(format!(
        "{DOWNGRADE}: on the same host, with the new release permanent: install the old release, \
         which is still there, by the same relup, and verify it; {}",
        downgrades.describe()
    ));
    Ok(())
}

/// In milliseconds.
struct HostTimings {
    upgrade: f64,
    downgrade: f64,
    preflight: f64,
}

async fn time_host(bench: &Benchmarks, releases: &Samples, directory: &Path) -> anyhow::Result<HostTimings> {
    let driver = open_driver(bench, directory)?;
    driver.store.place(&stage_release(releases, directory, OLD).await?).await?;
    let old = transition(None, OLD, Method::First)?;
    driver.install(&old).await?;
    driver.verify(&old).await?;
    driver.commit(&old).await?;

    let up = transition(Some(OLD), NEW, Method::Hot)?;
    let began = monotonic();
    driver.store.place(&stage_release(releases, directory, NEW).await?).await?;
    let placed = monotonic();
    driver.checks.preflight(&up).await?;
    let checked = monotonic();
    driver.install(&up).await?;
    driver.verify(&up).await?;
    let verified = monotonic();
    let preflight = checked.since(placed);
    driver.commit(&up).await?;

    let down = transition(Some(NEW), OLD, Method::Hot)?;
    let turned = monotonic();
    ensure!(
        driver.store.is_placed(&down.to.version, &Digest::of(OLD.as_bytes())).await?,
        "{OLD} is no longer on the host"
    );
    driver.install(&down).await?;
    driver.verify(&down).await?;
    let back = monotonic();
    driver.stop().await?;
    Ok(HostTimings {
        upgrade: ms(verified.since(began) - preflight),
        downgrade: ms(back.since(turned)),
        preflight: ms(preflight),
    })
}

fn ms(time: Duration) -> f64 {
    time.as_secs_f64() * 1000.0
}

fn open_driver(bench: &Benchmarks, directory: &Path) -> anyhow::Result<ErlangDriver> {
    let (state, run) = (directory.join("state"), directory.join("run"));
    for needed in [&state, &run] {
        fs::create_dir_all(needed)?;
    }
    let port = free_port(&[Ipv4Addr::LOCALHOST])?;
    let settings = ErlangSettings {
        app: "shop".parse()?,
        release: "shop".parse()?,
        root: directory.join("root"),
        run_directory: run,
        relupd: bench.binaries.relupd.clone(),
        environment: BTreeMap::from([("PORT".to_owned(), port.to_string())]),
        user: None,
        stop_grace: Duration::from_secs(5),
        timeouts: Timeouts::default(),
        home: directory.join("root"),
        writable: BTreeSet::new(),
        required_hardening: BTreeSet::new(),
        may_leave_children: false,
        hot: Default::default(),
        comparisons: None,
        proxy: None,
        variables: None,
        hooks: None,
    };
    Ok(ErlangDriver::open(settings, Arc::new(ChildService::open(&state)?))?)
}

/// Unpacks a release as the store does.
async fn stage_release(releases: &Samples, directory: &Path, version: &str) -> anyhow::Result<StagedRelease> {
    let tree = directory.join("staged").join(version);
    fs::create_dir_all(&tree)?;
    let archive = releases.archive(version);
    let unpacked = Command::new("tar").arg("xzf").arg(&archive).arg("-C").arg(&tree).status().await;
    ensure!(unpacked.context("cannot run tar")?.success(), "cannot unpack {}", archive.display());
    Ok(StagedRelease {
        version: version.parse()?,
        manifest: Digest::of(version.as_bytes()),
        tree,
        whole: true,
    })
}

fn transition(from: Option<&str>, to: &str, method: Method) -> anyhow::Result<Transition> {
    let from = from.map(str::parse::<ReleaseVersion>).transpose()?;
    Ok(Transition {
        from: from.map(ReleaseVersion::into),
        to: to.parse::<ReleaseVersion>()?.into(),
        method,
        operation: format!("bench-{method}-{to}"),
        hot: Default::default(),
    })
}
