//! Consensus: a raft member that replicates any deterministic state machine.
//!
//! [`start`] turns a [`Storage`], a [`StateMachine`] and a [`RaftNetwork`] into a running member. One thread owns all
//! three. Other code uses the [`Handle`], and the daemon watches the [`Exit`].
//!
//! Invariants: nothing is acknowledged until it is synced locally and on a majority; every later view contains what was
//! acknowledged; a member stops if its state file fails.

mod error;
mod handle;
mod member;
mod membership;
mod proposer;
pub mod quic;
mod recovery;
mod request;
#[cfg(any(test, feature = "testing"))]
pub mod stepped;
mod storage;
#[cfg(test)]
mod tests;
pub mod voter_keeper;
pub mod voters;

pub use self::error::{
    ForwardError, MemberError, MemberStartError, ProposeError, ReadError, ReceiveError, StorageError,
    TransferError,
};
pub use self::handle::{Exit, Handle, Leadership, MemberStatus, PeerStatus, RaftRole};
pub use self::membership::{MembershipChange, RaftMembership};
pub use self::recovery::{Recovery, RecoveryError};
pub use self::storage::{Batch, Content, Disk, Owner, RedbDisk, Storage, Truncated};

use self::handle::HandleInner;
use self::member::{MemberInput, Outbox, Published, RaftMember};
use crate::clock::{Monotonic, monotonic};
use async_trait::async_trait;
use bytes::Bytes;
use protobuf::Message as _;
use relupd_core::ids::{NodeId, RaftId};
use slog::{Drain, Level, Logger, Never, OwnedKVList, Record, o};
use std::collections::BTreeMap;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::sync::{Arc, mpsc};
use std::time::Duration;
use tokio::sync::{oneshot, watch};

/// The state machine cannot read an entry or a snapshot.
pub type MachineError = Box<dyn std::error::Error + Send + Sync>;

/// A deterministic state machine: the same entries in the same order give the same state and the same
/// outcomes on every member.
///
/// An entry may be applied twice, at different indices, because a proposer retries when it loses its leader. Entries
/// therefore carry ids, and applying a duplicate must return the first outcome and change nothing.
pub trait StateMachine: Send + 'static {
    /// A cheap immutable copy of the state, typically an `Arc`. It is published after each batch of applied
    /// entries, before the proposers get their outcomes.
    type View: Clone + Send + Sync + 'static;

    /// The result of applying one entry. It never leaves the member that applied the entry.
    type Outcome: Send + 'static;

    /// Checks whether an authenticated peer may propose this entry. Called before a forwarded entry is appended to the
    /// log. The error is sent back to the peer.
    fn admit(peer: NodeId, entry: &[u8]) -> Result<(), MachineError>;

    /// Applies one committed entry.
    ///
    /// # Errors
    /// Only if the entry cannot be read, e.g. because a newer version wrote it. The member then stops, because skipping
    /// the entry would make the states diverge. A rejected command is an outcome, not an error.
    fn apply(&mut self, index: u64, entry: &[u8]) -> Result<Self::Outcome, MachineError>;

    /// Serializes the whole state, for [`StateMachine::restore`] on any member.
    fn snapshot(&self) -> Bytes;

    /// Replaces the state with a snapshot. If the snapshot cannot be read, the member stops.
    fn restore(&mut self, snapshot: &[u8]) -> Result<(), MachineError>;

    fn view(&self) -> Self::View;

    /// Whether the state rules out a downgrade to a relupd that cannot read the state file's journal.
    fn allows_journal(&self) -> bool {
        true
    }
}

/// Carries raft messages and forwarded requests between members. It also knows the members' addresses.
#[async_trait]
pub trait RaftNetwork: Send + Sync + 'static {
    /// Queues a message without blocking; called from a thread outside the runtime. Messages to one peer keep their
    /// order. Raft recovers from lost messages, and does so sooner if the network calls `Handle::report_unreachable`.
    fn send(&self, to: RaftId, message: Bytes);

    /// Sends a request to a peer's `Handle::serve_forward` and returns the reply.
    async fn forward(&self, to: RaftId, request: Bytes) -> Result<Bytes, ForwardError>;
}

