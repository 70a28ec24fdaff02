//! Rollback strategies, and repair after an interrupted step.

use super::commit::Committer;
use super::hot::HotInstaller;
use crate::error::Result;
use crate::instance::AppInstance;
use crate::observe::classify::{VmState, classify};
use crate::observe::digests::ModuleDigests;
use crate::observe::observer::Observer;
use crate::relup::Relups;
use crate::root::disk::{self, ReleasesFile};
use crate::root::release_root::ReleaseRoot;
use crate::settings::ErlangSettings;
use crate::vm::VmClient;
use relupd_core::chain;
use relupd_core::driver::{Condition, DriverError, Method, Observation, RollbackStrategy, Transition};
use relupd_core::ids::ReleaseVersion;
use relupd_core::spec::HotOptions;
use relupd_core::words::seen;
use relupd_host::driver::backend::ReleaseFiles as _;
use relupd_host::driver::checks::or_nothing;
use relupd_host::files::blocking;
use relupd_sys::clock;
use relupd_sys::failure::LogFailure as _;
use std::sync::Arc;
use std::time::Duration;

pub(crate) struct Restorer {
    pub(crate) settings: Arc<ErlangSettings>,
    pub(crate) vm: VmClient,
    pub(crate) root: Arc<ReleaseRoot>,
    pub(crate) digests: Arc<ModuleDigests>,
    pub(crate) observer: Arc<Observer>,
    pub(crate) relups: Arc<Relups>,
    pub(crate) instance: Arc<AppInstance>,
    pub(crate) hot: Arc<HotInstaller>,
    pub(crate) committer: Arc<Committer>,
}

impl Restorer {
    pub(crate) async fn try_strategy(
        &self,
        transition: &Transition,
        strategy: RollbackStrategy,
    ) -> Result<()> {
        match (strategy, transition.old_version()) {
            (RollbackStrategy::RelupDown, Some(from)) => self.relup_down(transition, from).await,
            (RollbackStrategy::Restart | RollbackStrategy::Overlap, Some(from)) => {
                self.restart_as("rollback by restart", from).await
            }
            (RollbackStrategy::Unplace, None) => self.unplace(&transition.to.version).await,
            (RollbackStrategy::RelupDown | RollbackStrategy::Restart | RollbackStrategy::Overlap, None)
            | (RollbackStrategy::KeepInstance, _)
            | (RollbackStrategy::Unplace, Some(_)) => {
                let (new, old) = (&transition.to.version, or_nothing(transition.old_version()));
                let reason = format!("strategy `{strategy}` cannot roll back from {new} to {old}");
                Err(DriverError::refused("roll back", reason, "use another rollback strategy"))
            }
        }
    }

    async fn relup_down(&self, transition: &Transition, from: &ReleaseVersion) -> Result<()> {
        const WHAT: &str = "relup down";
        let observed = self.observer.observation().await?;
        if observed.version() != Some(from) {
            if !observed.is_consistent() || observed.version() != Some(&transition.to.version) {
                return Err(DriverError::refused(WHAT, seen(&observed), "roll back by restart"));
            }
            self.hot.expect_current_link(WHAT).await?;
            self.clear_old_code(from, &transition.to.version).await;
            // The upgrade has already used the operation's own id.
            let operation = format!("{}/down", transition.operation);
            // The driver tries again afterwards, and a failure must not stop a rollback.
            self.hot
                .files
                .switch_to(from)
                .await
                .ok_or_warn("cannot restore the app's working files before the rollback");
            // The failed release is serving meanwhile, so there is only one attempt at a safe point.
            let options =
                HotOptions { patience: Duration::ZERO, job_patience: Duration::ZERO, ..transition.hot };
            self.hot.install_relup(WHAT, &operation, [&transition.to.version, from], options).await?;
        }
        if observed.permanent_version() != Some(from) || !matches!(observed.condition, Condition::Clean) {
            self.root.point_host_at(WHAT, from).await?;
            self.committer.point_vm_at(WHAT, from).await?;
            self.root.forget_trial()?;
        }
        self.observer.expect_clean(WHAT, from).await
    }

    /// Makes `version` permanent and restarts the app. The pointers move first, so that an interruption still boots it.
    async fn restart_as(&self, what: &'static str, version: &ReleaseVersion) -> Result<()> {
        let raw = self.observer.raw_state().await?;
        let observed = classify(&raw);
        let there = observed.version() == Some(version) && observed.permanent_version() == Some(version);
        if there && matches!(observed.condition, Condition::Clean | Condition::Debris { .. }) {
            return self.root.forget_trial();
        }
        // This is the last fallback, so a corrupt RELEASES must not block it.
        self.root.restore_releases_file(what, &raw.disk, version).await?;
        self.root.point_host_at(what, version).await?;
        self.root.forget_trial()?;
        self.instance.halt().await?;
        self.instance.boot(what, Some(version)).await?;
        self.observer.expect_clean(what, version).await
    }

