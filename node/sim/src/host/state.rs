//! The true state of one app on one host, and everything that happens there without the daemon: VMs boot, crash and are
//! restarted, and relups continue.

use super::catalog::Catalog;
use super::change::{ChangeCause, ChangedVersion, VersionChange};
use super::disk::{Disk, FileContent, VersionFiles};
use super::lease::HostLease;
use super::operation::{HostEvent, OperationId};
use super::proxy::AppProxy;
use super::release::{BootBehaviour, HealthBehaviour, RelupBehaviour};
use super::settings::{SettingsBehaviour, VARIABLE};
use super::setup::{AppSetup, ServiceManager};
use super::surroundings::Surroundings;
use super::vm::{BootedVm, JobStep, ReleaseHandler, RelupJob};
use crate::clock::earliest;
use crate::random::Random;
use relupd_core::driver::{Liveness, Revision};
use relupd_core::ids::{BootNonce, ReleaseVersion, SettingsId};
use relupd_core::slots::Slots;
use relupd_core::spec::AppSpec;
use relupd_otp::simulated::{Files, ParsedFiles};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

/// The number of starts before the service manager gives up, like systemd's StartLimitBurst.
const START_LIMIT: u32 = 5;

#[derive(Debug)]
pub(super) enum ProcessState {
    None,
    Booting(Booting),
    Up(Box<BootedVm>),
}

#[derive(Clone, Debug)]
pub(super) struct Booting {
    pub revision: Revision,
    /// `None` if it hangs.
    pub ends_at: Option<Duration>,
    pub succeeds: bool,
    pub cause: ChangeCause,
    /// When a requested stop takes effect.
    pub stops_at: Option<Duration>,
}

/// The daemon's end of its connection to the VM.
#[derive(Clone, Debug)]
pub(super) struct VmLink {
    pub daemon_up: bool,
    /// When the VM will have connected.
    pub dials_at: Option<Duration>,
    pub connected: Option<BootNonce>,
    pub known: Liveness,
}

#[derive(Debug)]
pub(super) struct HostState {
    pub now: Duration,
    pub setup: AppSetup,
    pub catalog: Rc<Catalog>,
    pub random: Random,
    pub disk: Disk,
    pub process: ProcessState,
    /// The daemon's record of the two slots. `process` is the current one.
    pub slots: Slots,
    pub other: ProcessState,
    /// When the old instance has no connections left.
    pub idle_at: Duration,
    pub link: VmLink,
    pub proxy: AppProxy,
    pub lease: HostLease,
    /// Whether the service manager is asked to keep it running.
    pub wanted: bool,
    pub starts: u32,
    pub restarts_at: Option<Duration>,
    pub boots: u64,
    /// relupd took it down, and it is not up again.
    pub down_by_us: bool,
    /// relupd took it down since the last `take_crash`.
    pub crashed: bool,
    /// Every VM exits during boot.
    pub cannot_boot: bool,
    pub surroundings: Surroundings,
    pub has_had_foreign_crashes: bool,
    pub overloaded_until: Duration,
    /// When `start_erl.data` was last truncated.
    pub pointer_torn_at: Duration,
    /// When code was last loaded manually.
    pub patched_at: Option<Duration>,
    /// The files at the last observation, which most observations find unchanged.
    pub parsed: Option<(Files, ParsedFiles)>,
    /// The app's settings that the daemon has read.
    pub settings: BTreeMap<SettingsId, Arc<AppSpec>>,
    /// In the daemon's memory: the settings of the next start.
    pub prepared: Option<SettingsId>,
    /// The operation that may take steps now.
    pub step_lock: Option<OperationId>,
    /// The files before this operation's last rename, until that is synced.
    pub unsynced: Option<(OperationId, VersionFiles)>,
    /// Operations with file work on a blocking thread, which outlives their cancellation.
    pub blocking: BTreeSet<OperationId>,
    /// When to poll the operations again.
    pub alarms: BTreeSet<Duration>,
    pub events: Vec<HostEvent>,
    pub changes: Vec<VersionChange>,
    /// The revision that ran last, to distinguish a change from a restart.
    last_running: Option<Revision>,
}

