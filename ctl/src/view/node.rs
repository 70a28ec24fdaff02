//! Formats nodes and their instances.

use crate::output::{fields, human, one_line, table, with_hints};
use jiff::Timestamp;
use relupd_core::instance::StateName;
use relupd_proto::api::v1;

pub(crate) fn sorted(nodes: &[v1::Node]) -> Vec<&v1::Node> {
    let mut nodes = Vec::from_iter(nodes);
    nodes.sort_by_cached_key(|node| human::name_order(&node.name));
    nodes
}

pub(crate) fn nodes_table(nodes: &[v1::Node], now: Timestamp, verbose: bool) -> String {
    let mut header = vec!["node", "address", "raft", "state", "relupd", "labels"];
    header.extend(verbose.then_some("id"));
    let mut table = table(&header);
    for node in sorted(nodes) {
        let mut row = vec![
            node.name.clone(),
            node.address.clone(),
            raft_role(node),
            liveness(node, now),
            human::or_dash(&node.daemon_version),
            labels(node),
        ];
        row.extend(verbose.then(|| node.id.clone()));
        table.add_row(row);
    }
    table.text()
}

fn raft_role(node: &v1::Node) -> String {
    match (node.leader, node.raft_role()) {
        (true, _) => "leader".to_owned(),
        (false, v1::RaftRole::Unspecified) => human::NOTHING.to_owned(),
        (false, role @ (v1::RaftRole::Voter | v1::RaftRole::Learner)) => human::label(role),
    }
}

/// Describes a node's liveness, e.g. `alive for 2 h`.
pub(crate) fn liveness(node: &v1::Node, now: Timestamp) -> String {
    let drained = if node.drain.is_some() { ", drained" } else { "" };
    let liveness = human::label(node.liveness());
    format!("{liveness}{}{drained}", human::lasting(node.liveness_since.as_ref(), now))
}

fn labels(node: &v1::Node) -> String {
    let labels = node.labels.iter().map(|(name, value)| one_line(&format!("{name}={value}")));
    human::or_dash(&labels.collect::<Vec<_>>().join(","))
}

pub(crate) fn node_text(node: &v1::Node, now: Timestamp, verbose: bool) -> String {
    let mut rows = vec![
        ("node", format!("{}, {}", node.name, liveness(node, now))),
        ("id", node.id.clone()),
        ("address", node.address.clone()),
        ("labels", labels(node)),
        ("raft", raft_role(node)),
        ("relupd", human::or_dash(&node.daemon_version)),
        ("upgrade", node.upgrade.as_ref().map_or_else(|| human::NOTHING.to_owned(), upgrade_text)),
        ("joined", human::ago(node.joined_at.as_ref(), now)),
        ("certificate", format!("expires {}", human::ago(node.certificate_expires_at.as_ref(), now))),
    ];
    if !node.ssh.is_empty() {
        rows.push(("ssh", node.ssh.clone()));
        rows.push(("public", human::or_dash(&node.public_addresses.join(", "))));
    }
    if let Some(old) = node.old_proxy_workers {
        let serves = if node.serves_every_app { "serves every app" } else { "serves its own apps" };
        rows.push(("proxy", format!("{serves}, {}", human::count(old as usize, "old worker"))));
    }
    rows.extend(node.drain.as_ref().map(|drain| ("drained", drain_text(drain, now))));
    let head = fields(&rows);
    let apps = if node.instances.is_empty() {
        "no apps on this node".to_owned()
    } else {
        instances_text("app", |instance| instance.app.as_str(), &node.instances, verbose)
    };
    format!("{head}\n\n{apps}")
}

/// The latest relupd upgrade on a host.
fn upgrade_text(upgrade: &v1::HostUpgrade) -> String {
    let v1::HostUpgrade { from, to, reason, .. } = upgrade;
    let head =
        format!("{} -> {}: {}", human::or_dash(from), human::or_dash(to), human::label(upgrade.phase()));
    if reason.is_empty() { head } else { format!("{head} ({reason})") }
}