    /// Waits for processes that still run pre-upgrade code, because reloading that code would kill them. Then kills any
    /// that remain: with `soft_purge` in the appup, OTP refuses to continue while they run, and a restart would kill
    /// every process. A derived relup kills nothing, and leaves it to the next strategy. The rollback continues regardless
    /// of the outcome.
    async fn clear_old_code(&self, from: &ReleaseVersion, to: &ReleaseVersion) {
        const WHAT: &str = "relup down";
        let cleared = async {
            let modules = self.relups.replaced_modules(WHAT, from, to).await?;
            let in_old_code = self.vm.wait_for_old_code(&modules, self.settings.timeouts.rollback).await?;
            if !in_old_code.modules.is_empty() && self.relups.derived(from, to).await?.is_none() {
                let (app, processes) = (&self.settings.app, in_old_code.processes.join("; "));
                tracing::warn!(%app, processes, "rollback is killing processes that still run old code");
                self.vm.kill_in_old_code(WHAT, &in_old_code).await?;
            }
            Ok::<_, DriverError>(())
        };
        if let Err(error) = cleared.await {
            tracing::warn!(app = %self.settings.app, error = chain(&error), "cannot determine which processes run old code");
        }
    }

    /// Undoes a first installation.
    async fn unplace(&self, version: &ReleaseVersion) -> Result<()> {
        const WHAT: &str = "unplace";
        self.instance.halt().await?;
        self.root.forget_trial()?;
        let disk = self.root.read_disk().await?;
        let registered = match disk.registered {
            ReleasesFile::Read(registered) => registered.without(version),
            ReleasesFile::Absent => return Ok(()),
            ReleasesFile::Torn { .. } => Default::default(),
        };
        let (layout, name) = (self.root.layout.clone(), self.settings.release.clone());
        blocking(WHAT, move || disk::unplace(&layout, &registered, &name)).await?;
        self.digests.forget(|_| true).await;
        Ok(())
    }

    /// Repairs towards the version that the cluster decided on, or else towards the permanent one.
    pub(crate) async fn repair_towards(&self, decided: Option<&ReleaseVersion>) -> Result<()> {
        const WHAT: &str = "repair";
        let mut raw = self.observer.raw_state().await?;
        if let VmState::Foreign { description, .. } = &raw.process {
            // Its release may not be registered yet, and its files must not be removed as debris.
            return Err(DriverError::refused(
                WHAT,
                description.text.as_str(),
                "adopt or stop that process, then repair the node again",
            ));
        }
        let mut observed = classify(&raw);
        let Some(decided) = decided.or(observed.permanent_version()).cloned() else {
            return match (&observed.condition, observed.version()) {
                (Condition::Absent | Condition::Debris { .. }, _) => self.root.remove_debris().await,
                // A first installation that was held: undo it.
                (Condition::Trial, Some(running)) => self.unplace(running).await,
                _ => {
                    let reason = "neither the cluster nor this host records which version should run";
                    Err(DriverError::refused(WHAT, reason, "roll out a release to this node"))
                }
            };
        };
        let decided = &decided;
        if self.root.rebuild_releases_file(WHAT, &raw.disk, decided).await? {
            // The running version could not be determined without RELEASES.
            raw = self.observer.raw_state().await?;
            observed = classify(&raw);
        }
        // The agent restores releases that the cluster has. For any other, the running VM is the only copy left.
        if observed.condition.is_torn() && self.root.is_deleted(decided).await? {
            let remedy = "restore them from the release's archive, then repair the node again";
            return Err(DriverError::refused(WHAT, format!("directories of {decided} were deleted"), remedy));
        }
        match &observed.condition {
            Condition::Clean | Condition::Stopped | Condition::Absent => Ok(()),
            Condition::Trial => self.end_trial(&observed, decided).await,
            Condition::Debris { .. } => self.root.remove_debris().await,
            Condition::TornPointers { .. } | Condition::HandlerLies { .. } => {
                self.root.point_host_at(WHAT, decided).await?;
                match (&raw.process, observed.version()) {
                    (VmState::Answers(_), Some(running)) if running == decided => {
                        self.committer.point_vm_at(WHAT, decided).await?;
                        self.root.forget_trial()?;
                        self.observer.expect_clean(WHAT, decided).await
                    }
                    // Pointers alone do not start an app that is down.
                    (VmState::None | VmState::Foreign { .. }, _) => Ok(()),
                    (VmState::Answers(_) | VmState::Silent { .. }, _) => self.restart_as(WHAT, decided).await,
                }
            }
            Condition::HalfEnvironment { .. } | Condition::MixedCode { .. } | Condition::Unknown { .. } => {
                self.restart_as(WHAT, decided).await
            }
        }
    }

    /// Ends a trial left by a held rollout: by relup down if possible, otherwise by restart.
    async fn end_trial(&self, observed: &Observation, decided: &ReleaseVersion) -> Result<()> {
        let Some(running) = observed.version().filter(|running| *running != decided) else { return Ok(()) };
        let transition = Transition {
            from: Some(decided.clone().into()),
            to: running.clone().into(),
            method: Method::Hot,
            // Each repair needs a unique id, or it would get an earlier repair's result.
            operation: format!("repair-{}", clock::wall().as_nanosecond()),
            hot: Default::default(),
        };
        match self.relup_down(&transition, decided).await {
            Ok(()) => Ok(()),
            Err(error) => {
                tracing::info!(app = %self.settings.app, error = chain(&error), "cannot end the trial by relup; restarting the app");
                self.restart_as("repair", decided).await
            }
        }
    }
}
