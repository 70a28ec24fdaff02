//! This node's access to its cluster: proposes commands, reads and watches the replicated state, and tracks the time
//! since the last contact with each node and with the quorum.

mod admission;
mod secrets;
pub mod signer;

pub(crate) use secrets::Sealed;
pub use secrets::SecretKeeper;

use crate::config::Settings;
use crate::telemetry::Metrics;
use async_trait::async_trait;
use bytes::Bytes;
use relupd_core::format::Format;
use relupd_core::ids::{CommandId, NodeId, RaftId};
use relupd_core::spec::NodeVariables;
use relupd_core::state::actor::Actor;
use relupd_core::state::command::{Command, Entry};
use relupd_core::state::{ClusterState, Outcome};
use relupd_net::identity::random;
use relupd_raft::{
    Handle, Leadership, MachineError, MemberStatus, ProposeError, ReadError, StateMachine, TransferError,
    voters,
};
use relupd_sys::clock::{Monotonic, monotonic, wall};
use relupd_sys::program::program;
use std::collections::BTreeMap;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// The interval between quorum checks while this node has an order. Orphan deadlines are measured in minutes.
const CONTACT_WHILE_ORDERED: Duration = Duration::from_secs(5);

/// The interval between quorum checks while this node has no order. Nothing depends on contact with the quorum then.
const CONTACT_WHILE_IDLE: Duration = Duration::from_secs(30);

/// Commits and applies commands. The daemon uses raft; tests keep the state in memory.
#[async_trait]
pub trait Consensus: Send + Sync + 'static {
    /// Commits an encoded [`Entry`] and returns the outcome of applying it locally. Fails without a quorum.
    async fn propose(&self, entry: Bytes) -> Result<Outcome, ProposeError>;

    /// Returns once everything committed before the call has been applied locally. Fails without a quorum.
    async fn read_barrier(&self) -> Result<(), ReadError>;

    /// Transfers leadership to another voter, and returns once that voter is the leader.
    async fn transfer_leadership(&self, to: RaftId) -> Result<(), TransferError>;

    /// The locally applied state.
    fn states(&self) -> watch::Receiver<Arc<ClusterState>>;

    /// Raft's status on this node.
    fn status(&self) -> watch::Receiver<MemberStatus>;

    /// The current leader. It changes rarely.
    fn leadership(&self) -> watch::Receiver<Leadership>;
}

#[async_trait]
impl Consensus for Handle<Replicated> {
    async fn propose(&self, entry: Bytes) -> Result<Outcome, ProposeError> {
        Handle::propose(self, entry).await
    }

    async fn read_barrier(&self) -> Result<(), ReadError> {
        Handle::read_barrier(self).await.map(|_index| ())
    }

    async fn transfer_leadership(&self, to: RaftId) -> Result<(), TransferError> {
        Handle::transfer_leadership(self, to).await
    }

    fn states(&self) -> watch::Receiver<Arc<ClusterState>> {
        Handle::views(self)
    }

    fn status(&self) -> watch::Receiver<MemberStatus> {
        Handle::status(self)
    }

    fn leadership(&self) -> watch::Receiver<Leadership> {
        Handle::leadership(self)
    }
}

/// This node's handle to the cluster. Cheap to clone.
#[derive(Clone)]
pub struct Cluster {
    me: NodeId,
    consensus: Arc<dyn Consensus>,
    metrics: Metrics,
}

impl Cluster {
    #[must_use]
    pub fn new(me: NodeId, consensus: Arc<dyn Consensus>, metrics: Metrics) -> Self {
        Self { me, consensus, metrics }
    }

    #[must_use]
    pub fn me(&self) -> NodeId {
        self.me
    }

    /// The locally applied state.
    #[must_use]
    pub fn state(&self) -> Arc<ClusterState> {
        Arc::clone(&self.consensus.states().borrow())
    }

