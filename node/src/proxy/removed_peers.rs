//! Takes its connections from a node that was removed. A reload refuses new ones, but old workers keep theirs.

use super::master::Master;
use super::peers::LINKS;
use relupd_core::Message;
use relupd_core::ids::NodeId;
use relupd_core::state::ClusterState;
use std::collections::BTreeSet;

#[derive(Default)]
pub(super) struct RemovedPeers {
    /// The removed nodes that each worker no longer talks to.
    done: BTreeSet<(u32, NodeId)>,
}

impl RemovedPeers {
    /// Only a worker that has the node as a peer is changed, because a new host may get the same address.
    pub(super) async fn disconnect(&mut self, master: &Master, state: &ClusterState) -> Result<(), Message> {
        let removed = Vec::from_iter(state.nodes.values().filter(|node| !node.is_present()));
        if removed.is_empty() {
            return Ok(());
        }
        let workers = master.processes().await?.unwrap_or_default().workers;
        self.done.retain(|(worker, _)| workers.contains(worker));
        for worker in workers {
            if removed.iter().all(|node| self.done.contains(&(worker, node.id))) {
                continue;
            }
            let links = master.backends(worker).await?.remove(LINKS).unwrap_or_default();
            for node in removed.iter().filter(|node| links.peers.contains_key(&node.id.to_string())) {
                // An idle connection is not listed as a session. This entry closes it at its next request.
                master.set_route(worker, &node.address.ip().to_string(), "removed").await?;
                master.cut_off(worker, node.id, node.address.ip()).await?;
            }
            self.done.extend(removed.iter().map(|node| (worker, node.id)));
        }
        Ok(())
    }
}
