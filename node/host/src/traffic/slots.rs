//! Records which of the app's two slots is current, and makes the driver follow it.

use super::interfaces::{Result, SlotVms};
use crate::service::slots::{SlotsFile, instance};
use crate::service::{Service, ServiceState};
use relupd_core::driver::Liveness;
use relupd_core::ids::AppName;
use relupd_core::slots::{OldInstance, Role, Slot, Slots};
use relupd_sys::durable::blocking;
use std::sync::Arc;

pub struct SlotRecord {
    pub app: AppName,
    pub vms: Arc<dyn SlotVms>,
    /// The service manager of both slots.
    pub both: Arc<dyn Service>,
    pub record: SlotsFile,
}

impl SlotRecord {
    /// The slot record, corrected for what is actually running.
    pub async fn read(&self) -> Result<Slots> {
        let slots = self.record.read()?;
        let other = slots.current.other();
        self.vms.set_current(slots.current);
        Ok(match &slots.old_instance {
            None if self.is_connected(other) => {
                Slots { old_instance: Some(OldInstance { revision: None, role: Role::Ending }), ..slots }
            }
            Some(_) if self.state_of(other).await? == ServiceState::Stopped => slots.with_role(Role::Ending),
            Some(_) | None => slots,
        })
    }

    pub(super) fn is_connected(&self, slot: Slot) -> bool {
        matches!(self.vms.liveness(slot), Liveness::Up { .. })
    }

    pub(crate) async fn state_of(&self, slot: Slot) -> Result<ServiceState> {
        Ok(self.both.state(&instance(self.app.as_str(), slot)).await?)
    }

    /// Even a failed write may have replaced the file, so the driver follows what is on disk.
    pub(crate) async fn write(&self, slots: Slots) -> Result<()> {
        let record = self.record.clone();
        let written = blocking(move || record.write(&slots)).await;
        self.vms.set_current(self.record.current());
        Ok(written?)
    }

    /// An app without `[listen]` does not need slot b's name and unit. Call this before a start.
    pub async fn return_to_slot_a(&self) -> Result<()> {
        let is_b_alone = self.record.read()? == Slots { current: Slot::B, old_instance: None };
        if is_b_alone && self.state_of(Slot::B).await? == ServiceState::Stopped {
            self.write(Slots::default()).await?;
        }
        Ok(())
    }
}
