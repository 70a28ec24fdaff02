//! Executes actions: the driver does the work on this host, and the context proposes commands to the cluster.

use super::context::AgentContext;
use crate::preflight::overlap::expect_safe_overlap;
use crate::telemetry::Metrics;
use relupd_core::agent::action::{Action, Attempt, Effect};
use relupd_core::agent::ledger::Trial;
use relupd_core::agent::outcome::{Ended, PlaceError};
use relupd_core::driver::{Drained, DriverError, Revision, RollbackStrategy, Transition};
use relupd_core::ids::{AppName, NodeId, ReleaseVersion};
use relupd_core::spec::HotOptions;
use relupd_core::state::app::incident::{BeforeStopFailure, ForcedStop};
use relupd_core::state::command::{Command, Report};
use relupd_core::state::node::NodeRecord;
use relupd_core::state::release::ReleaseId;
use relupd_core::state::rollout::Stage;
use relupd_core::{Message, chain, words};
use relupd_host::driver::Driver;
use relupd_host::driver::backend::StagedRelease;
use relupd_host::driver::hooks::HookTrigger;
use relupd_release::verify::Difference;
use relupd_sys::fail_point;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::task::JoinHandle;

#[derive(Clone)]
pub(super) struct ActionExecutor {
    pub(super) context: Arc<dyn AgentContext>,
    pub(super) driver: Arc<Driver>,
    pub(super) node: NodeId,
    pub(super) app: AppName,
    pub(super) damage_checks: DamageChecks,
}

impl ActionExecutor {
    /// Executes an action that may be cancelled at any time.
    pub(super) async fn attempt(&self, attempt: &Attempt) -> Ended {
        fail_point::step("begin", attempt.name()).await;
        let ended = match attempt {
            Attempt::Observe => Ended::Observed(self.driver.observe().await),
            Attempt::Place { release } => Ended::Placed(self.place(release).await),
            Attempt::Preflight { transition } => Ended::Checked(self.preflight(transition).await),
            Attempt::Verify { transition, .. } => Ended::Proved(self.driver.verify(transition).await),
            Attempt::Drain { transition, purge } => {
                Ended::Drained(self.driver.steps().await.installer.drain(transition, *purge).await)
            }
            Attempt::DrainOld => Ended::Done(self.driver.drain_old().await),
            Attempt::Report { generation, report } => {
                let report = self.blaming_full_disk(report);
                self.propose(Command::Report {
                    node: self.node,
                    app: self.app.clone(),
                    generation: *generation,
                    report,
                })
                .await
            }
            Attempt::ReportOrphan { rollout, outcome } => {
                let (node, app, outcome) = (self.node, self.app.clone(), outcome.clone());
                self.propose(Command::ReportOrphan { node, app, rollout: *rollout, outcome }).await
            }
            Attempt::Announce { observation, healthy, noted, differs } => {
                let (node, app, healthy) = (self.node, self.app.clone(), *healthy);
                let (observation, noted, differs) = (observation.clone(), noted.clone(), differs.clone());
                self.propose(Command::Observe { node, app, observation, healthy, noted, differs }).await
            }
            Attempt::ReportGone => {
                self.propose(Command::ReportGone { node: self.node, app: self.app.clone() }).await
            }
        };
        fail_point::step("end", attempt.name()).await;
        ended
    }

    /// Blames a failure on the host if its disk is full. Then any release may crash or fail its health checks without saying
    /// why.
    fn blaming_full_disk(&self, report: &Report) -> Report {
        if let Report::Failed { failure } = report
            && failure.may_be_caused_by_release()
            && let Some(path) = self.context.full_disk(&self.app)
        {
            let words = format!("the disk of {} is full; {}", path.display(), words::failure(failure));
            return Report::Failed { failure: failure.caused_by_host(words) };
        }
        report.clone()
    }

