//! The simulated world: virtual time, one queue of events, and one thread.

mod clients;
mod clustered_app;
mod clusters;
mod delivery;
mod event;
mod faults;
mod network;
mod node;
mod operators;
mod orders;
mod witness;

use crate::clock::Clock;
use crate::coverage::Coverage;
use crate::genesis::{self, Shape, SimSettings, VERSIONS, node_id};
use crate::host::{AppSetup, ServiceManager, SimulatedApp, VersionChange};
use crate::intervention::Trigger;
use crate::machine::{MachineRecord, RecordedEntry, SharedStates};
use crate::random::Random;
use crate::schedule::{SPARE_HOSTS, Schedule};
use crate::trace::{Trace, WallTimes};
use bytes::Bytes;
use clients::Operators;
use clustered_app::ClusteredApp;
use event::{Due, FaultEnd, SimEvent};
use network::Network;
use node::{Node, RunContext};
use relupd_core::format::Format;
use relupd_core::ids::RaftId;
use relupd_core::lease::Process;
use relupd_core::state::app::App;
use relupd_core::state::rejection::Rejection;
use relupd_core::state::{ClusterState, Outcome};
use relupd_sys::clock::monotonic;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use witness::Witness;

/// The service manager restarts a daemon after this time.
const RESTART_AFTER: Duration = Duration::from_secs(2);

pub struct World {
    pub now: Duration,
    pub settings: SimSettings,
    pub shape: Shape,
    /// A host is identified by its index here, called its `place`.
    pub nodes: Vec<Node>,
    pub network: Network,
    pub schedule: Schedule,
    pub operators: Operators,
    pub witness: Witness,
    pub coverage: Coverage,
    pub wall_times: WallTimes,
    pub trace: Trace,
    pub events: u64,
    pub faults_ended: bool,
    /// Interventions that wait for their moment.
    pub triggers: Vec<Trigger>,
    /// When the operators' next regular event is due.
    pub operators_due: Duration,
    /// Bytes of raft messages sent. `Some` also turns on `leader_time`, the wall time of the leader's work.
    pub raft_bytes: Option<u64>,
    pub leader_time: Duration,
    pub has_address_changes: bool,
    clustered_apps: Vec<ClusteredApp>,
    queue: BinaryHeap<Reverse<Due>>,
    sequence: u64,
    places: BTreeMap<RaftId, usize>,
}