/// Timing and sizes of one member. All members of a cluster must use the same timing.
#[derive(Clone, Debug)]
pub struct Options {
    /// Raft's unit of time. A member that was starved of CPU catches up by only one tick, so on a busy machine
    /// elections are delayed instead of all firing at once.
    pub tick: Duration,
    /// Ticks without a leader before an election. Raft picks a random timeout of one to two times this number, and the
    /// first tick may fire immediately, which gives 500 ms to 1.1 s. A lost leader is therefore replaced within about
    /// 1.2 s, or twice that after a split vote.
    pub election_ticks: usize,
    /// Ticks between heartbeats: 2 x 100 ms = 200 ms. A heartbeat may be 300 ms late, or one lost and the next 100 ms
    /// late, before a follower starts an election. Apart from gossip, ticks and heartbeats are most of an idle daemon's
    /// work. Three ticks of 50 ms would leave the same margin, but cost twice the ticks and a third more heartbeats.
    pub heartbeat_ticks: usize,
    /// Applied entries between snapshots. At roughly 500 bytes per entry, that is about 1 MB of log.
    pub snapshot_every: u64,
    /// Entries retained before a snapshot, so that a member can catch up from the log after a short outage.
    pub keep_entries: u64,
    /// How long a proposal tries to reach a leader and waits for its outcome.
    pub propose_timeout: Duration,
    /// How long a linearizable read waits for a quorum.
    pub read_timeout: Duration,
    /// A snapshot that is not acknowledged within this time is sent again.
    pub snapshot_retry: Duration,
    /// How long a leader waits for a successor during shutdown.
    pub handover_timeout: Duration,
    /// How long a commit notice is delayed in the hope that it can piggyback on the next entry.
    pub notice_delay: Duration,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            tick: Duration::from_millis(100),
            election_ticks: 6,
            heartbeat_ticks: 2,
            snapshot_every: 2048,
            keep_entries: 512,
            propose_timeout: Duration::from_secs(10),
            read_timeout: Duration::from_secs(5),
            snapshot_retry: Duration::from_secs(10),
            handover_timeout: Duration::from_secs(2),
            notice_delay: Duration::from_millis(2),
        }
    }
}

impl Options {
    /// The time without a leader after which a member may start an election.
    #[must_use]
    pub fn election_timeout(&self) -> Duration {
        self.tick.saturating_mul(u32::try_from(self.election_ticks).unwrap_or(u32::MAX))
    }
}

/// Starts the member that owns this state file. `start_id` is a random number that is unique to this start.
pub fn start<S: StateMachine>(
    storage: Storage,
    machine: S,
    network: Arc<dyn RaftNetwork>,
    options: Options,
    start_id: u64,
) -> Result<(Handle<S>, Exit), MemberStartError> {
    let (id, tick) = (storage.owner().raft, options.tick);
    let outbox = to_network(Arc::clone(&network));
    let (member, published) = new_member(storage, machine, outbox, options.clone(), start_id)?;
    let (inbox, inputs) = mpsc::channel();
    let (ended, exit) = oneshot::channel();
    std::thread::Builder::new()
        .name("consensus".to_owned())
        .spawn(move || {
            // The `Exit` may have been dropped. Users of the handle see its channels close.
            let _ = ended.send(run(member, &inputs, tick));
        })
        .map_err(MemberStartError::Thread)?;
    let handle = Handle::new(HandleInner {
        id,
        options,
        inbox,
        network,
        views: published.views,
        status: published.status,
        leadership: published.leadership,
    });
    Ok((handle, Exit(exit)))
}

/// The receiving ends of what a member publishes.
struct Subscriptions<V> {
    views: watch::Receiver<V>,
    status: watch::Receiver<MemberStatus>,
    leadership: watch::Receiver<Leadership>,
}

