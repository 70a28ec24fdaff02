//! Decides which nodes the new hosts replace. A lost node must not stay behind as a dead voter.

use crate::hosts::facts::{Facts, Node, Status};
use crate::hosts::lost::is_named;
use crate::ssh::Host;
use relupd_core::{Message, ensure, message};
use std::collections::BTreeMap;
use std::net::SocketAddr;

/// A host that is about to join.
pub(super) struct Newcomer<'a> {
    pub(super) host: &'a Host,
    pub(super) address: SocketAddr,
    pub(super) name: String,
    /// Whether it has a relupd.toml, as it does after an interrupted run.
    pub(super) is_configured: bool,
}

/// Why a node may still exist, by its ID.
pub(super) type SignsOfLife = BTreeMap<String, Message>;

/// Every host that responds counts, because one that has just started has not heard from its peers yet.
pub(super) fn signs_of_life(cluster: &Status, hosts: &[(Host, Facts)]) -> SignsOfLife {
    let mut signs = SignsOfLife::new();
    for (host, facts) in hosts {
        let Some(view) = facts.cluster().filter(|view| view.cluster_id == cluster.cluster_id) else {
            continue;
        };
        for Node { id, name, .. } in view.nodes.iter().filter(|node| node.is_alive()) {
            let alive = message!(
                "the cluster reports node {name} alive";
                hint: "if it has just gone down, try again in a minute; to retire it, run `relupctl node drain {name}` \
                 and `relupctl node remove {name}`"
            );
            signs.insert(id.clone(), alive);
        }
        if let Some(Node { id, name, .. }) = facts.node() {
            let responds = message!(
                "node {name} still exists, on {host}"; hint: "first run `relupctl setup {host}` without other hosts"
            );
            signs.entry(id.clone()).or_insert(responds);
        }
    }
    if cluster.leader.is_empty() {
        for Node { id, name, .. } in &cluster.nodes {
            let unknown = message!(
                "cannot tell whether node {name} is down, because the cluster has no leader";
                hint: "see `relupctl status`"
            );
            signs.entry(id.clone()).or_insert(unknown);
        }
    }
    signs
}

/// A host replaces the node that had its address, because it was reinstalled. Otherwise it replaces one of the nodes that
/// the user has named as `lost`. `kept` has the IDs of the members that the user has named as hosts: after a first run,
/// one of them may have the name of the node that it has replaced.
pub(super) fn choose(
    cluster: &Status,
    newcomers: &[Newcomer<'_>],
    lost: &[String],
    kept: &[String],
    signs: &SignsOfLife,
) -> anyhow::Result<BTreeMap<Host, Node>> {
    if newcomers.iter().any(|new| !new.is_configured) {
        for name in lost {
            let is_it = |old: &Node| is_named(std::slice::from_ref(name), &old.name, &old.ssh);
            ensure!(
                cluster.nodes.iter().any(is_it),
                "--lost {name}: the cluster has no such node";
                hint: "see `relupctl node list`; without a context, also name one of the cluster's hosts"
            );
        }
    }
    let mut chosen = BTreeMap::new();
    for new in newcomers {
        if let Some(old) = cluster.nodes.iter().find(|old| old.address == new.address) {
            chosen.insert(new.host.clone(), old.clone());
        }
    }
    for old in cluster.nodes.iter().filter(|old| is_named(lost, &old.name, &old.ssh)) {
        if kept.contains(&old.id) || chosen.values().any(|taken| taken.id == old.id) {
            continue;
        }
        let name = &old.name;
        if let Some(sign) = signs.get(&old.id) {
            return Err(sign.clone().context(format!("node {name} is not lost")).into());
        }
        let free = newcomers.iter().filter(|new| !chosen.contains_key(new.host));
        let Some(new) = free.min_by_key(|new| new.name != *name) else {
            let hint = format!("name a new host for it, or run `relupctl node remove {name}`");
            return Err(message!("no new host replaces node {name}").with_hint(hint).into());
        };
        chosen.insert(new.host.clone(), old.clone());
    }
    Ok(chosen)
}

/// Two networks can use the same private address, so only a node that is down is taken for the same host.
pub(super) fn obstacle(old: &Node, signs: &SignsOfLife) -> Option<Message> {
    let sign = signs.get(&old.id)?;
    Some(sign.clone().context(format!("cannot join, because node {} has its address", old.name)))
}

/// `cluster` no longer has the nodes that are replaced.
pub(super) fn notes(cluster: &Status, adds_hosts: bool) -> Vec<Message> {
    let down = cluster.nodes.iter().filter(|node| adds_hosts && !node.is_alive());
    let note = |Node { name, .. }: &Node| {
        message!(
            "node {name} is down, and stays in the cluster";
            hint: "if a new host replaces it, pass `--lost {name}`"
        )
    };
    down.map(note).collect()
}
