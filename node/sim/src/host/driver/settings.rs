//! The daemon's own steps for pairs, over the simulated steps for versions. `relupd::driver::pairs` decides which
//! settings belong to which version, as on a real host.

use super::super::ChangeCause;
use super::Driver;
use relupd::driver::revisions::{self, Pointers, RevisionHost, of_versions};
use relupd::driver::{DriverError, Method, Observation, RollbackStrategy, Transition};
use relupd_core::driver::{self as of_revisions, Condition, Revision, Running};
use relupd_core::ids::{ReleaseVersion, SettingsId};
use relupd_core::slots::{OldInstance, Role};

impl Driver {
    /// While a step is at work, a contradiction means nothing.
    pub(super) async fn observe_revision(&self) -> Result<of_revisions::Observation, DriverError> {
        let is_busy = || self.with(|state| state.step_lock.is_some());
        let was_busy = is_busy();
        let seen = revisions::observe(self).await?;
        if !seen.condition.is_contradictory() || !(was_busy || is_busy()) {
            return Ok(seen);
        }
        let reason = format!("a step is at work: {:?}", seen.condition);
        let condition = Condition::Unknown { reason: reason.clone() };
        Ok(of_revisions::Observation { running: Running::Unknown { reason }, condition, ..seen })
    }

    pub(super) async fn verify_revision(
        &self,
        transition: &of_revisions::Transition,
    ) -> Result<(), DriverError> {
        self.verify(&of_versions(transition)).await?;
        revisions::verify(self, &transition.to).await
    }
}

impl RevisionHost for Driver {
    async fn pointers(&self) -> Result<Pointers, DriverError> {
        Ok(self.with(|state| state.disk.pointers()))
    }

    /// The file is synced when this returns. A loss of power before that may bring the earlier one back.
    async fn write_pointers(&self, pointers: &Pointers) -> Result<(), DriverError> {
        let _on_disk = self.blocking();
        self.pause(1, 15).await;
        let (by, written) = (self.id, Pointers { trial: None, ..pointers.clone() });
        self.write("write the app's settings", "versions/.settings", |state| {
            state.change_files(ChangeCause::Operation(by), |disk| disk.settings = written);
        })?;
        self.pause(1, 5).await;
        Ok(())
    }

    async fn write_trial(&self, trial: Option<&Revision>) -> Result<(), DriverError> {
        self.pause(1, 3).await;
        self.with(|state| state.disk.settings_trial = trial.cloned());
        Ok(())
    }

    async fn prepare_start(&self, _settings: SettingsId, start_as: SettingsId) -> Result<(), DriverError> {
        self.with(|state| state.prepared = Some(start_as));
        Ok(())
    }

    async fn started_with(&self) -> Result<SettingsId, DriverError> {
        self.pause(1, 3).await;
        let started = self.with(|state| state.linked_vm().map(|vm| vm.settings));
        started.ok_or(DriverError::VmGone { what: "ask for the settings" })
    }

    async fn observe(&self) -> Result<Observation, DriverError> {
        self.observation().await
    }

    async fn install(&self, transition: &Transition) -> Result<(), DriverError> {
        match transition.method {
            Method::Hot => self.install_hot(transition).await,
            Method::Restart | Method::Overlap | Method::First => self.install_by_restart(transition).await,
        }
    }

    async fn commit(&self, transition: &Transition) -> Result<(), DriverError> {
        self.make_permanent(&transition.to).await
    }

    async fn roll_back(
        &self,
        transition: &Transition,
        strategy: RollbackStrategy,
    ) -> Result<(), DriverError> {
        self.try_strategy(transition, strategy).await
    }

    async fn repair(&self, decided: Option<&ReleaseVersion>) -> Result<(), DriverError> {
        self.repair_towards(decided).await
    }

    async fn start(&self) -> Result<(), DriverError> {
        self.start_version().await
    }

    async fn stop(&self) -> Result<(), DriverError> {
        self.halt(true).await
    }

    async fn old_instance(&self) -> Result<Option<OldInstance>, DriverError> {
        Ok(self.with(|state| state.old_instance()))
    }

    async fn begin_overlap(&self, running: &Revision) -> Result<(), DriverError> {
        self.pause(1, 20).await;
        self.connected_slot().ok_or(DriverError::VmGone { what: "steer connections" })?;
        self.with(|state| state.swap_slots(Some(running.clone()), self.id));
        Ok(())
    }

    async fn swap(&self, running: Option<&Revision>) -> Result<(), DriverError> {
        self.forget_trial()?;
        self.pause(1, 3).await;
        self.with(|state| state.swap_slots(running.cloned(), self.id));
        Ok(())
    }

    async fn stop_old(&self) -> Result<(), DriverError> {
        self.with(|state| {
            if state.old_instance().is_some_and(|old_instance| old_instance.role == Role::Serving) {
                state.taken_down();
            }
        });
        self.end_old().await;
        Ok(())
    }
}
