//! Status notes on the hosts that forward requests, and on the peers that they cannot reach.

use super::{Observed, node_name, node_names};
use relupd_core::failover::peer_ports;
use relupd_core::ids::NodeId;
use relupd_core::serving::ProxyState;
use relupd_core::state::ClusterState;
use relupd_core::{Message, message};
use std::collections::{BTreeMap, BTreeSet};

pub(super) fn notes(state: &ClusterState, observed: &Observed) -> Vec<Message> {
    let mut notes = Vec::new();
    let mut missed_by: BTreeMap<NodeId, BTreeSet<NodeId>> = BTreeMap::new();
    for (name, app) in &state.apps {
        for node in app.instances.keys() {
            let Some(reported) = observed.app(*node, name) else { continue };
            if !reported.forwarding.to.is_empty() {
                let peers = sorted_names(state, &reported.forwarding.to).join(", ");
                notes.push(message!(
                    "{} forwards the requests for {name} to {peers}",
                    node_name(state, *node)
                ));
            }
            // A proxy opens its ports with the app's first start, and a dead host or proxy has a note of its own.
            let is_expected = |peer: &&NodeId| {
                let proxy = observed.app(**peer, name).and_then(|reported| reported.proxy.as_ref());
                !observed.is_silent(**peer)
                    && !matches!(proxy, Some(ProxyState::Down(_)))
                    && app.instances.get(peer).is_some_and(|instance| instance.settled.is_some())
            };
            let unreachable = reported.forwarding.unreachable.iter().filter(|_| app.has_failover());
            for peer in unreachable.filter(is_expected) {
                missed_by.entry(*peer).or_default().insert(*node);
            }
        }
    }
    for (peer, nodes) in missed_by {
        let Ok(peer) = state.present(peer) else { continue };
        let [requests, checks] = peer_ports(peer.address);
        notes.push(message!(
            "{} cannot fail over to {}, whose proxy is unreachable", sorted_names(state, &nodes).join(", "), peer.name;
            hint: "allow TCP ports {requests} and {checks} between the hosts, and check that relupd-proxy runs on {}", peer.name
        ));
    }
    notes
}

pub(super) fn sorted_names(state: &ClusterState, nodes: &BTreeSet<NodeId>) -> Vec<String> {
    let mut names = node_names(state, nodes);
    names.sort();
    names
}
