//! The steps of an overlap. Each first updates the host's slot record, then brings the kernel and the service manager
//! in line with it. This lets the next step, or the next daemon, finish a step that was interrupted.

use super::steering::Steering;
use super::traffic::Traffic;
use crate::error::{Result, from_link};
use crate::instance::files::WorkingFiles;
use crate::instance::slots::SlotRecord;
use crate::link::LinkError;
use crate::root::release_root::ReleaseRoot;
use crate::settings::ErlangSettings;
use crate::vm::VmClient;
use async_trait::async_trait;
use relupd_core::driver::{DriverError, Revision};
use relupd_core::slots::{OldInstance, Role};
use relupd_core::spec::ListenBy;
use relupd_host::driver::backend::Overlap;
use relupd_host::service::ServiceState;
use relupd_host::service::slots::instance;
use std::sync::Arc;
use std::time::Duration;

/// An instance is idle after two polls without a connection, which lets handshakes from before the handover finish.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

pub(crate) struct OverlapSteps {
    pub(crate) settings: Arc<ErlangSettings>,
    pub(crate) vm: VmClient,
    pub(crate) root: Arc<ReleaseRoot>,
    pub(crate) slots: Arc<SlotRecord>,
    pub(crate) steering: Arc<Steering>,
    pub(crate) traffic: Arc<Traffic>,
    pub(crate) files: Arc<WorkingFiles>,
}

impl OverlapSteps {
    /// Ensures that the old instance gets no new connections. If the current instance does not respond, it cannot take
    /// them either, so the step continues.
    async fn steer_away(&self) -> Result<()> {
        match self.steering.steer().await {
            Err(DriverError::VmGone { .. } | DriverError::TimedOut { .. }) => Ok(()),
            steered => steered,
        }
    }
}

#[async_trait]
impl Overlap for OverlapSteps {
    async fn old_instance(&self) -> Result<Option<OldInstance>> {
        Ok(self.slots.read().await?.old_instance)
    }

    async fn begin_overlap(&self, running: &Revision) -> Result<()> {
        // The kernel must prefer this instance before the other one listens.
        self.steering.force_steer().await?;
        self.slots.write(self.slots.read().await?.swapped(Some(running.clone()))).await
    }

    async fn swap(&self, running: Option<&Revision>) -> Result<()> {
        // The instance that becomes the old one never continues as a trial.
        self.root.forget_trial()?;
        self.slots.write(self.slots.read().await?.swapped(running.cloned())).await?;
        self.files.follow_running().await;
        Ok(())
    }

    async fn hand_over(&self) -> Result<()> {
        let before = self.slots.read().await?;
        self.slots.write(before.with_role(Role::Draining)).await?;
        let steered = self.steering.steer().await;
        if steered.is_err() {
            self.slots.write(before).await?;
        }
        steered
    }

    async fn drain_old(&self) -> Result<()> {
        const WHAT: &str = "drain the old instance";
        self.steer_away().await?;
        let old = self.slots.read().await?.current.other();
        let (vm, mut idle_polls) = (self.vm.of(old), 0);
        let listening = match vm.listening().await {
            Ok(listening) => listening,
            // It never started, or has crashed.
            Err(LinkError::Absent) if self.slots.state_of(old).await? == ServiceState::Stopped => None,
            Err(error) => return Err(from_link(WHAT, error)),
        };
        let Some(listening) = listening else { return Ok(()) };
        while idle_polls < 2 {
            tokio::time::sleep(POLL_INTERVAL).await;
            let has_clients =
                vm.drain(listening.port_of_clients(old)).await.map_err(|error| from_link(WHAT, error))?;
            // The proxy's connections include idle ones, and websockets that only the stop will close.
            let is_busy =
                if listening.by == ListenBy::Proxy { self.traffic.is_busy(old).await } else { has_clients };
            idle_polls = if is_busy { 0 } else { idle_polls + 1 };
        }
        Ok(())
    }

    async fn end_old(&self) -> Result<()> {
        self.steer_away().await?;
        self.stop_old().await
    }

    async fn stop_old(&self) -> Result<()> {
        let slots = self.slots.read().await?;
        if slots.old_instance.is_none() {
            return Ok(());
        }
        let old = slots.current.other();
        let _closed = self.traffic.close(old).await;
        self.slots.write(slots.with_role(Role::Ending)).await?;
        self.slots.both.stop(&instance(self.settings.app.as_str(), old), self.settings.stop_grace).await?;
        // An instance that is still connected would look like one without a record.
        self.vm.link.of(old).disconnected().await;
        // An interrupted swap may have left the files of the instance that has just stopped.
        self.files.follow_running().await;
        self.slots.write(slots.alone()).await
    }
}