    /// Executes an action that changes what is installed or running.
    pub(super) async fn act(&self, effect: &Effect) -> Ended {
        fail_point::step("begin", effect.name()).await;
        let done = self.apply_keeping_listeners(effect).await;
        // Report this before the next observation, so that a drain that sees the app stopped also sees the failure.
        let mut incidents = Vec::from_iter(
            self.driver.take_hook_failure().map(|reason| BeforeStopFailure(&reason).incident()),
        );
        for what in self.context.take_forced_stops(&self.app) {
            tracing::warn!(app = %self.app, what, "the app was forced to stop");
            incidents.push(ForcedStop(&what).incident());
        }
        for incident in incidents {
            // Without a quorum, it appears only in the daemon's log.
            let _reported = self
                .context
                .propose(Command::ReportIncident { node: self.node, app: self.app.clone(), incident })
                .await;
        }
        fail_point::step("end", effect.name()).await;
        Ended::Done(done)
    }

    pub(super) async fn apply(&self, effect: &Effect) -> Result<(), DriverError> {
        let driver = &self.driver;
        match effect {
            Effect::Install { transition, trial } => self.install(transition, trial).await,
            Effect::Commit { transition } => driver.steps().await.commit(transition).await,
            Effect::RollBack { transition, strategy, unhealthy, .. } => {
                if *strategy == RollbackStrategy::Overlap {
                    self.expect_safe_overlap(&transition.to).await?;
                }
                let steps = driver.steps_for(HookTrigger::Rollback).await;
                if *unhealthy {
                    // The right version is already running, so the rollback would do nothing without a stop.
                    steps.stop().await?;
                }
                steps.roll_back(transition, *strategy).await
            }
            Effect::Repair { decided, overlaps, .. } => self.repair(decided.as_ref(), *overlaps).await,
            Effect::Replace { running, overlaps, .. } => {
                if *overlaps && self.may_overlap(running).await {
                    return driver.steps_for(HookTrigger::Repair).await.repair_by_overlap(running).await;
                }
                driver.steps_for(HookTrigger::Repair).await.stop().await
            }
            Effect::HandOver { .. } => driver.steps().await.overlap()?.hand_over().await,
            Effect::SwapSlots => driver.steps_for(HookTrigger::Rollback).await.swap_slots().await,
            Effect::EndOld => self.end_old().await,
            Effect::Start => self.start().await,
            Effect::Stop => self.stop().await,
            Effect::Retire { root } => driver.steps_for(HookTrigger::Stop).await.retire(*root).await,
        }
    }

    /// Installs the release, and concurrently reports the `Installing` stage. The installation does not wait for the
    /// report; if it finishes first, only its result is reported.
    async fn install(&self, transition: &Transition, trial: &Trial) -> Result<(), DriverError> {
        let (node, app) = (self.node, self.app.clone());
        let report = Report::Stage { stage: Stage::Installing };
        let reporting =
            self.context.propose(Command::Report { node, app, generation: trial.generation, report });
        let rollout_began =
            self.context.state().borrow().rollout(trial.rollout).ok().map(|rollout| rollout.started_at);
        let transition =
            &Transition { hot: HotOptions { rollout_began, ..transition.hot }, ..transition.clone() };
        let installing = async {
            self.check_after_tasks(transition).await?;
            self.driver.steps_for(HookTrigger::Restart).await.install_trial(transition, trial).await
        };
        tokio::pin!(reporting, installing);
        tokio::select! {
            biased;
            ended = &mut installing => ended,
            _ = &mut reporting => installing.await,
        }
    }

    /// Starts the app. If that fails because files of the decided version are missing, places them again and retries
    /// once.
    async fn start(&self) -> Result<(), DriverError> {
        self.place_if_unpacked_by_hand().await;
        let start = async || {
            let steps = self.driver.steps_for(HookTrigger::Start).await;
            // A task may have taken the app's data while this waited for the driver.
            let state = self.context.state().borrow().clone();
            match state.apps.get(&self.app).is_some_and(|app| app.is_stopped_for_task(None, self.node)) {
                true => Ok(()),
                false => steps.start().await,
            }
        };
        let Err(failed) = start().await else { return Ok(()) };
        let Some(release) = self.settled() else { return Err(failed) };
        let placed = self.driver.store().await.is_placed(&release.version, &release.manifest).await;
        if placed.unwrap_or(true) || self.place_again(&release).await.is_err() {
            return Err(failed);
        }
        start().await
    }

