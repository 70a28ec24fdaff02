//! The launcher and the guard, which enforce an app's permit without the daemon.

use super::app::SimulatedApp;
use super::state::{HostState, ProcessState};
use crate::clock::Clock;
use relupd_core::lease::{Permit, Process, STOP_GRACE};
use std::time::Duration;

impl HostState {
    /// The launcher's check. It starts a guard if one is needed.
    pub(super) fn admit(&mut self) -> bool {
        let is_allowed = self.lease.permit.allows(self.lease.clock.local(self.now));
        if is_allowed {
            self.lease.is_guarded = self.lease.permit != Permit::Unneeded;
            self.lease.has_started = true;
        }
        is_allowed
    }

    fn has_process(&self) -> bool {
        !matches!((&self.process, &self.other), (ProcessState::None, ProcessState::None))
    }

    pub(super) fn guard_due(&self) -> Option<Duration> {
        let lease = &self.lease;
        match lease.permit {
            _ if lease.exits_at.is_some() => lease.exits_at,
            _ if !lease.is_guarded || !self.has_process() => None,
            Permit::Unneeded | Permit::Forced => None,
            Permit::Missing => Some(self.now),
            Permit::Until(end) => Some(lease.clock.true_time(end)),
        }
    }

    pub(super) fn tick_guard(&mut self) {
        if self.guard_due().is_none_or(|due| due > self.now) {
            return;
        }
        if self.lease.exits_at.is_some() {
            self.other = ProcessState::None;
            return self.process_ended();
        }
        // Half of the apps ignore SIGTERM.
        let grace = if self.random.chance(500) { STOP_GRACE } else { self.delay(50, 2000) };
        let clock = &self.lease.clock;
        self.lease.exits_at = Some(clock.true_time(clock.local(self.now) + grace));
    }

    /// The guard exits with its app.
    pub(super) fn end_guard(&mut self) {
        if !self.has_process() {
            (self.lease.is_guarded, self.lease.exits_at) = (false, None);
        }
    }

    /// A reboot clears the run directory.
    pub(super) fn lose_permit(&mut self) {
        self.end_guard();
        if self.lease.permit != Permit::Unneeded {
            self.lease.permit = Permit::Missing;
        }
    }
}

impl SimulatedApp {
    pub fn set_clock(&mut self, now: Duration, clock: &Clock) {
        self.advance_to(now);
        self.state.borrow_mut().lease.clock = clock.clone();
    }

    pub fn permit(&self) -> Permit {
        self.state.borrow().lease.permit
    }

    pub fn write_permit(&mut self, now: Duration, permit: Permit) {
        self.advance_to(now);
        let lease = &mut self.state.borrow_mut().lease;
        lease.permit = permit;
        lease.is_guarded &= permit != Permit::Unneeded;
    }

    pub fn start_guard(&mut self, now: Duration) {
        self.advance_to(now);
        let mut state = self.state.borrow_mut();
        state.lease.is_guarded = state.has_process();
    }

    /// Also catches up on what has happened while the host's daemon was paused.
    pub fn process(&mut self, now: Duration) -> Process {
        self.advance_to(now);
        let state = self.state.borrow();
        match (state.has_process(), state.lease.is_guarded) {
            (false, _) => Process::Stopped,
            (true, true) => Process::Guarded,
            (true, false) => Process::Unguarded,
        }
    }

    /// Whether a process has started since the last call.
    pub fn take_start(&mut self) -> bool {
        std::mem::take(&mut self.state.borrow_mut().lease.has_started)
    }
}
