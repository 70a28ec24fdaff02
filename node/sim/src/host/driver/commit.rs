//! Drains old code, makes a version permanent, rolls back, repairs and retires an app, like `commit.rs` and
//! `roll_back.rs` of the Erlang driver. RELEASES and the pointers are written in an order that makes every interruption
//! visible as torn pointers.

use super::{DRAIN, Driver, down_operation, failed, found, refused, until};
use crate::host::change::ChangeCause;
use crate::host::disk::{Disk, FileContent, RegisteredVersions};
use crate::host::state::ProcessState;
use relupd_core::agent::action::RootPolicy;
use relupd_core::driver::{
    Condition, Drained, DriverError, Method, Observation, Purge, RollbackStrategy, Transition,
};
use relupd_core::ids::ReleaseVersion;

impl Driver {
    pub(super) async fn drain(&self, transition: &Transition, purge: Purge) -> Result<Drained, DriverError> {
        const WHAT: &str = "drain old code";
        let Some(before) = self.connected_vm() else { return Err(DriverError::VmGone { what: WHAT }) };
        if transition.method == Method::Hot {
            // RELEASES names the modules that may run old code.
            self.registered_versions(WHAT)?;
        }
        loop {
            let lingers = self.with(|state| {
                let vm = state.linked_vm()?;
                (vm.old_code_until > state.now).then(|| vm.old_code_until - state.now)
            });
            let Some(lingers) = lingers else { break };
            if lingers > DRAIN {
                until(&self.state, DRAIN, |_| None::<()>).await;
                match purge {
                    Purge::Soft => return Ok(Drained::Lingering(vec!["a request".to_owned()])),
                    Purge::Brutal => self.with(|state| {
                        let now = state.now;
                        state.vm_mut().into_iter().for_each(|vm| vm.old_code_until = now);
                    }),
                }
                continue;
            }
            until(&self.state, lingers, |state| state.linked_vm().is_none().then_some(())).await;
        }
        // The drained VM may have been replaced by another one.
        if self.connected_vm().as_ref() == Some(&before) {
            Ok(Drained::Clear(before))
        } else {
            Err(DriverError::VmGone { what: WHAT })
        }
    }

    pub(super) async fn make_permanent(&self, version: &ReleaseVersion) -> Result<(), DriverError> {
        const WHAT: &str = "commit";
        let observed = self.observation().await?;
        if observed.condition == Condition::Clean && observed.version() == Some(version) {
            return self.forget_trial();
        }
        let sound = matches!(
            observed.condition,
            Condition::Trial | Condition::TornPointers { .. } | Condition::HandlerLies { .. }
        );
        if !sound || observed.version() != Some(version) {
            let reason = format!("{version} is not fully running: {}", found(&observed));
            return Err(refused(WHAT, reason, "observe, then install again or roll the node back"));
        }
        self.point_host_at(WHAT, version).await?;
        self.point_vm_at(WHAT, version).await?;
        self.forget_trial()?;
        self.expect_clean(WHAT, version).await
    }

    /// RELEASES first, then `start_erl.data`, then the script.
    pub(super) async fn point_host_at(
        &self,
        what: &'static str,
        version: &ReleaseVersion,
    ) -> Result<(), DriverError> {
        let versions = self.registered_versions(what)?;
        if !versions.has(version) {
            return Err(refused(what, format!("{version} is not registered in RELEASES"), "place it first"));
        }
        let _on_disk = self.blocking();
        self.pause(1, 15).await;
        self.write(what, "releases/RELEASES", |state| {
            state.disk.releases = FileContent::Whole(versions.with_permanent(version));
        })?;
        self.pause(1, 15).await;
        let by = self.id;
        self.write(what, "releases/start_erl.data", |state| state.set_pointer(Some(version.clone()), by))?;
        self.pause(1, 15).await;
        self.write(what, "bin/REL", |state| {
            if state.disk.has_script {
                state.disk.script = FileContent::Whole(version.clone());
            }
        })
    }

    /// Changes what `init:restart` boots, then the release handler's state.
    pub(super) async fn point_vm_at(
        &self,
        what: &'static str,
        version: &ReleaseVersion,
    ) -> Result<(), DriverError> {
        for reload in [false, true] {
            self.pause(1, 10).await;
            let reached = self.with(|state| {
                state.linked_vm()?;
                let handler = state.read_releases(version);
                let vm = state.vm_mut()?;
                if reload {
                    vm.handler = handler;
                } else {
                    vm.restarts_into = version.clone();
                }
                Some(())
            });
            reached.ok_or(DriverError::VmGone { what })?;
        }
        Ok(())
    }

