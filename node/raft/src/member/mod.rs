//! A raft member: raft-rs, the state machine and the state file. It has no clock or thread of its own and never blocks.
//! Its owner drives it: `consensus::start` from a thread, the simulator from events.
//!
//! Invariants: no message that promises durability is sent before the data is synced; entries are applied in order, and
//! once per start of the member; a view is published before the outcomes that it contains; after a state file error,
//! the member never responds again.

mod apply;
mod lead;
mod notices;
mod pacing;
mod peer_tracker;
mod pending_reads;
mod proposals;
mod reads;
mod sending;
mod timing;

pub(super) use pending_reads::ReadWaiter;
pub(super) use proposals::{AppliedEntry, Lost, Waiter};

use crate::error::{MemberError, MemberStartError};
use crate::logging::raft_logger;
use crate::machine::StateMachine;
use crate::membership::RaftMembership;
use crate::options::Options;
use crate::request::{Payload, Position, Reply, RequestId};
use crate::status::{Leadership, MemberStatus, RaftRole};
use crate::storage::Storage;
use notices::Notices;
use pacing::{Pacing, is_misjoined};
use peer_tracker::PeerTracker;
use pending_reads::Reads;
use proposals::Proposals;
use raft::eraftpb::{ConfState, EntryType, Message};
use raft::{Config, RawNode, ReadOnlyOption, StateRole};
use relupd_core::duration;
use relupd_core::ids::RaftId;
use relupd_net::transport::FailureLog;
use relupd_sys::clock::Monotonic;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{oneshot, watch};

pub(super) enum MemberInput<O> {
    /// A raft message from an authenticated peer.
    Message(Box<Message>),
    /// A proposal made on this node.
    Propose {
        payload: Payload,
        routed: oneshot::Sender<Route>,
        waiter: Waiter<O>,
    },
    /// The leader has appended a local proposal at this position in the log.
    Placed {
        id: RequestId,
        at: Position,
    },
    /// A proposal forwarded by another node.
    Serve {
        id: RequestId,
        payload: Payload,
        reply: oneshot::Sender<Reply>,
    },
    Read(ReadWaiter),
    Transfer {
        to: RaftId,
        reply: oneshot::Sender<Reply>,
    },
    Unreachable(RaftId),
    /// Answered as soon as the member's loop gets to it.
    Pulse(oneshot::Sender<()>),
    Shutdown,
}

/// Where a proposal made on this node went.
#[derive(Debug)]
pub(super) enum Route {
    /// Into this member's log, because it is the leader.
    Here,
    /// To the leader. The member watches the log for this id.
    Forward {
        to: RaftId,
        id: RequestId,
    },
    /// Nowhere: there is no leader, or it is not accepting proposals at the moment.
    Later,
    Refused(String),
}

/// The sending ends of what a member publishes.
pub(super) struct Published<V> {
    pub(super) views: watch::Sender<V>,
    pub(super) status: watch::Sender<MemberStatus>,
    pub(super) leadership: watch::Sender<Leadership>,
}

impl<V> Drop for Published<V> {
    /// Gives up leadership. Otherwise leader-only tasks would keep running, failing and logging errors.
    fn drop(&mut self) {
        self.leadership.send_modify(|last| (last.leader, last.is_self) = (None, false));
    }
}

/// Ticks between writes of the commit index, when nothing else writes it: 10 x 100 ms.
const FLUSH_TICKS: u64 = 10;

/// Maximum size of an append message. With raft's default of 0, entries would be sent one at a time.
const MAX_MESSAGE_BYTES: u64 = 1 << 20;

/// Beyond this many uncommitted bytes, proposals are refused instead of buffered in memory.
const MAX_UNCOMMITTED_BYTES: u64 = 16 << 20;

/// An election takes about a second. This long without a leader means that quorum is lost or this node is partitioned.
const LONG_WITHOUT_LEADER: Duration = Duration::from_secs(10);

/// Queues a message to another member. It must not block.
pub(super) type Outbox = Box<dyn FnMut(Message) + Send>;

