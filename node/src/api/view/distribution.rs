//! Status notes on VMs that should be connected to each other, and are not.

use super::Observed;
use super::failover::sorted_names;
use relupd_core::state::ClusterState;
use relupd_core::{Message, message};
use std::collections::BTreeSet;

pub(super) fn notes(state: &ClusterState, observed: &Observed) -> Vec<Message> {
    let mut notes = Vec::new();
    for (name, app) in &state.apps {
        let nodes = BTreeSet::from_iter(
            app.instances.keys().flat_map(|node| observed.gossip.unconnected(name, *node)),
        );
        if let Some(cluster) = app.cluster.as_ref().filter(|_| !nodes.is_empty()) {
            notes.push(message!(
                "the VMs of app {name} on {} are not all connected to each other", sorted_names(state, &nodes).join(", ");
                hint: "see `relupctl app peers {name}`; if a firewall blocks TCP ports {} and {}, `relupctl setup` prints \
                 the commands that open them", cluster.port, cluster.port + 1
            ));
        }
    }
    notes
}
