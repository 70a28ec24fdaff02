//! Plays a cell: waits for its point, injects the fault, and judges how the node ends.

use super::{FaultResult, PEACE, SETTLE, TestNode, end};
use crate::cluster::APP;
use crate::crash::cell::{CellRevision, CellTransition, CellVerdict, CrashCell, CrashFault, DERIVED};
use crate::crash::evidence::{Expected, mismatches, mistakes_of_programs};
use crate::ctl::{CommandOutput, Ctl, RolloutJson};
use crate::wait;
use crate::witness::ProcessId;
use anyhow::{bail, ensure};
use relupd_sys::clock::monotonic;
use rustix::process::Signal;
use std::time::Duration;

/// Until the point is reached, or the rollout has ended without it.
pub(super) const REACH: Duration = Duration::from_secs(60);

/// Every timeout on the way may have to expire.
const HANG: Duration = Duration::from_secs(600);

/// Until SIGSTOP has taken effect.
const STOP: Duration = Duration::from_secs(60);

/// The disk fails at most this long.
const DISK_FAILURE: Duration = Duration::from_millis(1500);

/// The number of polls of the fail point between two queries to the cluster.
const ASK_EVERY: u32 = 100;

impl TestNode {
    /// Returns whether the point is reached before the rollout ends.
    pub(super) async fn reach(&self, id: &str) -> anyhow::Result<bool> {
        let (ctl, mut polls) = (self.ctl(), 0_u32);
        wait::closely("the point is reached", REACH, async || {
            if self.points.is_hit() {
                return Ok(Some(true));
            }
            polls += 1;
            if !polls.is_multiple_of(ASK_EVERY) {
                return Ok(None);
            }
            let ended = is_over(&ctl.rollout(id).await?);
            Ok((ended && !self.points.is_hit()).then_some(false))
        })
        .await
    }

    /// Injects the fault, and returns when it is over.
    pub(super) async fn break_it(
        &mut self,
        fault: CrashFault,
        id: Option<&str>,
    ) -> anyhow::Result<FaultResult> {
        let vms: Vec<ProcessId> = self.vms();
        if vms.is_empty() && fault.needs_vm() {
            self.points.disarm()?;
            return Ok(FaultResult::NothingToBreak("no VM is running"));
        }
        match fault {
            CrashFault::KillDaemon => self.cluster.kill_daemon(0)?,
            CrashFault::KillVm => end(&vms).await?,
            CrashFault::KillElder | CrashFault::KillYounger => {
                let [elder, younger] = self.instances()[..] else {
                    self.points.disarm()?;
                    return Ok(FaultResult::NothingToBreak("the app has fewer than two VMs"));
                };
                end(&[if fault == CrashFault::KillElder { elder } else { younger }]).await?;
            }
            CrashFault::KillBoth => {
                self.cluster.kill_daemon(0)?;
                end(&vms).await?;
            }
            CrashFault::PowerCut => self.cut_power(&vms).await?,
            CrashFault::DiskFull | CrashFault::NoPermission | CrashFault::ReadOnly => {
                self.let_disk_fail(id).await?
            }
            CrashFault::FullFileSystem => {
                self.disk.fill()?;
                self.points.disarm()?;
                self.let_disk_fail(id).await?;
                self.disk.empty()?;
            }
            CrashFault::ReadOnlyRoot => {
                let root = self.roots();
                self.disk.protect(&root)?;
                self.points.disarm()?;
                self.let_disk_fail(id).await?;
                self.disk.unprotect(&root)?;
            }
            CrashFault::LostReply => {}
            CrashFault::Hang => self.hang(&vms, id).await?,
        }
        self.points.disarm()?;
        self.cluster.ensure_daemon(0)?;
        Ok(FaultResult::Ended)
    }

    /// Stops the VM until the rollout has ended or the VM was killed.
    async fn hang(&mut self, vms: &[ProcessId], id: Option<&str>) -> anyhow::Result<()> {
        vms.iter().for_each(|vm| vm.signal(Signal::STOP, false));
        self.points.disarm()?;
        if id.is_none() {
            self.let_disk_fail(None).await?;
        }
        let ctl = self.ctl();
        wait::until("the rollout ends, or the VM is killed", HANG, async || {
            let killed = vms.iter().all(|vm| !vm.is_alive());
            Ok((killed || id.is_none() || has_ended(&ctl, id).await?).then_some(()))
        })
        .await?;
        vms.iter().for_each(|vm| vm.signal(Signal::CONT, false));
        Ok(())
    }