    pub(super) async fn expect_clean(
        &self,
        what: &'static str,
        version: &ReleaseVersion,
    ) -> Result<(), DriverError> {
        let observed = self.observation().await?;
        let whole = matches!(observed.condition, Condition::Clean | Condition::Debris { .. })
            && self.with(|state| state.disk.releases.whole().is_some());
        if whole && observed.version() == Some(version) && observed.permanent_version() == Some(version) {
            return Ok(());
        }
        Err(failed(what, format!("{version} should run and be permanent; {}", found(&observed))))
    }
}

impl Driver {
    pub(super) async fn try_strategy(
        &self,
        transition: &Transition,
        strategy: RollbackStrategy,
    ) -> Result<(), DriverError> {
        match (strategy, transition.old_version()) {
            (RollbackStrategy::RelupDown, Some(from)) => self.relup_down(transition, from).await,
            (RollbackStrategy::Restart | RollbackStrategy::Overlap, Some(from)) => {
                self.restart_as("rollback by restart", from).await
            }
            (RollbackStrategy::Unplace, None) => self.unplace(&transition.to.version).await,
            (RollbackStrategy::RelupDown | RollbackStrategy::Restart | RollbackStrategy::Overlap, None)
            | (RollbackStrategy::KeepInstance, _)
            | (RollbackStrategy::Unplace, Some(_)) => {
                let reason = format!("`{strategy}` cannot roll back from {}", transition.to.version);
                Err(refused("roll back", reason, "use another strategy"))
            }
        }
    }

    async fn relup_down(&self, transition: &Transition, from: &ReleaseVersion) -> Result<(), DriverError> {
        const WHAT: &str = "relup down";
        let observed = self.observation().await?;
        if observed.version() != Some(from) {
            if !observed.is_consistent() || observed.version() != Some(&transition.to.version) {
                return Err(refused(WHAT, found(&observed), "roll back by restart"));
            }
            self.install_relup(WHAT, &down_operation(transition), from).await?;
        }
        if observed.permanent_version() != Some(from) || observed.condition != Condition::Clean {
            self.point_host_at(WHAT, from).await?;
            self.point_vm_at(WHAT, from).await?;
            self.forget_trial()?;
        }
        self.expect_clean(WHAT, from).await
    }

    /// Writes the pointers before restarting the app, so that an interruption in between also boots the right version.
    async fn restart_as(&self, what: &'static str, version: &ReleaseVersion) -> Result<(), DriverError> {
        let observed = self.observation().await?;
        let there = observed.version() == Some(version) && observed.permanent_version() == Some(version);
        if there && matches!(observed.condition, Condition::Clean | Condition::Debris { .. }) {
            return self.forget_trial();
        }
        if !self.with(|state| state.disk.placed.contains_key(version)) {
            return Err(refused(what, format!("{version} is not fully placed"), "place it again"));
        }
        self.rebuild_releases_file(what, version)?;
        self.point_host_at(what, version).await?;
        self.forget_trial()?;
        self.halt(true).await?;
        self.boot(what).await?;
        self.expect_clean(what, version).await
    }

    async fn unplace(&self, version: &ReleaseVersion) -> Result<(), DriverError> {
        const WHAT: &str = "unplace";
        self.halt(true).await?;
        self.forget_trial()?;
        let versions = self.with(|state| match &state.disk.releases {
            FileContent::Whole(versions) => Some(versions.without(version)),
            FileContent::Torn => Some(RegisteredVersions::default()),
            FileContent::Absent => None,
        });
        let Some(versions) = versions else { return Ok(()) };
        let _on_disk = self.blocking();
        let by = self.id;
        if versions.registered.is_empty() {
            // The pointers must not name a release that cannot boot, so they go first.
            self.write(WHAT, "releases/start_erl.data", |state| state.set_pointer(None, by))?;
            self.pause(1, 15).await;
            self.write(WHAT, "releases/RELEASES", |state| state.disk.releases = FileContent::Absent)?;
            self.pause(1, 15).await;
            self.write(WHAT, "bin/REL", |state| state.disk.script = FileContent::Absent)?;
        } else {
            self.write(WHAT, "releases/RELEASES", |state| {
                state.disk.releases = FileContent::Whole(versions.clone())
            })?;
        }
        self.pause(5, 200).await;
        self.write(WHAT, "lib", |state| {
            state.disk.placed.retain(|placed, _| versions.has(placed));
            state.disk.debris.clear();
            // An app that is not installed is not down.
            state.down_by_us = false;
        })
    }

