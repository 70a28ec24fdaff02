//! Status notes on the proxies that serve the apps of other hosts.

use super::failover::sorted_names;
use super::{Observed, node_name};
use relupd_core::failover::peer_ports;
use relupd_core::ids::NodeId;
use relupd_core::state::ClusterState;
use relupd_core::{Message, message};
use std::collections::{BTreeMap, BTreeSet};

pub(super) fn notes(state: &ClusterState, observed: &Observed) -> Vec<Message> {
    let mut notes = Vec::new();
    let mut missed_by: BTreeMap<NodeId, BTreeSet<NodeId>> = BTreeMap::new();
    let reports = BTreeMap::from_iter(
        observed.gossip.alive().filter_map(|(node, member)| Some((*node, member.facts.proxy.as_ref()?))),
    );
    for (node, report) in &reports {
        if let Some(problem) = &report.problem {
            let context = format!("{} does not serve the apps of other hosts", node_name(state, *node));
            notes.push(Message::from_line(problem).context(context));
        }
        // A dead host has a note of its own.
        for peer in report.unreachable.iter().filter(|peer| reports.contains_key(*peer)) {
            missed_by.entry(*peer).or_default().insert(*node);
        }
    }
    for (peer, nodes) in missed_by {
        let Ok(peer) = state.present(peer) else { continue };
        let [requests, checks] = peer_ports(peer.address);
        notes.push(message!(
            "{} cannot forward visitors to {}, whose proxy is unreachable", sorted_names(state, &nodes).join(", "), peer.name;
            hint: "allow TCP ports {requests} and {checks} between the hosts, and check that relupd-proxy runs on {}", peer.name
        ));
    }
    notes
}