    /// Watches the locally applied state.
    #[must_use]
    pub fn states(&self) -> watch::Receiver<Arc<ClusterState>> {
        self.consensus.states()
    }

    /// Returns once the cluster's format is one in which this daemon manages apps. Never returns if consensus stops first.
    pub(crate) async fn until_live(self) {
        if self.states().wait_for(|state| state.is_live()).await.is_err() {
            pending::<()>().await;
        }
    }

    /// Commits a command through the leader and waits until it is applied locally. Fails without a quorum; a rejection
    /// by the state machine is an outcome, not an error.
    pub async fn propose(&self, actor: Actor, command: Command) -> Result<Outcome, ProposeError> {
        let state = self.state();
        let command = match state.proposable(command) {
            Ok(command) => command,
            Err(rejection) => return Ok(Err(rejection)),
        };
        let entry = Entry { id: new_command_id(), actor, at: wall(), command };
        let began = monotonic();
        let proposed = self.consensus.propose(entry.encode(state.format).into()).await;
        let took = monotonic().since(began);
        self.metrics.proposal_ended(&proposed, took);
        let outcome = proposed?;
        tracing::debug!(id = %entry.id, micros = micros(took), "committed and applied here");
        Ok(outcome)
    }

    /// Returns once everything committed before the call has been applied locally. Fails without a quorum.
    pub async fn read_barrier(&self) -> Result<(), ReadError> {
        self.consensus.read_barrier().await
    }

    /// Whether a [`Self::read_barrier`] succeeds within this time.
    pub(crate) async fn has_quorum(&self, within: Duration) -> bool {
        matches!(tokio::time::timeout(within, self.read_barrier()).await, Ok(Ok(())))
    }

    /// Transfers leadership to another voter, and returns once that voter is the leader.
    pub(crate) async fn transfer_leadership(&self, to: RaftId) -> Result<(), TransferError> {
        self.consensus.transfer_leadership(to).await
    }

    /// Watches the current leader.
    #[must_use]
    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.consensus.leadership()
    }

    /// The current leader, if this node knows it.
    pub(crate) fn leader(&self) -> Option<NodeId> {
        let leader = self.leadership().borrow().leader?;
        self.state().node_of(leader)
    }

    /// Raft's status on this node.
    #[must_use]
    pub fn raft_status(&self) -> MemberStatus {
        self.consensus.status().borrow().clone()
    }

    /// On the leader, the time since the last contact with each node. Zero for this node.
    #[must_use]
    pub fn silence(&self, state: &ClusterState, now: Monotonic) -> BTreeMap<NodeId, Duration> {
        silence(&self.consensus.status().borrow(), self.me, state, now)
    }
}

/// On the leader, the time since the last contact with each node. Zero for `me`.
#[must_use]
pub fn silence(
    status: &MemberStatus,
    me: NodeId,
    state: &ClusterState,
    now: Monotonic,
) -> BTreeMap<NodeId, Duration> {
    let ids: BTreeMap<RaftId, NodeId> = state.present_nodes().map(|node| (node.raft_id, node.id)).collect();
    let mut silence: BTreeMap<_, _> = status
        .peers
        .iter()
        .filter_map(|(raft_id, peer)| Some((*ids.get(raft_id)?, now.since(peer.last_contact))))
        .collect();
    silence.insert(me, Duration::ZERO);
    silence
}

/// All nodes, including removed ones, in the form that `consensus::voters` needs.
#[must_use]
pub fn raft_members(state: &Arc<ClusterState>) -> Vec<voters::RaftNode> {
    state
        .nodes
        .values()
        .map(|node| voters::RaftNode {
            id: node.raft_id,
            removed: !node.is_present(),
            drained: node.drain.is_some(),
            delays_growth: state.apps.values().any(|app| app.placement.is_held_indefinitely_by(node.id)),
        })
        .collect()
}

