//! S16: the proxy forwards only to an instance that has been healthy and that relupd is not stopping, and every hold
//! ends.

use super::ground_truth::GroundTruth;
use super::settled::Survivor;
use super::violation::{Violation, broken};
use crate::host::{HOLD_RENEWAL, ProcessTruth, ProxyEvent, Truth};
use relupd_core::ids::{AppName, NodeId};
use relupd_core::route::{Action, HOLD_LEASE};
use relupd_core::state::ClusterState;
use relupd_core::state::app::App;
use relupd_core::state::node::NodeRecord;

/// This many passing rounds in a row are more than any simulated policy requires.
const SURELY_HEALTHY: u64 = 12;

/// Whether the app is neither stopped nor removed, and the node is not drained.
#[must_use]
pub fn should_run(state: &ClusterState, app: &App, node: NodeId) -> bool {
    app.running && !app.ends_on(node) && !state.present(node).is_ok_and(NodeRecord::stops_apps)
}

pub(super) fn requests_reach_a_serving_instance_or_wait_briefly(
    node: NodeId,
    app: &AppName,
    event: ProxyEvent,
) -> Option<Violation> {
    let detail = match event {
        ProxyEvent::Stop { action: Action::Forward, is_routed: true } => {
            "relupd stops the instance that the proxy forwards to".to_owned()
        }
        ProxyEvent::Forward { has_been_healthy: false } => {
            "the daemon forwards to a VM that has not been healthy".to_owned()
        }
        ProxyEvent::Held { lasted, limit, .. } if lasted > limit + HOLD_RENEWAL => {
            format!("a hold has lasted {lasted:?}, but its limit is {limit:?}")
        }
        ProxyEvent::Abandoned { lease } if lease > HOLD_LEASE => {
            format!("a hold outlasts its daemon by {lease:?}")
        }
        ProxyEvent::Overlap { is_allowed: false } => "an app that must not overlap gets two VMs".to_owned(),
        _ => return None,
    };
    Some(broken("S16", format!("{app} on node {node}: {detail}")))
}

/// Checked at the end.
pub(super) fn every_route_matches_its_app(
    state: &ClusterState,
    survivors: &[Survivor],
    hosts: &dyn GroundTruth,
) -> Option<Violation> {
    for (name, app) in state.apps.iter().filter(|(_, app)| app.spec.is_behind_proxy()) {
        for &Survivor { node, .. } in survivors {
            let is_settled = app.instances.contains_key(&node) && !hosts.is_changing(node, name);
            let Some(truth) = hosts.truth(node, name).filter(|_| is_settled) else { continue };
            if !has_the_right_route(&truth, should_run(state, app, node)) {
                return Some(broken("S16", format!("{name} on node {node} has the wrong route: {truth:?}")));
            }
        }
    }
    None
}

fn has_the_right_route(truth: &Truth, should_run: bool) -> bool {
    let Some((action, is_to_current)) = truth.route else { return false };
    match &truth.process {
        ProcessTruth::None if should_run => action != Action::Forward,
        ProcessTruth::None => action == Action::Refuse,
        ProcessTruth::Up(vm) if vm.rounds_passed_in_a_row >= SURELY_HEALTHY => {
            action == Action::Forward && is_to_current
        }
        ProcessTruth::Up(_) | ProcessTruth::Booting(_) => true,
    }
}
