//! Leader-only work: appending proposals, changing the configuration, tracking peers and transferring leadership.

use super::RaftMember;
use crate::machine::StateMachine;
use crate::membership::{MembershipChange, RaftMembership};
use crate::request::{Payload, Position, Reply, RequestId};
use raft::SnapshotStatus;
use raft::eraftpb::ConfChangeV2;
use relupd_core::ids::RaftId;
use relupd_sys::clock::Monotonic;

impl<S: StateMachine> RaftMember<S> {
    /// Appends a proposal to the log if this member is the leader.
    pub(super) fn append(&mut self, id: RequestId, payload: &Payload) -> Reply {
        if !self.is_leader() {
            return Reply::NotLeader;
        }
        if self.stop.is_some() {
            return Reply::Busy;
        }
        self.notices.proposed_by(id.origin);
        let appended = match payload {
            Payload::Command(command) if command.is_empty() => {
                return Reply::Refused("an empty entry cannot be applied".to_owned());
            }
            Payload::Command(command) => self.raft.propose(id.to_bytes(), command.to_vec()),
            Payload::Membership(change) => match self.check(change) {
                Ok(()) => self.raft.propose_conf_change(id.to_bytes(), change.to_conf_change()),
                Err(reply) => return reply,
            },
        };
        match appended {
            Ok(()) => {
                let raft = &self.raft.raft;
                Reply::Accepted(Position { index: raft.raft_log.last_index(), term: raft.term })
            }
            // A leadership transfer is in progress, or too much is uncommitted. Both are temporary.
            Err(raft::Error::ProposalDropped) => Reply::Busy,
            Err(error) => Reply::Refused(error.to_string()),
        }
    }

    /// Validates a change up front, because raft silently replaces an unacceptable one with an empty entry.
    fn check(&self, change: &MembershipChange) -> Result<(), Reply> {
        let current = RaftMembership::from(&self.membership);
        if self.raft.raft.has_pending_conf() || current.is_joint() {
            return Err(Reply::Busy);
        }
        change.applied_to(&current).map(drop).map_err(|error| Reply::Refused(error.to_string()))
    }

    pub(super) fn transfer(&mut self, to: RaftId) -> Reply {
        if !self.is_leader() {
            return Reply::NotLeader;
        }
        if !self.membership.get_voters().contains(&to.0) {
            return Reply::Refused(format!("raft id {to} is not a voter"));
        }
        self.raft.transfer_leader(to.0);
        Reply::Transferring
    }

    pub(super) fn tick_leader(&mut self, now: Monotonic) {
        let lost = self.peers.lost_snapshots(now, self.options.snapshot_retry, self.raft.raft.prs().iter());
        for id in lost {
            tracing::debug!(peer = id, "resending an unacknowledged snapshot");
            self.raft.report_snapshot(id, SnapshotStatus::Failure);
        }
        self.leave_joint();
    }

    /// raft-rs leaves a joint configuration automatically, unless the leader that entered it was lost before applying
    /// the change.
    fn leave_joint(&mut self) {
        let is_joint = !self.membership.get_voters_outgoing().is_empty();
        if is_joint
            && !self.raft.raft.has_pending_conf()
            && let Err(error) = self.raft.propose_conf_change(Vec::new(), ConfChangeV2::default())
        {
            tracing::debug!(%error, "cannot leave the joint configuration yet");
        }
    }

    /// Starts transferring leadership to the most up-to-date voter with recent contact. Returns whether there is one.
    pub(super) fn hand_over(&mut self, now: Monotonic) -> bool {
        if !self.is_leader() {
            return false;
        }
        let raft = &self.raft.raft;
        // Not raft's `recent_active`, which each quorum check clears until the next heartbeat response.
        let is_alive = |id: u64| now.since(self.peers.last_contact(id)) <= self.options.election_timeout();
        let others = raft.prs().iter().filter(|(id, _)| **id != raft.id);
        let successor = others
            .filter(|(id, _)| self.membership.get_voters().contains(id) && is_alive(**id))
            .max_by_key(|(id, peer)| (peer.matched, self.peers.last_contact(**id)))
            .map(|(id, _)| *id);
        if let Some(to) = successor {
            tracing::info!(to, "handing over leadership before stopping");
            self.raft.transfer_leader(to);
        }
        successor.is_some()
    }
}