/// The command by which a node reports its settings, its version, and the newest format that it `reads`.
pub(crate) fn description(settings: &Settings, node: NodeId, reads: Format) -> Command {
    Command::DescribeNode {
        node,
        address: settings.listen,
        labels: settings.labels.clone(),
        daemon_version: program().version.clone(),
        reads,
    }
}

/// This node's variables, which an app's spec may refer to.
pub(crate) fn node_variables(settings: &Settings, state: &ClusterState, me: NodeId) -> NodeVariables {
    let record = state.nodes.get(&me);
    let name = record.map_or(&settings.node_name, |node| &node.name);
    NodeVariables {
        id: me,
        name: name.clone(),
        address: settings.listen.ip(),
        labels: record.map_or_else(|| settings.labels.clone(), |node| node.labels_from(&settings.labels)),
    }
}

fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

pub(crate) fn new_command_id() -> CommandId {
    CommandId::from_parts(unix_ms(), u128::from_be_bytes(random()))
}

pub(crate) fn unix_ms() -> u64 {
    u64::try_from(wall().as_millisecond()).unwrap_or(0)
}

/// When this node last had contact with a leader that had confirmed its quorum. The orphan rule depends on it.
#[derive(Clone)]
pub(crate) struct QuorumContact(watch::Sender<Monotonic>);

impl QuorumContact {
    /// Counts the current time as a contact, so that a restarted daemon can reach the leader before an app is orphaned.
    pub(crate) fn new() -> Self {
        Self(watch::Sender::new(monotonic()))
    }

    pub(crate) fn proved(&self, at: Monotonic) {
        self.0.send_if_modified(|last| {
            let newer = at > *last;
            *last = at.max(*last);
            newer
        });
    }

    pub(crate) fn age(&self, now: Monotonic) -> Duration {
        now.since(*self.0.borrow())
    }
}

/// Periodically confirms contact with the quorum through a linearizable read. Runs until dropped.
pub(crate) async fn keep_contact(cluster: Cluster, contact: QuorumContact) {
    let mut states = cluster.states();
    loop {
        // Record the time of the request: the read only proves that a quorum existed at some point after it.
        let asked = monotonic();
        if cluster.read_barrier().await.is_ok() {
            contact.proved(asked);
        }
        let rested = monotonic();
        // A new order shortens the pause. Otherwise the node could be considered orphaned just because it had not
        // checked recently.
        loop {
            let until = rested + contact_interval(&states.borrow_and_update(), cluster.me());
            tokio::select! {
                () = tokio::time::sleep(until.since(monotonic())) => break,
                changed = states.changed() => if changed.is_err() { return },
            }
        }
    }
}

/// The delay until the next quorum check, given this state. A newer state may shorten it.
#[must_use]
pub fn contact_interval(state: &ClusterState, me: NodeId) -> Duration {
    let mut apps = state.apps.values();
    let ordered =
        apps.any(|app| app.instances.get(&me).is_some_and(|instance| instance.assignment.is_some()));
    if ordered { CONTACT_WHILE_ORDERED } else { CONTACT_WHILE_IDLE }
}

/// The cluster state as raft's state machine. It is published as a shared pointer after each batch. A published state
/// must not change, and cloning it takes far longer than applying an entry. So two copies alternate, and the state is
/// cloned only if a reader still holds the older copy.
pub struct Replicated {
    state: Arc<ClusterState>,
    /// The previously published state, and the entries that it lacks.
    spare: Option<(Arc<ClusterState>, Vec<Arc<Entry>>)>,
    reads: Format,
    /// The last entry held orders for nodes.
    has_orders: bool,
}

impl Replicated {
    /// Starts from `state`, and accepts every format that this daemon supports.
    #[must_use]
    pub fn new(state: ClusterState) -> Self {
        Self::reading(state, Format::NEWEST)
    }

