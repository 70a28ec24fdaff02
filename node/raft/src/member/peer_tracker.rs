//! What the leader knows about each peer.

use crate::status::PeerStatus;
use raft::{Progress, ProgressState};
use relupd_core::ids::RaftId;
use relupd_sys::clock::Monotonic;
use std::collections::BTreeMap;
use std::time::Duration;

/// A peer that is at most this many entries behind can vote without delaying commits, because they fit in one message.
const CAUGHT_UP_LAG: u64 = 64;

/// A snapshot that really was lost is sent again after at most eight times the usual wait.
const MAX_DOUBLINGS: u32 = 3;

/// The leader's view of its peers. Reset whenever this member becomes leader.
#[derive(Default)]
pub(super) struct PeerTracker {
    leading_since: Monotonic,
    contact: BTreeMap<u64, Monotonic>,
    snapshot_since: BTreeMap<u64, Monotonic>,
    /// The number of snapshots in a row that each peer has not acknowledged in time.
    late_snapshots: BTreeMap<u64, u32>,
}

impl PeerTracker {
    pub(super) fn became_leader(&mut self, now: Monotonic) {
        *self = Self { leading_since: now, ..Self::default() };
    }

    pub(super) fn heard_from(&mut self, id: RaftId, now: Monotonic) {
        self.contact.insert(id.0, now);
    }

    pub(super) fn last_contact(&self, id: u64) -> Monotonic {
        self.contact.get(&id).copied().unwrap_or(self.leading_since)
    }

    pub(super) fn status<'a>(
        &self,
        this: u64,
        commit: u64,
        progress: impl Iterator<Item = (&'a u64, &'a Progress)>,
    ) -> BTreeMap<RaftId, PeerStatus> {
        progress
            .filter(|(id, _)| **id != this)
            .map(|(id, progress)| {
                // `state` is no use here: after a snapshot, an idle peer stays in `Probe`.
                let caught_up = progress.matched + CAUGHT_UP_LAG >= commit;
                let last_contact = self.last_contact(*id);
                (
                    RaftId(*id),
                    PeerStatus {
                        last_contact,
                        heard: self.contact.contains_key(id),
                        matched: progress.matched,
                        caught_up,
                    },
                )
            })
            .collect()
    }

    /// Returns the peers whose snapshot has timed out. Raft sends them nothing else until the failure is reported.
    /// The limit doubles each time: on a slow link the snapshot is still on its way, and a copy would slow it down.
    pub(super) fn lost_snapshots<'a>(
        &mut self,
        now: Monotonic,
        retry: Duration,
        progress: impl Iterator<Item = (&'a u64, &'a Progress)>,
    ) -> Vec<u64> {
        let mut lost = Vec::new();
        for (id, progress) in progress {
            let late = self.late_snapshots.get(id).copied().unwrap_or(0);
            let limit = retry * 2_u32.pow(late.min(MAX_DOUBLINGS));
            if progress.state == ProgressState::Replicate {
                self.late_snapshots.remove(id);
            }
            if progress.state != ProgressState::Snapshot {
                self.snapshot_since.remove(id);
            } else if now.since(*self.snapshot_since.entry(*id).or_insert(now)) >= limit {
                self.snapshot_since.remove(id);
                self.late_snapshots.insert(*id, late.saturating_add(1));
                lost.push(*id);
            }
        }
        lost
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_that_is_late_again_gets_twice_the_time() {
        let (mut peers, mut progress) = (PeerTracker::default(), Progress::new(1, 8));
        progress.become_snapshot(7);
        let is_lost = |second: &u64| {
            let now = Monotonic::from_start(Duration::from_secs(*second));
            !peers.lost_snapshots(now, Duration::from_secs(10), [(&2, &progress)].into_iter()).is_empty()
        };
        assert_eq!(Vec::from_iter((0..240).filter(is_lost)), [10, 31, 72, 153, 234]);
    }
}
