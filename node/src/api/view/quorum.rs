//! Works out which nodes vote, and how many can fail before the quorum is lost.

use super::{Observed, node_name, node_names};
use relupd_core::ids::{NodeId, RaftId};
use relupd_core::state::ClusterState;
use relupd_core::state::node::NodeRecord;
use relupd_core::{Message, message};
use relupd_proto::quorum::spare_voters;
use std::collections::BTreeSet;
use std::sync::Arc;

/// All voters, and those that are unreachable.
struct Voters {
    all: Vec<NodeId>,
    silent: Vec<NodeId>,
}

impl Voters {
    fn of(observed: &Observed, state: &ClusterState) -> Self {
        Self::among(observed.raft.as_ref().map(|raft| &raft.membership.voters), observed, state)
    }

    /// The previous voters, whose majority is also needed until a change of voters has completed.
    fn outgoing(observed: &Observed, state: &ClusterState) -> Self {
        Self::among(observed.raft.as_ref().map(|raft| &raft.membership.outgoing), observed, state)
    }

    fn among(ids: Option<&BTreeSet<RaftId>>, observed: &Observed, state: &ClusterState) -> Self {
        let votes = |node: &&NodeRecord| ids.is_some_and(|ids| ids.contains(&node.raft_id));
        let all: Vec<NodeId> =
            state.nodes.values().map(Arc::as_ref).filter(votes).map(|node| node.id).collect();
        let silent = all.iter().copied().filter(|node| observed.is_silent(*node)).collect();
        Self { all, silent }
    }

    fn spare(&self) -> Option<usize> {
        spare_voters(self.all.len(), self.all.len() - self.silent.len())
    }

    /// Nodes that could replace a voter.
    fn substitutes<'a>(
        &'a self,
        observed: &'a Observed,
        state: &'a ClusterState,
    ) -> impl Iterator<Item = &'a NodeRecord> {
        let is_free = |node: &NodeRecord| node.drain.is_none() && !observed.is_silent(node.id);
        state.present_nodes().filter(move |node| !self.all.contains(&node.id) && is_free(node))
    }
}

/// Explains why removing this node would lose the quorum, if it would.
pub(crate) fn removal_costs_quorum(
    observed: &Observed,
    state: &ClusterState,
    node: NodeId,
) -> Option<Message> {
    let sets = [Voters::of(observed, state), Voters::outgoing(observed, state)];
    sets.iter().find_map(|voters| costs_quorum(voters, observed, state, node, false))
}

/// The same for draining a node, which hands over its vote if another node can take it.
pub(crate) fn drain_costs_quorum(observed: &Observed, state: &ClusterState, node: NodeId) -> Option<Message> {
    let voters = Voters::of(observed, state);
    let is_alone = voters.all == [node]
        && state.present_nodes().count() > 1
        && voters.substitutes(observed, state).next().is_none();
    let alone = is_alone.then(|| {
        message!(
            "{} is the only voter, and no other node can replace it; no changes are possible while it is down",
            node_name(state, node)
        )
    });
    alone.or_else(|| costs_quorum(&voters, observed, state, node, true))
}

/// A drained voter may be shut down at any moment, so it is counted only if a substitute can take its vote.
fn costs_quorum(
    voters: &Voters,
    observed: &Observed,
    state: &ClusterState,
    node: NodeId,
    hands_over: bool,
) -> Option<Message> {
    let is_drained = |voter: NodeId| state.present(voter).is_ok_and(|record| record.drain.is_some());
    let is_lost = |voter: NodeId| voters.silent.contains(&voter) || state.present(voter).is_err();
    let answering = |leaving: Option<NodeId>| {
        let left = voters
            .all
            .iter()
            .copied()
            .filter(|voter| !is_lost(*voter) && (hands_over || Some(*voter) != leaving));
        let (drained, staying): (Vec<_>, Vec<_>) =
            left.partition(|voter| is_drained(*voter) || Some(*voter) == leaving);
        let substitutes = voters.substitutes(observed, state).filter(|other| Some(other.id) != leaving);
        staying.len() + substitutes.take(drained.len()).count()
    };
    let (all, after) = (voters.all.len(), answering(Some(node)));
    if all <= 1 || after > all / 2 || after == answering(None) {
        return None;
    }
    let absent =
        voters.all.iter().filter(|voter| **voter != node && (is_lost(**voter) || is_drained(**voter)));
    let remedy = match node_names(state, absent).join(", ") {
        none if none.is_empty() => String::new(),
        absent => format!("restore {absent} first, or remove permanently lost nodes"),
    };
    Some(message!("without {} only {after} of {all} voters would be available, but a quorum needs {}",
        node_name(state, node),
        all / 2 + 1;
        hint: "{remedy}"
    ))
}

