//! S8, S10 and S12: what replicas apply, persist and send to each other. Entries and outcomes are compared at every
//! index. The digest of the whole state is compared less often, because it costs a hundred times as much, and states
//! that have diverged stay different.

use super::violation::{Violation, broken};
use crate::disk::Persisted;
use raft::eraftpb::{Message, MessageType};
use relupd_core::ids::{CommandId, Digest, NodeId};
use relupd_core::state::{ClusterState, Outcome};
use relupd_net::identity::PeerIdentity;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone, Debug, PartialEq)]
struct LogEntry {
    command: Option<CommandId>,
    outcome: Option<Outcome>,
    first: NodeId,
}

/// What was applied at each index, by the first node that applied it.
#[derive(Clone, Debug, Default)]
pub(super) struct Log {
    entries: BTreeMap<u64, LogEntry>,
    /// Whole states at some indexes, with the first node that had each. An index may be missing in `entries`:
    /// raft's own entries change no state.
    states: BTreeMap<u64, (NodeId, Digest)>,
    /// Digests of all snapshots that were taken.
    snapshots: BTreeSet<Digest>,
    first_index: BTreeMap<CommandId, u64>,
    newest: u64,
}

impl Log {
    pub(super) fn newest(&self) -> u64 {
        self.newest
    }

    /// The first index at which this command was applied.
    pub(super) fn index_of(&self, command: CommandId) -> Option<u64> {
        self.first_index.get(&command).copied()
    }

    pub(super) fn outcome_of(&self, command: CommandId) -> Option<&Outcome> {
        self.entries.get(&self.index_of(command)?)?.outcome.as_ref()
    }

    /// Whether no node has applied this index yet.
    pub(super) fn is_new(&self, index: u64) -> bool {
        !self.entries.contains_key(&index)
    }

    /// S8, S12: equal logs give equal outcomes, and a committed entry never changes, whatever crashes.
    /// Checked for every entry on every node.
    pub(super) fn every_node_applies_the_same_entry_with_the_same_outcome(
        &mut self,
        node: NodeId,
        index: u64,
        command: Option<CommandId>,
        outcome: Option<&Outcome>,
    ) -> Option<Violation> {
        let Some(entry) = self.entries.get(&index) else {
            if let Some(command) = command {
                self.first_index.entry(command).or_insert(index);
            }
            let entry = LogEntry { command, outcome: outcome.cloned(), first: node };
            self.entries.insert(index, entry);
            self.newest = self.newest.max(index);
            return None;
        };
        if entry.command != command {
            let (first, was) = (entry.first, entry.command);
            let detail =
                format!("index {index}: node {first} applied {was:?}, node {node} applied {command:?}");
            return Some(broken("S12", detail));
        }
        (entry.outcome.as_ref() != outcome).then(|| {
            let (first, was) = (entry.first, &entry.outcome);
            broken("S8", format!("index {index}: {was:?} on node {first}, {outcome:?} on node {node}"))
        })
    }

    /// S8. Checked at some indexes, when a snapshot is taken, and at the end.
    pub(super) fn every_node_holds_the_same_state_at_an_index(
        &mut self,
        node: NodeId,
        index: u64,
        state: Digest,
    ) -> Option<Violation> {
        let (first, known) = *self.states.entry(index).or_insert((node, state));
        (known != state)
            .then(|| broken("S8", format!("index {index}: the states of nodes {first} and {node} differ")))
    }

    pub(super) fn took_a_snapshot(&mut self, state: Digest) {
        self.snapshots.insert(state);
    }

    /// S8. Checked when a node restores a snapshot, its own after a restart or the leader's. Some node must
    /// have taken that snapshot, and the restored state must be equal to it.
    pub(super) fn a_restored_state_equals_its_snapshot(
        &self,
        node: NodeId,
        written: Digest,
        state: Digest,
    ) -> Option<Violation> {
        if !self.snapshots.contains(&written) {
            return Some(broken("S8", format!("node {node} restored a snapshot that no node took")));
        }
        (written != state)
            .then(|| broken("S8", format!("node {node} restored a snapshot, but its state differs from it")))
    }
}

/// Commands whose proposers learned an outcome.
#[derive(Clone, Debug, Default)]
pub(super) struct AnsweredCommands(BTreeMap<CommandId, Outcome>);

impl AnsweredCommands {
    /// S12. Checked for every answer: a proposer learns only the outcome that was applied.
    pub(super) fn an_answer_is_what_was_applied(
        &mut self,
        command: CommandId,
        outcome: &Outcome,
        log: &Log,
    ) -> Option<Violation> {
        self.0.insert(command, outcome.clone());
        match log.outcome_of(command) {
            Some(applied) if applied == outcome => None,
            applied => {
                Some(broken("S12", format!("{command} returned {outcome:?}, but applied as {applied:?}")))
            }
        }
    }

