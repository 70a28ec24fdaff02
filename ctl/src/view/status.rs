//! Formats the status: first whether each app is all right, then what needs attention, then the hosts.

use super::app::versions;
use super::certificate::certificates_table;
use super::cluster::{notes_text, raft_text};
use super::node::{liveness, nodes_table, sorted};
use super::release::quarantines_text;
use super::rollout::rollouts_text;
use super::site::{SiteState, failed_percent, healthy_instances, other_notes};
use crate::output::{fields, human, table, with_hints};
use jiff::Timestamp;
use relupd_proto::api::v1;

pub(crate) fn status_text(status: &v1::GetStatusResponse, now: Timestamp, verbose: bool) -> String {
    let Some(cluster) = &status.cluster else { return String::new() };

    if cluster.cluster_id.is_empty() {
        return notes_text(&cluster.notes);
    }
    let notes = other_notes(cluster);

    let mut apps = Vec::from_iter(&status.apps);
    apps.sort_by_key(|app| SiteState::of(app));
    let mut parts = Vec::from_iter(apps.into_iter().map(|app| app_text(app, &status.rollouts, now)));
    if parts.is_empty() {
        parts.push("no apps yet; run `relupctl deploy` in your project".to_owned());
    }
    if !notes.is_empty() {
        parts.push(notes_text(&notes));
    }
    parts.push(hosts_table(&cluster.nodes, now));
    if verbose {
        parts.push(raft_text(cluster, verbose));
        parts.push(nodes_table(&cluster.nodes, now, verbose));
    }
    if verbose || cluster.nodes.iter().any(|node| node.liveness() != v1::Liveness::Alive) {
        parts.push(cluster.tolerance.clone());
    }
    if verbose {
        parts.extend(certificates_table(&status.apps, now));
        parts.push(rollouts_text(&status.rollouts, now));
    }
    if !status.quarantines.is_empty() {
        parts.push(quarantines_text(&status.quarantines, now, verbose));
    }
    parts.join("\n\n")
}

fn app_text(app: &v1::App, rollouts: &[v1::RolloutSummary], now: Timestamp) -> String {
    let (healthy, expected) = healthy_instances(app);
    let is_uniform = app.instances.iter().all(|instance| instance.running == app.current);
    let running = if is_uniform { String::new() } else { format!(" ({})", versions(&app.instances)) };
    let rollout = rollouts.iter().rfind(|rollout| rollout.app == app.name);
    let mut rows = vec![
        ("  url", app.url.clone()),
        ("  version", app.current.clone()),
        ("  commit", app.commit.as_ref().map(human::commit).unwrap_or_default()),
        ("  requests", requests_text(app)),
        ("  errors", app.traffic.as_ref().and_then(errors_text).unwrap_or_default()),
        ("  latency", app.traffic.as_ref().and_then(latency_text).unwrap_or_default()),
        ("  instances", format!("{healthy} of {expected} healthy{running}")),
        ("  runs on", chosen_hosts(app).join(", ")),
        ("  proxy", human::prefixed("down on ", &hosts_without_proxy(app).join(", "))),
        ("  rollout", rollout.map(|rollout| rollout_line(rollout, now)).unwrap_or_default()),
    ];
    rows.retain(|(_, value)| !value.is_empty());
    format!("{} {}\n{}", app.name, SiteState::of(app).text(), fields(&rows))
}

/// The hosts of an app with `instances`. Any other app is on all that its labels select.
fn chosen_hosts(app: &v1::App) -> Vec<&str> {
    let is_up =
        |instance: &&v1::Instance| app.wanted_instances > 0 && instance.run_state() == v1::RunState::Up;
    let mut names =
        Vec::from_iter(app.instances.iter().filter(is_up).map(|instance| instance.node_name.as_str()));
    names.sort_by_cached_key(|name| human::name_order(name));
    names
}

fn hosts_without_proxy(app: &v1::App) -> Vec<&str> {
    let cut_off = app.instances.iter().filter(|instance| instance.service() == v1::Service::ProxyDown);
    let mut names = Vec::from_iter(cut_off.map(|instance| instance.node_name.as_str()));
    names.sort_by_cached_key(|name| human::name_order(name));
    names
}

/// Formats the app's request rate. Empty for an app that serves no HTTP, as far as relupd knows.
fn requests_text(app: &v1::App) -> String {
    let Some(traffic) = &app.traffic else {
        return if app.url.is_empty() { String::new() } else { "unknown".to_owned() };
    };
    let mut text = if traffic.requests_per_second > 0.0 {
        format!("{}/s in the last minute", human::number(traffic.requests_per_second))
    } else {
        "none in the last minute".to_owned()
    };
    if traffic.maintenance > 0 {
        text += &format!("; {} got the maintenance page", traffic.maintenance);
    }
    if traffic.abandoned > 0 {
        text += &format!("; {} cancelled by the client", traffic.abandoned);
    }
    if traffic.missing_hosts > 0 {
        text += &format!("; unknown on {}", human::count(traffic.missing_hosts as usize, "host"));
    }
    text
}

fn errors_text(traffic: &v1::SiteTraffic) -> Option<String> {
    Some(format!("{}% ({} of {})", human::number(failed_percent(traffic)?), traffic.failed, traffic.requests))
}

fn latency_text(traffic: &v1::SiteTraffic) -> Option<String> {
    Some(format!("median {}, p95 {}", human::millis(traffic.p50_ms?), human::millis(traffic.p95_ms?)))
}

/// Formats a rollout in one line, such as `r7 to 1.4.0, completed 2 h ago`.
fn rollout_line(rollout: &v1::RolloutSummary, now: Timestamp) -> String {
    let phase = human::phase(rollout.phase());
    let progress = match &rollout.ended_at {
        Some(end) => format!(" {}", human::ago(Some(end), now)),
        None => {
            format!(", {} of {} done", rollout.nodes_done, human::count(rollout.nodes_total as usize, "node"))
        }
    };
    let paused = human::prefixed(", paused by ", &rollout.paused_by);
    let reason = human::prefixed(": ", &with_hints(&rollout.reason));
    format!("{} to {}, {phase}{progress}{paused}{reason}", rollout.id, rollout.version)
}

fn hosts_table(nodes: &[v1::Node], now: Timestamp) -> String {
    let mut table = table(&["node", "address", "state"]);
    for node in sorted(nodes) {
        table.add_row([node.name.clone(), address_text(node), liveness(node, now)]);
    }
    table.text()
}

/// Formats a host's address. A host has no public address behind NAT, or if `setup` has not seen it.
fn address_text(node: &v1::Node) -> String {
    match node.address.rsplit_once(':') {
        Some((private, _port)) if node.public_addresses.is_empty() => format!("{private} (private)"),
        Some(_) | None => node.public_addresses.join(", "),
    }
}
