//! Warnings about memory limits that do not protect their hosts.

use super::{Observed, node_name};
use relupd_core::ids::{AppName, NodeId};
use relupd_core::spec::ServiceKind;
use relupd_core::state::ClusterState;
use relupd_core::{Message, message};
use std::collections::{BTreeMap, BTreeSet};

/// The rest is for the kernel, the proxy, the daemon and sshd.
const MAX_PERCENT: u64 = 90;

pub(super) fn notes(state: &ClusterState, observed: &Observed) -> Vec<Message> {
    let mut problems: BTreeMap<(&AppName, &str), BTreeSet<String>> = BTreeMap::new();
    for (name, app) in &state.apps {
        for node in app.instances.keys() {
            if let Some(problem) =
                observed.app(*node, name).and_then(|reported| reported.limit_problem.as_deref())
            {
                problems.entry((name, problem)).or_default().insert(node_name(state, *node));
            }
        }
    }
    let notes = problems.into_iter().map(|((app, problem), nodes)| {
        Message::from_line(problem).context(format!("app {app} on {}", Vec::from_iter(nodes).join(", ")))
    });
    notes.chain(overcommitted(state, observed)).collect()
}

/// Hosts with the same apps and the same share are named together.
pub(crate) fn overcommitted(state: &ClusterState, observed: &Observed) -> Vec<Message> {
    let mut hosts: BTreeMap<(Vec<&str>, u64), BTreeSet<String>> = BTreeMap::new();
    for (node, member) in &observed.gossip.members {
        let Some(memory) = member.facts.memory.filter(|memory| *memory >= 100) else { continue };
        let (apps, percent) = committed(state, *node, memory);
        if percent > MAX_PERCENT {
            hosts.entry((apps, percent)).or_default().insert(node_name(state, *node));
        }
    }
    let notes = hosts.into_iter().map(|((apps, percent), nodes)| {
        message!(
            "{} may use {percent}% of the memory on {}, so a leak can still freeze the host",
            apps.join(" and "), Vec::from_iter(nodes).join(", ");
            hint: "lower `service.memory_max` until the limits add up to at most {MAX_PERCENT}%"
        )
    });
    notes.collect()
}

/// The node's apps that have a limit, and the percentage of its memory that they may use.
fn committed(state: &ClusterState, node: NodeId, memory: u64) -> (Vec<&str>, u64) {
    let mut apps = Vec::new();
    let mut sum = 0_u64;
    for app in state.apps.values().filter(|app| app.running && app.instances.contains_key(&node)) {
        if app.spec.service != ServiceKind::Child
            && let Some(limit) = app.spec.memory_max
        {
            apps.push(app.name().as_str());
            sum = sum.saturating_add(limit.on_host_with(memory));
        }
    }
    (apps, sum / (memory / 100))
}
