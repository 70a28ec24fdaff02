//! Implements the driver's traits on a simulated host, so that the simulator runs the daemon's own [`Steps`].

use super::Driver;
use crate::host::change::ChangeCause;
use async_trait::async_trait;
use relupd_core::agent::action::RootPolicy;
use relupd_core::driver::{
    Condition, Drained, DriverError, Liveness, Measured, Method, Observation, Purge, Revision,
    RollbackStrategy, Running, Transition,
};
use relupd_core::ids::{ReleaseVersion, SettingsId};
use relupd_host::driver::Steps;
use relupd_host::driver::backend::{Installer, Process, SettingsSource, SettingsStore};
use relupd_host::settings::pointers::Pointers;
use relupd_host::settings::start::StartSettings;
use send_wrapper::SendWrapper;
use std::sync::Arc;
use tokio::sync::watch;

/// The traits require `Send`. The simulator never leaves its thread, and the wrapper would panic if it did.
pub(super) struct Backend(pub(super) SendWrapper<Driver>);

impl Driver {
    pub(super) fn steps(&self) -> Steps {
        let backend = Arc::new(Backend(SendWrapper::new(self.clone())));
        Steps { overlap: Some(backend.clone()), ..Steps::new(backend.clone(), backend.clone(), backend) }
    }

    /// A contradiction is expected while a step is in progress, so it is reported as unknown.
    pub(super) async fn observe_revision(&self) -> Result<Observation, DriverError> {
        let is_busy = || self.with(|state| state.step_lock.is_some());
        let was_busy = is_busy();
        let seen = self.steps().observe().await?;
        if !seen.condition.is_contradictory() || !(was_busy || is_busy()) {
            return Ok(seen);
        }
        let reason = format!("a step is in progress: {:?}", seen.condition);
        let condition = Condition::Unknown { reason: reason.clone() };
        Ok(Observation { running: Running::Unknown { reason }, condition, ..seen })
    }
}

impl SettingsSource for Backend {
    fn start_settings(&self, id: SettingsId) -> Result<StartSettings, DriverError> {
        Ok(StartSettings { id, ..StartSettings::default() })
    }
}

#[async_trait]
impl SettingsStore for Backend {
    async fn pointers(&self) -> Result<Pointers, DriverError> {
        Ok(self.0.with(|state| state.disk.pointers()))
    }

    /// The file is synced when this returns. A power loss before that may restore the previous content.
    async fn write_pointers(&self, pointers: &Pointers) -> Result<(), DriverError> {
        SendWrapper::new(async {
            let _on_disk = self.0.blocking();
            self.0.pause(1, 15).await;
            let (by, written) = (self.0.id, Pointers { trial: None, ..pointers.clone() });
            self.0.write("write the app's settings", "versions/.settings", |state| {
                state.change_files(ChangeCause::Operation(by), |disk| disk.settings = written);
            })?;
            self.0.pause(1, 5).await;
            Ok(())
        })
        .await
    }

    async fn write_trial(&self, trial: Option<&Revision>) -> Result<(), DriverError> {
        self.pause(1, 3).await;
        self.0.with(|state| state.disk.settings_trial = trial.cloned());
        Ok(())
    }

    async fn prepare(&self, settings: StartSettings, _process: &dyn Process) -> Result<(), DriverError> {
        self.0.with(|state| state.prepared = Some(settings.id));
        Ok(())
    }
}

impl Backend {
    pub(super) fn pause(&self, low_ms: u64, high_ms: u64) -> impl Future<Output = ()> + Send {
        SendWrapper::new(self.0.pause(low_ms, high_ms))
    }
}

#[async_trait]
impl Process for Backend {
    async fn observe(&self) -> Result<Observation, DriverError> {
        SendWrapper::new(self.0.observation()).await
    }

    /// Only the current value. Changes reach the simulated agent as events.
    fn liveness(&self) -> watch::Receiver<Liveness> {
        watch::channel(self.0.with(|state| state.link.known.clone())).1
    }

    async fn started_with(&self) -> Result<SettingsId, DriverError> {
        self.pause(1, 3).await;
        let started = self.0.with(|state| state.linked_vm().map(|vm| vm.settings));
        started.ok_or(DriverError::VmGone { what: "ask for the settings" })
    }

    async fn start(&self) -> Result<(), DriverError> {
        SendWrapper::new(self.0.start_version()).await
    }

    async fn stop(&self) -> Result<(), DriverError> {
        SendWrapper::new(self.0.halt(true)).await
    }

    async fn retire(&self, root: RootPolicy) -> Result<(), DriverError> {
        SendWrapper::new(self.0.end(root)).await
    }
}

#[async_trait]
impl Installer for Backend {
    async fn install(&self, transition: &Transition) -> Result<(), DriverError> {
        match transition.method {
            Method::Hot => SendWrapper::new(self.0.install_hot(transition)).await,
            Method::Restart | Method::Overlap | Method::First => {
                SendWrapper::new(self.0.install_by_restart(transition)).await
            }
        }
    }

    async fn verify(&self, transition: &Transition) -> Result<Option<Measured>, DriverError> {
        SendWrapper::new(self.0.verify(transition)).await.map(|()| None)
    }

    async fn drain(&self, transition: &Transition, purge: Purge) -> Result<Drained, DriverError> {
        SendWrapper::new(self.0.drain(transition, purge)).await
    }

    async fn commit(&self, transition: &Transition) -> Result<(), DriverError> {
        SendWrapper::new(self.0.make_permanent(&transition.to.version)).await
    }

    async fn restore(&self, transition: &Transition, strategy: RollbackStrategy) -> Result<(), DriverError> {
        SendWrapper::new(self.0.try_strategy(transition, strategy)).await
    }

    async fn repair(&self, decided: Option<&ReleaseVersion>) -> Result<(), DriverError> {
        SendWrapper::new(self.0.repair_towards(decided)).await
    }
}