impl HostState {
    pub(super) fn new(setup: AppSetup, catalog: Rc<Catalog>, random: Random) -> Self {
        Self {
            now: Duration::ZERO,
            disk: Disk { has_script: setup.has_script, ..Disk::default() },
            setup,
            catalog,
            random,
            process: ProcessState::None,
            slots: Slots::default(),
            other: ProcessState::None,
            idle_at: Duration::ZERO,
            link: VmLink { daemon_up: false, dials_at: None, connected: None, known: Liveness::Unknown },
            proxy: AppProxy::default(),
            lease: HostLease::default(),
            wanted: false,
            starts: 0,
            restarts_at: None,
            boots: 0,
            down_by_us: false,
            crashed: false,
            cannot_boot: false,
            surroundings: Surroundings::default(),
            has_had_foreign_crashes: false,
            overloaded_until: Duration::ZERO,
            pointer_torn_at: Duration::ZERO,
            patched_at: None,
            parsed: None,
            settings: BTreeMap::new(),
            prepared: None,
            step_lock: None,
            unsynced: None,
            blocking: BTreeSet::new(),
            alarms: BTreeSet::new(),
            events: Vec::new(),
            changes: Vec::new(),
            last_running: None,
        }
    }

    /// The settings for the next VM of this version. A service manager that starts apps automatically reads the
    /// pointers each time. With any other, the daemon passes the settings that it has prepared.
    pub(super) fn next_settings(&self, version: &ReleaseVersion) -> SettingsId {
        match self.setup.manager {
            ServiceManager::Restarts => {
                let pointers = self.disk.pointers();
                pointers.start_of(pointers.next_start(version))
            }
            ServiceManager::OnRequest => self.prepared.unwrap_or_default(),
        }
    }

    /// How a VM that was started with these settings behaves on this host.
    pub(super) fn behaviour_with(&self, settings: SettingsId) -> SettingsBehaviour {
        let value = self.settings.get(&settings).and_then(|spec| spec.environment.get(VARIABLE));
        let value = value.and_then(|value| value.parse::<usize>().ok());
        let setting = value.and_then(|value| self.catalog.settings.get(value));
        setting.map_or(SettingsBehaviour::Works, |setting| setting.on(self.setup.host))
    }

    pub(super) fn vm(&self) -> Option<&BootedVm> {
        match &self.process {
            ProcessState::Up(vm) => Some(vm),
            ProcessState::None | ProcessState::Booting(_) => None,
        }
    }

    pub(super) fn vm_mut(&mut self) -> Option<&mut BootedVm> {
        match &mut self.process {
            ProcessState::Up(vm) => Some(vm),
            ProcessState::None | ProcessState::Booting(_) => None,
        }
    }

    /// The VM that is connected to the daemon.
    pub(super) fn linked_vm(&self) -> Option<&BootedVm> {
        self.vm().filter(|vm| self.link.connected.as_ref() == Some(&vm.nonce))
    }

    pub(super) fn next_due(&self) -> Option<Duration> {
        let process = match &self.process {
            ProcessState::None => None,
            ProcessState::Booting(boot) => boot.ends_at.into_iter().chain(boot.stops_at).min(),
            ProcessState::Up(vm) => vm.next_due(self.now),
        };
        let alarm = self.alarms.first().copied();
        earliest([
            process,
            self.old_ends_at(),
            alarm,
            self.restarts_at,
            self.link.dials_at,
            self.proxy.next_due(),
            self.guard_due(),
        ])
    }

    /// Processes the events that are due.
    pub(super) fn tick(&mut self) {
        while self.alarms.first().is_some_and(|alarm| *alarm <= self.now) {
            self.alarms.pop_first();
        }
        self.tick_guard();
        self.tick_process();
        if self.old_ends_at().is_some_and(|at| at <= self.now) {
            self.other = ProcessState::None;
        }
        self.end_guard();
        if self.restarts_at.is_some_and(|at| at <= self.now) {
            self.restarts_at = None;
            if matches!(self.process, ProcessState::None) && self.wanted {
                self.boot(ChangeCause::Manager);
            }
        }
        if self.link.dials_at.is_some_and(|at| at <= self.now) {
            self.link.dials_at = None;
            let nonce = self.vm().map(|vm| vm.nonce.clone());
            if let (true, Some(nonce)) = (self.link.daemon_up, nonce) {
                self.link.connected = Some(nonce.clone());
                self.report_liveness(Liveness::Up { boot_nonce: nonce });
            }
        }
        self.follow();
    }

