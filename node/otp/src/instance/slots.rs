//! Records which of the app's two slots is current, and makes the link follow it.

use crate::error::Result;
use crate::settings::ErlangSettings;
use crate::vm::VmClient;
use relupd_core::slots::{OldInstance, Role, Slot, Slots};
use relupd_host::service::slots::{SlotsFile, instance};
use relupd_host::service::{Service, ServiceState};
use relupd_sys::durable::blocking;
use std::sync::Arc;

pub(crate) struct SlotRecord {
    pub(crate) settings: Arc<ErlangSettings>,
    pub(crate) vm: VmClient,
    /// The service manager of both slots.
    pub(crate) both: Arc<dyn Service>,
    pub(crate) record: SlotsFile,
}

impl SlotRecord {
    /// The slot record, corrected for what is actually running.
    pub(crate) async fn read(&self) -> Result<Slots> {
        let slots = self.record.read()?;
        let other = slots.current.other();
        self.vm.link.follow(slots.current);
        Ok(match &slots.old_instance {
            None if self.vm.link.of(other).boot_nonce().is_some() => {
                Slots { old_instance: Some(OldInstance { revision: None, role: Role::Ending }), ..slots }
            }
            Some(_) if self.state_of(other).await? == ServiceState::Stopped => slots.with_role(Role::Ending),
            Some(_) | None => slots,
        })
    }

    pub(crate) async fn state_of(&self, slot: Slot) -> Result<ServiceState> {
        Ok(self.both.state(&instance(self.settings.app.as_str(), slot)).await?)
    }

    /// Even a failed write may have replaced the file, so the link follows what is on disk.
    pub(crate) async fn write(&self, slots: Slots) -> Result<()> {
        let record = self.record.clone();
        let written = blocking(move || record.write(&slots)).await;
        self.vm.link.follow(self.record.current());
        Ok(written?)
    }

    /// An app without `[listen]` does not need slot b's name and unit. Call this before a start.
    pub(crate) async fn return_to_slot_a(&self) -> Result<()> {
        let is_b_alone = self.record.read()? == Slots { current: Slot::B, old_instance: None };
        if is_b_alone && self.state_of(Slot::B).await? == ServiceState::Stopped {
            self.write(Slots::default()).await?;
        }
        Ok(())
    }
}
