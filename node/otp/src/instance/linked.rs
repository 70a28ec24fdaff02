//! Gives `relupd_host::traffic` access to the VMs in both slots.

use super::files::WorkingFiles;
use crate::error::{Result, from_link};
use crate::root::release_root::ReleaseRoot;
use crate::vm::VmClient;
use async_trait::async_trait;
use relupd_core::driver::Liveness;
use relupd_core::instance::Contact;
use relupd_core::slots::Slot;
use relupd_core::spec::Listening;
use relupd_host::traffic::SlotVms;
use std::path::Path;
use std::sync::Arc;

const WHAT: &str = "steer connections";

pub(crate) struct LinkedVms {
    pub(crate) vm: VmClient,
    pub(crate) root: Arc<ReleaseRoot>,
    pub(crate) files: Arc<WorkingFiles>,
}

#[async_trait]
impl SlotVms for LinkedVms {
    fn liveness(&self, slot: Slot) -> Liveness {
        self.vm.link.liveness_of(slot)
    }

    fn contact(&self, slot: Slot) -> Contact {
        self.vm.link.contact_of(slot)
    }

    fn set_current(&self, slot: Slot) {
        self.vm.link.follow(slot);
    }

    async fn has_stopped(&self, slot: Slot) {
        let link = self.vm.link.of(slot);
        link.no_process();
        link.disconnected().await;
    }

    async fn listening(&self, slot: Slot) -> Result<Option<Listening>> {
        self.vm.of(slot).listening().await.map_err(|error| from_link(WHAT, error))
    }

    async fn serve(&self, slot: Slot, inbox: Option<&Path>) -> Result<()> {
        self.vm.of(slot).serve(inbox).await.map_err(|error| from_link(WHAT, error))
    }

    async fn drain(&self, slot: Slot, port: u16) -> Result<bool> {
        self.vm.of(slot).drain(port).await.map_err(|error| from_link("drain the old instance", error))
    }

    fn end_trial(&self) -> Result<()> {
        self.root.forget_trial()
    }

    async fn update_files(&self) {
        self.files.follow_running().await;
    }
}
