//! Observes all replicas and hosts, and checks each promise whenever it could have been broken.

use super::node::Node;
use crate::coverage::Coverage;
use crate::host::{OperationId, ProxyEvent, SimulatedApp, Truth, VersionChange};
use crate::machine::{DIGEST_EVERY, MachineRecord, RecordedEntry};
use crate::promises::{
    AgentReport, Auditor, BegunEffect, ContactAttempt, Firings, GroundTruth, Singletons, Survivor, Violation,
    a_revoked_peer_changes_nothing_and_learns_nothing, every_rotation_has_ended, has_pending_work,
    pending_order,
};
use crate::trace::EntryLog;
use relupd_core::ids::{AppName, CommandId, NodeId};
use relupd_core::state::app::schedule::Run;
use relupd_core::state::{ClusterState, Outcome};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

/// How often to check for conditions that persist.
const HOSTS_INTERVAL: Duration = Duration::from_secs(5);

/// After the last fault, every node applies an entry within this time of the first one. That covers retransmissions and
/// a snapshot.
const CATCHES_UP_WITHIN: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub struct Witness {
    auditor: Auditor,
    singletons: Singletons,
    firings: Firings,
    state: Arc<ClusterState>,
    applied: u64,
    /// Newest indexes, with the time when each was first applied.
    recent: VecDeque<(Duration, u64)>,
    /// Replicas share their states, so there is nothing to compare.
    shares_states: bool,
    places: BTreeMap<NodeId, usize>,
    hosts_due: Duration,
    /// Hosts on which relupd took an app down that may still be down.
    taken_down: BTreeSet<usize>,
    /// The time until which each host may be unreachable.
    disturbed: Vec<Duration>,
    /// Something changed since the last check.
    has_changed: bool,
    pub broken: Option<Violation>,
    pub entry_log: Option<EntryLog>,
}

/// Contact is checked at least every 30 s.
const LOST_AFTER: Duration = Duration::from_secs(40);

/// The promises' view of the hosts.
struct LiveHosts<'a> {
    nodes: &'a [Node],
    places: &'a BTreeMap<NodeId, usize>,
    taken_down: &'a BTreeSet<usize>,
    now: Duration,
    disturbed: &'a [Duration],
}

impl LiveHosts<'_> {
    fn place(&self, node: NodeId) -> Option<usize> {
        self.places.get(&node).copied()
    }

    fn app(&self, node: NodeId, app: &AppName) -> Option<&SimulatedApp> {
        let place = self.place(node)?;
        self.nodes[place].apps.get(app).filter(|_| !self.nodes[place].dead)
    }
}

impl GroundTruth for LiveHosts<'_> {
    fn truth(&self, node: NodeId, app: &AppName) -> Option<Truth> {
        self.app(node, app).map(SimulatedApp::truth)
    }

    fn is_down_by_us(&self, node: NodeId, app: &AppName) -> bool {
        // This is called for each of a thousand hosts, and almost none of them is down.
        !self.taken_down.is_empty() && self.app(node, app).is_some_and(SimulatedApp::is_down_by_us)
    }

    fn is_changing(&self, node: NodeId, app: &AppName) -> bool {
        let daemon = self.place(node).and_then(|place| self.nodes[place].daemon.as_ref());
        daemon.and_then(|daemon| daemon.agent(app)).is_some_and(|agent| agent.is_changing())
    }

    fn could_report(&self, node: NodeId, app: &AppName) -> bool {
        let Some(place) = self.place(node).filter(|place| self.disturbed[*place] < self.now) else {
            return false;
        };
        let node = &self.nodes[place];
        let in_contact =
            node.daemon.as_ref().filter(|daemon| daemon.contact_age(&node.clock, self.now) < LOST_AFTER);
        in_contact.and_then(|daemon| daemon.agent(app)).is_some_and(|agent| !agent.is_changing())
    }

    fn may_be_unreachable(&self, node: NodeId) -> bool {
        let Some(place) = self.place(node) else { return true };
        self.nodes[place].daemon.is_none() || self.disturbed[place] >= self.now
    }
}

