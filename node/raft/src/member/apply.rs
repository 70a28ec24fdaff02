//! Applies committed entries to the state machine, and takes and restores snapshots.

use super::RaftMember;
use super::proposals::AppliedEntry;
use crate::error::MemberError;
use crate::machine::StateMachine;
use crate::membership::RaftMembership;
use crate::request::{Position, RequestId};
use protobuf::Message as _;
use raft::eraftpb::{ConfChange, ConfChangeV2, Entry, EntryType, Snapshot};

impl<S: StateMachine> RaftMember<S> {
    pub(super) fn apply(&mut self, entries: Vec<Entry>) -> Result<(), MemberError> {
        if entries.is_empty() {
            return Ok(());
        }
        let mut outcomes = Vec::new();
        let mut changed = false;
        for entry in entries {
            let at = Position { index: entry.index, term: entry.term };
            let outcome = self.apply_one(&entry)?;
            changed |= matches!(outcome, Some(AppliedEntry::Command(_)));
            if self.machine.is_awaited() {
                self.send_notices_now();
            }
            let waiter = self.proposals.applied(at, RequestId::from_bytes(&entry.context));
            self.applied = at;
            outcomes.extend(waiter.zip(outcome));
        }
        if changed {
            // Update the view now, but wake its watchers only after the proposers, whose latency matters more.
            self.published.views.send_if_modified(|view| {
                *view = self.machine.view();
                false
            });
        }
        for (waiter, outcome) in outcomes {
            // The proposer may have given up.
            let _ = waiter.send(Ok(outcome));
        }
        self.published.views.send_if_modified(|_| changed);
        Ok(())
    }

    fn apply_one(&mut self, entry: &Entry) -> Result<Option<AppliedEntry<S::Outcome>>, MemberError> {
        let damaged = |error: protobuf::ProtobufError| MemberError::Entry {
            index: entry.index,
            reason: error.to_string(),
        };
        match entry.get_entry_type() {
            // A new leader starts its term with an empty entry.
            EntryType::EntryNormal if entry.data.is_empty() => Ok(None),
            EntryType::EntryNormal => {
                let outcome = self.machine.apply(entry.index, &entry.data);
                let outcome = outcome.map_err(|source| MemberError::Apply { index: entry.index, source })?;
                Ok(Some(AppliedEntry::Command(outcome)))
            }
            EntryType::EntryConfChange => {
                let change = ConfChange::parse_from_bytes(&entry.data).map_err(damaged)?;
                self.change_membership(&to_v2(&change)).map(Some)
            }
            EntryType::EntryConfChangeV2 => {
                let change = ConfChangeV2::parse_from_bytes(&entry.data).map_err(damaged)?;
                self.change_membership(&change).map(Some)
            }
        }
    }

    fn change_membership(&mut self, change: &ConfChangeV2) -> Result<AppliedEntry<S::Outcome>, MemberError> {
        // Every member refuses an invalid change in the same way, so they all keep the same configuration.
        let state = match self.raft.apply_conf_change(change) {
            Ok(state) => state,
            Err(error) => return Ok(AppliedEntry::Refused(error.to_string())),
        };
        self.set_membership(state);
        // After a restart, the member must not fall back to the old configuration, whose quorum may be gone. So the
        // commit index is synced before the new configuration decides anything.
        self.raft.mut_store().flush_commit()?;
        // A new voter that is unaware of its promotion would ignore a leadership transfer.
        self.send_notices_now();
        let membership = RaftMembership::clone(&self.known_membership);
        tracing::info!(%membership, "raft configuration changed");
        self.step_down_if_removed();
        Ok(AppliedEntry::Membership(membership))
    }

    /// In raft-rs, a leader stays the leader even after it stops being a voter.
    fn step_down_if_removed(&mut self) {
        if self.is_leader() && !self.raft.raft.promotable() {
            let term = self.raft.raft.term;
            self.raft.raft.become_follower(term, raft::INVALID_ID);
        }
    }

    /// Restores the leader's snapshot before storing it, so that an unreadable one never replaces the data on disk.
    pub(super) fn restore(&mut self, snapshot: &Snapshot) -> Result<(), MemberError> {
        if snapshot.is_empty() {
            return Ok(());
        }
        self.machine.restore(snapshot.get_data()).map_err(MemberError::Restore)?;
        let meta = snapshot.get_metadata();
        self.applied = Position { index: meta.index, term: meta.term };
        self.set_membership(meta.get_conf_state().clone());
        self.proposals.replaced_by_snapshot(self.applied);
        self.published.views.send_replace(self.machine.view());
        tracing::info!(index = meta.index, "restored a snapshot from the leader");
        Ok(())
    }

    /// Stores a snapshot when the log has grown enough, or when a peer needs a newer one.
    pub(super) fn snapshot_if_due(&mut self) -> Result<(), MemberError> {
        let requested = self.raft.store().take_snapshot_request();
        let last = self.raft.store().last_snapshot().get_metadata();
        let has_grown = self.applied.index >= last.index + self.options.snapshot_every;
        let is_newer = self.applied.index > last.index;
        if !(has_grown || requested && is_newer) {
            return Ok(());
        }
        let (index, keep) = (self.applied.index, self.options.keep_entries);
        let (membership, state) = (self.membership.clone(), self.machine.snapshot());
        tracing::debug!(index, bytes = state.len(), "storing a snapshot");
        self.raft.mut_store().compact(index, membership, state, keep)?;
        Ok(())
    }
}

/// relupd never proposes V1 configuration changes, but raft's log may contain them.
fn to_v2(change: &ConfChange) -> ConfChangeV2 {
    let mut single = raft::eraftpb::ConfChangeSingle::default();
    single.set_change_type(change.get_change_type());
    single.node_id = change.node_id;
    let mut v2 = ConfChangeV2::default();
    v2.set_changes(vec![single].into());
    v2
}
