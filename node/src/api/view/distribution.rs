//! Status notes on VMs that should be connected to each other, and are not, and on a split Mnesia database.

use super::Observed;
use super::failover::sorted_names;
use relupd_core::ids::NodeId;
use relupd_core::state::ClusterState;
use relupd_core::state::app::App;
use relupd_core::{Message, message};
use std::collections::{BTreeMap, BTreeSet};

pub(super) fn notes(state: &ClusterState, observed: &Observed) -> Vec<Message> {
    let mut notes = Vec::new();
    for (name, app) in &state.apps {
        let nodes = BTreeSet::from_iter(
            app.instances.keys().flat_map(|node| observed.gossip.unconnected(name, *node)),
        );
        if !nodes.is_empty()
            && let Some(cluster) = app.cluster.as_ref()
        {
            notes.push(message!(
                "the VMs of app {name} on {} are not all connected to each other", sorted_names(state, &nodes).join(", ");
                hint: "see `relupctl app peers {name}`; if a firewall blocks TCP ports {} and {}, `relupctl setup` prints \
                 the commands that open them", cluster.port, cluster.port + 1
            ));
        }
        notes.extend(split_mnesia(state, observed, app));
    }
    notes
}

/// Groups the nodes by the ones that they run apart from.
fn split_mnesia(state: &ClusterState, observed: &Observed, app: &App) -> Option<Message> {
    let mut sides: BTreeMap<_, BTreeSet<NodeId>> = BTreeMap::new();
    for node in app.instances.keys() {
        let apart = observed.gossip.split_mnesia(app.name(), *node);
        if !apart.is_empty() {
            sides.entry(apart).or_default().insert(*node);
        }
    }
    let mut sides = Vec::from_iter(sides.values().map(|side| sorted_names(state, side).join(", ")));
    if sides.is_empty() {
        return None;
    }
    sides.sort();
    let name = app.name();
    Some(message!(
        "the Mnesia database of app {name} is split, and its copies diverge: {}", sides.join(" | ");
        hint: "choose the side to keep and save the other's writes, then run `relupctl app restart {name} --node NODE` for \
         its nodes, which discards them"
    ))
}
