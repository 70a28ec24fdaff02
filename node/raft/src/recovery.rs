//! Recovery from permanent loss of quorum: one member becomes the only voter, and its data becomes the cluster's state.
//!
//! Invariants: none of this member's entries are lost, committed or not; the new log starts beyond any index that an
//! old member can have committed, so that every remaining member accepts it as a snapshot; the state file contains
//! either the old or the new log, never a mixture.

use crate::error::StorageError;
use crate::machine::{MachineError, StateMachine};
use crate::storage::Storage;
use raft::eraftpb::{ConfState, EntryType};
use relupd_core::ids::{ClusterId, NodeId, RaftId};
use std::path::Path;

/// The gap between the old log and the new one. Other members may have been ahead of this one, and would ignore a
/// snapshot older than their commit index. Logs are compacted long before a member falls this far behind.
const INDEX_GAP: u64 = 1_000_000;

/// Why a state file cannot be used for recovery.
#[derive(Debug, thiserror::Error, miette::Diagnostic)]
pub enum RecoveryError {
    #[error("cannot use the state file")]
    #[diagnostic(forward(0))]
    Storage(#[from] StorageError),
    /// The leader's first snapshot has not arrived yet.
    #[error("this node has no cluster data yet")]
    #[diagnostic(help("recover on a node that joined earlier"))]
    Empty,
    #[error("cannot restore the stored state: it is corrupt or was written by another relupd version")]
    #[diagnostic(forward(0))]
    Restore(#[source] MachineError),
    #[error("cannot apply log entry {index}: it is corrupt or was written by another relupd version")]
    #[diagnostic(forward(source))]
    Apply { index: u64, source: MachineError },
}

/// The state file of the member to recover from, with its whole log applied.
#[derive(Debug)]
pub struct Recovery<S> {
    storage: Storage,
    machine: S,
}

impl<S: StateMachine> Recovery<S> {
    /// Reads this node's state file without changing its contents. No member may be running on it.
    pub fn read(
        path: &Path,
        cluster: ClusterId,
        node: NodeId,
        mut machine: S,
    ) -> Result<Self, RecoveryError> {
        let storage = Storage::open(path, cluster, node)?;
        let snapshot = storage.last_snapshot();
        let from = snapshot.get_metadata().index;
        if from == 0 {
            return Err(RecoveryError::Empty);
        }
        machine.restore(snapshot.get_data()).map_err(RecoveryError::Restore)?;
        for entry in storage.log().iter().filter(|entry| entry.index > from && !entry.data.is_empty()) {
            if entry.get_entry_type() == EntryType::EntryNormal {
                let applied = machine.apply(entry.index, &entry.data);
                applied.map_err(|source| RecoveryError::Apply { index: entry.index, source })?;
            }
        }
        Ok(Self { storage, machine })
    }

    /// The state. Changes to it become part of the new cluster state.
    pub const fn machine(&mut self) -> &mut S {
        &mut self.machine
    }

    /// Writes a new log that starts from the state. This member is the only voter, and `learners` follow as soon as it
    /// contacts them. Everything is on disk when this returns.
    pub fn finish(mut self, learners: impl IntoIterator<Item = RaftId>) -> Result<(), RecoveryError> {
        let me = self.storage.owner().raft;
        let learners = learners.into_iter().filter(|id| *id != me).map(|id| id.0).collect::<Vec<_>>();
        let membership = ConfState::from((vec![me.0], learners));
        Ok(self.storage.start_new_log(INDEX_GAP, membership, self.machine.snapshot())?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::membership::MembershipChange;
    use crate::status::MemberStatus;
    use crate::storage::Owner;
    use crate::tests::{Cluster, Ledger, entry, fast, owner};
    use std::collections::BTreeSet;

    const ME: RaftId = RaftId(1);
    const OTHER: RaftId = RaftId(2);

    async fn write(cluster: &Cluster, by: RaftId, numbers: &[u64]) {
        for number in numbers {
            cluster.handle(by).propose(entry(*number)).await.expect("there is a quorum");
        }
    }

    /// Loses three of five voters and recovers from the first remaining one. The second keeps running.
    async fn recover(cluster: &mut Cluster) {
        for gone in [3, 4, 5] {
            cluster.crash(RaftId(gone)).await;
        }
        cluster.stop(ME).await.expect("no storage error");
        cluster.network.heal();
        let Owner { cluster: id, node, raft: _ } = owner(ME.0);
        let recovery =
            Recovery::read(&cluster.path(ME), id, node, Ledger::default()).expect("it holds the state");
        recovery.finish([ME, OTHER]).expect("the disk works");
        cluster.restart(ME);
        let follows = |voters: &BTreeSet<RaftId>, learners: &BTreeSet<RaftId>| {
            *voters == BTreeSet::from([ME]) && *learners == BTreeSet::from([OTHER])
        };
        for id in [ME, OTHER] {
            let all = |status: &MemberStatus| {
                status.leader == Some(ME) && follows(&status.membership.voters, &status.membership.learners)
            };
            cluster.until(id, all).await;
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn the_recovered_member_keeps_its_data_and_the_others_follow() {
        let mut cluster = Cluster::of(5, fast()).await;
        write(&cluster, ME, &[1, 2, 3]).await;
        cluster.until_holds(OTHER, &[1, 2, 3]).await;
        recover(&mut cluster).await;
        write(&cluster, ME, &[4]).await;
        cluster.until_holds(OTHER, &[1, 2, 3, 4]).await;
        // The cluster can grow again.
        let change = MembershipChange { voters: BTreeSet::from([OTHER]), ..MembershipChange::default() };
        cluster.handle(ME).change_membership(change).await.expect("a learner becomes a voter");
        write(&cluster, ME, &[5]).await;
        cluster.until_holds(OTHER, &[1, 2, 3, 4, 5]).await;
    }

    /// Entries that only the lost members had are gone, but the remaining members agree.
    #[tokio::test(flavor = "multi_thread")]
    async fn a_member_that_was_ahead_follows_a_recovered_one_that_was_behind() {
        let mut cluster = Cluster::of(5, fast()).await;
        write(&cluster, ME, &[1]).await;
        cluster.until_holds(OTHER, &[1]).await;
        let others = [2, 3, 4, 5].map(RaftId);
        cluster.network.partition(&[ME], &others);
        let leader = cluster.leader_among(&others).await;
        write(&cluster, leader, &[2, 3]).await;
        cluster.until_holds(OTHER, &[1, 2, 3]).await;
        recover(&mut cluster).await;
        write(&cluster, ME, &[4]).await;
        cluster.until_holds(OTHER, &[1, 4]).await;
    }

    #[test]
    fn an_empty_node_cannot_be_recovered_from() {
        let directory = tempfile::TempDir::new().expect("a directory for the test");
        let path = directory.path().join("raft.redb");
        let owner = owner(7);
        drop(Storage::join(&path, owner).expect("a new file"));
        let refused = Recovery::read(&path, owner.cluster, owner.node, Ledger::default());
        assert!(matches!(refused.err(), Some(RecoveryError::Empty)));
    }
}
