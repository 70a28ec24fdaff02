//! The node that is broken again and again, each time from the same snapshot.

mod play;
mod proxied;
mod removal;

use super::cell::{
    CellRevision, CellSettings, CellTransition, CellVerdict, CrashCell, DERIVED, Direction, OVERLAP,
    PUSHED_LATER, ReleaseLayout, RevertedBy, SNAPSHOTS, VERSIONS,
};
use super::disk::NodeDisk;
use super::evidence::{ReleaseArchives, RunningCode};
use super::points::FailPoints;
use crate::artifacts::{Binaries, Samples};
use crate::cluster::{APP, LocalCluster, SpecConfig};
use crate::ctl::{Ctl, PlanJson, RolloutJson};
use crate::proxy;
use crate::wait;
use crate::witness::{self, ProcessId};
use anyhow::{Context as _, bail, ensure};
use relupd_sys::clock::monotonic;
use rustix::process::Signal;
use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// A task that records whether it runs twice at once, and hooks that record whether the node was put back.
const PROGRAMS: &str = r#"
[[task]]
run = ["bin/migrate"]
if_unknown = "again"

[hooks]
before_stop = ["/bin/sh", "-c", "echo out >> hooks && sync hooks"]
after_start = ["/bin/sh", "-c", "echo in >> hooks && sync hooks"]
"#;

/// Until an undisturbed node has settled.
const PEACE: Duration = Duration::from_secs(60);

/// Until a node has settled after a fault.
const SETTLE: Duration = Duration::from_secs(60);

/// The `progress_deadline` of a rollout with a fault, which may have to expire. A busy machine can exceed it, so rollouts
/// that must succeed get [`PEACE`] instead.
const DEADLINE: Duration = Duration::from_secs(15);

