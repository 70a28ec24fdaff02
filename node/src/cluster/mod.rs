//! This node's access to its cluster: it proposes commands, reads and watches the replicated state, and knows
//! how long the other nodes and the quorum have been silent.

mod secrets;
mod signer;

pub(crate) use secrets::Sealed;
pub use secrets::SecretKeeper;
pub use signer::CertificateSigner;
pub(crate) use signer::{IssueError, issued};

use crate::clock::{Monotonic, monotonic, wall};
use crate::config::Settings;
use crate::consensus::voters;
use crate::consensus::{
    Handle, Leadership, MachineError, MemberStatus, ProposeError, ReadError, StateMachine, TransferError,
};
use crate::identity::random;
use crate::telemetry::Metrics;
use crate::telemetry::metrics::ProposalOutcome;
use async_trait::async_trait;
use bytes::Bytes;
use relupd_core::format::{Change, Format};
use relupd_core::ids::{CommandId, NodeId, RaftId};
use relupd_core::spec::NodeVariables;
use relupd_core::state::command::{Actor, Command, Entry};
use relupd_core::state::{ClusterState, Outcome};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// Pause between two proofs of contact while this node has an order. Orphan deadlines are minutes.
const CONTACT_WHILE_ORDERED: Duration = Duration::from_secs(5);

/// Without an order nothing depends on contact.
const CONTACT_WHILE_IDLE: Duration = Duration::from_secs(30);

/// Decides commands and applies them. The daemon uses raft; tests keep the state in memory.
#[async_trait]
pub trait Consensus: Send + Sync + 'static {
    /// Has an encoded [`Entry`] committed, and returns the outcome of applying it here.
    ///
    /// # Errors
    /// When no quorum answered.
    async fn propose(&self, entry: Bytes) -> Result<Outcome, ProposeError>;

    /// Returns once everything that was committed before the call is applied here.
    ///
    /// # Errors
    /// When no quorum answered.
    async fn read_barrier(&self) -> Result<(), ReadError>;

    /// Moves leadership to another voter, and returns once it leads.
    ///
    /// # Errors
    /// When leadership did not move.
    async fn transfer_leadership(&self, to: RaftId) -> Result<(), TransferError>;

    /// The state as it is applied here.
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

/// This node's handle of the cluster. Cheap to clone.
#[derive(Clone)]
pub struct Cluster {
    me: NodeId,
    consensus: Arc<dyn Consensus>,
    metrics: Metrics,
}

impl Cluster {
    /// The handle of node `me`.
    #[must_use]
    pub fn new(me: NodeId, consensus: Arc<dyn Consensus>, metrics: Metrics) -> Self {
        Self { me, consensus, metrics }
    }

    /// This node.
    #[must_use]
    pub fn me(&self) -> NodeId {
        self.me
    }

    /// The state as it is applied here.
    #[must_use]
    pub fn state(&self) -> Arc<ClusterState> {
        Arc::clone(&self.consensus.states().borrow())
    }

    /// The same, as it changes.
    #[must_use]
    pub fn states(&self) -> watch::Receiver<Arc<ClusterState>> {
        self.consensus.states()
    }

    /// Has a command decided, wherever the leader is, and applied here.
    ///
    /// # Errors
    /// When no quorum answered. A rejection by the state is an outcome, not an error.
    pub async fn propose(&self, actor: Actor, command: Command) -> Result<Outcome, ProposeError> {
        let state = self.state();
        if let Err(rejection) = state.refuse_newer(&command) {
            return Ok(Err(rejection));
        }
        let command = command.written_in(&state);
        let entry = Entry { id: new_command_id(), actor, at: wall(), command };
        let began = monotonic();
        let proposed = self.consensus.propose(entry.encode(state.format).into()).await;
        let took = monotonic().since(began);
        self.metrics.proposal_ended(proposal_outcome(&proposed), took);
        let outcome = proposed?;
        tracing::debug!(id = %entry.id, micros = micros(took), "committed and applied here");
        Ok(outcome)
    }

    /// Returns once everything that was committed before is applied here.
    ///
    /// # Errors
    /// When no quorum answered.
    pub async fn read_barrier(&self) -> Result<(), ReadError> {
        self.consensus.read_barrier().await
    }

    /// Moves leadership to another voter, and returns once it leads.
    pub(crate) async fn transfer_leadership(&self, to: RaftId) -> Result<(), TransferError> {
        self.consensus.transfer_leadership(to).await
    }

    /// The current leader, as it changes.
    #[must_use]
    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.consensus.leadership()
    }

    /// Raft's status on this node.
    #[must_use]
    pub fn raft_status(&self) -> MemberStatus {
        self.consensus.status().borrow().clone()
    }

    /// While leading: how long every other node has been silent. This node itself never is.
    #[must_use]
    pub fn silence(&self, state: &ClusterState, now: Monotonic) -> BTreeMap<NodeId, Duration> {
        silence(&self.consensus.status().borrow(), self.me, state, now)
    }
}

/// While leading: how long every other node has been silent. `me` itself never is.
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