    /// Like `new`, but accepts formats only up to `reads`.
    #[must_use]
    pub fn reading(state: ClusterState, reads: Format) -> Self {
        Self { state: Arc::new(state), spare: None, reads, has_orders: false }
    }

    pub fn apply_decoded(&mut self, entry: Arc<Entry>) -> Outcome {
        self.has_orders = matches!(entry.command, Command::Decide { .. });
        if Arc::get_mut(&mut self.state).is_none() {
            self.swap_copies();
        }
        let outcome = Arc::make_mut(&mut self.state).apply(&entry);
        match &mut self.spare {
            Some((_, missed)) if missed.len() < MAX_MISSED => missed.push(entry),
            Some(_) | None => self.spare = None,
        }
        outcome
    }

    /// Replaces `state` with an unshared copy, and keeps the current one as the spare.
    fn swap_copies(&mut self) {
        let caught_up = self.spare.take().and_then(|(spare, missed)| {
            let mut spare = Arc::into_inner(spare)?;
            for entry in &missed {
                let _answered_before = spare.apply(entry);
            }
            Some(spare)
        });
        let next = caught_up.unwrap_or_else(|| ClusterState::clone(&self.state));
        self.spare = Some((std::mem::replace(&mut self.state, Arc::new(next)), Vec::new()));
    }
}

/// The maximum number of entries that the spare copy may lack. With more to replay, cloning is cheaper.
const MAX_MISSED: usize = 16;

impl StateMachine for Replicated {
    type View = Arc<ClusterState>;
    type Outcome = Outcome;

    fn admit(peer: NodeId, bytes: &[u8]) -> Result<(), MachineError> {
        Ok(Entry::decode(bytes, Format::NEWEST)?.may_come_from(peer)?)
    }

    /// Decodes and applies an entry. One that cannot be decoded stops the member. It is committed, so the other nodes apply
    /// it, and skipping it would make this node's state diverge (S8).
    fn apply(&mut self, _index: u64, bytes: &[u8]) -> Result<Outcome, MachineError> {
        Ok(self.apply_decoded(Arc::new(Entry::decode(bytes, self.reads)?)))
    }

    fn snapshot(&self) -> Bytes {
        self.state.encode().into()
    }

    fn restore(&mut self, snapshot: &[u8]) -> Result<(), MachineError> {
        self.state = Arc::new(ClusterState::decode(snapshot, self.reads)?);
        self.spare = None;
        Ok(())
    }

    fn view(&self) -> Arc<ClusterState> {
        Arc::clone(&self.state)
    }

    fn is_awaited(&self) -> bool {
        self.has_orders
    }

    fn allows_journal(&self) -> bool {
        self.state.is_live()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use relupd_core::samples;

    #[test]
    fn published_states_never_change_and_no_entry_is_skipped() {
        let mut expected = samples::genesis();
        let node = expected.present_nodes().next().expect("the first node").id;
        let mut machine = Replicated::new(expected.clone());
        let mut held = Vec::new();
        let mut number = 0;
        // Entries in a batch, and how many published states are still held after it.
        for (batch, kept) in
            [(1, 1), (1, 1), (3, 1), (1, 2), (1, 2), (1, 1), (MAX_MISSED + 1, 1), (1, 0), (2, 1), (1, 1)]
        {
            for _ in 0..batch {
                number += 1;
                let command = Command::RenameNode { node, name: format!("n{number}") };
                let entry = Entry { id: new_command_id(), actor: Actor::Agent(node), at: wall(), command };
                let outcome = machine.apply(number, &entry.encode(expected.format)).expect("it is readable");
                assert_eq!(outcome, expected.apply(&entry));
            }
            held.insert(0, (machine.view(), expected.clone()));
            assert!(held.iter().all(|(published, then)| **published == *then));
            held.truncate(kept);
        }
        let earlier = samples::genesis();
        machine.restore(&earlier.encode()).expect("it is readable");
        assert!(machine.spare.is_none());
    }
}