enum FaultResult {
    Ended,
    NothingToBreak(&'static str),
}

#[derive(Debug)]
pub(super) struct TestNode {
    // Drop order: the cluster uses the mounted disk until it has ended.
    cluster: LocalCluster,
    disk: NodeDisk,
    points: FailPoints,
    boots: u64,
    /// Ports of the app's two slots, for the transitions that have them.
    slots: [u16; 2],
    /// Releases that share a `lib/` were deployed by 0.1.0, which had no tasks and hooks.
    has_programs: bool,
    /// Whether the app has moved behind the proxy since a snapshot was last restored.
    is_proxied: bool,
    running_code: BTreeMap<&'static str, RunningCode>,
    samples: Samples,
    shipped: ReleaseArchives,
}

impl TestNode {
    /// Pushes every release, and saves a snapshot of the node at each of these versions.
    pub(super) async fn prepare(
        directory: &Path,
        binaries: Binaries,
        layout: ReleaseLayout,
        snapshots: &[Option<&'static str>],
    ) -> anyhow::Result<Self> {
        let samples = Samples::shared().await?;
        fs::create_dir_all(directory)?;
        let directory = directory.canonicalize()?;
        let disk = NodeDisk::make(&directory.join("n1"))?;
        let mut cluster = LocalCluster::prepare(&directory, binaries, 1)?;
        cluster.enable_proxies()?;
        let points = FailPoints::new(&directory.join("points"))?;
        let shipped = ReleaseArchives::read(&samples, VERSIONS.iter().chain([&PUSHED_LATER, &DERIVED]))?;
        fs::write(cluster.unhealthy_file(0), "")?;
        let has_programs = layout == ReleaseLayout::Whole;
        let running_code = BTreeMap::new();
        let slots = [cluster.another_app_port()?, cluster.another_app_port()?];
        let mut node = Self {
            cluster,
            disk,
            points,
            boots: 0,
            slots,
            has_programs,
            is_proxied: false,
            running_code,
            samples,
            shipped,
        };
        let (name, value) = node.points.variable();
        node.cluster.set_environment(&name, &value);
        let shared = match layout {
            ReleaseLayout::Whole => String::new(),
            ReleaseLayout::Mixed => "0.1.0".to_owned(),
            ReleaseLayout::Shared => [&VERSIONS[..], &[PUSHED_LATER]].concat().join(" "),
        };
        node.cluster.set_environment("RELUPD_SHARED_LAYOUT", &shared);
        node.points.reboot(0)?;
        node.form().await?;
        for snapshot in SNAPSHOTS {
            if let Some(version) = snapshot {
                node.apply(&node.spec(CellSettings::Old, PEACE)).await?;
                let rolled = node.ctl().roll(APP, version).await?;
                ensure!(rolled.summary.phase == "completed", "{version}: {}", rolled.summary.reason);
                node.apply(&node.spec(CellSettings::Old, DEADLINE)).await?;
            }
            node.end_everything().await?;
            node.disk.save(snapshot_name(snapshot))?;
            node.restore(snapshot).await?;
            if let Some(version) = snapshot {
                node.running_code.insert(version, RunningCode::take(node.app()).await?);
            }
            if snapshots.iter().all(|wanted| node.has(*wanted)) {
                break;
            }
        }
        Ok(node)
    }

    fn has(&self, snapshot: Option<&str>) -> bool {
        snapshot.is_none_or(|version| self.running_code.contains_key(version))
    }

    async fn form(&mut self) -> anyhow::Result<()> {
        self.cluster.form().await?;
        for version in VERSIONS {
            self.push(version).await?;
        }
        self.apply(&self.spec(CellSettings::Old, DEADLINE)).await
    }

    fn spec(&self, settings: CellSettings, progress_deadline: Duration) -> SpecConfig {
        SpecConfig {
            bake: Duration::from_millis(300),
            interval: Duration::from_millis(100),
            progress_deadline,
            environment: settings.environment(),
            upgrade: if self.has_programs { PROGRAMS } else { "" },
            ..SpecConfig::default()
        }
    }

    async fn apply(&self, spec: &SpecConfig) -> anyhow::Result<()> {
        let spec = self.cluster.write_spec(spec)?;
        self.ctl().run(&["app", "apply", &spec.to_string_lossy()]).await.map(drop)
    }

    pub(super) const fn is_mounted(&self) -> bool {
        self.disk.is_mounted()
    }

    /// Log since a snapshot was last restored.
    pub(super) fn log(&self) -> PathBuf {
        self.cluster.members()[0].log()
    }

    /// Returns the points passed when nothing breaks.
    pub(super) async fn record(&mut self, transition: &CellTransition) -> anyhow::Result<Vec<String>> {
        self.restore(transition.from).await?;
        if transition.direction == Direction::AfterPush {
            return self.record_push(transition.to).await;
        }
        if transition.direction == Direction::AfterRemoval {
            return self.record_removal(transition.to).await;
        }
        if transition.direction == Direction::Reload {
            return self.record_reload(transition).await;
        }
        let plan = self.plan(transition, PEACE).await?;
        self.points.record()?;
        let id = self.start(transition, &plan).await?;
        let verdict = self.settle(transition, &id, PEACE).await;
        let verdict = self.require_abort(transition, &id, verdict).await?;
        let trace = self.points.trace()?;
        self.points.disarm()?;
        match verdict {
            CellVerdict::Ok { on, .. } if on == transition.ends_on() => Ok(trace),
            other => bail!("{} fails without any fault: {other:?}", transition.name),
        }
    }

    /// Returns how the node ended, and how long that took from the end of the fault.
    pub(super) async fn play(&mut self, cell: &CrashCell) -> anyhow::Result<(CellVerdict, Duration)> {
        match self.play_within(cell, DEADLINE).await? {
            // The machine was too busy to get as far as the fault, which says nothing about the node.
            (CellVerdict::NotReached { why }, _) if why.contains("made no progress") => {
                self.points.disarm()?;
                self.play_within(cell, PEACE).await
            }
            played => Ok(played),
        }
    }

    async fn play_within(
        &mut self,
        cell: &CrashCell,
        deadline: Duration,
    ) -> anyhow::Result<(CellVerdict, Duration)> {
        self.restore(cell.transition.from).await?;
        if cell.transition.direction == Direction::AfterPush {
            return self.play_push(cell).await;
        }
        if cell.transition.direction == Direction::AfterRemoval {
            return self.play_removal(cell).await;
        }
        if cell.transition.direction == Direction::Reload {
            return self.play_reload(cell).await;
        }
        // Planning passes points, too, so they are armed afterwards.
        let plan = self.plan(&cell.transition, deadline).await?;
        let since = cell.transition.broken_from();
        self.points.arm(&cell.point, since, cell.passage, cell.fault.action())?;
        let id = self.start(&cell.transition, &plan).await?;
        if !self.reach(&id).await? {
            let summary = self.ctl().rollout(&id).await?.summary;
            let why = format!("the rollout ended first, as {}: {}", summary.phase, summary.reason);
            return Ok((CellVerdict::NotReached { why }, Duration::ZERO));
        }
        if let FaultResult::NothingToBreak(why) = self.break_it(cell.fault, Some(&id)).await? {
            return Ok((CellVerdict::NotReached { why: why.to_owned() }, Duration::ZERO));
        }
        let over = monotonic();
        let verdict = self.settle(&cell.transition, &id, SETTLE + deadline.saturating_sub(DEADLINE)).await;
        let recovery = monotonic().since(over);
        let verdict = self.require_abort(&cell.transition, &id, verdict).await?;
        Ok((self.confirm(&cell.transition, verdict).await?, recovery))
    }

    /// A rollback that something else has started proves nothing about an operator's abort.
    async fn require_abort(
        &self,
        transition: &CellTransition,
        id: &str,
        verdict: CellVerdict,
    ) -> anyhow::Result<CellVerdict> {
        let is_by_operator = matches!(
            transition.direction,
            Direction::Backward(RevertedBy::Operator | RevertedBy::LateOperator)
        );
        if !is_by_operator || !matches!(verdict, CellVerdict::Ok { .. }) {
            return Ok(verdict);
        }
        let reason = self.ctl().rollout(id).await?.summary.reason;
        if reason.contains("aborted by") {
            return Ok(verdict);
        }
        Ok(CellVerdict::NotReached { why: format!("the rollout ended without the abort: {reason}") })
    }

    /// Checks a good end again: every file, and a cold start.
    async fn confirm(
        &mut self,
        transition: &CellTransition,
        verdict: CellVerdict,
    ) -> anyhow::Result<CellVerdict> {
        Ok(match verdict {
            CellVerdict::Ok { on, phase } => match self.damage(on)? {
                None => self.survives_a_cold_start(transition, on, phase).await?,
                Some(why) => CellVerdict::Wrong { why },
            },
            verdict => verdict,
        })
    }

    /// Returns the node to a snapshot.
    async fn restore(&mut self, snapshot: Option<&'static str>) -> anyhow::Result<()> {
        self.end_everything().await?;
        self.disk.restore(snapshot_name(snapshot))?;
        self.is_proxied = false;
        self.boot_host()?;
        fs::File::create(self.log())?;
        self.cluster.start_daemon(0).await?;
        if let Some(version) = snapshot {
            let what = format!("the app runs {version}, and everything matches");
            let revision = CellRevision { version, settings: CellSettings::Old };
            wait::until(&what, PEACE, async || {
                let wrong = self.mismatches(Some(revision), None).await;
                ensure!(wrong.is_empty(), "{}", wrong.join("; "));
                Ok(Some(()))
            })
            .await?;
        }
        Ok(())
    }

    /// Simulates a boot of the host: another boot id and an empty run directory.
    fn boot_host(&mut self) -> anyhow::Result<()> {
        self.boots += 1;
        self.points.disarm()?;
        self.points.reboot(self.boots)?;
        let run = self.run_directory();
        if run.exists() {
            fs::remove_dir_all(&run)?;
        }
        Ok(fs::create_dir_all(&run)?)
    }

    async fn plan(&mut self, transition: &CellTransition, deadline: Duration) -> anyhow::Result<PlanJson> {
        let slots = (transition.method == OVERLAP).then_some(self.slots);
        let proxy = transition.is_proxied.then(|| self.proxy_config(transition, ""));
        if let Some(proxy) = proxy {
            self.move_behind_proxy(proxy).await?;
        } else if slots.is_some() {
            // Only a VM that was started with `[listen]` can be overlapped.
            self.apply(&SpecConfig { slots, ..self.spec(CellSettings::Old, PEACE) }).await?;
            self.ctl().carry_out(&self.ctl().plan_settings(APP).await?).await?;
        }
        let mut spec = SpecConfig { slots, proxy, ..self.spec(transition.settings, deadline) };
        if transition.to == DERIVED {
            // These modules have routes that store values, which would call for a restart.
            spec.upgrade = "after_load = { eval = 'ok', covers = ['shop_routes', 'shop_witness'] }";
            self.push(DERIVED).await?;
            self.ctl().run(&["release", "relup", "--derive", "--from", "0.1.0", "--to", DERIVED]).await?;
        }
        if transition.direction == Direction::Backward(RevertedBy::LateOperator) {
            spec.bake = PEACE;
        }
        self.apply(&spec).await?;
        let plan = if transition.from == Some(transition.to) {
            self.ctl().plan_settings(APP).await?
        } else {
            self.ctl().plan(APP, transition.to).await?
        };
        let method = plan.steps.first().map_or("nothing", |step| &step.method);
        ensure!(method == transition.method, "{} is planned as {method}", transition.name);
        Ok(plan)
    }

    /// Starts the rollout, and aborts it if an operator has to roll it back.
    async fn start(&self, transition: &CellTransition, plan: &PlanJson) -> anyhow::Result<String> {
        let ctl = self.ctl();
        let id = ctl.start(plan).await?;
        if let Direction::Backward(by @ (RevertedBy::Operator | RevertedBy::LateOperator)) =
            transition.direction
        {
            let is_on_trial = |rollout: &RolloutJson| {
                rollout.nodes.iter().all(|node| node.step == "baking")
                    && (by == RevertedBy::Operator || self.instances().len() == 1)
            };
            // On a busy machine the deadline can expire first. `require_abort` then counts the cell as not reached.
            let is_late = |rollout: &RolloutJson| rollout.summary.reason.contains("made no progress");
            let seen = ctl.wait_for_rollout(&id, "a trial", |now| is_on_trial(now) || is_late(now)).await?;
            if !is_late(&seen) {
                ctl.run(&["rollout", "abort", &id, "--revert"]).await?;
            }
        }
        Ok(id)
    }

    async fn end_everything(&mut self) -> anyhow::Result<()> {
        self.points.disarm()?;
        if self.cluster.members()[0].pid().is_some() {
            self.cluster.kill_daemon(0)?;
        }
        proxy::stop(self.cluster.members()[0].state_dir());
        // The daemon may just have started another one.
        loop {
            let vms = self.vms();
            if vms.is_empty() {
                return Ok(());
            }
            end(&vms).await?;
        }
    }

    /// All processes of the app, recorded by the daemon or not.
    fn vms(&self) -> Vec<ProcessId> {
        witness::processes_below(&self.roots())
    }

    /// The app's VMs, the oldest first. Their command lines name relupd's link.
    fn instances(&self) -> Vec<ProcessId> {
        let line =
            |vm: &ProcessId| witness::read_lossy(format!("/proc/{}/cmdline", vm.pid)).unwrap_or_default();
        let mut vms: Vec<ProcessId> =
            self.vms().into_iter().filter(|vm| line(vm).contains("relupd_link")).collect();
        vms.sort_by_key(|vm| vm.start_time);
        vms
    }

    fn roots(&self) -> PathBuf {
        self.cluster.members()[0].state_dir().with_file_name("opt")
    }

    fn run_directory(&self) -> PathBuf {
        self.cluster.members()[0].run_dir().to_owned()
    }

    fn damage(&self, on: Option<CellRevision>) -> anyhow::Result<Option<String>> {
        on.map_or(Ok(None), |revision| self.shipped.damage(&self.roots().join(APP), revision.version))
    }

    fn app(&self) -> SocketAddr {
        self.cluster.apps()[0].1
    }

    fn ctl(&self) -> Ctl {
        self.cluster.ctl(0)
    }
}

fn snapshot_name(snapshot: Option<&str>) -> &str {
    snapshot.unwrap_or("nothing")
}

async fn end(vms: &[ProcessId]) -> anyhow::Result<()> {
    for vm in vms {
        vm.signal(Signal::KILL, false);
    }
    wait::closely("the VM is gone", PEACE, async || Ok(vms.iter().all(|vm| !vm.is_alive()).then_some(())))
        .await
        .context("after SIGKILL")
}
