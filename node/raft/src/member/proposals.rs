//! Tracks this node's in-flight proposals and delivers their results.

use crate::membership::RaftMembership;
use crate::request::{Position, RequestId};
use std::collections::BTreeMap;
use tokio::sync::oneshot;

/// The result of an entry that was applied locally.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum AppliedEntry<O> {
    Command(O),
    /// The configuration after the change.
    Membership(RaftMembership),
    /// Raft refused the change.
    Refused(String),
}

/// Why a proposal will not get a result from a locally applied entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lost {
    /// Another entry took its place: the proposal was not applied and never will be.
    Overwritten,
    /// A snapshot replaced this part of the log: the proposal may have been applied.
    BehindSnapshot,
}

pub(crate) type Waiter<O> = oneshot::Sender<Result<AppliedEntry<O>, Lost>>;

pub(super) struct Proposals<O> {
    waiting: BTreeMap<RequestId, Waiter<O>>,
    /// Proposals whose position in the log is known: index to term and id.
    placed: BTreeMap<u64, (u64, RequestId)>,
    /// Position of the last applied entry.
    applied: Position,
}

impl<O> Proposals<O> {
    pub(super) fn new(applied: Position) -> Self {
        Self { waiting: BTreeMap::new(), placed: BTreeMap::new(), applied }
    }

    pub(super) fn insert(&mut self, id: RequestId, waiter: Waiter<O>) {
        self.waiting.insert(id, waiter);
    }

    /// Records that the leader has appended the proposal at this position.
    pub(super) fn place(&mut self, id: RequestId, at: Position) {
        if !self.waiting.contains_key(&id) {
            return;
        }
        // A different entry was applied there, or the caller would not still be waiting.
        if at.index <= self.applied.index || at.term < self.applied.term {
            self.lose(id, Lost::Overwritten);
        } else {
            self.placed.insert(at.index, (at.term, id));
        }
    }

    /// Called for each applied entry. Returns its waiter, and fails the proposals that can no longer be applied.
    pub(super) fn applied(&mut self, at: Position, id: Option<RequestId>) -> Option<Waiter<O>> {
        let waiter = id.and_then(|id| self.waiting.remove(&id));
        // Terms never decrease along the log, so no entry of an older term can follow.
        let term_rose = at.term > self.applied.term;
        self.applied = at;
        let mut gone = Vec::new();
        self.placed.retain(|index, (term, id)| {
            let stays = *index > at.index && !(term_rose && *term < at.term);
            if !stays {
                gone.push(*id);
            }
            stays
        });
        for id in gone {
            self.lose(id, Lost::Overwritten);
        }
        waiter
    }

    /// The state was replaced by a snapshot.
    pub(super) fn replaced_by_snapshot(&mut self, to: Position) {
        self.applied = to;
        let behind: Vec<_> = self.placed.values().map(|(_, id)| *id).collect();
        self.placed.clear();
        for id in behind {
            self.lose(id, Lost::BehindSnapshot);
        }
    }

    /// Drops proposals whose callers have given up.
    pub(super) fn sweep(&mut self) {
        self.waiting.retain(|_, waiter| !waiter.is_closed());
        self.placed.retain(|_, (_, id)| self.waiting.contains_key(id));
    }

    fn lose(&mut self, id: RequestId, lost: Lost) {
        if let Some(waiter) = self.waiting.remove(&id) {
            // The caller may have given up.
            let _ = waiter.send(Err(lost));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use relupd_core::ids::RaftId;

    type Answer = oneshot::Receiver<Result<AppliedEntry<u32>, Lost>>;

    fn id(number: u64) -> RequestId {
        RequestId { origin: RaftId(1), start_id: 7, number }
    }

    fn at(index: u64, term: u64) -> Position {
        Position { index, term }
    }

    fn waiting(proposals: &mut Proposals<u32>, number: u64) -> Answer {
        let (waiter, answer) = oneshot::channel();
        proposals.insert(id(number), waiter);
        answer
    }

    #[test]
    fn the_proposer_is_found_wherever_its_entry_ends_up() {
        let mut proposals = Proposals::new(at(5, 1));
        let _answer = waiting(&mut proposals, 1);
        proposals.place(id(1), at(9, 1));
        assert!(proposals.applied(at(6, 1), Some(id(1))).is_some());
        assert!(proposals.applied(at(9, 1), Some(id(1))).is_none(), "answered once");
    }

    #[test]
    fn another_entry_in_its_place_means_overwritten() {
        let mut proposals = Proposals::new(at(5, 1));
        let mut answer = waiting(&mut proposals, 1);
        proposals.place(id(1), at(6, 1));
        assert!(proposals.applied(at(6, 2), None).is_none());
        assert_eq!(answer.try_recv(), Ok(Err(Lost::Overwritten)));
    }

    #[test]
    fn an_entry_of_a_later_term_overwrites_all_older_proposals_after_it() {
        let mut proposals = Proposals::new(at(5, 1));
        let mut behind = waiting(&mut proposals, 1);
        let mut later = waiting(&mut proposals, 2);
        proposals.place(id(1), at(20, 1));
        proposals.place(id(2), at(21, 2));
        proposals.applied(at(6, 2), None);
        assert_eq!(behind.try_recv(), Ok(Err(Lost::Overwritten)));
        assert!(later.try_recv().is_err(), "from the new term, so still in flight");
    }

    #[test]
    fn placed_too_late_means_overwritten() {
        let mut proposals = Proposals::new(at(5, 1));
        let mut answer = waiting(&mut proposals, 1);
        proposals.place(id(1), at(5, 1));
        assert_eq!(answer.try_recv(), Ok(Err(Lost::Overwritten)));
    }

    #[test]
    fn a_snapshot_leaves_the_outcome_unknown() {
        let mut proposals = Proposals::new(at(5, 1));
        let mut answer = waiting(&mut proposals, 1);
        proposals.place(id(1), at(6, 1));
        proposals.replaced_by_snapshot(at(100, 3));
        assert_eq!(answer.try_recv(), Ok(Err(Lost::BehindSnapshot)));
    }

    #[test]
    fn abandoned_proposals_are_dropped() {
        let mut proposals = Proposals::<u32>::new(at(5, 1));
        drop(waiting(&mut proposals, 1));
        proposals.place(id(1), at(6, 1));
        proposals.sweep();
        assert!(proposals.waiting.is_empty() && proposals.placed.is_empty());
    }
}
