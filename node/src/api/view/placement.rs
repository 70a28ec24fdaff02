//! Where an app with `instances` runs, and the status notes on why it is short of instances.

use super::{Observed, node_name, node_names};
use relupd_core::driver::Running;
use relupd_core::ids::NodeId;
use relupd_core::scheduler::hosts::spares;
use relupd_core::state::ClusterState;
use relupd_core::state::app::{App, Instance};
use relupd_core::state::node::NodeRecord;
use relupd_core::{Message, message};

/// Whether another host has taken this one's place, and only the cleanup is left. A dead host may never get to that.
pub(super) fn has_moved_away(observed: &Observed, app: &App, node: NodeId, instance: &Instance) -> bool {
    let is_down = instance.observed.as_ref().is_none_or(|seen| seen.running == Running::Down);
    app.spec.instances.is_some()
        && instance.leaves
        && !app.placement.leases.contains_key(&node)
        && (is_down || observed.is_silent(node))
}

/// The nodes that could take the place of one of the app's hosts now.
pub(super) fn usable_spares(state: &ClusterState, observed: &Observed, app: &App) -> Vec<String> {
    let is_usable = |node: &&NodeRecord| node.drain.is_none() && !observed.is_silent(node.id);
    node_names(state, spares(state, app).filter(is_usable).map(|node| &node.id))
}

pub(super) fn notes(state: &ClusterState, observed: &Observed, app: &App, has_quorum: bool) -> Vec<Message> {
    let Some(wanted) = app.spec.instances.filter(|_| app.running && app.removal.is_none()) else {
        return Vec::new();
    };
    if !has_quorum {
        return Vec::from_iter(without_quorum(app));
    }
    let mut notes = Vec::from_iter(app.against_instances(&app.spec).filter(|_| app.current.is_some()));
    notes
        .extend(lease_note(state, observed, app).or_else(|| shortage(state, observed, app, wanted as usize)));
    notes
}

fn without_quorum(app: &App) -> Option<Message> {
    let name = app.name();
    app.placement.leases.values().any(|lease| lease.expires).then(|| {
        message!(
            "app {name} stops without a quorum, which its lease needs";
            hint: "if it cannot be running anywhere else, run `relupctl app start {name} --without-lease`"
        )
    })
}

/// Why the only instance cannot start on another host yet.
fn lease_note(state: &ClusterState, observed: &Observed, app: &App) -> Option<Message> {
    let is_lost = |node: NodeId| observed.is_silent(node) || state.present(node).is_err();
    let mut leases = app.placement.leases.iter();
    let (holder, lease) = leases.find(|(node, _)| is_lost(**node) || !app.placement.hosts.contains(node))?;
    let (name, node) = (app.name(), node_name(state, *holder));
    Some(match (is_lost(*holder), lease.expires) {
        (true, true) => {
            message!("app {name} can move from {node} once its lease has expired, which takes a minute")
        }
        (true, false) => message!(
            "app {name} may still be running on {node}, which is unreachable, so it starts nowhere else";
            hint: "if that host is lost, run `relupctl node remove {node} --force`"
        ),
        (false, _) => {
            message!("app {name} is moving from {node}, and starts elsewhere once it has stopped there")
        }
    })
}

/// Why fewer hosts can run the app than it should have.
fn shortage(state: &ClusterState, observed: &Observed, app: &App, wanted: usize) -> Option<Message> {
    let name = app.name();
    let matching = Vec::from_iter(state.present_nodes().filter(|node| node.carries(&app.spec.placement)));
    let obstacle = |node: &NodeRecord| match node.stops_apps() {
        _ if observed.is_silent(node.id) => Some(format!("{} is unreachable", node.name)),
        true => Some(format!("{} is drained", node.name)),
        false => None,
    };
    let working =
        matching.iter().filter(|node| app.placement.hosts.contains(&node.id) && obstacle(node).is_none());
    if working.count() >= wanted {
        return None;
    }
    let mut reasons = Vec::from_iter(matching.iter().filter_map(|node| obstacle(node)));
    if matching.len() < wanted {
        reasons.push(format!("its labels select {} of the {wanted} hosts that it needs", matching.len()));
    }
    let short = message!("app {name} is short of instances: {}", reasons.join(", "));
    (!reasons.is_empty()).then(|| match usable_spares(state, observed, app).is_empty() {
        true => short.with_hint("bring a host back or add one, or lower `instances`"),
        false => short.with_hint("another host takes the place of one that is unreachable for a minute"),
    })
}