/// Whether another node can take over from a drained leader.
pub(super) fn has_successor(observed: &Observed, state: &ClusterState, leader: NodeId) -> bool {
    let voters = Voters::of(observed, state);
    let can_lead = |voter: &NodeId| {
        !voters.silent.contains(voter) && state.present(*voter).is_ok_and(|record| record.drain.is_none())
    };
    voters.all.iter().any(can_lead) || can_hand_over(observed, state, leader)
}

/// Whether a drained node has yet to hand over its vote.
pub(super) fn can_hand_over(observed: &Observed, state: &ClusterState, node: NodeId) -> bool {
    // The outgoing voters are needed until the membership change completes.
    if observed.raft.as_ref().is_some_and(|raft| raft.membership.is_joint()) {
        return true;
    }
    let voters = Voters::of(observed, state);
    // With an even number of voters, the drained one is demoted without a replacement.
    voters.all.contains(&node)
        && (voters.all.len().is_multiple_of(2) || voters.substitutes(observed, state).next().is_some())
}

/// Describes how many voters can fail.
pub(super) fn tolerance(observed: &Observed, state: &ClusterState) -> String {
    let voters = Voters::of(observed, state);
    let names = |nodes: &[NodeId]| node_names(state, nodes).join(", ");
    let learners: Vec<NodeId> =
        state.present_nodes().map(|node| node.id).filter(|node| !voters.all.contains(node)).collect();
    match (voters.all.as_slice(), learners.as_slice()) {
        ([], _) => "this node does not know the voters yet".to_owned(),
        ([only], []) => format!(
            "one node: if {} is lost, the cluster is lost; three nodes tolerate one failure",
            node_name(state, *only)
        ),
        ([voter], learners) => format!(
            "one voter: {learners} can fail; while {voter} is down, no changes are possible (apps keep running); three nodes tolerate any one failure",
            learners = names(learners),
            voter = node_name(state, *voter)
        ),
        (all, _) => {
            let (count, silent) = (all.len(), names(&voters.silent));
            let is_drained =
                |voter: &NodeId| state.present(*voter).is_ok_and(|record| record.drain.is_some());
            let drained: Vec<NodeId> = all.iter().copied().filter(is_drained).collect();
            match voters.spare() {
                Some(spare) if voters.silent.is_empty() && !drained.is_empty() => format!(
                    "{count} voters, of which {spare} can fail or be shut down; drained: {}",
                    names(&drained)
                ),
                Some(spare) if voters.silent.is_empty() => {
                    format!("{count} voters: any {spare} of them can fail ({})", names(all))
                }
                Some(0) => {
                    format!("{count} voters, {silent} unreachable: one more failure would lose the quorum")
                }
                Some(spare) => format!("{count} voters, {silent} unreachable: {spare} more can fail"),
                None => format!("{count} voters, {silent} unreachable: the quorum is lost"),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use jiff::Timestamp;
    use relupd_core::samples;
    use relupd_net::membership::{GossipPeer, GossipView, NodeFacts, PeerLiveness};
    use relupd_raft::{MemberStatus, RaftMembership, RaftRole};
    use relupd_sys::clock::monotonic;
    use std::collections::BTreeMap;

    /// Nodes 1 to 3 are the voters, and nodes 4 and 5 are dead.
    fn observed(outgoing: &[u64]) -> Observed {
        let dead = |number| {
            let peer = GossipPeer {
                address: samples::admission(number).address,
                liveness: PeerLiveness::Dead { since: monotonic() },
                facts: NodeFacts::default(),
            };
            (samples::node(number), peer)
        };
        let membership = RaftMembership {
            voters: [1, 2, 3].map(RaftId).into(),
            outgoing: outgoing.iter().copied().map(RaftId).collect(),
            ..RaftMembership::default()
        };
        let raft = MemberStatus {
            id: RaftId(1),
            role: RaftRole::Leader,
            term: 1,
            leader: Some(RaftId(1)),
            commit: 1,
            applied: 1,
            membership: Arc::new(membership),
            peers: BTreeMap::new(),
        };
        let gossip = Arc::new(GossipView { members: [4, 5].map(dead).into() });
        Observed { raft: Some(raft), gossip, monotonic: monotonic(), wall: Timestamp::UNIX_EPOCH }
    }

    #[test]
    fn a_removal_must_leave_a_majority_of_the_outgoing_voters() {
        let mut state = samples::genesis();
        for number in 2..=5 {
            let record = samples::admission(number).record(RaftId(number), Timestamp::UNIX_EPOCH);
            state.nodes.insert(record.id, Arc::new(record));
        }

        assert_eq!(removal_costs_quorum(&observed(&[]), &state, samples::node(3)), None);
        let reason = removal_costs_quorum(&observed(&[1, 2, 3, 4, 5]), &state, samples::node(3)).unwrap();
        assert!(reason.text.starts_with("without n3 only 2 of 5 voters would be available"), "{reason}");
    }
}
