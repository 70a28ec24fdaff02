//! What a CA rotation waits for, and what the leader does next.

use super::rotation::{NextMove, RotationStep};
use crate::ids::{NodeId, RaftId};
use crate::state::ClusterState;
use jiff::{SignedDuration, Timestamp};
use std::collections::BTreeSet;

/// How long each step of an urgent rotation waits for a node.
const URGENT_TIMEOUT: SignedDuration = SignedDuration::from_secs(20);

impl ClusterState {
    /// The nodes that the current step waits for.
    #[must_use]
    pub fn pending_nodes(&self) -> BTreeSet<NodeId> {
        let Some(rotation) = &self.authority.rotation else { return BTreeSet::new() };
        let is_awaited = |node: &NodeId| match (rotation.step, self.authority.outdated.contains(node)) {
            (RotationStep::Rekeying, is_outdated) => {
                is_outdated && rotation.pins.as_ref().is_none_or(|pins| pins.contains_key(node))
            }
            (_, is_outdated) => !is_outdated && !rotation.confirmed.contains(node),
        };
        self.present_nodes().map(|node| node.id).filter(is_awaited).collect()
    }

    #[must_use]
    pub fn next_move(&self, leader: NodeId, voters: &BTreeSet<RaftId>, now: Timestamp) -> Option<NextMove> {
        let rotation = self.authority.rotation.as_ref()?;
        let mut unsealed = self.all_secrets().filter(|found| rotation.secrets.contains(&found.version));
        // A secret that no node can open any more must not hold up the rotation.
        if let Some(found) =
            unsealed.find(|found| found.secret.keys.keys().any(|node| self.present(*node).is_ok()))
        {
            return Some(NextMove::Reseal(found.version));
        }
        let awaited = self.pending_nodes();
        let is_ready = |node: NodeId| !awaited.contains(&node) && !self.authority.outdated.contains(&node);
        let ready = self.present_nodes().filter(|node| voters.contains(&node.raft_id) && is_ready(node.id));
        // Nodes that are left behind get cut off, so the others must be a quorum.
        let gives_up = rotation.is_urgent()
            && now.duration_since(rotation.since) > URGENT_TIMEOUT
            && 2 * ready.count() > voters.len();
        let is_complete = is_ready(leader)
            && (awaited.is_empty() || gives_up)
            && rotation.pending_operators().next().is_none();
        is_complete.then_some(match rotation.step {
            RotationStep::Rekeying => NextMove::Introduce,
            _ => NextMove::Advance,
        })
    }
}