impl World {
    pub fn new(seed: u64, shape: Shape, schedule: Schedule, trace: Trace) -> Self {
        let mut settings = genesis::settings(seed, &shape);
        let state = genesis::state(&shape);
        let bytes = Bytes::from(state.encode());
        settings.shared = shape
            .shares_states
            .then(|| SharedStates::new(Arc::new(state.clone()), bytes.clone(), shape.hosts));
        let clocks = Random::new(seed, "clocks");
        let hosts = Random::new(seed, "hosts");
        let daemons = Random::new(seed, "daemons");
        let catalogs: Vec<_> =
            shape.apps.iter().map(|app| (app, Rc::new(genesis::catalog(seed, &app.name, &shape)))).collect();
        let mut nodes = Vec::new();
        let mut places = BTreeMap::new();
        for place in 0..shape.hosts + SPARE_HOSTS {
            let mut random = clocks.split(place as u64);
            let drift = 100 - i64::try_from(random.below(200)).unwrap_or_default();
            let wall = 2_000 - i64::try_from(random.below(4_000)).unwrap_or_default();
            let mut node = Node::new(
                node_id(place),
                genesis::identity(place),
                genesis::address(place),
                // Spare hosts can join only a live cluster.
                if place < shape.hosts { shape.format } else { shape.format.max(Format::OLDEST_LIVE) },
                Clock::new(drift, wall),
                daemons.split(place as u64),
            );
            let random = hosts.split(place as u64);
            for (index, (app, catalog)) in catalogs.iter().enumerate() {
                let mut random = random.split(index as u64);
                let manager =
                    if random.chance(500) { ServiceManager::Restarts } else { ServiceManager::OnRequest };
                let setup = AppSetup {
                    app: app.name.clone(),
                    release: genesis::release_name(&app.name),
                    host: place,
                    manager,
                    has_script: random.chance(700),
                };
                let mut simulated = SimulatedApp::new(setup, Rc::clone(catalog), random);
                simulated.set_clock(Duration::ZERO, &node.clock);
                if place < shape.hosts {
                    let first = genesis::version(VERSIONS[0]);
                    let manifest = genesis::manifest(&app.name, &first);
                    simulated.install_first(&first, manifest);
                    node.files.fetched.insert(manifest);
                }
                node.apps.insert(app.name.clone(), simulated);
            }
            if place < shape.hosts {
                let raft = RaftId(place as u64 + 1);
                node.raft = Some(raft);
                places.insert(raft, place);
                genesis::format(&node.disk, &settings, place, &shape, bytes.clone())
                    .expect("a new disk works");
            }
            nodes.push(node);
        }
        let mut world = Self {
            now: Duration::ZERO,
            settings,
            network: Network::new(Random::new(seed, "network")),
            operators: Operators::new(Random::new(seed, "operators")),
            witness: Witness::new(Arc::new(state), &nodes, shape.shares_states),
            coverage: Coverage::default(),
            wall_times: WallTimes::default(),
            trace,
            events: 0,
            faults_ended: false,
            triggers: Vec::new(),
            operators_due: Duration::ZERO,
            raft_bytes: None,
            leader_time: Duration::ZERO,
            has_address_changes: false,
            clustered_apps: ClusteredApp::draw_all(seed, &shape),
            queue: BinaryHeap::new(),
            sequence: 0,
            places,
            nodes,
            shape,
            schedule,
        };
        world.begin();
        world
    }

    fn begin(&mut self) {
        for place in 0..self.shape.hosts {
            self.start_daemon(place);
        }
        for index in 0..self.schedule.entries.len() {
            let at = self.schedule.entries[index].at;
            self.at(at, SimEvent::Scheduled(index));
        }
        let faults_end_at = self.schedule.faults_end_at;
        self.at(faults_end_at, SimEvent::FaultEnds(FaultEnd::AllFaults));
        self.at(Duration::from_secs(1), SimEvent::Operators);
        if !self.clustered_apps.is_empty() {
            self.at(Duration::from_secs(1), SimEvent::Clusters);
        }
    }

    pub fn at(&mut self, at: Duration, event: SimEvent) {
        self.sequence += 1;
        self.queue.push(Reverse(Due { at: at.max(self.now), sequence: self.sequence, event }));
    }

    pub fn after(&mut self, after: Duration, event: SimEvent) {
        self.at(self.now + after, event);
    }

    pub fn place_of(&self, raft: RaftId) -> Option<usize> {
        self.places.get(&raft).copied()
    }

    pub fn admitted(&mut self, place: usize, raft: RaftId) {
        self.nodes[place].raft = Some(raft);
        self.places.insert(raft, place);
    }

    /// The newest state that any daemon has applied.
    pub fn newest_state(&self) -> Arc<ClusterState> {
        self.settings.shared.as_ref().map_or_else(|| Arc::clone(self.witness.state()), SharedStates::newest)
    }

    /// Handles the next event. Returns false if there is none.
    pub fn step(&mut self) -> bool {
        let Some(Reverse(Due { at, event, .. })) = self.queue.pop() else { return false };
        self.now = self.now.max(at);
        self.events += 1;
        self.trace.mix(u64::try_from(self.now.as_nanos()).unwrap_or(u64::MAX));
        self.handle(event);
        self.witness.check(self.now, &self.nodes);
        true
    }