    fn tick_process(&mut self) {
        let now = self.now;
        let due = |at: Option<Duration>| at.is_some_and(|at| at <= now);
        match &mut self.process {
            ProcessState::None => {}
            ProcessState::Booting(boot) if due(boot.stops_at) => self.process_ended(),
            ProcessState::Booting(boot) if due(boot.ends_at) => {
                if boot.succeeds {
                    let (revision, cause) = (boot.revision.clone(), boot.cause.clone());
                    self.come_up(revision, cause);
                } else {
                    self.process_ended();
                }
            }
            ProcessState::Booting(_) => {}
            ProcessState::Up(vm) if due(vm.stops_at) || due(vm.dies_at) => self.process_ended(),
            ProcessState::Up(vm) => {
                let by = vm.job.as_ref().map(|job| (job.by, job.to.clone()));
                match (vm.work(now), by) {
                    (JobStep::Changed, Some((by, to))) => {
                        let dies = self.dies_at(&to);
                        if let Some(vm) = self.vm_mut() {
                            vm.dies_at = dies;
                            let settings = vm.settings;
                            self.note_running(Revision { version: to, settings }, ChangeCause::Operation(by));
                        }
                    }
                    (JobStep::Restarts(by), _) => self.restart_itself(by),
                    (JobStep::GoesOn | JobStep::Changed, _) => {}
                }
            }
        }
    }

    fn dies_at(&self, version: &ReleaseVersion) -> Option<Duration> {
        match self.catalog.on(self.setup.host, version).health {
            HealthBehaviour::DiesAfter(after) => Some(self.now + after),
            HealthBehaviour::Good
            | HealthBehaviour::Unhealthy
            | HealthBehaviour::UnhealthyAfter(_)
            | HealthBehaviour::Flaps { .. } => None,
        }
    }

    /// A random delay, from the app's own stream.
    pub(super) fn delay(&mut self, low_ms: u64, high_ms: u64) -> Duration {
        Duration::from_millis(self.random.between(low_ms, high_ms))
    }

    /// Starts the version that the files name. Without one, the process exits immediately.
    pub(super) fn boot(&mut self, cause: ChangeCause) {
        if !self.admit() {
            return;
        }
        self.starts += 1;
        match self.disk.boots_into().cloned() {
            None => self.process_ended(),
            Some(version) => {
                let settings = self.next_settings(&version);
                self.boot_revision(Revision { version, settings }, cause, 300, 1500);
            }
        }
    }

    fn boot_revision(&mut self, revision: Revision, cause: ChangeCause, low_ms: u64, high_ms: u64) {
        let can_boot =
            !self.cannot_boot && self.behaviour_with(revision.settings) != SettingsBehaviour::CannotBoot;
        let (ends_at, succeeds) = match self.catalog.on(self.setup.host, &revision.version).boot {
            BootBehaviour::Succeeds if can_boot => (Some(self.now + self.delay(low_ms, high_ms)), true),
            BootBehaviour::Succeeds | BootBehaviour::Fails => {
                (Some(self.now + self.delay(50, high_ms)), false)
            }
            BootBehaviour::Hangs => (None, false),
        };
        self.process = ProcessState::Booting(Booting { revision, ends_at, succeeds, cause, stops_at: None });
    }

    /// `init:restart`: the same process boots again. The operation that started the relup counts as the cause.
    fn restart_itself(&mut self, by: OperationId) {
        let Some(vm) = self.vm() else { return };
        let revision = Revision { version: vm.restarts_into.clone(), settings: vm.settings };
        self.disconnect(Liveness::Down);
        self.taken_down();
        self.boot_revision(revision, ChangeCause::RestartedItself(by), 1500, 2200);
    }

    fn come_up(&mut self, revision: Revision, cause: ChangeCause) {
        self.boots += 1;
        let nonce = BootNonce(format!("h{}-boot{}", self.setup.host, self.boots));
        let handler = self.read_releases(&revision.version);
        let dies = self.dies_at(&revision.version);
        let vm = BootedVm::booted(nonce, revision.clone(), handler, self.now, dies);
        self.process = ProcessState::Up(Box::new(vm));
        self.down_by_us = false;
        self.note_running(revision, cause);
        if self.link.daemon_up {
            self.link.dials_at = Some(self.now + self.delay(5, 200));
        }
    }

    /// What a starting release handler reads from RELEASES. Without the file it only knows the booted
    /// version.
    pub(super) fn read_releases(&self, booted: &ReleaseVersion) -> ReleaseHandler {
        match &self.disk.releases {
            FileContent::Whole(versions) => ReleaseHandler {
                permanent: versions.permanent.clone(),
                current: None,
                known: versions.registered.keys().cloned().collect(),
            },
            FileContent::Absent | FileContent::Torn => ReleaseHandler {
                permanent: Some(booted.clone()),
                current: None,
                known: BTreeSet::from([booted.clone()]),
            },
        }
    }

