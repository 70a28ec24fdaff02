//! Host faults, daemon restarts and reboots.

use super::app::SimulatedApp;
use super::change::ChangeCause;
use super::disk::FileContent;
use super::setup::ServiceManager;
use super::state::ProcessState;
use relupd_core::driver::Liveness;
use relupd_core::ids::ReleaseVersion;
use relupd_core::slots::Slots;
use std::io;
use std::time::Duration;

/// Also includes the variants that undo some faults.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HostFault {
    /// `kill -9` of the VM.
    VmKilled,
    /// The connection between VM and daemon breaks while both keep running.
    LinkCut,
    /// The release root can no longer be written.
    DiskRefuses(io::ErrorKind),
    /// The release root can be written again.
    DiskRecovers,
    /// No VM can start, e.g. because another program uses its port or its node name.
    CannotBoot,
    CanBoot,
    /// For this long, placing, checking and verifying a release each take more than half a minute.
    Overloaded(Duration),
    /// RELEASES is truncated by another program.
    ReleasesTorn,
    /// `start_erl.data` is truncated.
    PointerTorn,
    /// `bin/REL` is truncated.
    ScriptTorn,
    TrialTorn,
    /// The release handler is restarted and forgets `current`.
    HandlerRestarted,
    /// The release handler and the disk disagree about the permanent release.
    HandlerLies(ReleaseVersion),
    /// A module of another version is loaded manually.
    HandPatched,
    /// A process gets a state that rules out hot upgrades of this VM. Preflight finds it, or else the last check before
    /// the load.
    NeedsRestart,
    /// The VM fails its health checks until it is restarted.
    Unhealthy,
    /// An installation failed before the point of no return, and left the environment of this version.
    HalfEnvironment(ReleaseVersion),
    /// A directory that belongs to no registered release.
    Debris(String),
}

impl SimulatedApp {
    /// Does nothing if the fault cannot happen on this host now.
    pub fn inject(&mut self, now: Duration, fault: HostFault) {
        self.advance_to(now);
        {
            let mut state = self.state.borrow_mut();
            match fault {
                HostFault::VmKilled => {
                    if state.old_instance().is_some() && state.random.chance(500) {
                        state.other = ProcessState::None;
                    } else if !matches!(state.process, ProcessState::None) {
                        state.process_ended();
                    }
                }
                HostFault::LinkCut => {
                    if state.vm().is_some() {
                        state.disconnect(Liveness::Unknown);
                        state.link.dials_at = Some(now + state.delay(100, 1000));
                    }
                }
                HostFault::DiskRefuses(kind) => state.disk.refuses = Some(kind),
                HostFault::DiskRecovers => state.disk.refuses = None,
                HostFault::CannotBoot => state.cannot_boot = true,
                HostFault::Overloaded(lasts) => state.overloaded_until = now + lasts,
                HostFault::CanBoot => state.cannot_boot = false,
                HostFault::ReleasesTorn if state.disk.releases.whole().is_some() => {
                    state.disk.releases = FileContent::Torn
                }
                HostFault::PointerTorn if state.disk.pointer.whole().is_some() => {
                    state.pointer_torn_at = now;
                    state.change_files(ChangeCause::Accident, |disk| disk.pointer = FileContent::Torn);
                }
                HostFault::ScriptTorn if state.disk.script.whole().is_some() => {
                    state.disk.script = FileContent::Torn;
                }
                HostFault::TrialTorn if state.disk.trial.whole().is_some() => {
                    state.disk.trial = FileContent::Torn
                }
                HostFault::ReleasesTorn
                | HostFault::PointerTorn
                | HostFault::ScriptTorn
                | HostFault::TrialTorn => {}
                HostFault::Debris(directory) => state.disk.debris.push(directory),
                HostFault::HandlerRestarted => {
                    let booted = state.vm().map(|vm| vm.booted.clone());
                    if let Some(handler) = booted.map(|booted| state.read_releases(&booted))
                        && let Some(vm) = state.vm_mut()
                    {
                        vm.handler = handler;
                    }
                }
                HostFault::HandlerLies(version) => {
                    if let Some(vm) = state.vm_mut() {
                        vm.handler.permanent = Some(version);
                    }
                }
                HostFault::NeedsRestart => {
                    if let Some(vm) = state.vm_mut() {
                        vm.needs_restart = true;
                    }
                }
                HostFault::Unhealthy => {
                    if let Some(vm) = state.vm_mut() {
                        vm.is_unhealthy = true;
                    }
                }
                HostFault::HandPatched => {
                    state.patched_at = Some(now);
                    if let Some(vm) = state.vm_mut() {
                        vm.code = None;
                    }
                }
                HostFault::HalfEnvironment(version) => {
                    if let Some(vm) = state.vm_mut() {
                        vm.environment = version;
                    }
                }
            }
            state.follow();
        }
        self.poll_operations();
    }

    /// The daemon exited; the app keeps running.
    pub fn daemon_died(&mut self, now: Duration) {
        self.advance_to(now);
        self.executor.kill();
        let mut state = self.state.borrow_mut();
        state.link.daemon_up = false;
        state.link.connected = None;
        state.link.dials_at = None;
        state.link.known = Liveness::Unknown;
        state.step_lock = None;
        state.prepared = None;
        state.unsynced = None;
        state.blocking.clear();
        state.events.clear();
        state.proxy.daemon_died(now);
    }

    /// A running VM connects to the new daemon within a second.
    pub fn daemon_started(&mut self, now: Duration) {
        self.advance_to(now);
        let mut state = self.state.borrow_mut();
        state.link.daemon_up = true;
        if state.vm().is_some() {
            state.link.dials_at = Some(now + state.delay(20, 1000));
        }
    }

    /// The host loses power or reboots: the VM and the daemon stop, and `/run` is cleared. Under the release root, the
    /// last rename may be lost if it was not synced.
    pub fn power_lost(&mut self, now: Duration) {
        self.advance_to(now);
        self.state.borrow_mut().lose_unsynced();
        self.state.borrow_mut().proxy.power_lost();
        self.daemon_died(now);
        let mut state = self.state.borrow_mut();
        (state.process, state.other) = (ProcessState::None, ProcessState::None);
        state.lose_permit();
        state.slots = Slots::default();
        state.restarts_at = None;
        state.disk.trial = FileContent::Absent;
        state.disk.settings_trial = None;
        // An app that is down after a reboot was not taken down by relupd.
        state.down_by_us = false;
    }

    /// The host is up again. Units start automatically; apps without a unit wait for the daemon.
    pub fn host_booted(&mut self, now: Duration) {
        self.advance_to(now);
        let mut state = self.state.borrow_mut();
        state.starts = 0;
        match state.setup.manager {
            ServiceManager::Restarts if state.disk.pointer.whole().is_some() && !state.disk.is_stopped => {
                state.wanted = true;
                state.boot(ChangeCause::Manager);
            }
            ServiceManager::Restarts | ServiceManager::OnRequest => state.wanted = false,
        }
    }
}
