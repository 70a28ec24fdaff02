//! A simulated app on a host: its files, VM, service manager and health. OTP's release handling follows its measured
//! behaviour, including its flaws. An operation starts at a virtual time, takes the same steps as the real driver, and
//! returns the driver's own result types, or never completes if the daemon dies. A daemon sees only what the real
//! driver's `classify` concludes from the same files and replies; the promises see the true state.

mod disk;
mod driver;
mod fault;
mod health;
mod proxy;
mod release;
mod routing;
mod settings;
mod signals;
mod slots;
mod state;
#[cfg(test)]
mod tests;
mod vm;

pub use fault::HostFault;
pub use health::HealthMonitor;
pub use proxy::{HOLD_RENEWAL, ProxyEvent, RouteInputs};
pub use release::{
    BootBehaviour, Catalog, HealthBehaviour, Release, ReleaseBehaviour, ReleaseOdds, RelupBehaviour,
};
pub use settings::{Setting, SettingsBehaviour, VALUES, VARIABLE};

use crate::random::Random;
use disk::{FileContent, RegisteredVersions};
use driver::{Driver, Executor};
use relupd_core::agent::action::RootPolicy;
use relupd_core::driver::{
    Check, Drained, DriverError, Liveness, Observation, Purge, Revision, RollbackStrategy, Transition,
};
use relupd_core::ids::{AppName, BootNonce, Digest, ReleaseName, ReleaseVersion, SettingsId};
use relupd_core::route::Action;
use relupd_core::spec::AppSpec;
use state::{HostState, ProcessState};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

#[derive(Clone, Debug)]
pub struct AppSetup {
    pub app: AppName,
    pub release: ReleaseName,
    /// The host's number, because some releases misbehave on one host only.
    pub host: usize,
    pub manager: ServiceManager,
    /// Whether the app's releases have a start script that names a version, as those of relx do.
    pub has_script: bool,
}

/// When the service manager starts the app.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServiceManager {
    /// Only when the daemon requests it.
    OnRequest,
    /// Also at boot and after a crash.
    Restarts,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct OperationId(pub u64);

/// A driver call, as data.
#[derive(Clone, Debug)]
pub enum Operation {
    Observe,
    /// `is_placed`, then `place`. The files are in the store already.
    Place {
        version: ReleaseVersion,
        manifest: Digest,
    },
    Preflight(Transition),
    Install(Transition),
    InstallTrial(Transition, Box<relupd_core::agent::ledger::Trial>),
    Verify(Transition),
    Drain(Transition, Purge),
    Commit(Transition),
    RollBack(Transition, RollbackStrategy),
    Repair(Option<Revision>),
    RepairByOverlap(Revision),
    HandOver,
    SwapSlots,
    DrainOld,
    EndOld,
    Start,
    /// `stop`, then `stay_stopped`.
    Stop,
    /// `stop`, then `start`.
    Restart,
    Retire(RootPolicy),
}

#[derive(Debug)]
pub enum OperationResult {
    Observed(Result<Observation, DriverError>),
    Checked(Result<Vec<Check>, DriverError>),
    Drained(Result<Drained, DriverError>),
    Done(Result<(), DriverError>),
}

/// An event that a daemon receives from its host.
#[derive(Debug)]
pub enum HostEvent {
    Ended { id: OperationId, result: OperationResult },
    Liveness(Liveness),
}

