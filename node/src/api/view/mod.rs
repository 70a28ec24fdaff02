//! Builds API messages from the replicated state, raft and gossip. Has no side effects, and never guesses at a value
//! that is unknown.

mod activity;
pub(crate) mod authority;
mod certificates;
pub(crate) mod cluster;
pub(crate) mod data;
mod distribution;
pub(crate) mod domains;
mod failover;
pub(crate) mod format;
pub(crate) mod gates;
mod instances;
pub(crate) mod labels;
mod libraries;
pub(crate) mod limits;
pub(crate) mod maintenance;
pub(crate) mod node;
mod notes;
mod placement;
pub(crate) mod plan;
mod proxies;
pub(crate) mod quorum;
pub(crate) mod release;
mod rollback;
pub(crate) mod rollout;
pub(crate) mod schedules;
pub(crate) mod secrets;
pub(crate) mod settings;
pub(crate) mod site;
pub(crate) mod uninstalled;
pub(crate) mod waits;

use jiff::{SignedDuration, Timestamp};
use relupd_core::ids::{AppName, NodeId};
use relupd_core::state::ClusterState;
use relupd_core::state::node::NodeRecord;
use relupd_core::words::Names as _;
use relupd_net::membership::{AppGossip, GossipPeer, GossipView, PeerLiveness, StateGossip};
use relupd_proto::api::v1;
pub(crate) use relupd_proto::time;
use relupd_raft::MemberStatus;
use relupd_sys::clock::Monotonic;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// A snapshot of this node's view of raft and gossip.
pub(crate) struct Observed {
    /// `None` after this node has been removed from its cluster.
    pub(crate) raft: Option<MemberStatus>,
    pub(crate) gossip: Arc<GossipView>,
    /// When the snapshot was taken, on both clocks.
    pub(crate) monotonic: Monotonic,
    pub(crate) wall: Timestamp,
}

impl Observed {
    fn is_leader(&self, node: &NodeRecord) -> bool {
        self.raft.as_ref().is_some_and(|raft| raft.leader == Some(node.raft_id))
    }

    fn raft_role(&self, node: &NodeRecord) -> v1::RaftRole {
        let Some(raft) = &self.raft else { return v1::RaftRole::Unspecified };
        if raft.membership.voters.contains(&node.raft_id) {
            v1::RaftRole::Voter
        } else if raft.membership.learners.contains(&node.raft_id) {
            v1::RaftRole::Learner
        } else {
            v1::RaftRole::Unspecified
        }
    }

    /// Whether the node is unreachable, so that its current state is unknown.
    pub(crate) fn is_silent(&self, node: NodeId) -> bool {
        let member = self.gossip.members.get(&node);
        member.is_some_and(|member| member.liveness != PeerLiveness::Alive)
    }

    /// How long each node that gossip considers dead has been so.
    pub(crate) fn dead_for(&self) -> BTreeMap<NodeId, Duration> {
        let dead = self.gossip.members.iter().filter_map(|(node, member)| match member.liveness {
            PeerLiveness::Dead { since } => Some((*node, self.monotonic.since(since))),
            PeerLiveness::Alive | PeerLiveness::Unknown => None,
        });
        dead.collect()
    }

    /// The error that the node reports for this app. An app that was stopped by a drain is not unhealthy.
    pub(crate) fn trouble(&self, state: &ClusterState, node: NodeId, app: &AppName) -> Option<&str> {
        if state.present(node).is_ok_and(NodeRecord::stops_apps) {
            return None;
        }
        self.app(node, app)?.trouble.as_deref()
    }

    /// What the node says about an app, unless it is unreachable.
    fn app(&self, node: NodeId, app: &AppName) -> Option<&AppGossip> {
        if self.is_silent(node) {
            return None;
        }
        self.gossip.members.get(&node)?.facts.apps.get(app)
    }

    pub(crate) fn instance_state(&self, node: NodeId, app: &AppName) -> Option<&StateGossip> {
        self.gossip.members.get(&node)?.facts.apps.get(app)?.state.as_ref()
    }

    fn silent_since(&self, member: &GossipPeer) -> Option<Timestamp> {
        let PeerLiveness::Dead { since } = member.liveness else { return None };
        let silent = SignedDuration::try_from(self.monotonic.since(since)).ok()?;
        self.wall.checked_sub(silent).ok()
    }
}

/// A node's name, or its id if the node is not in the state.
pub(crate) fn node_name(state: &ClusterState, node: NodeId) -> String {
    state.of(node)
}

pub(crate) fn node_names<'a>(
    state: &ClusterState,
    nodes: impl IntoIterator<Item = &'a NodeId>,
) -> Vec<String> {
    nodes.into_iter().map(|node| node_name(state, *node)).collect()
}

pub(crate) fn optional_node_name(state: &ClusterState, node: Option<NodeId>) -> String {
    node.map(|node| node_name(state, node)).unwrap_or_default()
}

/// Formats an optional value. The API represents `None` as an empty string.
pub(crate) fn optional<T: ToString>(value: Option<&T>) -> String {
    value.map(ToString::to_string).unwrap_or_default()
}