/// Creates a member from its state file. The caller drives it.
fn new_member<S: StateMachine>(
    storage: Storage,
    mut machine: S,
    outbox: Outbox,
    options: Options,
    start_id: u64,
) -> Result<(RaftMember<S>, Subscriptions<S::View>), MemberStartError> {
    let snapshot = storage.last_snapshot();
    if !snapshot.is_empty() {
        machine.restore(snapshot.get_data()).map_err(MemberStartError::Restore)?;
    }
    let (views, views_seen) = watch::channel(machine.view());
    let (status, status_seen) = watch::channel(MemberStatus {
        id: storage.owner().raft,
        role: RaftRole::Follower,
        term: 0,
        leader: None,
        commit: 0,
        applied: snapshot.get_metadata().index,
        membership: RaftMembership::from(snapshot.get_metadata().get_conf_state()).into(),
        peers: BTreeMap::new(),
    });
    let leaderless = Leadership { term: 0, leader: None, is_self: false };
    let (leadership, leadership_seen) = watch::channel(leaderless);
    let published = Published { views, status, leadership };
    let member = RaftMember::new(storage, machine, outbox, published, options, start_id)?;
    Ok((member, Subscriptions { views: views_seen, status: status_seen, leadership: leadership_seen }))
}

fn to_network(network: Arc<dyn RaftNetwork>) -> Outbox {
    Box::new(move |message| match message.write_to_bytes() {
        Ok(bytes) => network.send(RaftId(message.to), Bytes::from(bytes)),
        Err(error) => tracing::error!(%error, "cannot encode a raft message"),
    })
}

/// Inputs handled before raft writes: enough for all waiting proposals to share one sync, but not enough to delay
/// heartbeats.
const MAX_BATCH: usize = 1024;

/// The member's thread. Runs until shutdown is requested, every handle is dropped, or the state file fails.
fn run<S: StateMachine>(
    mut member: RaftMember<S>,
    inbox: &Receiver<MemberInput<S::Outcome>>,
    tick: Duration,
) -> Result<(), MemberError> {
    member.begin(monotonic())?;
    let mut next_tick = monotonic() + tick;
    loop {
        member.publish_status();
        let is_resting = member.is_resting();
        let due = member.notices_due().map_or(next_tick, |due| due.min(next_tick));
        let due = if is_resting { member.leader_expires().max(next_tick) } else { due };
        let input = inbox.recv_timeout(due.since(monotonic()));
        if is_resting {
            let now = monotonic();
            member.wake(now.since(next_tick), now)?;
        }
        match input {
            Ok(input) => take_batch(&mut member, inbox, input, monotonic()),
            Err(RecvTimeoutError::Timeout) => {}
            // Without a handle, no more messages can arrive.
            Err(RecvTimeoutError::Disconnected) => return member.finish(),
        }
        let now = monotonic();
        if now >= next_tick {
            next_tick = now + tick;
            member.tick(now)?;
        }
        member.process_ready(now)?;
        if member.may_stop(now) {
            return member.finish();
        }
    }
}

fn take_batch<S: StateMachine>(
    member: &mut RaftMember<S>,
    inbox: &Receiver<MemberInput<S::Outcome>>,
    first: MemberInput<S::Outcome>,
    now: Monotonic,
) {
    member.handle_input(first, now);
    for _ in 1..MAX_BATCH {
        let Ok(input) = inbox.try_recv() else { break };
        member.handle_input(input, now);
    }
}

/// Forwards raft-rs log records to tracing.
struct RaftLogDrain;

fn raft_logger() -> Logger {
    Logger::root(RaftLogDrain, o!())
}

impl Drain for RaftLogDrain {
    type Ok = ();
    type Err = Never;

    fn log(&self, record: &Record<'_>, _values: &OwnedKVList) -> Result<(), Never> {
        match tracing_level(record.level()) {
            tracing::Level::ERROR => tracing::error!(target: "raft", "{}", record.msg()),
            tracing::Level::TRACE => tracing::trace!(target: "raft", "{}", record.msg()),
            _ => tracing::debug!(target: "raft", "{}", record.msg()),
        }
        Ok(())
    }
}

/// raft-rs logs every election and vote at info, and warns about a lost quorum. The member logs the part that matters
/// to operators itself, once.
fn tracing_level(level: Level) -> tracing::Level {
    match level {
        Level::Critical | Level::Error => tracing::Level::ERROR,
        Level::Warning | Level::Info | Level::Debug => tracing::Level::DEBUG,
        Level::Trace => tracing::Level::TRACE,
    }
}