    async fn cut_power(&mut self, vms: &[ProcessId]) -> anyhow::Result<()> {
        let daemon = self.cluster.members()[0].pid().and_then(ProcessId::of);
        let all: Vec<ProcessId> = vms.iter().copied().chain(daemon).collect();
        all.iter().for_each(|process| process.signal(Signal::STOP, false));
        let stopped = async || Ok(all.iter().all(|process| process.is_stopped()).then_some(()));
        wait::closely("no process uses the disk", STOP, stopped).await?;
        self.disk.capture()?;
        self.end_everything().await?;
        self.disk.lose_power()?;
        self.boot_host()
    }

    /// Lets the disk fail until the rollout has ended, or for [`DISK_FAILURE`].
    async fn let_disk_fail(&mut self, id: Option<&str>) -> anyhow::Result<()> {
        let (ctl, began) = (self.ctl(), monotonic());
        while monotonic().since(began) < DISK_FAILURE {
            // A daemon that cannot write may have exited.
            if let Ok(true) = has_ended(&ctl, id).await {
                break;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        Ok(())
    }
}

/// False if there is no rollout yet.
async fn has_ended(ctl: &Ctl, id: Option<&str>) -> anyhow::Result<bool> {
    match id {
        Some(id) => Ok(is_over(&ctl.rollout(id).await?)),
        None => Ok(false),
    }
}

impl TestNode {
    /// Waits until the rollout has ended and the node matches its result.
    pub(super) async fn settle(
        &mut self,
        transition: &CellTransition,
        id: &str,
        patience: Duration,
    ) -> CellVerdict {
        let (ctl, mut left) = (self.ctl(), wait::Patience::new(patience));
        loop {
            // A service manager would restart the daemon, too.
            let polled = match self.cluster.ensure_daemon(0) {
                Ok(()) => self.poll(transition, &ctl, id).await,
                Err(error) => Err(error),
            };
            let is_over = left.is_over();
            match polled {
                Ok(Some(verdict)) => return verdict,
                Ok(None) => {}
                Err(error) if is_over => {
                    return CellVerdict::Wrong { why: format!("{error:#}") };
                }
                Err(_) => {}
            }
            if is_over {
                return CellVerdict::Wrong { why: format!("rollout {id} does not end within {patience:?}") };
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }

    async fn poll(
        &self,
        transition: &CellTransition,
        ctl: &Ctl,
        id: &str,
    ) -> anyhow::Result<Option<CellVerdict>> {
        let rollout = ctl.rollout(id).await?;
        let on = match rollout.summary.phase.as_str() {
            "completed" => Some(transition.revision_after()),
            "refused" | "reverted" => transition.revision_before(),
            "needs_operator" => return self.needs_operator(ctl, &rollout).await.map(Some),
            "held" => bail!("the rollout is held, although no hold was requested"),
            _ => return Ok(None),
        };
        let wrong = self.mismatches(on, transition.from.filter(|_| transition.method == "hot")).await;
        ensure!(wrong.is_empty(), "{}, but {}", rollout.summary.phase, wrong.join("; "));
        let phase = rollout.summary.phase;
        Ok(Some(CellVerdict::Ok { on, phase }))
    }

    async fn needs_operator(&self, ctl: &Ctl, rollout: &RolloutJson) -> anyhow::Result<CellVerdict> {
        let shown = ctl.try_run(&["rollout", "show", &rollout.summary.id]).await?.stdout;
        let complete = !rollout.summary.reason.is_empty() && shown.contains("relupctl ");
        Ok(if complete {
            CellVerdict::NeedsOperator { shown }
        } else {
            CellVerdict::Wrong { why: format!("needs an operator, but does not name a command: {shown}") }
        })
    }

    /// Everything that does not match this revision, according to all witnesses and to relupd itself.
    pub(super) async fn mismatches(&self, on: Option<CellRevision>, booted: Option<&str>) -> Vec<String> {
        let member = &self.cluster.members()[0];
        let root = self.roots().join(APP);
        let trial = self.run_directory().join(APP).join("trial");
        let code = on.and_then(|revision| self.running_code.get(revision.version));
        let mut wrong = mismatches(&root, &trial, self.app(), Expected { revision: on, code, booted }).await;
        let Some(CellRevision { version, .. }) = on else { return wrong };
        wrong.extend((self.instances().len() > 1).then(|| "the app has two instances".to_owned()));
        if self.is_proxied {
            wrong.extend(
                self.cluster.proxy(0).expect_forwarding(APP).await.err().map(|error| format!("{error:#}")),
            );
        }
        if self.has_programs {
            let task = if version == DERIVED { "0.1.0" } else { version };
            wrong.extend(mistakes_of_programs(&root, task));
        }
        let reported = self.ctl().status().await;
        match reported.and_then(|status| status.instance(member.name(), APP).cloned()) {
            Ok(instance) => {
                let reported = [&instance.permanent, &instance.running, &instance.health];
                if reported != [version, version, "healthy"] {
                    wrong.push(format!("relupd reports {instance:?}"));
                }
            }
            Err(error) => wrong.push(format!("{error:#}")),
        }
        wrong
    }

    /// Kills daemon and VM, and expects both back on the same revision.
    pub(super) async fn survives_a_cold_start(
        &mut self,
        transition: &CellTransition,
        on: Option<CellRevision>,
        phase: String,
    ) -> anyhow::Result<CellVerdict> {
        self.end_everything().await?;
        self.boot_host()?;
        self.cluster.start_daemon(0).await?;
        let what = format!("{} after a cold start", transition.name);
        let settled = wait::until(&what, PEACE, async || {
            let wrong = self.mismatches(on, None).await;
            ensure!(wrong.is_empty(), "{}", wrong.join("; "));
            Ok(Some(()))
        });
        Ok(match settled.await {
            Ok(()) => CellVerdict::Ok { on, phase },
            Err(error) => CellVerdict::Wrong { why: format!("{error:#}") },
        })
    }
}

pub(super) fn is_over(rollout: &RolloutJson) -> bool {
    ["completed", "refused", "reverted", "held", "needs_operator"].contains(&rollout.summary.phase.as_str())
}

impl TestNode {
    pub(super) async fn push(&self, version: &str) -> anyhow::Result<CommandOutput> {
        self.ctl().run(&["release", "push", &self.samples.archive(version).to_string_lossy()]).await
    }

    /// Returns the points passed by a push.
    pub(super) async fn record_push(&self, version: &str) -> anyhow::Result<Vec<String>> {
        self.points.record()?;
        self.push(version).await?;
        let mut trace = self.points.trace()?;
        self.points.disarm()?;
        // The agent checks its app meanwhile.
        trace.retain(|point| point.contains(" store/"));
        Ok(trace)
    }

    /// Breaks a push, pushes again, and rolls the release out. If a partial upload had passed for a whole
    /// one, the second push would send nothing, and the files would differ from the archive.
    pub(super) async fn play_push(&mut self, cell: &CrashCell) -> anyhow::Result<(CellVerdict, Duration)> {
        let transition = &cell.transition;
        self.points.arm(&cell.point, None, cell.passage, cell.fault.action())?;
        let (ctl, archive) = (self.ctl(), self.samples.archive(transition.to));
        let pushing =
            tokio::spawn(async move { ctl.try_run(&["release", "push", &archive.to_string_lossy()]).await });
        let reached = wait::closely("the point is reached", REACH, async || {
            let ended = pushing.is_finished();
            Ok(if self.points.is_hit() { Some(true) } else { ended.then_some(false) })
        });
        if !reached.await? {
            let why = "the push ended first".to_owned();
            return Ok((CellVerdict::NotReached { why }, Duration::ZERO));
        }
        if let FaultResult::NothingToBreak(why) = self.break_it(cell.fault, None).await? {
            return Ok((CellVerdict::NotReached { why: why.to_owned() }, Duration::ZERO));
        }
        let over = monotonic();
        let ended = pushing.await??;
        if ended.code != 0 && ended.stderr.trim().is_empty() {
            let why = format!("the push exits with {} and prints no error", ended.code);
            return Ok((CellVerdict::Wrong { why }, Duration::ZERO));
        }
        wait::until("the repeated push", SETTLE, async || self.push(transition.to).await.map(Some)).await?;
        let recovery = monotonic().since(over);
        Ok((self.roll_undisturbed(transition).await?, recovery))
    }

    pub(super) async fn roll_undisturbed(
        &mut self,
        transition: &CellTransition,
    ) -> anyhow::Result<CellVerdict> {
        let plan = self.plan(transition, PEACE).await?;
        let id = self.ctl().start(&plan).await?;
        let verdict = match self.settle(transition, &id, SETTLE).await {
            CellVerdict::Ok { on, phase } if on != transition.ends_on() => {
                CellVerdict::Wrong { why: format!("the fault is over, but the rollout is {phase}") }
            }
            verdict => verdict,
        };
        self.confirm(transition, verdict).await
    }
}