/// Another revision started running or became permanent. Only the promises see this.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VersionChange {
    pub at: Duration,
    pub what: ChangedVersion,
    pub cause: ChangeCause,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChangedVersion {
    /// With the settings that the VM was started with.
    Runs {
        from: Option<Revision>,
        to: Option<Revision>,
    },
    Permanent {
        from: Option<Revision>,
        to: Option<Revision>,
    },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChangeCause {
    /// A driver operation, even if it continued after its daemon had died.
    Operation(OperationId),
    /// The relup of this operation failed, and OTP restarted the VM.
    RestartedItself(OperationId),
    /// The service manager started the app at boot or after a crash.
    Manager,
    Beginning,
    /// A fault.
    Accident,
}

/// One app on one host.
pub struct SimulatedApp {
    state: Rc<RefCell<HostState>>,
    executor: Executor,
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

    fn advance_to(&mut self, now: Duration) {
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
    fn poll_operations(&mut self) {
        while self.executor.poll(&self.state) {}
    }
}

/// The true state of one app on one host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Truth {
    /// The version in `start_erl.data`, with the settings that it boots with; `None` if it cannot be read.
    pub permanent: Option<Revision>,
    /// Time since `start_erl.data` was truncated.
    pub pointer_torn_for: Option<Duration>,
    /// Time since code was last loaded manually.
    pub since_patch: Option<Duration>,
    /// RELEASES, `start_erl.data` and script name the same version.
    pub pointers_agree: bool,
    pub process: ProcessTruth,
    /// Whether the old instance gets the new connections; `None` if there is no old instance.
    pub old_instance: Option<bool>,
    /// What the proxy does with a request, and whether its route names the current slot.
    pub route: Option<(Action, bool)>,
    /// relupd took it down, and it is not up again.
    pub down_by_us: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ProcessTruth {
    None,
    Booting(Revision),
    Up(VmTruth),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VmTruth {
    pub nonce: BootNonce,
    /// `None` if modules of several versions are loaded.
    pub code: Option<ReleaseVersion>,
    pub environment: ReleaseVersion,
    /// The settings that the VM was started with. A hot upgrade keeps them.
    pub settings: SettingsId,
    pub handler_permanent: Option<ReleaseVersion>,
    /// A relup is running.
    pub changing: bool,
    /// A process's state belongs to a different version than its code.
    pub unmigrated: bool,
    /// True time since this code was loaded.
    pub ran_for: Duration,
    /// Passing health check rounds since then.
    pub rounds_passed: u64,
    /// Passing rounds since the last one that failed.
    pub rounds_passed_in_a_row: u64,
    /// Failed rounds since the last one that passed.
    pub rounds_failed_in_a_row: u64,
}

impl Truth {
    fn of(state: &HostState) -> Self {
        let process = match &state.process {
            ProcessState::None => ProcessTruth::None,
            ProcessState::Booting(boot) => ProcessTruth::Booting(boot.revision.clone()),
            ProcessState::Up(vm) => ProcessTruth::Up(VmTruth {
                nonce: vm.nonce.clone(),
                code: vm.code.clone(),
                environment: vm.environment.clone(),
                settings: vm.settings,
                handler_permanent: vm.handler.permanent.clone(),
                changing: vm.job.is_some(),
                unmigrated: vm.unmigrated,
                ran_for: state.now.saturating_sub(vm.since),
                rounds_passed: vm.rounds_passed,
                rounds_passed_in_a_row: vm.rounds_passed_in_a_row,
                rounds_failed_in_a_row: vm.rounds_failed_in_a_row,
            }),
        };
        Self {
            permanent: state.disk.permanent(),
            since_patch: state.patched_at.map(|at| state.now.saturating_sub(at)),
            pointer_torn_for: (state.disk.pointer == FileContent::Torn)
                .then(|| state.now.saturating_sub(state.pointer_torn_at)),
            pointers_agree: state.disk.agrees(),
            process,
            old_instance: (!matches!(state.other, ProcessState::None))
                .then(|| state.slots.serving() != state.slots.current),
            route: state
                .proxy
                .route_at(state.now)
                .map(|(action, slot)| (action, slot == state.slots.current)),
            down_by_us: state.down_by_us,
        }
    }

    /// The version of both code and environment, if they agree.
    pub fn runs(&self) -> Option<&ReleaseVersion> {
        match &self.process {
            ProcessTruth::Up(vm) => vm.code.as_ref().filter(|code| **code == vm.environment),
            ProcessTruth::None | ProcessTruth::Booting(_) => None,
        }
    }

    /// Whether versions are mixed: among the modules, between code and environment, or among the pointers.
    pub fn is_mixed(&self) -> bool {
        let vm = match &self.process {
            ProcessTruth::Up(vm) => vm.code.as_ref() != Some(&vm.environment) && !vm.changing,
            ProcessTruth::None | ProcessTruth::Booting(_) => false,
        };
        vm || !self.pointers_agree
    }

    /// Whether a relup skipped a process, which now runs with the state of another version.
    pub fn is_unmigrated(&self) -> bool {
        match &self.process {
            ProcessTruth::Up(vm) => vm.unmigrated && !vm.changing,
            ProcessTruth::None | ProcessTruth::Booting(_) => false,
        }
    }
}
