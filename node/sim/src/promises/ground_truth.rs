//! What the promises may know about the hosts, beyond what the cluster knows.

use crate::host::Truth;
use relupd_core::ids::{AppName, NodeId};

/// The true state of all hosts.
pub trait GroundTruth {
    /// `None` if the host is permanently lost.
    fn truth(&self, node: NodeId, app: &AppName) -> Option<Truth>;

    /// Whether the app is still down after relupd stopped it. Separate from `truth`, because it is called after every
    /// event.
    fn is_down_by_us(&self, node: NodeId, app: &AppName) -> bool {
        self.truth(node, app).is_some_and(|truth| truth.down_by_us)
    }

    /// Whether the node's agent is in the middle of an effect.
    fn is_changing(&self, node: NodeId, app: &AppName) -> bool;

    /// Whether the node's agent is free to observe the app, and can reach the cluster.
    fn could_report(&self, node: NodeId, app: &AppName) -> bool;

    /// Whether a leader could legitimately consider the node unreachable.
    fn may_be_unreachable(&self, node: NodeId) -> bool;
}