pub(super) struct RaftMember<S: StateMachine> {
    raft: RawNode<Storage>,
    machine: S,
    outbox: Outbox,
    published: Published<S::View>,
    options: Options,
    proposals: Proposals<S::Outcome>,
    reads: Reads,
    peers: PeerTracker,
    applied: Position,
    membership: ConfState,
    /// `membership` as it is published.
    known_membership: Arc<RaftMembership>,
    pacing: Pacing,
    notices: Notices,
    start_id: u64,
    last_number: u64,
    ticks: u64,
    /// Whether the heartbeats that raft is about to send are the periodic ones.
    is_heartbeat_tick: bool,
    /// The tick at which the status of the peers was last published.
    peers_published: u64,
    /// When the last message of the leader arrived.
    leader_heard: Monotonic,
    leaderless: FailureLog<()>,
    stop: Option<Stop>,
}

/// A requested shutdown.
struct Stop {
    deadline: Monotonic,
    /// The member was the leader at the time, and there is a voter to take over.
    handing_over: bool,
}

impl<S: StateMachine> RaftMember<S> {
    pub(super) fn new(
        storage: Storage,
        machine: S,
        outbox: Outbox,
        published: Published<S::View>,
        options: Options,
        start_id: u64,
    ) -> Result<Self, MemberStartError> {
        let meta = storage.last_snapshot().get_metadata().clone();
        let applied = Position { index: meta.index, term: meta.term };
        let config = Config {
            id: storage.owner().raft.0,
            election_tick: options.election_ticks,
            heartbeat_tick: options.heartbeat_ticks,
            applied: applied.index,
            max_size_per_msg: MAX_MESSAGE_BYTES,
            max_uncommitted_size: MAX_UNCOMMITTED_BYTES,
            batch_append: true,
            check_quorum: true,
            pre_vote: true,
            read_only_option: ReadOnlyOption::Safe,
            ..Config::default()
        };
        let raft = RawNode::new(&config, storage, &raft_logger()).map_err(MemberStartError::Raft)?;
        let mut member = Self {
            raft,
            machine,
            outbox,
            published,
            notices: Notices::new(options.notice_delay),
            options,
            proposals: Proposals::new(applied),
            reads: Reads::default(),
            peers: PeerTracker::default(),
            applied,
            membership: ConfState::default(),
            known_membership: Arc::default(),
            pacing: Pacing::default(),
            start_id,
            last_number: 0,
            ticks: 0,
            is_heartbeat_tick: false,
            peers_published: 0,
            leader_heard: Monotonic::default(),
            leaderless: FailureLog::new(LONG_WITHOUT_LEADER),
            stop: None,
        };
        member.set_membership(meta.get_conf_state().clone());
        Ok(member)
    }

    /// Applies the committed entries first, because the configuration is not up to date until then.
    pub(super) fn begin(&mut self, now: Monotonic) -> Result<(), MemberError> {
        self.process_ready(now)?;
        self.campaign_if_alone(now)
    }

    /// A single voter need not wait for a leader that cannot exist.
    fn campaign_if_alone(&mut self, now: Monotonic) -> Result<(), MemberError> {
        if self.membership.get_voters() == [self.raft.raft.id]
            && self.membership.get_voters_outgoing().is_empty()
        {
            self.raft.campaign().map_err(MemberError::Raft)?;
            self.process_ready(now)?;
        }
        Ok(())
    }

    /// Handles one input. Call `process_ready` afterwards to act on it.
    pub(super) fn handle_input(&mut self, input: MemberInput<S::Outcome>, now: Monotonic) {
        match input {
            MemberInput::Message(message) => self.receive(*message, now),
            MemberInput::Propose { payload, routed, waiter } => self.propose(payload, routed, waiter),
            MemberInput::Placed { id, at } => self.proposals.place(id, at),
            MemberInput::Serve { id, payload, reply } => {
                // A caller that has given up retries with another id.
                let _ = reply.send(self.append(id, &payload));
            }
            MemberInput::Read(waiter) => self.reads.add(waiter),
            MemberInput::Transfer { to, reply } => {
                let _ = reply.send(self.transfer(to));
            }
            MemberInput::Unreachable(id) => {
                self.raft.report_unreachable(id.0);
                self.raft.report_snapshot(id.0, raft::SnapshotStatus::Failure);
            }
            MemberInput::Pulse(waiter) => {
                // The caller may have given up.
                let _ = waiter.send(());
            }
            MemberInput::Shutdown => self.begin_stop(now),
        }
    }

