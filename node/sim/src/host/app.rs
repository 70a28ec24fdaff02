//! Runs the operations on one app of one host, in virtual time.

use super::catalog::Catalog;
use super::change::{ChangeCause, VersionChange};
use super::disk::{FileContent, RegisteredVersions};
use super::driver::{Driver, Executor};
use super::operation::{HostEvent, Operation, OperationId};
use super::setup::AppSetup;
use super::state::HostState;
use super::truth::Truth;
use crate::random::Random;
use relupd_core::driver::Liveness;
use relupd_core::ids::{Digest, ReleaseVersion, SettingsId};
use relupd_core::spec::AppSpec;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

/// One app on one host.
pub struct SimulatedApp {
    pub(super) state: Rc<RefCell<HostState>>,
    pub(super) executor: Executor,
    next: u64,
}

impl SimulatedApp {
    /// Nothing is installed, and no daemon runs.
    pub fn new(setup: AppSetup, catalog: Rc<Catalog>, random: Random) -> Self {
        let state = Rc::new(RefCell::new(HostState::new(setup, catalog, random)));
        Self { state, executor: Executor::default(), next: 0 }
    }

    /// Sets up the initial state: places this version, makes it permanent and starts it.
    pub fn install_first(&mut self, version: &ReleaseVersion, manifest: Digest) {
        let mut state = self.state.borrow_mut();
        state.disk.placed.insert(version.clone(), manifest);
        state.disk.releases =
            FileContent::Whole(RegisteredVersions::default().with(version).with_permanent(version));
        state.disk.pointer = FileContent::Whole(version.clone());
        if state.disk.has_script {
            state.disk.script = FileContent::Whole(version.clone());
        }
        state.wanted = true;
        state.boot(ChangeCause::Beginning);
    }

    /// The app's settings, as its daemon reads them from the cluster's state.
    pub fn learn_settings(&mut self, settings: &BTreeMap<SettingsId, Arc<AppSpec>>) {
        let mut state = self.state.borrow_mut();
        state.settings.extend(settings.iter().map(|(id, spec)| (*id, Arc::clone(spec))));
    }

    /// Starts an operation. `advance` returns its result.
    pub fn begin(&mut self, now: Duration, operation: Operation) -> OperationId {
        let id = OperationId(self.next);
        self.next += 1;
        self.advance_to(now);
        let driver = Driver::new(Rc::clone(&self.state), id);
        self.executor.spawn(id, driver.carry_out(operation));
        self.poll_operations();
        id
    }

    /// The daemon no longer waits for the operation.
    pub fn cancel(&mut self, now: Duration, id: OperationId) {
        self.advance_to(now);
        self.executor.cancel(&self.state, id);
        self.poll_operations();
    }

    /// When to call `advance` even if nothing happens.
    pub fn next_due(&self) -> Option<Duration> {
        let state = self.state.borrow();
        if state.events.is_empty() { state.next_due() } else { Some(state.now) }
    }

    /// Processes everything that is due by `now`, in order.
    pub fn advance(&mut self, now: Duration) -> Vec<HostEvent> {
        self.advance_to(now);
        std::mem::take(&mut self.state.borrow_mut().events)
    }

    /// Version changes since the last call.
    pub fn take_changes(&mut self) -> Vec<VersionChange> {
        std::mem::take(&mut self.state.borrow_mut().changes)
    }

    /// The liveness that the daemon infers from its connection.
    pub fn liveness(&self) -> Liveness {
        self.state.borrow().link.known.clone()
    }

    /// Whether relupd took the app down since the last call.
    pub fn take_crash(&mut self) -> bool {
        std::mem::take(&mut self.state.borrow_mut().crashed)
    }

    /// Only for the promises.
    pub fn truth(&self) -> Truth {
        Truth::of(&self.state.borrow())
    }

    /// Whether relupd took the app down and it is not up again. Also part of `truth`, but this is called after
    /// every event.
    pub fn is_down_by_us(&self) -> bool {
        self.state.borrow().down_by_us
    }

    pub(super) fn advance_to(&mut self, now: Duration) {
        loop {
            let due = self.state.borrow().next_due().filter(|due| *due <= now);
            let Some(due) = due else { break };
            {
                let mut state = self.state.borrow_mut();
                state.now = state.now.max(due);
                state.tick();
            }
            self.poll_operations();
        }
        let mut state = self.state.borrow_mut();
        state.now = state.now.max(now);
    }

    /// Polls until no more operations complete, because one may be waiting for another.
    pub(super) fn poll_operations(&mut self) {
        while self.executor.poll(&self.state) {}
    }
}