    /// Places the release if the app stopped before its adoption. Only then is it started by its script, which names the VM.
    async fn place_if_unpacked_by_hand(&self) {
        if self.settled().is_some() {
            return;
        }
        let Ok(seen) = self.driver.observe().await else { return };
        let Some(release) = seen.permanent_version().and_then(|version| self.in_catalog(version)) else {
            return;
        };
        if self
            .driver
            .files
            .placed_releases()
            .await
            .is_ok_and(|placed| !placed.contains_key(&release.version))
            && let Err(error) = self.place(&release).await
        {
            tracing::warn!(app = %self.app, %release, error = chain(&error), "cannot place the release before its first start");
        }
    }

    /// Repairs the app. That may stop a VM that is still serving, so it requires a version that can boot.
    async fn repair(&self, decided: Option<&Revision>, overlaps: bool) -> Result<(), DriverError> {
        if let Some(release) = decided.and_then(|decided| self.in_catalog(&decided.version)) {
            self.restore_if_deleted(&release).await.map_err(|error| {
                DriverError::refused(
                    "repair",
                    Message::of(&error).context(format!("{release} was deleted and cannot be restored")),
                    "fix the cause; if no node has the release, push the same build again",
                )
            })?;
        }
        if overlaps
            && let Some(decided) = decided
            && self.may_overlap(decided).await
        {
            return self.driver.steps_for(HookTrigger::Repair).await.repair_by_overlap(decided).await;
        }
        self.driver.steps_for(HookTrigger::Repair).await.repair(decided).await
    }

    async fn may_overlap(&self, running: &Revision) -> bool {
        let checked = self.expect_safe_overlap(running).await;
        if let Err(error) = &checked {
            tracing::info!(app = %self.app, error = chain(error), "the repair holds requests");
        }
        checked.is_ok()
    }

    async fn expect_safe_overlap(&self, running: &Revision) -> Result<(), DriverError> {
        let state = self.context.state().borrow().clone();
        let Some(app) = state.apps.get(&self.app) else { return Ok(()) };
        expect_safe_overlap(&self.driver, app, running).await
    }

    /// Places the release again if it was deleted.
    pub(super) async fn restore_if_deleted(&self, release: &ReleaseId) -> Result<(), PlaceError> {
        let is_deleted = self.driver.files.is_deleted(&release.version).await.unwrap_or(false);
        if is_deleted { self.place_again(release).await } else { Ok(()) }
    }

    async fn place_again(&self, release: &ReleaseId) -> Result<(), PlaceError> {
        self.place(release).await?;
        tracing::warn!(app = %self.app, %release, "restored missing release files");
        Ok(())
    }

    async fn stop(&self) -> Result<(), DriverError> {
        let is_drained = self.context.state().borrow().present(self.node).is_ok_and(NodeRecord::stops_apps);
        let steps =
            self.driver.steps_for(if is_drained { HookTrigger::Drain } else { HookTrigger::Stop }).await;
        steps.stop().await?;
        steps.process.mark_stopped(true).await
    }

    /// The release that the cluster last made permanent on this node.
    fn settled(&self) -> Option<ReleaseId> {
        let state = self.context.state().borrow().clone();
        let instance = state.apps.get(&self.app)?.instances.get(&self.node)?;
        Some(instance.settled.as_ref()?.release())
    }

    pub(super) fn in_catalog(&self, version: &ReleaseVersion) -> Option<ReleaseId> {
        let state = self.context.state().borrow().clone();
        let app = state.apps.get(&self.app)?;
        state.release(&app.spec.release, version).ok().map(|record| record.id.clone())
    }

    async fn place(&self, release: &ReleaseId) -> Result<(), PlaceError> {
        // Every preparation starts here, so the results of earlier damage checks are stale.
        self.damage_checks.lock().await.clear();
        let placed = self.driver.store().await.is_placed(&release.version, &release.manifest).await;
        if placed.map_err(PlaceError::Driver)? {
            return Ok(());
        }
        let staged = self.stage(release).await?;
        let placed = self.driver.store().await.place(&staged).await;
        remove_staged(&staged).await;
        placed.map_err(PlaceError::Driver)
    }