    fn receive(&mut self, mut message: Message, now: Monotonic) {
        self.peers.heard_from(RaftId(message.from), now);
        let (from, kind) = (message.from, message.get_msg_type());
        // Peers running an older build may still send these.
        if is_misjoined(&message) {
            tracing::debug!(from, "dropped an append whose entries do not follow its index");
            return;
        }
        pending_reads::make_context_unique(&mut message, self.next_number());
        if let Err(error) = self.raft.step(message) {
            // E.g. from a peer that was just removed. The sender resends whatever is still needed.
            tracing::debug!(from, ?kind, %error, "raft dropped a message");
        }
        if from == self.raft.raft.leader_id {
            self.leader_heard = now;
        }
    }

    fn propose(&mut self, payload: Payload, routed: oneshot::Sender<Route>, waiter: Waiter<S::Outcome>) {
        let id = self.next_id();
        let leader = self.raft.raft.leader_id;
        let route = if self.stop.is_some() || leader == raft::INVALID_ID {
            Route::Later
        } else if leader != self.raft.raft.id {
            self.proposals.insert(id, waiter);
            Route::Forward { to: RaftId(leader), id }
        } else {
            match self.append(id, &payload) {
                Reply::Accepted(at) => {
                    self.proposals.insert(id, waiter);
                    self.proposals.place(id, at);
                    Route::Here
                }
                Reply::Refused(reason) => Route::Refused(reason),
                Reply::Busy | Reply::NotLeader | Reply::Transferring => Route::Later,
            }
        };
        // If the caller has given up, the proposal is dropped by `sweep`, or takes effect unobserved.
        let _ = routed.send(route);
    }

    fn next_id(&mut self) -> RequestId {
        RequestId { origin: RaftId(self.raft.raft.id), start_id: self.start_id, number: self.next_number() }
    }

    const fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    /// Advances raft's clock by one tick.
    pub(super) fn tick(&mut self, now: Monotonic) -> Result<(), MemberError> {
        self.ticks += 1;
        self.take_turn_in_election();
        self.raft.tick();
        self.is_heartbeat_tick = self.raft.raft.heartbeat_elapsed() == 0;
        self.proposals.sweep();
        self.reads.sweep();
        let unanswered: Vec<_> = self.reads.unanswered().collect();
        for id in unanswered {
            self.ask(id);
        }
        if self.is_leader() {
            self.tick_leader(now);
        }
        self.forget_silent_leader(now);
        self.log_missing_leader(now);
        if self.ticks.is_multiple_of(FLUSH_TICKS) {
            self.raft.mut_store().flush_commit()?;
        }
        Ok(())
    }

    fn log_missing_leader(&mut self, now: Monotonic) {
        let leader = self.raft.raft.leader_id;
        if leader != raft::INVALID_ID {
            if self.leaderless.recovered(&()) {
                tracing::info!(leader, "the cluster has a raft leader again");
            }
        } else if self.leaderless.failed((), "no leader", now) {
            tracing::warn!(
                "no raft leader for {}: this node cannot reach the voters, or they have no quorum; hint: run `relupctl cluster status`",
                duration::format(LONG_WITHOUT_LEADER)
            );
        }
    }

    /// Replaces the timeout that raft-rs drew from a global random source.
    #[cfg(any(test, feature = "testing"))]
    pub(super) fn set_election_timeout(&mut self, ticks: usize) {
        self.raft.raft.set_randomized_election_timeout(ticks);
    }

