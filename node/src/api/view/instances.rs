//! Status notes on what the hosts report about their instances.

use super::notes::problem_note;
use super::{Observed, node_name};
use relupd_core::ids::NodeId;
use relupd_core::instance::StateName;
use relupd_core::serving::ProxyState;
use relupd_core::state::ClusterState;
use relupd_core::state::app::App;
use relupd_core::{Message, message};
use relupd_net::membership::AppGossip;

pub(super) fn notes(state: &ClusterState, observed: &Observed, app: &App) -> Vec<Message> {
    let mut notes = problems(state, observed, app);
    notes.extend(none_is_healthy(state, observed, app));
    for (node, reported) in reports(observed, app) {
        let context = format!("app {} on {}", app.name(), node_name(state, node));
        notes
            .extend(reported.near_limit.iter().map(|line| Message::from_line(line).context(context.clone())));
        // A drained host reports no problems of its instance, but its visitors still depend on its proxy.
        if observed.trouble(state, node, app.name()).is_none() {
            notes.extend(
                reported.proxy.iter().filter_map(ProxyState::problem).map(|why| why.context(context.clone())),
            );
        }
    }
    notes
}

fn reports<'o>(observed: &'o Observed, app: &'o App) -> impl Iterator<Item = (NodeId, &'o AppGossip)> {
    app.instances.keys().filter_map(|node| Some((*node, observed.app(*node, app.name())?)))
}

/// Hosts that fail for the same cause share one note, with the details of the first.
fn problems(state: &ClusterState, observed: &Observed, app: &App) -> Vec<Message> {
    let mut groups: Vec<(Vec<NodeId>, &str, &AppGossip)> = Vec::new();
    for (node, reported) in reports(observed, app) {
        let Some(trouble) = observed.trouble(state, node, app.name()) else { continue };
        let is_alike = |other: &AppGossip| {
            let has_same_cause = reported.cause.is_some() && other.cause == reported.cause;
            other.trouble == reported.trouble || (has_same_cause && other.proxy == reported.proxy)
        };
        match groups.iter_mut().find(|(_, _, first)| is_alike(first)) {
            Some((nodes, ..)) => nodes.push(node),
            None => groups.push((vec![node], trouble, reported)),
        }
    }
    groups.iter().filter_map(|(nodes, trouble, _)| problem_note(state, app, nodes, trouble)).collect()
}

/// relupd replaces an unhealthy instance by itself only if another one is healthy, or if it is stuck.
fn none_is_healthy(state: &ClusterState, observed: &Observed, app: &App) -> Option<Message> {
    let is_in = |reported: &AppGossip, name| {
        reported.state.as_ref().is_some_and(|gossiped| StateName::parse(&gossiped.name) == name)
    };
    if !app.running
        || app.rollout.is_some()
        || reports(observed, app).any(|(_, one)| is_in(one, StateName::Healthy))
    {
        return None;
    }
    let unhealthy = reports(observed, app).filter(|(_, one)| is_in(one, StateName::Unhealthy));
    let (node, reported) = unhealthy.min_by_key(|(_, one)| one.stuck.is_none())?;
    let name = app.name();
    let node = node_name(state, node);
    let restart = format!("`relupctl app restart {name} --node {node}`");
    let Some(process) = &reported.stuck else {
        return Some(message!(
            "no instance of app {name} is healthy";
            hint: "if it is not overloaded, and its database responds, try a new instance with {restart}"
        ));
    };
    Some(
        message!("no instance of app {name} is healthy, and on {node}, {process}"; hint: "to replace that instance now, run {restart}"),
    )
}
