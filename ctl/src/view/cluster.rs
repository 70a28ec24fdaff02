//! Formats the state of a cluster.

use super::node::nodes_table;
use crate::output::{fields, human, with_hints};
use jiff::Timestamp;
use relupd_proto::api::v1;

pub(crate) fn cluster_text(cluster: &v1::ClusterStatus, now: Timestamp, verbose: bool) -> String {
    if cluster.cluster_id.is_empty() {
        return notes_text(&cluster.notes);
    }
    let mut parts = vec![raft_text(cluster, verbose)];
    if !cluster.notes.is_empty() {
        parts.push(notes_text(&cluster.notes));
    }
    parts.push(nodes_table(&cluster.nodes, now, verbose));
    parts.join("\n\n")
}

pub(super) fn notes_text(notes: &[String]) -> String {
    Vec::from_iter(notes.iter().map(|note| format!("note: {}", with_hints(note)))).join("\n")
}

pub(crate) fn raft_text(cluster: &v1::ClusterStatus, verbose: bool) -> String {
    let name = |id: &str| {
        let node = cluster.nodes.iter().find(|node| node.id == id);
        node.map_or_else(|| human::or_dash(id), |node| node.name.clone())
    };
    let mut rows = vec![
        ("cluster", cluster.cluster_id.clone()),
        ("leader", format!("{} (term {})", name(&cluster.leader), cluster.term)),
        ("reported by", name(&cluster.this_node)),
        ("index", cluster.as_of_index.to_string()),
    ];
    if !cluster.state_digest.is_empty() {
        rows.push(("last command", cluster.last_command.clone()));
        rows.push(("state digest", human::digest(&cluster.state_digest, verbose)));
    }
    fields(&rows)
}
