//! Two lives of an app on a simulated host. The daemon's own record says who serves; the process beside only dies or is
//! stopped.

use super::state::{HostState, ProcessState};
use super::{ChangeCause, OperationId};
use relupd::driver::Liveness;
use relupd_core::driver::Pair;
use relupd_core::lives::{Beside, Role};
use std::time::Duration;

impl HostState {
    /// The record, corrected by what runs.
    pub(super) fn beside(&self) -> Option<Beside> {
        let has_ended = matches!(self.other, ProcessState::None);
        if has_ended { self.lives.with_role(Role::Ending).beside } else { self.lives.beside.clone() }
    }

    /// The other process becomes the current one. `running`: what this one runs.
    pub(super) fn swap_lives(&mut self, running: Option<Pair>, by: OperationId) {
        self.lives = self.lives.swapped(running);
        std::mem::swap(&mut self.process, &mut self.other);
        self.disconnect(Liveness::Down);
        self.restarts_at = None;
        self.wanted = !matches!(self.process, ProcessState::None);
        self.idle_at = self.now + self.delay(0, 20_000);
        let Some(vm) = self.vm() else { return };
        let (nonce, runs) =
            (vm.nonce.clone(), vm.code.clone().map(|version| Pair { version, settings: vm.settings }));
        self.link.connected = Some(nonce.clone());
        self.report_liveness(Liveness::Up { boot_nonce: nonce });
        if let Some(runs) = runs {
            self.note_running(runs, ChangeCause::Operation(by));
        }
    }

    /// Asks the service manager to stop the life beside.
    pub(super) fn order_stop_beside(&mut self) {
        self.lives = self.lives.with_role(Role::Ending);
        let at = Some(self.now + self.delay(100, 2500));
        match &mut self.other {
            ProcessState::None => {}
            ProcessState::Booting(boot) => boot.stops_at = boot.stops_at.or(at),
            ProcessState::Up(vm) => vm.stops_at = vm.stops_at.or(at),
        }
    }

    /// When the process beside ends. No service manager starts it again.
    pub(super) fn beside_ends_at(&self) -> Option<Duration> {
        match &self.other {
            ProcessState::None => None,
            ProcessState::Booting(boot) => boot.stops_at,
            ProcessState::Up(vm) => vm.stops_at.into_iter().chain(vm.dies_at).min(),
        }
    }
}