impl Witness {
    pub fn new(begin: Arc<ClusterState>, nodes: &[Node], shares_states: bool) -> Self {
        let mut auditor = Auditor::new(if shares_states { u64::MAX } else { DIGEST_EVERY });
        if let Some(first) = nodes.first() {
            auditor.took_a_snapshot(first.id, Some(1), begin.digest());
        }
        Self {
            auditor,
            singletons: Singletons::default(),
            firings: Firings::default(),
            state: begin,
            applied: 1,
            recent: VecDeque::new(),
            shares_states,
            places: nodes.iter().enumerate().map(|(place, node)| (node.id, place)).collect(),
            hosts_due: Duration::ZERO,
            taken_down: BTreeSet::new(),
            disturbed: vec![Duration::ZERO; nodes.len()],
            has_changed: false,
            broken: None,
            entry_log: None,
        }
    }

    /// The newest state that any node has applied.
    pub fn state(&self) -> &Arc<ClusterState> {
        &self.state
    }

    /// The newest index that any node has applied.
    pub fn newest(&self) -> u64 {
        self.auditor.newest_index()
    }

    pub fn fail(&mut self, promise: &'static str, detail: String) {
        self.broken.get_or_insert(Violation { promise, detail });
    }

    fn report(&mut self, found: Option<Violation>) {
        self.broken = self.broken.take().or(found);
    }

    /// An app has started on a host. `running`: all hosts that run it now.
    pub fn started(&mut self, app: &AppName, running: Vec<NodeId>) {
        self.report(self.singletons.a_singleton_runs_on_one_host(&self.state, app, running));
    }

    pub fn starts_run(&mut self, app: &AppName, run: &Run, is_running: impl Fn(CommandId) -> bool) {
        let found = self.firings.a_firing_runs_once_and_alone(app, run, is_running);
        self.report(found);
    }

    /// Records that the host may be unreachable until then.
    pub fn disturb(&mut self, place: usize, until: Duration) {
        self.disturbed[place] = self.disturbed[place].max(until);
    }

    /// All hosts may appear unreachable, e.g. because the leader was paused and has received no messages.
    pub fn disturb_all(&mut self, until: Duration) {
        for place in 0..self.disturbed.len() {
            self.disturb(place, until);
        }
    }

    /// Checks a replica's record. Returns whether its entry is the newest so far.
    pub fn record(
        &mut self,
        now: Duration,
        place: usize,
        record: &MachineRecord,
        nodes: &[Node],
        coverage: &mut Coverage,
    ) -> bool {
        let node = nodes[place].id;
        let RecordedEntry { index, entry, outcome, state } = match record {
            MachineRecord::Applied(applied) => applied,
            MachineRecord::Snapshot { index, state } => {
                self.auditor.took_a_snapshot(node, *index, *state);
                return false;
            }
            MachineRecord::Restored { written, state } => {
                self.auditor.restored(node, *written, *state);
                return false;
            }
        };
        let is_new = *index > self.applied;
        if is_new {
            let before = Arc::clone(&self.state);
            let ours = match state.as_ref().filter(|_| self.shares_states) {
                Some(state) => {
                    self.state = Arc::clone(state);
                    outcome.clone()
                }
                None => Arc::make_mut(&mut self.state).apply(entry),
            };
            if let Some(log) = &mut self.entry_log {
                log.applied(entry, &self.state);
            }
            self.applied = *index;
            self.note_applied(now);
            self.has_changed = true;
            coverage.applied(&entry.command, outcome, &before, &self.state);
            self.singletons.note(&self.state);
            let found = self.firings.nothing_is_missed_silently(now, &before, &self.state);
            self.report(found);
            if ours != *outcome {
                self.fail(
                    "S8",
                    format!("entry {index} returned {outcome:?} on n{}, but {ours:?} here", place + 1),
                );
            }
        }
        let state = state.as_ref().unwrap_or(&self.state);
        let hosts = LiveHosts {
            nodes,
            places: &self.places,
            taken_down: &self.taken_down,
            now,
            disturbed: &self.disturbed,
        };
        self.auditor.applied(now, node, *index, Some((entry, outcome)), state, &hosts);
        is_new
    }

    fn note_applied(&mut self, now: Duration) {
        self.recent.push_back((now, self.applied));
        // Of the entries that every node should have by now, only the newest matters.
        while self.recent.get(1).is_some_and(|(at, _)| *at + CATCHES_UP_WITHIN <= now) {
            self.recent.pop_front();
        }
    }

    /// The index that every node has had enough time to apply.
    fn due_index(&self, now: Duration) -> u64 {
        let due = self.recent.iter().rev().find(|(at, _)| *at + CATCHES_UP_WITHIN <= now);
        due.map_or(0, |(_, index)| *index)
    }