    /// Stops the app, and keeps it stopped when its host boots.
    pub(super) async fn end(&self, root: RootPolicy) -> Result<(), DriverError> {
        const WHAT: &str = "stop";
        self.halt(false).await?;
        self.end_old().await;
        if root == RootPolicy::Inherited {
            return Ok(());
        }
        self.write(WHAT, ".stopped", |state| state.disk.is_stopped = true)?;
        self.pause(1, 15).await;
        if root == RootPolicy::Purged {
            let by = self.id;
            self.write(WHAT, ".", |state| state.change_files(ChangeCause::Operation(by), Disk::purge))?;
            self.pause(1, 15).await;
        }
        Ok(())
    }

    pub(super) async fn repair_towards(&self, decided: Option<&ReleaseVersion>) -> Result<(), DriverError> {
        const WHAT: &str = "repair";
        let mut observed = self.observation().await?;
        let Some(decided) = decided.or(observed.permanent_version()).cloned() else {
            return match observed.condition {
                Condition::Absent | Condition::Debris { .. } => self.remove_debris(),
                _ => Err(refused(WHAT, "no version has been decided".to_owned(), "deploy one")),
            };
        };
        if self.rebuild_releases_file(WHAT, &decided)? {
            observed = self.observation().await?;
        }
        match &observed.condition {
            Condition::Clean | Condition::Stopped | Condition::Absent => Ok(()),
            Condition::Trial => self.end_trial(&observed, &decided).await,
            Condition::Debris { .. } => self.remove_debris(),
            Condition::TornPointers { .. } | Condition::HandlerLies { .. } => {
                self.point_host_at(WHAT, &decided).await?;
                if observed.version() == Some(&decided) {
                    self.point_vm_at(WHAT, &decided).await?;
                    self.forget_trial()?;
                    self.expect_clean(WHAT, &decided).await
                } else if self.with(|state| matches!(state.process, ProcessState::None)) {
                    // Writing the pointers does not start an app.
                    Ok(())
                } else {
                    self.restart_as(WHAT, &decided).await
                }
            }
            Condition::HalfEnvironment { .. } | Condition::MixedCode { .. } | Condition::Unknown { .. } => {
                self.restart_as(WHAT, &decided).await
            }
        }
    }

    async fn end_trial(&self, observed: &Observation, decided: &ReleaseVersion) -> Result<(), DriverError> {
        let Some(running) = observed.version().filter(|running| *running != decided) else { return Ok(()) };
        let transition = Transition {
            from: Some(decided.clone().into()),
            to: running.clone().into(),
            method: Method::Hot,
            // Each repair has its own id, so that it does not get the result of an earlier one.
            operation: format!("repair-{}", self.id.0),
            hot: Default::default(),
        };
        match self.relup_down(&transition, decided).await {
            Ok(()) => Ok(()),
            Err(_) => self.restart_as("repair", decided).await,
        }
    }

    /// Rebuilds RELEASES from the placed releases, if it is torn or missing. Returns whether it did.
    fn rebuild_releases_file(
        &self,
        what: &'static str,
        decided: &ReleaseVersion,
    ) -> Result<bool, DriverError> {
        let torn = match self.with(|state| state.disk.releases.clone()) {
            FileContent::Whole(_) => return Ok(false),
            FileContent::Absent => false,
            FileContent::Torn => true,
        };
        let placed = self.with(|state| state.disk.placed.keys().cloned().collect::<Vec<_>>());
        let versions =
            placed.iter().fold(RegisteredVersions::default(), |versions, version| versions.with(version));
        let needed = torn || versions.has(decided);
        if needed {
            let versions = if versions.has(decided) { versions.with_permanent(decided) } else { versions };
            self.write(what, "releases/RELEASES", |state| {
                state.disk.releases = FileContent::Whole(versions)
            })?;
        }
        Ok(needed)
    }

    fn remove_debris(&self) -> Result<(), DriverError> {
        self.write("sweep", "lib", |state| state.disk.debris.clear())
    }
}
