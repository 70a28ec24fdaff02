//! The steps of an overlap. Each first updates the host's slot record, then brings the kernel and the service manager
//! in line with it. This lets the next step, or the next daemon, finish a step that was interrupted.

use crate::driver::{ErlangDriver, from_link};
use crate::link::LinkError;
use async_trait::async_trait;
use relupd_core::driver::{DriverError, Revision};
use relupd_core::slots::{OldInstance, Role, Slot, Slots};
use relupd_host::driver::backend::Overlap;
use relupd_host::service::ServiceState;
use relupd_host::service::slots::instance;
use relupd_sys::durable::blocking;
use std::time::Duration;

/// An instance is idle after two polls without a connection, which lets handshakes from before the handover finish.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

impl ErlangDriver {
    /// The slot record, corrected for what is actually running.
    pub(super) async fn slots(&self) -> Result<Slots, DriverError> {
        let slots = self.record.read()?;
        let other = slots.current.other();
        self.link.follow(slots.current);
        Ok(match &slots.old_instance {
            None if self.link.of(other).boot_nonce().is_some() => {
                Slots { old_instance: Some(OldInstance { revision: None, role: Role::Ending }), ..slots }
            }
            Some(_) if self.state_of(other).await? == ServiceState::Stopped => slots.with_role(Role::Ending),
            Some(_) | None => slots,
        })
    }

    pub(super) async fn state_of(&self, slot: Slot) -> Result<ServiceState, DriverError> {
        Ok(self.both.state(&instance(self.instance(), slot)).await?)
    }

    /// Even a failed write may have replaced the file, so the link follows what is on disk.
    async fn write_slots(&self, slots: Slots) -> Result<(), DriverError> {
        let record = self.record.clone();
        let written = blocking(move || record.write(&slots)).await;
        self.link.follow(self.record.current());
        Ok(written?)
    }

    /// An app without `[listen]` does not need slot b's name and unit. Call this before a start.
    pub(crate) async fn return_to_slot_a(&self) -> Result<(), DriverError> {
        let is_b_alone = self.record.read()? == Slots { current: Slot::B, old_instance: None };
        if is_b_alone && self.state_of(Slot::B).await? == ServiceState::Stopped {
            self.write_slots(Slots::default()).await?;
        }
        Ok(())
    }

    /// Ensures that the old instance gets no new connections. If the current instance does not respond, it cannot take
    /// them either, so the step continues.
    async fn steer_away(&self) -> Result<(), DriverError> {
        match self.steer().await {
            Err(DriverError::VmGone { .. } | DriverError::TimedOut { .. }) => Ok(()),
            steered => steered,
        }
    }
}

#[async_trait]
impl Overlap for ErlangDriver {
    async fn old_instance(&self) -> Result<Option<OldInstance>, DriverError> {
        Ok(self.slots().await?.old_instance)
    }

    async fn begin_overlap(&self, running: &Revision) -> Result<(), DriverError> {
        // The kernel must prefer this instance before the other one listens.
        self.force_steer().await?;
        self.write_slots(self.slots().await?.swapped(Some(running.clone()))).await
    }

    async fn swap(&self, running: Option<&Revision>) -> Result<(), DriverError> {
        // The instance that becomes the old one never continues as a trial.
        self.forget_trial()?;
        self.write_slots(self.slots().await?.swapped(running.cloned())).await
    }

    async fn hand_over(&self) -> Result<(), DriverError> {
        let before = self.slots().await?;
        self.write_slots(before.with_role(Role::Draining)).await?;
        let steered = self.steer().await;
        if steered.is_err() {
            self.write_slots(before).await?;
        }
        steered
    }

    async fn drain_old(&self) -> Result<(), DriverError> {
        const WHAT: &str = "drain the old instance";
        self.steer_away().await?;
        let old = self.slots().await?.current.other();
        let (vm, mut idle_polls) = (self.vm_of(old), 0);
        let port = match vm.listening().await {
            Ok(listening) => listening.map(|listening| listening.port_of_clients(old)),
            // It never started, or has crashed.
            Err(LinkError::Absent) if self.state_of(old).await? == ServiceState::Stopped => None,
            Err(error) => return Err(from_link(WHAT, error)),
        };
        let Some(port) = port else { return Ok(()) };
        while idle_polls < 2 {
            tokio::time::sleep(POLL_INTERVAL).await;
            let is_busy = vm.drain(port).await.map_err(|error| from_link(WHAT, error))?;
            idle_polls = if is_busy { 0 } else { idle_polls + 1 };
        }
        Ok(())
    }

    async fn end_old(&self) -> Result<(), DriverError> {
        self.steer_away().await?;
        self.stop_old().await
    }

    async fn stop_old(&self) -> Result<(), DriverError> {
        let slots = self.slots().await?;
        if slots.old_instance.is_none() {
            return Ok(());
        }
        let old = slots.current.other();
        self.write_slots(slots.with_role(Role::Ending)).await?;
        self.both.stop(&instance(self.instance(), old), self.settings.stop_grace).await?;
        // An instance that is still connected would look like one without a record.
        self.link.of(old).disconnected().await;
        self.write_slots(slots.alone()).await
    }
}