/// The nodes in the form that the voter keeper needs, removed ones included.
#[must_use]
pub fn raft_members(state: &Arc<ClusterState>) -> Vec<voters::RaftNode> {
    state
        .nodes
        .values()
        .map(|node| voters::RaftNode {
            id: node.raft_id,
            removed: !node.is_present(),
            drained: node.drain.is_some(),
        })
        .collect()
}

/// The values of this node that an app's spec may refer to.
pub(crate) fn node_variables(settings: &Settings, state: &ClusterState, me: NodeId) -> NodeVariables {
    let name = state.nodes.get(&me).map_or(&settings.node_name, |node| &node.name);
    NodeVariables {
        id: me,
        name: name.clone(),
        address: settings.listen.ip(),
        labels: settings.labels.clone(),
    }
}

fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

fn proposal_outcome(proposed: &Result<Outcome, ProposeError>) -> ProposalOutcome {
    match proposed {
        Ok(Ok(_)) => ProposalOutcome::Applied,
        Ok(Err(_)) => ProposalOutcome::Rejected,
        Err(_) => ProposalOutcome::Failed,
    }
}

pub(crate) fn new_command_id() -> CommandId {
    CommandId::from_parts(unix_ms(), u128::from_be_bytes(random()))
}

pub(crate) fn unix_ms() -> u64 {
    u64::try_from(wall().as_millisecond()).unwrap_or(0)
}

/// When this node last heard from a leader that had proved its quorum. The orphan rule depends on it.
#[derive(Clone)]
pub(crate) struct QuorumContact(watch::Sender<Monotonic>);

impl QuorumContact {
    /// Begins with now: after a start the leader gets its time before an app counts as orphaned.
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

/// Proves contact by linearizable reads, again and again. Runs until dropped.
pub(crate) async fn keep_contact(cluster: Cluster, contact: QuorumContact) {
    let mut states = cluster.states();
    loop {
        // A proof counts from when it was asked for: the quorum held at some time after that.
        let asked = monotonic();
        if cluster.read_barrier().await.is_ok() {
            contact.proved(asked);
        }
        let rested = monotonic();
        // An order that arrives meanwhile shortens the pause. Otherwise its node could count as an orphan
        // only because nobody had asked.
        loop {
            let until = rested + contact_interval(&states.borrow_and_update(), cluster.me());
            tokio::select! {
                () = tokio::time::sleep(until.since(monotonic())) => break,
                changed = states.changed() => if changed.is_err() { return },
            }
        }
    }
}

/// How long to wait until the next proof of contact, as of this state. A newer state may shorten it.
#[must_use]
pub fn contact_interval(state: &ClusterState, me: NodeId) -> Duration {
    let mut apps = state.apps.values();
    let ordered =
        apps.any(|app| app.instances.get(&me).is_some_and(|instance| instance.assignment.is_some()));
    if ordered { CONTACT_WHILE_ORDERED } else { CONTACT_WHILE_IDLE }
}

/// The cluster state as the state machine that raft replicates. It is published as a shared pointer after
/// each batch. The published one must not change, and to copy it takes far longer than to apply an entry. So two
/// states take turns, and a copy is made only if somebody still holds the older one.
pub struct Replicated {
    state: Arc<ClusterState>,
    /// The state that was published before, and the entries that it lacks.
    spare: Option<(Arc<ClusterState>, Vec<Entry>)>,
    reads: Format,
}

impl Replicated {
    /// Begins with this state, and reads every format that this daemon knows.
    #[must_use]
    pub fn new(state: ClusterState) -> Self {
        Self::reading(state, Format::NEWEST)
    }

    /// The same in a daemon that reads formats up to `reads`.
    #[must_use]
    pub fn reading(state: ClusterState, reads: Format) -> Self {
        Self { state: Arc::new(state), spare: None, reads }
    }

    /// Makes `state` one that nobody else holds, and keeps the present one as the spare.
    fn take_turns(&mut self) {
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

/// With more entries to catch up on, a copy is cheaper.
const MAX_MISSED: usize = 16;

impl StateMachine for Replicated {
    type View = Arc<ClusterState>;
    type Outcome = Outcome;

    fn admit(peer: NodeId, bytes: &[u8]) -> Result<(), MachineError> {
        Ok(Entry::decode(bytes, Format::NEWEST)?.may_come_from(peer)?)
    }

    /// An entry that cannot be read stops the member. It is committed, so the others apply it; going on
    /// without it would make this node's state differ from theirs (S8).
    fn apply(&mut self, _index: u64, bytes: &[u8]) -> Result<Outcome, MachineError> {
        let entry = Entry::decode(bytes, self.reads)?;
        if Arc::get_mut(&mut self.state).is_none() {
            self.take_turns();
        }
        let outcome = Arc::make_mut(&mut self.state).apply(&entry);
        match &mut self.spare {
            Some((_, missed)) if missed.len() < MAX_MISSED => missed.push(entry),
            Some(_) | None => self.spare = None,
        }
        Ok(outcome)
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

    fn allows_journal(&self) -> bool {
        self.state.format.has(Change::Journal)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use relupd_core::samples;

    #[test]
    fn published_states_stay_as_they_are_and_no_entry_is_left_out() {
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