    fn handle(&mut self, event: SimEvent) {
        match event {
            SimEvent::Message { to, .. } | SimEvent::Request { to, .. } if self.is_busy(to) => {
                self.enqueue(to, event)
            }
            SimEvent::Idle(place) => self.process_inbox(place),
            SimEvent::Wake(place) => {
                let node = &mut self.nodes[place];
                if node.wakes_at.is_some_and(|at| at <= self.now) {
                    node.wakes_at = None;
                    self.trace.mix(place as u64);
                    self.run_node(place);
                }
            }
            SimEvent::Message { to, from, message, left } => self.deliver(to, from, message, left),
            SimEvent::Request { to, from, request, origin } => self.serve(to, from, request, origin),
            SimEvent::Reply { to, from, origin, reply } => self.receive_reply(to, from, origin, reply),
            SimEvent::Scheduled(index) => {
                let intervention = self.schedule.entries[index].intervention.clone();
                self.trace.mix(index as u64);
                self.trace.line(self.now, || format!("--  {intervention:?}"));
                self.intervene(intervention);
            }
            SimEvent::Intervention(_) if self.faults_ended => {}
            SimEvent::Intervention(intervention) => {
                self.trace.line(self.now, || format!("--  triggered: {intervention:?}"));
                self.intervene(*intervention);
            }
            SimEvent::FaultEnds(end) => {
                self.trace.line(self.now, || format!("--  ends: {end:?}"));
                self.end_fault(end);
            }
            SimEvent::AddressHints => self.exchange_addresses(),
            SimEvent::Clusters => self.spread_harm(),
            SimEvent::Operators => self.advance_operators(),
        }
    }

    /// Runs all of a node's work that is due, and handles the results.
    pub fn run_node(&mut self, place: usize) {
        let now = self.now;
        if self.nodes[place].busy_until > now && self.nodes[place].daemon.is_some() {
            self.schedule_wake(place);
            return;
        }
        let is_isolated = self.is_isolated(place);
        let node = &mut self.nodes[place];
        let (daemon, mut access) = node.daemon_and_access(RunContext {
            is_isolated,
            newest: self.witness.newest(),
            coverage: &mut self.coverage,
            wall_times: &mut self.wall_times,
            trace: &mut self.trace,
        });
        let Some(running) = daemon else {
            for app in access.apps.values_mut() {
                // Without a daemon, the host's events are discarded.
                drop(app.advance(now));
            }
            self.record_version_changes(place);
            self.schedule_wake(place);
            return;
        };
        let timed = self.raft_bytes.is_some() && running.leads();
        let began = timed.then(monotonic);
        let ran = running.run(now, &mut access);
        if let Some(began) = began {
            self.leader_time += monotonic().since(began);
        }
        let outputs = std::mem::take(&mut running.outputs);
        let records: Vec<MachineRecord> = running.records.try_iter().collect();
        let spent = running.take_disk_time();
        node.busy_until = now + spent;
        if !records.is_empty() {
            self.record_crashes(place);
            self.record_replica(place, records);
        }
        for output in outputs {
            self.handle_output(place, output);
        }
        self.record_version_changes(place);
        match ran {
            Ok(()) => self.schedule_wake(place),
            Err(died) => {
                self.trace.log(now, place, || format!("the daemon dies: {}", died.0));
                let stays_down = std::mem::take(&mut self.nodes[place].disk.model().stays_down);
                let down = stays_down.max(RESTART_AFTER);
                self.witness.disturb(place, now + down + 9 * RESTART_AFTER);
                self.nodes[place].kill_daemon_at(now, now + spent);
                self.after(down, SimEvent::FaultEnds(FaultEnd::StartDaemon(place)));
            }
        }
    }

    fn record_replica(&mut self, place: usize, records: Vec<MachineRecord>) {
        let mut is_new = false;
        for record in records {
            let first = self.witness.record(self.now, place, &record, &self.nodes, &mut self.coverage);
            match &record {
                MachineRecord::Applied(RecordedEntry { index, entry, outcome, .. }) => {
                    self.trace.mix(*index);
                    if first {
                        is_new = true;
                        self.trace.mix_text(outcome);
                        self.trace.line(self.now, || format!("#{index}  {:?} -> {outcome:?}", entry.command));
                        self.upgrade_named_hosts(outcome);
                    }
                }
                MachineRecord::Snapshot { .. } => {}
                MachineRecord::Restored { .. } => {
                    self.trace.log(self.now, place, || "restores a snapshot".to_owned());
                }
            }
        }
        if is_new {
            self.run_triggers();
        }
    }

