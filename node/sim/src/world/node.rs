//! A host with its clock, disks and apps, and its daemon while one runs.

use super::event::{Departure, SimEvent};
use crate::clock::Clock;
use crate::coverage::Coverage;
use crate::daemon::context::NodeFiles;
use crate::daemon::{Daemon, DaemonDied, HostAccess};
use crate::disk::SimulatedDisk;
use crate::genesis::SimSettings;
use crate::host::SimulatedApp;
use crate::random::Random;
use crate::trace::{Trace, WallTimes};
use relupd_core::format::Format;
use relupd_core::ids::{AppName, NodeId, RaftId};
use relupd_net::identity::PeerIdentity;
use relupd_net::transport::join::KnownPeer;
use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::time::Duration;

/// A node's access to the simulation.
pub struct RunContext<'a> {
    /// No other daemon can be reached.
    pub is_isolated: bool,
    /// The newest index applied on any node.
    pub newest: u64,
    pub coverage: &'a mut Coverage,
    pub wall_times: &'a mut WallTimes,
    pub trace: &'a mut Trace,
}

pub struct Node {
    pub id: NodeId,
    /// From its certificate.
    pub identity: PeerIdentity,
    pub address: SocketAddr,
    /// The peers that the node received when it joined.
    pub peers: Vec<KnownPeer>,
    /// `None` until the cluster has admitted it.
    pub raft: Option<RaftId>,
    pub clock: Clock,
    pub disk: SimulatedDisk,
    pub files: NodeFiles,
    pub apps: BTreeMap<AppName, SimulatedApp>,
    pub daemon: Option<Daemon>,
    pub powered: bool,
    /// Permanently lost.
    pub dead: bool,
    pub boots: u64,
    /// The newest format that the installed relupd reads.
    pub reads: Format,
    host_boot: String,
    starts: u64,
    random: Random,
    /// Decides whether writes in progress survive a crash.
    write_survives: Random,
    /// When each run of the daemon ended.
    ended: BTreeMap<u64, Duration>,
    /// Until then the member waits for its disk, or the daemon is not scheduled.
    pub busy_until: Duration,
    /// Events that arrived while the node was busy, oldest first.
    pub inbox: VecDeque<SimEvent>,
    /// When its next `Wake` event is scheduled.
    pub wakes_at: Option<Duration>,
}

impl Node {
    pub fn new(
        id: NodeId,
        identity: PeerIdentity,
        address: SocketAddr,
        reads: Format,
        clock: Clock,
        random: Random,
    ) -> Self {
        let disk = SimulatedDisk::default();
        disk.model().fsync = Duration::from_micros(400);
        Self {
            id,
            identity,
            address,
            peers: Vec::new(),
            raft: None,
            clock,
            disk,
            files: NodeFiles::default(),
            apps: BTreeMap::new(),
            daemon: None,
            powered: true,
            dead: false,
            boots: 1,
            reads,
            host_boot: format!("{id}-boot-1"),
            starts: 0,
            write_survives: random.split(u64::MAX),
            random,
            ended: BTreeMap::new(),
            busy_until: Duration::ZERO,
            inbox: VecDeque::new(),
            wakes_at: None,
        }
    }

    /// Does nothing if the host is off or a daemon runs.
    pub fn start_daemon(
        &mut self,
        place: usize,
        settings: &SimSettings,
        now: Duration,
        run: RunContext<'_>,
    ) -> Result<(), DaemonDied> {
        if !self.powered || self.daemon.is_some() {
            return Ok(());
        }
        self.starts += 1;
        let random = self.random.split(self.starts);
        let disk = self.disk.clone();
        let (reads, settings) = (self.reads, settings.clone());
        for app in self.apps.values_mut() {
            app.daemon_started(now);
        }
        let access = self.daemon_and_access(run);
        let daemon = Daemon::start(place, reads, settings, disk, random, now, &access.1);
        let started = daemon.map(|daemon| self.daemon = Some(daemon));
        if started.is_err() {
            let spent = self.disk.model().spent;
            self.kill_daemon_at(now, now + spent);
        }
        started
    }

    /// The daemon loses its memory, and writes that are not on disk yet.
    pub fn kill_daemon(&mut self, now: Duration) {
        self.kill_daemon_at(now, now);
    }

    /// Like `kill_daemon`, but at a later point `at` during the work that started `now`.
    pub fn kill_daemon_at(&mut self, now: Duration, at: Duration) {
        self.stop_daemon(now, at);
        for app in self.apps.values_mut() {
            app.daemon_died(now);
        }
    }

    fn stop_daemon(&mut self, now: Duration, at: Duration) {
        if let Some(daemon) = self.daemon.take() {
            self.ended.insert(self.starts, at);
            daemon.crash(&mut self.files, || self.write_survives.chance(500));
        }
        self.busy_until = now;
        self.disk.model().crash_at(at, || self.write_survives.chance(500));
    }

    /// The guards of the apps read the same clock.
    pub fn change_clock(&mut self, now: Duration, change: impl FnOnce(&mut Clock)) {
        change(&mut self.clock);
        self.apps.values_mut().for_each(|app| app.set_clock(now, &self.clock));
    }

    /// The number of this run of the daemon.
    pub fn boot(&self) -> u64 {
        self.starts
    }

    /// Whether the daemon exited before the message was sent.
    pub fn is_unsent(&self, departure: Departure) -> bool {
        self.ended.get(&departure.boot).is_some_and(|ended| *ended < departure.at)
    }

    pub fn power_off(&mut self, now: Duration) {
        self.stop_daemon(now, now);
        self.powered = false;
        self.files.tasks.power_lost(now);
        for app in self.apps.values_mut() {
            app.power_lost(now);
        }
    }

    pub fn power_on(&mut self, now: Duration) {
        if self.powered || self.dead {
            return;
        }
        self.powered = true;
        self.boots += 1;
        self.host_boot = format!("{}-boot-{}", self.id, self.boots);
        for app in self.apps.values_mut() {
            app.host_booted(now);
        }
    }

    pub fn daemon_and_access<'a>(
        &'a mut self,
        run: RunContext<'a>,
    ) -> (&'a mut Option<Daemon>, HostAccess<'a>) {
        let RunContext { is_isolated, newest, coverage, wall_times, trace } = run;
        let access = HostAccess {
            clock: &self.clock,
            files: &mut self.files,
            apps: &mut self.apps,
            host_boot: &self.host_boot,
            peers: &self.peers,
            is_isolated,
            newest,
            coverage,
            wall_times,
            trace,
        };
        (&mut self.daemon, access)
    }

    /// When the node next has work to do without an external event.
    pub fn next_due(&self) -> Option<Duration> {
        match &self.daemon {
            Some(daemon) => Some(daemon.next_due(&self.clock, &self.apps).max(self.busy_until)),
            None => self.apps.values().filter_map(SimulatedApp::next_due).min(),
        }
    }
}
