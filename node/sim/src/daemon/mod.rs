//! A simulated daemon: a real raft member, an agent for each app, the leader's loops, and the calls between them. All
//! of it is in memory and is lost when the daemon exits.

pub mod agent;
pub mod calls;
pub mod context;
pub mod host_tasks;
mod leader;
mod leases;
mod output;
mod peers;
mod rounds;
mod runs;
mod tasks;
mod upkeep;

pub use output::{CallId, DaemonOutput};

use crate::clock::{Clock, ProcessClock};
use crate::coverage::Coverage;
use crate::disk::SimulatedDisk;
use crate::genesis::{SimSettings, node_id};
use crate::host::SimulatedApp;
use crate::machine::{MachineRecord, RecordedMachine, SimMember};
use crate::promises::{Violation, acks_and_votes_are_on_disk};
use crate::random::Random;
use crate::trace::{Trace, WallTimes};
use agent::Agent;
use bytes::Bytes;
use calls::{Caller, Calls};
use context::{Context, LastContact, NodeFiles};
use leader::{ReconcilerLoop, SchedulerLoop, VoterLoop};
use leases::LeaseLoop;
use peers::PeerAccess;
use raft::eraftpb::Message;
use relupd::agent::ledger_file;
use relupd::cluster::contact_interval;
use relupd_core::format::Format;
use relupd_core::ids::{AppName, NodeId, RaftId};
use relupd_core::state::ClusterState;
use relupd_core::state::actor::Actor;
use relupd_core::state::command::Command;
use relupd_net::identity::PeerIdentity;
use relupd_net::transport::join::KnownPeer;
use relupd_raft::Leadership;
use relupd_raft::Storage;
use relupd_raft::stepped::SteppedMember;
use relupd_raft::voters::VoterSettings;
use relupd_sys::clock::Monotonic;
use runs::RunLoop;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;
use tasks::TaskLoop;
use upkeep::UpkeepLoop;

/// A daemon's access to its host and to the simulation.
pub struct HostAccess<'a> {
    pub clock: &'a Clock,
    pub files: &'a mut NodeFiles,
    pub apps: &'a mut BTreeMap<AppName, SimulatedApp>,
    pub host_boot: &'a String,
    /// The peers that the node received when it joined.
    pub peers: &'a [KnownPeer],
    pub is_isolated: bool,
    pub newest: u64,
    pub coverage: &'a mut Coverage,
    pub wall_times: &'a mut WallTimes,
    pub trace: &'a mut Trace,
}

/// The reason why the daemon exited.
#[derive(Debug)]
pub struct DaemonDied(pub String);

/// A message from the raft member.
struct SentMessage {
    /// Disk time used until it was sent.
    after: Duration,
    message: Box<Message>,
    violation: Option<Violation>,
}

/// What the last round saw. Until that changes, another round would do nothing.
struct Rest {
    state: Arc<ClusterState>,
    leadership: Leadership,
    until: Option<Monotonic>,
}

pub struct Daemon {
    pub me: NodeId,
    place: usize,
    settings: SimSettings,
    member: SimMember,
    /// `None` in benchmark runs, which accept every node.
    peer_access: Option<PeerAccess>,
    disk: SimulatedDisk,
    outbox: Receiver<SentMessage>,
    pub records: Receiver<MachineRecord>,
    process: ProcessClock,
    /// Differs for each start of this daemon.
    boot: u64,
    next_tick: Monotonic,
    calls: Calls,
    agents: BTreeMap<AppName, Agent>,
    reconciler: ReconcilerLoop,
    voters_loop: VoterLoop,
    tasks_loop: TaskLoop,
    scheduler: SchedulerLoop,
    leases: LeaseLoop,
    runs: RunLoop,
    upkeep: UpkeepLoop,
    contact: LastContact,
    contact_call: Option<CallId>,
    /// When contact with a leader was last checked. The interval depends on the cluster state.
    contact_read_at: Option<Monotonic>,
    random: Random,
    placed_for: Option<Arc<ClusterState>>,
    rest: Option<Rest>,
    pub outputs: Vec<DaemonOutput>,
}

