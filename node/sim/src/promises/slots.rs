//! S14: during an overlap, only a healthy instance gets traffic, and exactly one instance remains afterwards.

use super::agents::{AgentReport, BegunEffect, is_kept_at_any_cost};
use super::ground_truth::GroundTruth;
use super::settled::Survivor;
use super::violation::{Violation, broken};
use crate::host::ProcessTruth;
use relupd_core::agent::action::Effect;
use relupd_core::state::ClusterState;
use relupd_core::state::command::Report;

pub(super) fn only_a_healthy_instance_gets_traffic(effect: &BegunEffect) -> Option<Violation> {
    let (Effect::HandOver { .. }, ProcessTruth::Up(vm)) = (&effect.action, &effect.truth.process) else {
        return None;
    };
    // A rollback also switches to an unhealthy instance if another node fails too, since the cause is then elsewhere.
    let instances = &effect.applied.apps.get(&effect.app)?.instances;
    let is_shared =
        instances.iter().any(|(node, other)| *node != effect.node && other.healthy == Some(false));
    let rolls_back = matches!(effect.action, Effect::HandOver { by_order: false });
    let order = instances.get(&effect.node).and_then(|own| own.assignment.as_ref());
    let is_accepted =
        order.and_then(|order| effect.applied.rollout(order.rollout).ok()).is_some_and(is_kept_at_any_cost);
    let is_excused = ((rolls_back && is_shared) || is_accepted) && vm.rounds_failed_in_a_row > 0;
    (vm.rounds_passed == 0 && !is_excused).then(|| {
        broken("S14", format!("node {} switches to {} before any passing check", effect.node, vm.nonce))
    })
}

pub(super) fn the_serving_instance_is_not_stopped(effect: &BegunEffect) -> Option<Violation> {
    let is_ended = effect.action == Effect::EndOld && effect.truth.old_instance == Some(true);
    is_ended.then(|| broken("S14", format!("node {} stops the serving instance", effect.node)))
}

pub(super) fn a_finished_node_has_one_instance(sent: &AgentReport) -> Option<Violation> {
    let has_finished =
        matches!(sent.report, Report::Healthy { .. } | Report::Committed | Report::Reverted { .. });
    (has_finished && sent.truth.old_instance.is_some())
        .then(|| broken("S14", format!("node {} reports {:?} with two instances", sent.node, sent.report)))
}

/// Checked at the end.
pub(super) fn no_second_slot_is_left(
    state: &ClusterState,
    survivors: &[Survivor],
    hosts: &dyn GroundTruth,
) -> Option<Violation> {
    let mut all =
        survivors.iter().flat_map(|survivor| state.apps.keys().map(move |app| (survivor.node, app)));
    let (node, app) =
        all.find(|(node, app)| hosts.truth(*node, app).is_some_and(|truth| truth.old_instance.is_some()))?;
    Some(broken("S14", format!("{app} still has two instances on node {node}")))
}
