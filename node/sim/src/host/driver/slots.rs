//! The steps of an overlap, like `overlap/steps.rs` of the Erlang driver.

use super::backend::Backend;
use super::{Driver, START, until};
use crate::host::state::{HostState, ProcessState};
use async_trait::async_trait;
use relupd_core::driver::{DriverError, Revision};
use relupd_core::slots::{OldInstance, Role};
use relupd_host::driver::backend::Overlap;
use send_wrapper::SendWrapper;

impl Driver {
    /// The VM has to respond, because it holds the socket.
    pub(super) async fn hand_over(&self) -> Result<(), DriverError> {
        self.pause(1, 20).await;
        self.connected_vm().ok_or(DriverError::VmGone { what: "steer connections" })?;
        self.with(|state| state.slots = state.slots.with_role(Role::Draining));
        if self.with(|state| state.proxy.inputs.is_some()) {
            // The daemon may die after it has written the record, and before the proxy follows it.
            self.pause(1, 20).await;
            self.with(HostState::follow);
        }
        Ok(())
    }

    pub(super) async fn drain_old(&self) -> Result<(), DriverError> {
        let left = self.with(|state| state.idle_at.saturating_sub(state.now));
        until(&self.state, left, has_ended).await;
        self.pause(500, 600).await;
        Ok(())
    }

    pub(super) async fn end_old(&self) {
        if self.with(|state| state.slots.old_instance.is_none()) {
            return;
        }
        let _closed = self.close(self.with(|state| state.slots.current.other())).await;
        self.pause(1, 3).await;
        self.with(HostState::order_stop_old);
        until(&self.state, START, has_ended).await;
        self.pause(1, 3).await;
        self.with(|state| state.slots = state.slots.alone());
    }
}

fn has_ended(state: &mut HostState) -> Option<()> {
    matches!(state.other, ProcessState::None).then_some(())
}

#[async_trait]
impl Overlap for Backend {
    async fn old_instance(&self) -> Result<Option<OldInstance>, DriverError> {
        Ok(self.0.with(|state| state.old_instance()))
    }

    async fn begin_overlap(&self, running: &Revision) -> Result<(), DriverError> {
        self.pause(1, 20).await;
        self.0.connected_vm().ok_or(DriverError::VmGone { what: "steer connections" })?;
        self.0.with(|state| state.swap_slots(Some(running.clone()), self.0.id));
        Ok(())
    }

    async fn swap(&self, running: Option<&Revision>) -> Result<(), DriverError> {
        self.0.forget_trial()?;
        self.pause(1, 3).await;
        self.0.with(|state| state.swap_slots(running.cloned(), self.0.id));
        Ok(())
    }

    async fn hand_over(&self) -> Result<(), DriverError> {
        SendWrapper::new(self.0.hand_over()).await
    }

    async fn drain_old(&self) -> Result<(), DriverError> {
        SendWrapper::new(self.0.drain_old()).await
    }

    async fn end_old(&self) -> Result<(), DriverError> {
        SendWrapper::new(self.0.end_old()).await;
        Ok(())
    }

    async fn stop_old(&self) -> Result<(), DriverError> {
        self.0.with(|state| {
            if state.old_instance().is_some_and(|old| old.role == Role::Serving) {
                state.taken_down();
            }
        });
        self.end_old().await
    }
}