/// A table of one app on several nodes, or several apps on one node. `header` and `name_of` define the first column.
pub(crate) fn instances_text(
    header: &str,
    name_of: fn(&v1::Instance) -> &str,
    instances: &[v1::Instance],
    verbose: bool,
) -> String {
    let mut table = table(&[header, "running", "permanent", "state", "condition"]);
    for instance in instances {
        table.add_row([
            name_of(instance).to_owned(),
            running(instance),
            human::or_dash(&instance.permanent),
            instance.state.clone(),
            instance.condition.clone(),
        ]);
    }
    let mut parts = vec![table.text()];
    let mut details = Vec::new();
    for instance in instances.iter().filter(|instance| !instance.condition_detail.is_empty()) {
        details.push(format!("{}: {}: {}", name_of(instance), instance.condition, instance.condition_detail));
    }
    let named = |instance: &v1::Instance, text: &str| {
        (!text.is_empty()).then(|| format!("{}: {text}", name_of(instance)))
    };
    details.extend(instances.iter().filter_map(|instance| named(instance, &instance.beside)));
    details.extend(instances.iter().filter_map(|instance| named(instance, &instance.trouble)));
    if !details.is_empty() {
        parts.push(Vec::from_iter(details.iter().map(|line| with_hints(line))).join("\n"));
    }
    if verbose {
        let assignments = instances.iter().filter_map(|instance| named(instance, &instance.assignment));
        parts.extend(human::list("latest assignments", assignments));
    }
    parts.join("\n\n")
}

/// The running version, or the instance's state if it is not running.
pub(crate) fn running(instance: &v1::Instance) -> String {
    match instance.run_state() {
        _ if matches!(StateName::parse(&instance.state), StateName::Hung | StateName::Booting) => {
            instance.state.clone()
        }
        v1::RunState::Up => instance.running.clone(),
        v1::RunState::Down if instance.drained => "drained".to_owned(),
        other @ (v1::RunState::Unspecified | v1::RunState::Unknown | v1::RunState::Down) => {
            human::label(other)
        }
    }
}

/// Describes a drain, e.g. `ends in 2 h; do not shut down until shop stops`.
fn drain_text(drain: &v1::Drain, now: Timestamp) -> String {
    let until = match &drain.until {
        Some(until) => format!("ends {}", human::ago(Some(until), now)),
        None => "until undrained".to_owned(),
    };
    let apps = if drain.keeps_apps { ", apps keep running" } else { "" };
    let state = match drain.waits_for.as_slice() {
        [] => "safe to shut down".to_owned(),
        waits => format!("do not shut down until {}", waits.join(", ")),
    };
    let failures: String = drain.failed_hooks.iter().flat_map(|failure| ["; ", failure]).collect();
    format!("{until}{apps}; {state}{failures}")
}

/// Says whether the node is drained and can be shut down. `apps` names those that no other host serves.
pub(crate) fn drained_text(node: &v1::Node, apps: &str) -> String {
    match &node.drain {
        None => format!("{} is no longer drained", node.name),
        Some(drain) if node.liveness() == v1::Liveness::Dead => {
            let apps = if drain.keeps_apps { "" } else { "; its apps will stop if it returns" };
            format!("{} is drained but unreachable{apps}", node.name)
        }
        Some(drain) if !drain.failed_hooks.is_empty() => {
            let failures = drain.failed_hooks.join("\n");
            format!("{} is drained and its apps have stopped, but a hook failed:\n{failures}", node.name)
        }
        Some(drain) if drain.keeps_apps && !apps.is_empty() => {
            format!(
                "{} is drained, with its apps still running; shutting it down takes {apps} down",
                node.name
            )
        }
        Some(_) if !apps.is_empty() => {
            format!("{} is drained and can be shut down; no host is serving {apps}", node.name)
        }
        Some(drain) if drain.keeps_apps => {
            format!("{} is drained, with its apps still running; safe to shut down", node.name)
        }
        Some(_) => format!("{} is drained; safe to shut down", node.name),
    }
}