    pub fn app_taken_down(&mut self, place: usize) {
        self.has_changed = true;
        self.taken_down.insert(place);
    }

    pub fn answered(&mut self, command: CommandId, outcome: &Outcome) {
        self.auditor.answered(command, outcome);
    }

    pub fn read(&mut self, node: NodeId, applied: u64, newest_when_asked: u64) {
        self.auditor.read(node, applied, newest_when_asked);
    }

    pub fn begins(&mut self, operation: OperationId, effect: &BegunEffect) {
        self.auditor.begins(operation, effect);
    }

    pub fn declined(&mut self, node: NodeId, app: &AppName) {
        self.auditor.declined(node, app);
    }

    pub fn begins_task(&mut self, app: &AppName, task: CommandId, other_host: Option<NodeId>) {
        self.auditor.begins_task(app, task, other_host);
    }

    pub fn reports(&mut self, report: &AgentReport) {
        self.auditor.reports(report);
    }

    pub fn changed(&mut self, node: NodeId, app: &AppName, change: &VersionChange) {
        self.has_changed = true;
        self.auditor.changed(node, app, change);
    }

    pub fn routed(&mut self, node: NodeId, app: &AppName, event: ProxyEvent) {
        self.auditor.routed(node, app, event);
    }

    pub fn contact(&mut self, contact: ContactAttempt) {
        if let Some(violation) = a_revoked_peer_changes_nothing_and_learns_nothing(contact) {
            self.broken.get_or_insert(violation);
        }
    }

    /// Call this after every event.
    pub fn check(&mut self, now: Duration, nodes: &[Node]) {
        let hosts = LiveHosts {
            nodes,
            places: &self.places,
            taken_down: &self.taken_down,
            now,
            disturbed: &self.disturbed,
        };
        if std::mem::take(&mut self.has_changed) {
            self.auditor.after_event(&hosts);
        }
        if now >= self.hosts_due {
            self.hosts_due = now + HOSTS_INTERVAL;
            self.auditor.check_hosts(now, &hosts);
            self.taken_down.retain(|place| nodes[*place].apps.values().any(SimulatedApp::is_down_by_us));
        }
        if let Some(violation) = self.auditor.take_violations().into_iter().next() {
            self.broken.get_or_insert(violation);
        }
    }

    /// Call this when everything has settled.
    pub fn check_at_the_end(&mut self, now: Duration, nodes: &[Node]) {
        let living: Vec<_> = nodes
            .iter()
            .filter_map(|node| {
                let daemon = node.daemon.as_ref()?;
                Some((node.id, daemon.status().applied, Arc::clone(daemon.state())))
            })
            .collect();
        let survivors: Vec<_> = nodes
            .iter()
            .filter(|node| self.survives(node))
            .map(|node| {
                let applied = node.daemon.as_ref().map(|daemon| daemon.status().applied);
                Survivor { node: node.id, applied }
            })
            .collect();
        let hosts = LiveHosts {
            nodes,
            places: &self.places,
            taken_down: &self.taken_down,
            now,
            disturbed: &self.disturbed,
        };
        self.auditor.at_the_end(&living, &survivors, self.due_index(now), &hosts);
        self.check(now, nodes);
        self.report(self.firings.every_schedule_fires_or_has_a_trouble(now, &self.state));
    }

    /// Whether the node is part of the cluster and not lost. A node that was admitted but never learned of it
    /// has no raft id; that needs an operator.
    fn survives(&self, node: &Node) -> bool {
        !node.dead && node.raft.is_some() && self.state.present(node.id).is_ok()
    }

    /// Whether no node has an order left to carry out, and no CA rotation can still advance.
    pub fn is_idle(&self, now: Duration, nodes: &[Node]) -> bool {
        let survives = |id| self.places.get(&id).is_some_and(|place| self.survives(&nodes[*place]));
        pending_order(&self.state, survives, &self.hosts(now, nodes)).is_none()
            && every_rotation_has_ended(&self.state, survives).is_none()
    }

    pub fn has_pending_work(&self, now: Duration, nodes: &[Node]) -> bool {
        has_pending_work(&self.state, &self.hosts(now, nodes))
    }

    fn hosts<'a>(&'a self, now: Duration, nodes: &'a [Node]) -> LiveHosts<'a> {
        LiveHosts {
            nodes,
            places: &self.places,
            taken_down: &self.taken_down,
            now,
            disturbed: &self.disturbed,
        }
    }
}