    /// S12. Checked at the end: the most advanced node has applied every acknowledged command, despite any crashes.
    pub(super) fn nothing_acknowledged_is_lost(
        &self,
        node: NodeId,
        applied_up_to: u64,
        log: &Log,
    ) -> Option<Violation> {
        self.0.keys().find_map(|command| match log.index_of(*command) {
            Some(index) if index <= applied_up_to => None,
            found => {
                let detail = format!(
                    "{command} was acknowledged (index {found:?}), node {node} ends at {applied_up_to}"
                );
                Some(broken("S12", detail))
            }
        })
    }
}

/// S12. Checked when a command is applied again: the second time changes nothing.
pub(super) fn a_command_takes_effect_once(
    command: CommandId,
    before: &ClusterState,
    after: &ClusterState,
) -> Option<Violation> {
    (before != after).then(|| broken("S12", format!("{command} was repeated and changed the state")))
}

/// S12. Checked when a linearizable read returns: it sees every entry that any node had applied when it was requested.
pub(super) fn a_read_sees_everything_committed_before_it(
    node: NodeId,
    applied: u64,
    newest_when_asked: u64,
) -> Option<Violation> {
    (applied < newest_when_asked).then(|| {
        let detail =
            format!("node {node} read at index {applied}; {newest_when_asked} was applied before the read");
        broken("S12", detail)
    })
}

/// S12. Checked for every message of a raft member. The entries that it acknowledges and the votes that it casts,
/// including for itself, must be on its disk, so that they survive a power loss.
#[must_use]
pub fn acks_and_votes_are_on_disk(
    node: NodeId,
    message: &Message,
    persisted: Persisted,
) -> Option<Violation> {
    let votes_for = |candidate| {
        persisted.term > message.term || (persisted.term == message.term && persisted.vote == candidate)
    };
    let is_durable = match message.get_msg_type() {
        // The leader of a later term may have replaced entries before they were written. That is equivalent to a
        // long-delayed reply: it applies only to a term in which this member no longer votes.
        MessageType::MsgAppendResponse => {
            message.reject || message.index <= persisted.last || persisted.term > message.term
        }
        MessageType::MsgRequestVote => votes_for(message.from),
        MessageType::MsgRequestVoteResponse => message.reject || votes_for(message.to),
        _ => true,
    };
    (!is_durable).then(|| {
        let kind = message.get_msg_type();
        let detail = format!(
            "node {node} sent {kind:?} for index {} in term {}, but its disk has {persisted:?}",
            message.index, message.term
        );
        broken("S12", detail)
    })
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ContactAttempt {
    pub from: NodeId,
    /// The node that decides whether to accept the contact.
    pub to: NodeId,
    /// According to the state of `to`, `from` was removed or never belonged to the cluster.
    pub refused: bool,
    /// `to` accepted what `from` sent.
    pub heard: bool,
    /// `to` replied, or sent something on its own initiative.
    pub answered: bool,
}

/// S10. Checked for all incoming and outgoing traffic. Certificates are simulated without cryptography: the real daemon
/// code accepts or refuses a peer based only on the names in them.
#[must_use]
pub fn a_revoked_peer_changes_nothing_and_learns_nothing(attempt: ContactAttempt) -> Option<Violation> {
    (attempt.refused && (attempt.heard || attempt.answered)).then(|| {
        let ContactAttempt { from, to, heard, answered, .. } = attempt;
        let detail = format!("node {to} must refuse node {from}: accepted {heard}, answered {answered}");
        broken("S10", detail)
    })
}

/// Whether a node that has applied this state must refuse the peer. This reads the state directly, not what
/// the daemon derives from it. A peer that is not in the state may have been admitted since.
#[must_use]
pub fn must_be_refused(peer: &PeerIdentity, state: &ClusterState) -> bool {
    let PeerIdentity::Node { cluster, node, serial } = peer else { return true };
    if *cluster != state.cluster {
        return true;
    }
    let revoked = &state.authority.revoked;
    let is_revoked = !revoked.is_empty() && revoked.contains_key(&serial.to_string());
    let is_gone = state.nodes.get(node).is_some_and(|record| !record.is_present());
    is_revoked || is_gone
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::genesis::node_id;

    /// Seed 6503317: a member with a slow disk received entries from two leaders, and wrote those of the
    /// later one instead of the earlier one's.
    #[test]
    fn entries_that_a_later_leader_has_replaced_need_not_be_on_the_disk() {
        let mut answer = Message { term: 3, index: 37, ..Message::default() };
        answer.set_msg_type(MessageType::MsgAppendResponse);
        let is_durable = |last, term| {
            acks_and_votes_are_on_disk(node_id(4), &answer, Persisted { last, term, vote: 0 }).is_none()
        };
        assert!(is_durable(37, 3));
        assert!(!is_durable(36, 3), "it was not written yet");
        assert!(!is_durable(36, 2), "nor was the term");
        assert!(is_durable(36, 4), "it was replaced");
    }
}
