//! The true state of an app, as the promises see it.

use super::disk::FileContent;
use super::state::{HostState, ProcessState};
use relupd_core::driver::Revision;
use relupd_core::ids::{BootNonce, ReleaseVersion, SettingsId};
use relupd_core::route::Action;
use std::time::Duration;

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
    pub(super) fn of(state: &HostState) -> Self {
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