    /// An older daemon that joins while the format is being raised stops at the refused entry. The refusal names it,
    /// and the operator upgrades it.
    fn upgrade_named_hosts(&mut self, outcome: &Outcome) {
        let Err(Rejection::FormatUnsupported { nodes, .. }) = outcome else { return };
        for node in self.nodes.iter_mut().filter(|node| nodes.contains(&node.id)) {
            node.reads = Format::NEWEST;
        }
    }

    /// Reports apps that relupd took down to the witness.
    fn record_crashes(&mut self, place: usize) {
        for app in self.nodes[place].apps.values_mut() {
            if app.take_crash() {
                self.witness.app_taken_down(place);
            }
        }
    }

    /// Reports the host's version changes, its proxy's events, and apps that relupd took down, to the witness.
    fn record_version_changes(&mut self, place: usize) {
        let (now, node) = (self.now, &mut self.nodes[place]);
        for (name, app) in &mut node.apps {
            if app.take_crash() {
                self.witness.app_taken_down(place);
            }
            for change in app.take_changes() {
                self.trace.log(now, place, || format!("{name}: {:?} by {:?}", change.what, change.cause));
                let VersionChange { at, what, cause } = &change;
                // The digests in `tests/digests.txt` include this text.
                self.trace
                    .mix_text(&format_args!("Change {{ at: {at:?}, what: {what:?}, cause: {cause:?} }}"));
                self.witness.changed(node.id, name, &change);
            }
            for event in app.take_proxy_events() {
                self.trace.log(now, place, || format!("{name}: proxy: {event:?}"));
                self.coverage.reach(&event);
                self.witness.routed(node.id, name, event);
            }
        }
        self.record_starts(place);
    }

    /// Tells the witness where an app with `instances = 1` runs, if this host has just started it.
    fn record_starts(&mut self, place: usize) {
        let (now, state) = (self.now, self.witness.state());
        let started =
            self.nodes[place].apps.iter_mut().filter_map(|(name, app)| app.take_start().then_some(name));
        let singletons = started.filter(|name| state.apps.get(*name).is_some_and(App::is_singleton));
        for name in Vec::from_iter(singletons.cloned()) {
            let running = self.nodes.iter_mut().filter_map(|node| {
                (node.apps.get_mut(&name)?.process(now) != Process::Stopped).then_some(node.id)
            });
            self.witness.started(&name, running.collect());
        }
    }

    fn schedule_wake(&mut self, place: usize) {
        let now = self.now;
        let node = &mut self.nodes[place];
        let Some(due) = node.next_due().map(|due| due.max(now)) else { return };
        if node.wakes_at.is_none_or(|at| due < at) {
            node.wakes_at = Some(due);
            self.at(due, SimEvent::Wake(place));
        }
    }

    pub fn start_daemon(&mut self, place: usize) {
        let now = self.now;
        let node = &mut self.nodes[place];
        if node.daemon.is_some() || !node.powered || node.raft.is_none() {
            return;
        }
        let run = RunContext {
            is_isolated: false,
            newest: self.witness.newest(),
            coverage: &mut self.coverage,
            wall_times: &mut self.wall_times,
            trace: &mut self.trace,
        };
        match node.start_daemon(place, &self.settings, now, run) {
            Ok(()) => {
                self.trace.log(now, place, || "the daemon starts".to_owned());
                self.run_node(place);
            }
            Err(died) => {
                self.trace.log(now, place, || format!("the daemon fails to start: {}", died.0));
                self.after(RESTART_AFTER, SimEvent::FaultEnds(FaultEnd::StartDaemon(place)));
            }
        }
    }
}