impl Daemon {
    /// Starts from the content of the disk.
    pub fn start(
        place: usize,
        reads: Format,
        settings: SimSettings,
        disk: SimulatedDisk,
        random: Random,
        now: Duration,
        access: &HostAccess<'_>,
    ) -> Result<Self, DaemonDied> {
        let me = node_id(place);
        let died = |error: &dyn std::fmt::Display| DaemonDied(error.to_string());
        let storage =
            Storage::open_on(Box::new(disk.clone()), settings.cluster, me).map_err(|error| died(&error))?;
        let (records_in, records) = channel();
        let awaited = ClusterState::awaited(settings.cluster);
        let (shared, decoded) = (settings.shared.clone(), settings.decoded.clone());
        let machine = RecordedMachine::new(awaited, reads, shared, decoded, records_in, disk.clone());
        let (messages, outbox) = channel();
        let stamp = disk.clone();
        let send = Box::new(move |message| {
            let (after, persisted) = stamp.model().persisted();
            let violation = acks_and_votes_are_on_disk(me, &message, persisted);
            // Fails only if the daemon is gone.
            let _ = messages.send(SentMessage { after, message: Box::new(message), violation });
        });
        disk.model().step_began = now;
        let mut random = random;
        let boot = random.next_u64();
        let options = settings.options.clone();
        let member =
            SteppedMember::new(storage, machine, send, options, boot).map_err(|error| died(&error))?;
        let process = ProcessClock::start(access.clock, now);
        let begin = process.monotonic(access.clock, now);
        let mut daemon = Self {
            me,
            place,
            member,
            peer_access: settings.shared.is_none().then(|| PeerAccess::new(access.peers)),
            disk,
            outbox,
            records,
            process,
            boot,
            // So that hosts do not tick at the same time.
            next_tick: begin + Duration::from_micros(random.below(settings.options.tick.as_micros() as u64)),
            // The run over a thousand nodes measures a rollout and nothing else.
            upkeep: UpkeepLoop::new(settings.shared.is_none(), reads),
            settings,
            calls: Calls::default(),
            agents: BTreeMap::new(),
            reconciler: ReconcilerLoop::default(),
            voters_loop: VoterLoop::default(),
            tasks_loop: TaskLoop::default(),
            scheduler: SchedulerLoop::default(),
            leases: LeaseLoop::default(),
            runs: RunLoop::default(),
            contact: LastContact { last: begin },
            contact_call: None,
            contact_read_at: None,
            random,
            placed_for: None,
            rest: None,
            outputs: Vec::new(),
        };
        daemon.member.begin(begin).map_err(|error| died(&error))?;
        Ok(daemon)
    }

    pub fn state(&self) -> &Arc<ClusterState> {
        self.member.state()
    }

    pub fn status(&self) -> relupd_raft::MemberStatus {
        self.member.status()
    }

    /// Time since a leader last proved its quorum to this daemon.
    pub fn contact_age(&self, clock: &Clock, now: Duration) -> Duration {
        self.contact.age(self.monotonic(clock, now))
    }

    pub fn boot(&self) -> u64 {
        self.boot
    }

    pub fn leads(&self) -> bool {
        self.member.leadership().is_self
    }

    pub fn agent(&self, app: &AppName) -> Option<&Agent> {
        self.agents.get(app)
    }

    pub fn receive(&mut self, message: Box<Message>, now: Monotonic) {
        self.member.receive(message, now);
    }

    pub fn serve(&mut self, peer: NodeId, request: Bytes, now: Monotonic) -> Bytes {
        self.member.serve(peer, request, now)
    }

    pub fn replied(&mut self, call: CallId, number: u32, reply: Option<Bytes>, now: Monotonic) {
        self.calls.replied(&mut self.member, call, number, reply, now);
    }

    pub fn monotonic(&self, clock: &Clock, now: Duration) -> Monotonic {
        self.process.monotonic(clock, now)
    }

    /// Proposes a command for an operator's client.
    pub fn propose_for_operator(
        &mut self,
        client: u64,
        command: Command,
        now: Duration,
        access: &mut HostAccess<'_>,
    ) {
        let (mut context, _) = self.context(now, access);
        let actor = Actor::Operator(format!("operator-{client}"));
        context.propose_as(Caller::Operator(client), actor, command);
    }

    /// Starts a linearizable read for an operator's client.
    pub fn read_for_operator(&mut self, client: u64, now: Duration, access: &mut HostAccess<'_>) {
        let (mut context, _) = self.context(now, access);
        context.read(Caller::Operator(client));
    }

    /// The election timeout in ticks, drawn from the seed instead of a global source. It depends on the time:
    /// otherwise two members with equal timeouts in one term would split the vote forever.
    fn election_timeout(&self, local: Monotonic) -> usize {
        let ticks = self.settings.options.election_ticks;
        let period = local.since(Monotonic::default()).as_secs() / 16;
        let term = self.member.leadership().term;
        let drawn = Random::new(self.settings.seed ^ term.rotate_left(17) ^ period, "election");
        let mut random = drawn.split(self.place as u64);
        ticks + usize::try_from(random.below(ticks as u64)).unwrap_or_default()
    }

    /// The true time at which to call `run` even if nothing happens.
    pub fn next_due(&self, clock: &Clock, apps: &BTreeMap<AppName, SimulatedApp>) -> Duration {
        let others = [self.calls.next_due(), self.rest.as_ref().and_then(|rest| rest.until)];
        let local = others.into_iter().flatten().fold(self.next_tick, Monotonic::min);
        let apps = apps.values().filter_map(SimulatedApp::next_due).min();
        let own = self.process.true_time(clock, local);
        apps.map_or(own, |apps| apps.min(own))
    }

