//! Sends messages to the other members, and rate-limits appends to learners. A leader sends each peer two messages per
//! entry (the entry and its commit), and the peer responds to both. With a thousand learners, that is four thousand
//! messages per entry. Nothing waits for a learner, so appends within a short interval are merged into one message.
//!
//! Invariants: held messages are sent in order or merged into the previous one, and never dropped while this member is
//! the leader; the first append after a quiet interval is not delayed.

use super::pacing::{FEW_LEARNERS, is_learner_heartbeat_due, is_misjoined};
use super::{RaftMember, pending_reads};
use crate::machine::StateMachine;
use raft::eraftpb::{Message, MessageType};
use relupd_core::ids::RaftId;
use relupd_sys::clock::Monotonic;

impl<S: StateMachine> RaftMember<S> {
    pub(super) fn send(&mut self, messages: Vec<Message>) {
        for mut message in messages {
            pending_reads::restore_context(&mut message);
            if self.is_needless_heartbeat(&message) || is_misjoined(&message) {
                continue;
            }
            let to_learner = self.known_membership.learners.contains(&RaftId(message.to));
            let unpaced = self.pacing.take(message, to_learner);
            if let Some(message) = unpaced.and_then(|message| self.notices.take(message)) {
                (self.outbox)(message);
            }
        }
    }

    pub(super) fn send_held(&mut self, now: Monotonic) {
        if !self.is_leader() {
            // A former leader's appends are useless.
            self.pacing.clear();
        }
        for message in self.notices.release(now).into_iter().chain(self.pacing.due(now)) {
            (self.outbox)(message);
        }
    }

    pub(super) fn send_notices_now(&mut self) {
        self.notices.release_all().into_iter().for_each(&mut self.outbox);
    }

    /// When `process_ready` must be called even without input, if that is before the next tick.
    pub(crate) const fn notices_due(&self) -> Option<Monotonic> {
        self.notices.due()
    }

    /// For every linearizable read, raft-rs sends a heartbeat to all peers, but only counts responses from voters. With
    /// a thousand learners that would be a thousand messages per read, so learners only get periodic heartbeats, and
    /// not all of those.
    fn is_needless_heartbeat(&self, message: &Message) -> bool {
        if message.get_msg_type() != MessageType::MsgHeartbeat
            || self.raft.raft.prs().conf().voters().contains(message.to)
        {
            return false;
        }
        if self.is_heartbeat_tick { self.may_skip_heartbeat(message.to) } else { !message.context.is_empty() }
    }

    /// A learner never starts an election, so it needs few heartbeats: they only show each side that the other is
    /// alive. A learner that is behind gets every heartbeat, because its response makes raft resend entries.
    fn may_skip_heartbeat(&self, learner: u64) -> bool {
        let raft = &self.raft.raft;
        let has_all = raft.prs().get(learner).is_some_and(|peer| peer.matched == raft.raft_log.last_index());
        let are_many = self.known_membership.learners.len() > FEW_LEARNERS;
        are_many && has_all && !is_learner_heartbeat_due(self.ticks, &self.options)
    }
}
