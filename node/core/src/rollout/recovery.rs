//! The waits of a rollback. An instance may need time after a restart, for example to copy data from its peers, so the
//! next healthy one is not stopped right away. Every wait has a deadline.

use super::assessment::{View, Waiting};
use crate::driver::{Method, RollbackStrategy};
use crate::ids::NodeId;
use crate::replacement::is_replaceable;
use crate::state::app::App;
use crate::state::app::shortfall::Shortfall;
use crate::state::rollout::finding::Finding;
use crate::state::rollout::{Failure, HaltReason, NodeProgress, Rollout, Step, Turn};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// A node needs this long to be sure that its crashes or exits have stopped, whatever `start_grace` is.
const SHORTEST_WAIT_FOR_PEERS: Duration = Duration::from_secs(20);

/// The nodes that have rolled back by restart, and still have time to become healthy. Nobody waits for an instance that
/// was failing before.
fn starting(app: &App, rollout: &Rollout, stalled: &BTreeMap<NodeId, Duration>) -> Vec<NodeId> {
    let healthy = Vec::from_iter(app.healthy_nodes(Some(rollout)));
    let is_starting = |node: &NodeId, progress: &NodeProgress| {
        progress.step == Step::Reverted { by: Some(RollbackStrategy::Restart) }
            && progress.failing.is_none()
            && app.instances.contains_key(node)
            && !healthy.contains(node)
            && stalled.get(node).copied().unwrap_or_default() < rollout.spec.health.start_grace
    };
    if !rollout.watches_peers || !app.running {
        return Vec::new();
    }
    rollout
        .nodes
        .iter()
        .filter(|(node, progress)| is_starting(node, progress))
        .map(|(node, _)| *node)
        .collect()
}

/// Whether the time that passes now is spent on such a wait, so that it does not count toward `revert_deadline`.
pub(super) fn is_waiting(app: &App, rollout: &Rollout, stalled: &BTreeMap<NodeId, Duration>) -> bool {
    let asks = rollout.nodes.values().any(|progress| progress.step.turn() == Some(Turn::Asked));
    asks && !starting(app, rollout, stalled).is_empty()
}

/// Why the node must not have its turn yet, although fewer than `max_in_flight` nodes are `in_flight`.
pub(super) fn wait_before(view: &View<'_>, node: NodeId, in_flight: &[NodeId]) -> Option<Waiting> {
    let rollout = view.rollout;
    let progress = rollout.nodes.get(&node)?;
    let mut healthy = view.healthy_nodes();
    let is_exempt = !healthy.contains(&node) || has_failed(rollout, node, progress);
    if !rollout.watches_peers || rollout.phase.reason().is_none() || is_exempt {
        return None;
    }
    let mut starting = starting(view.app, rollout, view.stalled);
    if progress.method != Method::Restart {
        // It normally keeps serving. Only if another healthy node had to restart is it likely to do so too.
        starting.retain(|other| !has_failed(rollout, *other, &rollout.nodes[other]));
    }
    let limit = rollout.spec.upgrade.max_in_flight;
    let is_full = u32::try_from(in_flight.len() + starting.len()).is_ok_and(|count| count >= limit);
    healthy.retain(|other| !in_flight.contains(other));
    let is_needed = progress.method == Method::Restart
        && Shortfall::of(node, &healthy, view.app.required_healthy()).is_some();
    if !is_full && !is_needed {
        return None;
    }
    let deadline = rollout.spec.health.start_grace;
    if let Some(after) = starting.first().copied() {
        return Some(Waiting::Restarted { node, after, waited: view.stalled_for(after), deadline });
    }
    if in_flight.is_empty() {
        return wait_for_replacement(view, &healthy);
    }
    Some(Waiting::Turn { node, limit, after: in_flight.to_vec() })
}

/// Waits for an unchanged instance that is failing, since `restart_after` replaces it and so restores the quorum.
fn wait_for_replacement(view: &View<'_>, healthy: &BTreeSet<NodeId>) -> Option<Waiting> {
    let spec = &view.rollout.spec;
    let deadline =
        (view.app.spec.restart_after? + 2 * spec.health.start_grace).min(spec.upgrade.revert_deadline / 2);
    let may_recover = |node: &NodeId| {
        let is_in_service = view.state.present(*node).is_ok_and(|record| record.drain.is_none());
        is_in_service
            && !healthy.contains(node)
            && !view.is_unreachable(*node)
            && is_replaceable(view.app, *node)
    };
    let is_unchanged = |node: &NodeId| view.rollout.nodes.get(node).is_none_or(|one| one.touched.is_none());
    let node = view.app.instances.keys().copied().filter(is_unchanged).find(may_recover)?;
    let waited = view.elapsed.revert;
    (waited < deadline).then_some(Waiting::Recovery { node, waited, deadline })
}

/// The node whose failure halted the rollout.
pub(super) fn culprit(rollout: &Rollout) -> Option<NodeId> {
    match rollout.phase.reason()? {
        HaltReason::NodeFailed { node, .. } => Some(*node),
        _ => None,
    }
}

/// Whether the node has failed, or warns of what failed the culprit. The halt ended its own judgement.
fn has_failed(rollout: &Rollout, node: NodeId, progress: &NodeProgress) -> bool {
    if progress.has_failed || matches!(progress.step, Step::Failed { .. }) || culprit(rollout) == Some(node) {
        return true;
    }
    let Some(HaltReason::NodeFailed { failure: Failure::Gate { finding }, .. }) = rollout.phase.reason()
    else {
        return false;
    };
    let is_outage = |one: &Finding| matches!(one, Finding::Rate(rate) if rate.outage.is_some());
    is_outage(finding) && progress.notes.warnings.iter().any(is_outage)
}

/// After the last node has rolled back, waits for the unchanged nodes that the rollout has harmed. Its result can then
/// say whether they have recovered.
pub(super) fn waits_for_peers(view: &View<'_>) -> Vec<Waiting> {
    let waited = view.idle_for();
    let deadline = view.rollout.spec.health.start_grace.max(SHORTEST_WAIT_FOR_PEERS);
    let mut waits = Vec::new();
    for (node, progress) in view.in_order() {
        let is_harmed = progress.harms.iter().any(|harm| harm.is_blamed() && harm.is_ongoing);
        if is_harmed && waited < deadline && !view.is_unreachable(node) {
            waits.push(Waiting::Recovery { node, waited, deadline });
        }
    }
    waits
}