    /// Restores the missing files of a placed release, then removes the staged copy.
    pub(super) async fn restore(&self, release: &ReleaseId) -> Result<(), PlaceError> {
        let staged = self.stage(release).await?;
        let restored = self.driver.store().await.mend(&staged).await;
        remove_staged(&staged).await;
        restored.map_err(PlaceError::Driver)
    }

    pub(super) async fn stage(&self, release: &ReleaseId) -> Result<StagedRelease, PlaceError> {
        let parent = self.driver.files.staging_directory().await.map_err(PlaceError::Driver)?;
        self.context.fetch(release, parent).await.map_err(PlaceError::Fetch)
    }

    async fn propose(&self, command: Command) -> Ended {
        Ended::Answered(self.context.propose(command).await)
    }
}

/// Removes what the driver has left of a staged tree. If that fails, the next daemon start cleans it up.
pub(super) async fn remove_staged(staged: &StagedRelease) {
    let _left = tokio::fs::remove_dir_all(&staged.tree).await;
}

/// Records an action and its result in the metrics, under the driver's name for it.
pub(super) fn count(metrics: &Metrics, app: &AppName, action: &Action, ended: &Ended, took: Duration) {
    let ok = match ended {
        Ended::Observed(seen) => seen.is_ok(),
        Ended::Placed(placed) => placed.is_ok(),
        Ended::Checked(checks) => checks.is_ok(),
        Ended::Drained(drained) => matches!(drained, Ok(Drained::Clear(_))),
        Ended::Proved(proved) => proved.is_ok(),
        Ended::Done(done) => done.is_ok(),
        Ended::Answered(answer) => {
            if let Action::Attempt(Attempt::Report { report, .. }) = action
                && let (Ok(Ok(_)), Some(healthy)) = (answer, verdict(report))
            {
                metrics.verdict_reported(app, healthy);
            }
            return;
        }
    };
    metrics.driver_step_ended(app, action.name(), ok, took);
}

fn verdict(report: &Report) -> Option<bool> {
    match report {
        Report::Healthy { .. } => Some(true),
        Report::Failed { .. } => Some(false),
        _ => None,
    }
}

/// Damage checks in progress.
pub(super) type DamageChecks = Arc<Mutex<BTreeMap<ReleaseId, JoinHandle<DamageResult>>>>;

pub(crate) type DamageResult = Result<Vec<Difference>, DriverError>;

#[cfg(test)]
mod tests {
    use super::*;
    use relupd_core::driver::DriverError;
    use relupd_core::ids::BootNonce;
    use relupd_core::state::app::Order;
    use relupd_core::state::command::Applied;
    use relupd_core::state::rejection::{Rejection, Superseded};

    #[test]
    fn a_verdict_is_counted_once_the_cluster_accepts_it() {
        let (app, metrics) = ("shop".parse().expect("a name"), Metrics::new());
        let report = Report::Healthy { boot_nonce: BootNonce("1".to_owned()) };
        let action = Attempt::Report { generation: relupd_core::ids::Generation(3), report }.into();
        let refused = Rejection::Superseded(Superseded::Report { order: Order::Upgrade });
        count(&metrics, &app, &action, &Ended::Answered(Ok(Err(refused))), Duration::ZERO);
        assert!(!metrics.encode().contains("relupd_verdicts_total{"), "refused");
        count(&metrics, &app, &action, &Ended::Answered(Ok(Ok(Applied::Done))), Duration::ZERO);
        assert!(metrics.encode().contains("relupd_verdicts_total{app=\"shop\",verdict=\"healthy\"} 1"));
    }

    #[test]
    fn a_failed_step_is_counted_as_an_error() {
        let (app, metrics) = ("shop".parse().expect("a name"), Metrics::new());
        let failed = Err(DriverError::VmGone { what: "stop" });
        count(&metrics, &app, &Effect::Stop.into(), &Ended::Done(failed), Duration::from_millis(2));
        let line = "relupd_driver_step_seconds_count{app=\"shop\",step=\"stop\",outcome=\"error\"} 1";
        assert!(metrics.encode().contains(line), "{}", metrics.encode());
    }
}
