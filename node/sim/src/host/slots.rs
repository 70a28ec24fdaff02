//! The two slots of an app on a simulated host. The daemon's own record determines which instance serves. The old
//! instance can only crash or be stopped.

use super::change::ChangeCause;
use super::operation::OperationId;
use super::state::{HostState, ProcessState};
use relupd_core::driver::{Liveness, Revision};
use relupd_core::slots::{OldInstance, Role};
use std::time::Duration;

impl HostState {
    /// The recorded old instance, corrected by what is actually running.
    pub(super) fn old_instance(&self) -> Option<OldInstance> {
        let has_ended = matches!(self.other, ProcessState::None);
        if has_ended {
            self.slots.with_role(Role::Ending).old_instance
        } else {
            self.slots.old_instance.clone()
        }
    }

    /// Makes the other process the current one. `running`: the revision of the outgoing process.
    pub(super) fn swap_slots(&mut self, running: Option<Revision>, by: OperationId) {
        self.proxy.note_overlap();
        self.slots = self.slots.swapped(running);
        std::mem::swap(&mut self.process, &mut self.other);
        self.disconnect(Liveness::Down);
        self.restarts_at = None;
        self.wanted = !matches!(self.process, ProcessState::None);
        self.idle_at = self.now + self.delay(0, 20_000);
        let Some(vm) = self.vm() else { return };
        let (nonce, runs) =
            (vm.nonce.clone(), vm.code.clone().map(|version| Revision { version, settings: vm.settings }));
        self.link.connected = Some(nonce.clone());
        self.report_liveness(Liveness::Up { boot_nonce: nonce });
        if let Some(runs) = runs {
            self.note_running(runs, ChangeCause::Operation(by));
        }
    }

    /// Asks the service manager to stop the old instance.
    pub(super) fn order_stop_old(&mut self) {
        self.slots = self.slots.with_role(Role::Ending);
        let at = Some(self.now + self.delay(100, 2500));
        match &mut self.other {
            ProcessState::None => {}
            ProcessState::Booting(boot) => boot.stops_at = boot.stops_at.or(at),
            ProcessState::Up(vm) => {
                vm.stops_at = vm.stops_at.or(at);
                self.proxy.note_stop(self.slots.current.other(), self.now);
            }
        }
    }

    /// When the old instance exits. No service manager restarts it.
    pub(super) fn old_ends_at(&self) -> Option<Duration> {
        match &self.other {
            ProcessState::None => None,
            ProcessState::Booting(boot) => boot.stops_at,
            ProcessState::Up(vm) => vm.stops_at.into_iter().chain(vm.dies_at).min(),
        }
    }
}
