//! Decides which cluster the hosts belong to, and which of them setup may change.

use super::request::Request;
use crate::connection::version::too_old;
use crate::hosts::facts::{Facts, Status};
use crate::ssh::Host;
use relupd_core::{Message, ensure, message};
use relupd_proto::version::is_too_old;
use std::cmp::Reverse;

/// Fails if a host has a package from before the previous release. setup runs each host's own relupctl.
pub(super) fn require_supported(hosts: &[(Host, Facts)]) -> Result<(), Message> {
    for (host, facts) in hosts {
        if let Some(version) = facts.package.as_deref().filter(|version| is_too_old(version)) {
            let hint = "on a host that is in no cluster, install the new package with apt-get";
            return Err(too_old(&host.to_string(), version).with_hint(hint));
        }
    }
    Ok(())
}

pub(super) fn cluster_of(request: &Request<'_>, hosts: &[(Host, Facts)]) -> anyhow::Result<Option<Status>> {
    let mut members: Vec<_> =
        hosts.iter().filter_map(|(host, facts)| Some((host, facts.cluster()?))).collect();
    // A node that was removed has an outdated view. A host from before a restore may have a higher index.
    members.sort_by_key(|(_, status)| (status.leader.is_empty(), Reverse(status.as_of_index)));
    if let Some(id) = request.cluster {
        members.retain(|(_, status)| status.cluster_id.eq_ignore_ascii_case(id));
        ensure!(
            !members.is_empty(),
            "none of the hosts that respond is in the cluster of context {}", request.context;
            hint: "to add hosts to it, also name one of its nodes; for a separate cluster, pass \
             --context with a new name; if the cluster is gone, delete the context from contexts.toml"
        );
    }
    let [(host, status), others @ ..] = &members[..] else { return Ok(None) };
    for (other, view) in others {
        ensure!(
            view.cluster_id == status.cluster_id,
            "{host} and {other} are in different clusters"; hint: "leave one of them out"
        );
        ensure!(
            view.leader.is_empty() || status.has_node(&view.this_node),
            "{host} and {other} both have a leader, but disagree about the cluster's members";
            hint: "if one of them has returned from before a restore, stop its relupd; otherwise try again"
        );
    }
    Ok(Some((*status).clone()))
}

/// Corrects what a host says about its own membership by what the cluster says. A view without a leader may be outdated,
/// so it proves no removal.
pub(super) fn recognize(cluster: &Status, facts: &mut Facts) {
    if let Some(own) = facts.cluster()
        && own.cluster_id == cluster.cluster_id
        && !cluster.leader.is_empty()
        && !cluster.has_node(&own.this_node)
    {
        facts.was_removed = true;
        facts.status = None;
        facts.operators = None;
        facts.apps = None;
    }
    if facts.waits_for_address
        && let Some(own) = &facts.configured
        && let Some(node) = cluster.nodes.iter().find(|node| node.address == own.listen && !node.is_alive())
    {
        let mut status = cluster.clone();
        status.this_node.clone_from(&node.id);
        status.leader.clear();
        facts.status = Some(status);
    }
}

/// Why the host is left out. Only a host on the command line joins or moves, because the user may have removed it on
/// purpose, and its address may be missing only for a moment.
pub(super) fn exclusion(
    request: &Request<'_>,
    cluster: Option<&Status>,
    host: &Host,
    facts: &Facts,
) -> Option<Message> {
    if let Some(own) = facts.cluster()
        && cluster.is_none_or(|cluster| cluster.cluster_id != own.cluster_id)
    {
        return Some(message!(
            "it is in another cluster, {}", own.cluster_id;
            hint: "leave it out, or first remove its node from that cluster"
        ));
    }
    let is_named = request.named.contains(host);
    if let Some(address) = facts.lost_address() {
        let lost = format!("it no longer has the address {}, on which relupd listens", address.ip());
        if facts.waits_for_address && facts.cluster().is_none() {
            return Some(message!(
                "{lost}, and no other host knows it as a node";
                hint: "restore that address, or correct `listen` in its /etc/relupd/relupd.toml"
            ));
        }
        if !is_named {
            return Some(message!("{lost}"; hint: "if its address has changed, run `relupctl setup {host}`"));
        }
    }
    if is_named || facts.cluster().is_some() {
        return None;
    }
    if facts.was_removed {
        return Some(message!(
            "it was removed from the cluster"; hint: "to add it again, run `relupctl setup {host}`"
        ));
    }
    Some(message!("it is in the context, but not in the cluster"; hint: "to add it, name it"))
}