    /// Writes, sends and applies until raft has nothing left to do.
    pub(super) fn process_ready(&mut self, now: Monotonic) -> Result<(), MemberError> {
        self.ask_reads();
        while self.raft.has_ready() {
            let mut ready = self.raft.ready();
            if ready.ss().is_some_and(|soft| soft.raft_state == StateRole::Leader) {
                self.peers.became_leader(now);
            }
            // A leader may send before syncing its own disk, because it counts its own copy only after the sync.
            self.send(ready.take_messages());
            let mut committed = ready.take_committed_entries();
            // Order by urgency: proposers wait for a leader's outcomes, and the leader waits for a follower's disk. A
            // configuration change is always applied after `persist`, which records its commit index.
            if self.is_leader() && committed.iter().all(|entry| entry.entry_type == EntryType::EntryNormal) {
                self.apply(std::mem::take(&mut committed))?;
            }
            self.restore(ready.snapshot())?;
            self.raft.mut_store().persist(&ready)?;
            self.send(ready.take_persisted_messages());
            self.apply(committed)?;
            for read in ready.take_read_states() {
                if let Some(id) = pending_reads::request_of(&read.request_ctx) {
                    self.reads.answer(id, read.index);
                }
            }
            let mut light = self.raft.advance_append(ready);
            if let Some(commit) = light.commit_index() {
                self.raft.mut_store().set_commit(commit);
            }
            self.send(light.take_messages());
            self.apply(light.take_committed_entries())?;
            self.raft.advance_apply();
            self.reads.applied(self.applied.index);
            self.snapshot_if_due()?;
        }
        self.send_held(now);
        self.raft.mut_store().use_journal(self.machine.allows_journal())?;
        self.is_heartbeat_tick = false;
        Ok(())
    }

    fn set_membership(&mut self, membership: ConfState) {
        self.known_membership = Arc::new(RaftMembership::from(&membership));
        self.membership = membership;
        self.pacing.set_learners(self.known_membership.learners.len());
        // To batch entries into a queued message, raft-rs scans all messages once per peer.
        self.raft.set_batch_append(!self.pacing.is_active());
    }

    pub(super) fn publish_status(&mut self) {
        let raft = &self.raft.raft;
        let leader = Some(raft.leader_id).filter(|id| *id != raft::INVALID_ID).map(RaftId);
        let leadership = Leadership { term: raft.term, leader, is_self: self.is_leader() };
        self.published.leadership.send_if_modified(|old| std::mem::replace(old, leadership) != leadership);
        let mut status = MemberStatus {
            id: RaftId(raft.id),
            role: RaftRole::from(raft.state),
            term: raft.term,
            leader,
            commit: raft.raft_log.committed,
            applied: self.applied.index,
            membership: Arc::clone(&self.known_membership),
            peers: BTreeMap::new(),
        };
        // Peer status matters on a scale of seconds, and there may be a thousand peers, so once per tick is enough.
        let ticked = self.peers_published != self.ticks;
        self.published.status.send_if_modified(|old| {
            let kept = if ticked || old.role != status.role || old.term != status.term {
                if self.is_leader() {
                    status.peers = self.peers.status(raft.id, raft.raft_log.committed, raft.prs().iter());
                }
                None
            } else {
                Some(std::mem::take(&mut old.peers))
            };
            let changed = *old != status;
            *old = status;
            if let Some(peers) = kept {
                old.peers = peers;
            }
            changed
        });
        self.peers_published = self.ticks;
    }

    fn begin_stop(&mut self, now: Monotonic) {
        if self.stop.is_none() {
            let deadline = now + self.options.handover_timeout;
            self.stop = Some(Stop { deadline, handing_over: self.hand_over(now) });
        }
    }

    /// A leader keeps running until a successor is known. Otherwise the cluster would briefly have no leader.
    pub(super) fn may_stop(&self, now: Monotonic) -> bool {
        let Some(stop) = &self.stop else { return false };
        let has_successor = !self.is_leader() && self.raft.raft.leader_id != raft::INVALID_ID;
        !stop.handing_over || has_successor || now >= stop.deadline
    }

    pub(super) fn finish(mut self) -> Result<(), MemberError> {
        self.send_notices_now();
        self.raft.mut_store().flush_commit()?;
        // After a clean shutdown, the state file is complete without the journal.
        self.raft.mut_store().use_journal(false)?;
        tracing::info!(applied = self.applied.index, "consensus member stopped");
        Ok(())
    }

    fn is_leader(&self) -> bool {
        self.raft.raft.state == StateRole::Leader
    }
}
