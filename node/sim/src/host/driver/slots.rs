//! The steps between two lives, like `lives.rs` of the Erlang driver.

use super::super::state::{HostState, ProcessState};
use super::{Driver, START, until};
use relupd::driver::DriverError;
use relupd_core::slots::Role;

impl Driver {
    /// The VM has to answer, because it holds the socket.
    pub(super) async fn hand_over(&self) -> Result<(), DriverError> {
        self.pause(1, 20).await;
        self.connected_slot().ok_or(DriverError::VmGone { what: "steer connections" })?;
        self.with(|state| state.slots = state.slots.with_role(Role::Draining));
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