    /// Crashes the daemon. A ledger that was being written may or may not reach the disk.
    pub fn crash(&self, files: &mut NodeFiles, mut is_written: impl FnMut() -> bool) {
        for (app, agent) in &self.agents {
            if let Some(entry) = agent.is_writing()
                && !files.full
                && is_written()
                && let Ok(bytes) = ledger_file::encode(entry)
            {
                files.ledgers.insert(app.clone(), bytes);
            }
        }
    }

    /// Disk time used by the raft member since the last call.
    pub fn take_disk_time(&self) -> Duration {
        std::mem::take(&mut self.disk.model().spent)
    }

    fn context<'a>(&'a mut self, now: Duration, access: &'a mut HostAccess<'_>) -> (Context<'a>, Parts<'a>) {
        let local = self.process.monotonic(access.clock, now);
        let context = Context {
            me: self.me,
            place: self.place,
            at: now,
            now: local,
            clock: access.clock,
            wall_ms: access.clock.wall_ms(now),
            host_boot: access.host_boot,
            apps: access.apps,
            ledgers: &mut access.files.ledgers,
            tasks: &mut access.files.tasks,
            fetched: &mut access.files.fetched,
            disk_full: access.files.full,
            cannot_fetch: access.files.cannot_fetch,
            ledger_fsync: access.files.fsync,
            is_isolated: access.is_isolated,
            calls: &mut self.calls,
            member: &mut self.member,
            contact: &mut self.contact,
            random: &mut self.random,
            outputs: &mut self.outputs,
            coverage: access.coverage,
            wall_times: access.wall_times,
            newest: access.newest,
            trace: access.trace,
        };
        let parts = Parts {
            agents: &mut self.agents,
            reconciler: &mut self.reconciler,
            voters_loop: &mut self.voters_loop,
            tasks_loop: &mut self.tasks_loop,
            scheduler: &mut self.scheduler,
            leases: &mut self.leases,
            runs: &mut self.runs,
            upkeep: &mut self.upkeep,
            contact_call: &mut self.contact_call,
            contact_read_at: &mut self.contact_read_at,
            voter_settings: self.settings.voters,
        };
        (context, parts)
    }
}

impl Daemon {
    /// The raft id of this peer, if it is accepted.
    pub fn accepts(&mut self, peer: &PeerIdentity) -> Option<RaftId> {
        let state = self.member.state();
        match (&mut self.peer_access, peer) {
            (Some(peer_access), _) => peer_access.accepts(peer, state),
            (None, PeerIdentity::Node { node, .. }) => state.nodes.get(node).map(|node| node.raft_id),
            (None, PeerIdentity::Operator { .. }) => None,
        }
    }

    /// Returns the raft id that the peer claims, if its certificate backs the claim.
    pub fn accepts_claim(
        &mut self,
        peer: &PeerIdentity,
        raft: RaftId,
        address: SocketAddr,
    ) -> Option<RaftId> {
        let state = self.member.state();
        match &mut self.peer_access {
            Some(peer_access) => peer_access.accepts_claim(peer, raft, address, state),
            None => self.accepts(peer),
        }
    }

    /// Whether this daemon would find the member at this address.
    pub fn knows_address(&mut self, member: RaftId, address: SocketAddr) -> bool {
        let state = self.member.state();
        self.peer_access
            .as_mut()
            .is_none_or(|peer_access| peer_access.address_of(member, state) == Some(address))
    }

    /// A node has proved that it has this address.
    pub fn learn_address(&mut self, node: NodeId, address: SocketAddr) {
        let state = self.member.state();
        if let Some(peer_access) = &mut self.peer_access {
            peer_access.learn_address(node, address, state);
        }
    }
}

/// When to check contact again; `None` means now.
fn contact_due(read_at: Option<Monotonic>, state: &ClusterState, me: NodeId) -> Option<Monotonic> {
    read_at.map(|read_at| read_at + contact_interval(state, me))
}

struct Parts<'a> {
    agents: &'a mut BTreeMap<AppName, Agent>,
    reconciler: &'a mut ReconcilerLoop,
    voters_loop: &'a mut VoterLoop,
    tasks_loop: &'a mut TaskLoop,
    scheduler: &'a mut SchedulerLoop,
    leases: &'a mut LeaseLoop,
    runs: &'a mut RunLoop,
    upkeep: &'a mut UpkeepLoop,
    contact_call: &'a mut Option<CallId>,
    contact_read_at: &'a mut Option<Monotonic>,
    voter_settings: VoterSettings,
}