    pub(super) fn process_ended(&mut self) {
        self.process = ProcessState::None;
        self.end_guard();
        self.disconnect(Liveness::Down);
        if self.wanted && self.setup.manager == ServiceManager::Restarts && self.starts < START_LIMIT {
            self.restarts_at = Some(self.now + self.delay(200, 2000));
        }
    }

    pub(super) fn disconnect(&mut self, known: Liveness) {
        self.link.dials_at = None;
        if self.link.connected.take().is_some() {
            self.report_liveness(known);
        }
    }

    pub(super) fn report_liveness(&mut self, liveness: Liveness) {
        if self.link.daemon_up && self.link.known != liveness {
            self.link.known = liveness.clone();
            self.events.push(HostEvent::Liveness(liveness));
        }
    }

    /// The driver looked for the process and found none.
    pub(super) fn found_no_process(&mut self) {
        if self.link.connected.is_none() {
            self.report_liveness(Liveness::Down);
        }
    }

    /// Asks the service manager to start the app.
    pub(super) fn order_start(&mut self, by: OperationId) {
        self.wanted = true;
        self.disk.is_stopped = false;
        self.starts = 0;
        if matches!(self.process, ProcessState::None) {
            self.restarts_at = None;
            self.boot(ChangeCause::Operation(by));
        }
    }

    /// Asks the service manager to stop the app. It takes effect when the process has exited.
    pub(super) fn order_stop(&mut self, ours: bool) {
        self.wanted = false;
        self.restarts_at = None;
        // If the app had already crashed or cannot boot, relupd did not take it down.
        let serves = match &self.process {
            ProcessState::None => false,
            ProcessState::Booting(boot) => boot.succeeds,
            ProcessState::Up(_) => true,
        };
        if ours && serves && self.slots.serving() == self.slots.current {
            self.taken_down();
        }
        let at = Some(self.now + self.delay(100, 2500));
        match &mut self.process {
            ProcessState::None => {}
            ProcessState::Booting(boot) => boot.stops_at = boot.stops_at.or(at),
            ProcessState::Up(vm) => {
                vm.stops_at = vm.stops_at.or(at);
                self.proxy.note_stop(self.slots.current, self.now);
            }
        }
    }

    /// Starts a relup in the VM, unless one is running or this one has already finished.
    pub(super) fn begin_job(&mut self, by: OperationId, operation: &str, to: &ReleaseVersion) {
        let (begins, quick, slow) = (self.now, self.delay(5, 60), self.delay(10, 400));
        let restarts_after = if self.random.chance(300) { Duration::ZERO } else { self.delay(5, 300) };
        let timeout = Duration::from_secs(30);
        let host = self.setup.host;
        let Some(vm) = self.vm() else { return };
        if vm.done.contains_key(operation) || vm.job.is_some() {
            return;
        }
        let from = vm.code.clone().unwrap_or_else(|| vm.booted.clone());
        let behaviour = if vm.handler.known.contains(to) {
            self.catalog.relup_behaviour(host, &from, to)
        } else {
            RelupBehaviour::Missing
        };
        let code_at = begins + quick + slow;
        let ends_at = match behaviour {
            RelupBehaviour::Hangs => code_at + timeout,
            // OTP first waits for the process to suspend.
            RelupBehaviour::SkipsProcess => code_at + timeout / 4,
            RelupBehaviour::Works
            | RelupBehaviour::Lies
            | RelupBehaviour::Missing
            | RelupBehaviour::FailsEarly
            | RelupBehaviour::Crashes => code_at + quick,
        };
        let job = RelupJob {
            by,
            operation: operation.to_owned(),
            to: to.clone(),
            behaviour,
            environment_at: begins + quick,
            code_at,
            ends_at,
            restarts_after,
        };
        let lingers = self.delay(0, 4000);
        if let Some(vm) = self.vm_mut() {
            vm.job = Some(job);
            vm.old_code_until = ends_at + lingers;
        }
    }

    pub(super) const fn taken_down(&mut self) {
        self.crashed |= !self.down_by_us;
        self.down_by_us = true;
    }

    pub(super) fn note_running(&mut self, revision: Revision, cause: ChangeCause) {
        if self.last_running.as_ref() != Some(&revision) {
            let from = self.last_running.replace(revision.clone());
            let what = ChangedVersion::Runs { from, to: Some(revision) };
            self.changes.push(VersionChange { at: self.now, what, cause });
        }
    }
}
