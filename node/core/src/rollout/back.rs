//! Rolls back the nodes that a rollout touched: failed nodes first, then newest first. A rollback is never reversed.
//!
//! Rolling back, or reinstalling after the commit is decided, takes a running app down, so nodes take turns. At most
//! `max_in_flight` nodes do so at once, regardless of when they reconnect, and even after the rollout has ended.

use super::assessment::{Assessment, View, Waiting};
use super::recovery;
use crate::format::FactOrText;
use crate::ids::NodeId;
use crate::spec::OnFailure;
use crate::state::app::Order;
use crate::state::command::{Decision, TurnLoss};
use crate::state::rollout::{AbortMode, HaltReason, NodeProgress, Stage, Step, Stuck, Turn, UnresolvedNode};
use std::time::Duration;

pub(super) fn after_halt(view: &View<'_>, reason: &HaltReason) -> Assessment {
    let hold = match reason {
        HaltReason::Aborted { how: AbortMode::Hold, .. } => true,
        HaltReason::Aborted { how: AbortMode::Revert, .. } | HaltReason::NoNodesLeft => false,
        HaltReason::NodeFailed { .. }
        | HaltReason::NoProgress { .. }
        | HaltReason::Unreachable { .. }
        | HaltReason::RolloutDeadline { .. }
        | HaltReason::Orphaned { .. }
        | HaltReason::PeersFailed { .. }
        | HaltReason::StillFailing { .. }
        | HaltReason::TooFewHealthy(_) => view.rollout.spec.upgrade.on_failure == OnFailure::Hold,
    };
    if hold {
        return Assessment::decide(Decision::Hold { elsewhere: not_rolled_back(view) });
    }
    let mut assessment = Assessment::decide(Decision::BeginReverting);
    order_reverts(view, &mut assessment);
    if not_rolled_back(view).is_empty() {
        assessment.push(Decision::FinishReverting);
    }
    assessment
}

pub(super) fn revert(view: &View<'_>) -> Assessment {
    let away = not_rolled_back(view);
    if away.is_empty() {
        let waiting = recovery::waits_for_peers(view);
        if !waiting.is_empty() {
            return Assessment { decisions: Vec::new(), waiting };
        }
        return Assessment::decide(Decision::FinishReverting);
    }
    let overdue = view.elapsed.revert >= view.rollout.spec.upgrade.revert_deadline;
    let failed = |node: &NodeId| matches!(view.rollout.nodes[node].step, Step::RevertFailed { .. });
    // Rolling back many nodes takes a long time, so the deadline applies only to nodes that make no progress.
    let is_stuck = |node: &NodeId| failed(node) || is_given_up(view, *node);
    let mut assessment = Assessment::default();
    if away.iter().all(failed) || (overdue && away.iter().all(is_stuck)) {
        // The order stays pending for nodes that reconnect later.
        for node in unordered(view) {
            assessment.push(Decision::Assign { node, order: Order::Revert });
        }
        let nodes = away.iter().map(|node| strand(view, *node, Order::Revert)).collect();
        assessment.push(Decision::CallOperator { nodes });
        return assessment;
    }
    order_reverts(view, &mut assessment);
    assessment
}

/// After the rollout has ended with `NeedsOperator`, nodes that reconnect late still take turns to roll back.
pub(super) fn late_reverts(view: &View<'_>) -> Assessment {
    let mut assessment = Assessment::default();
    assign_turns(view, &view.rollout.touched_newest_first(), &[], &mut assessment);
    assessment
}

/// Touched nodes that have not rolled back yet.
fn not_rolled_back(view: &View<'_>) -> Vec<NodeId> {
    let rollout = view.rollout;
    rollout.touched_newest_first().into_iter().filter(|node| !rollout.nodes[node].is_back()).collect()
}

/// Touched nodes that have not been ordered to roll back.
fn unordered(view: &View<'_>) -> Vec<NodeId> {
    not_rolled_back(view)
        .into_iter()
        .filter(|node| {
            !matches!(view.rollout.nodes[node].step, Step::Reverting { .. } | Step::RevertFailed { .. })
        })
        .collect()
}

/// Orders all touched nodes to roll back at once, so that none continues its upgrade. They take turns, at most
/// `max_in_flight` at a time, and an unreachable node does not block the others.
fn order_reverts(view: &View<'_>, assessment: &mut Assessment) {
    let new = unordered(view);
    for node in &new {
        assessment.push(Decision::Assign { node: *node, order: Order::Revert });
    }
    let away = not_rolled_back(view);
    for node in &away {
        if view.is_unreachable(*node) || view.rollout.nodes[node].step.is_in_flight() {
            assessment.wait(wait_of(view, *node));
        }
    }
    assign_turns(view, &away, &new, assessment);
}

fn wait_of(view: &View<'_>, node: NodeId) -> Waiting {
    let deadline = view.rollout.spec.upgrade.revert_deadline;
    if view.is_unreachable(node) {
        Waiting::OutOfReach { node, silent_for: view.silent_for(node), deadline }
    } else {
        Waiting::Reverting { node, waited: view.stalled_for(node), deadline }
    }
}

pub(super) fn strand(view: &View<'_>, node: NodeId, order: Order) -> UnresolvedNode {
    let stuck = match &view.rollout.nodes[&node].step {
        Step::RevertFailed { tried } => {
            Stuck::NoRollback { app: view.rollout.plan.app.clone(), tried: tried.clone() }
        }
        _ if view.is_unreachable(node) => Stuck::OutOfReach { order },
        _ => Stuck::NoProgress { order },
    };
    UnresolvedNode { node, reason: FactOrText::Fact(stuck), remedy: String::new() }
}

/// Revokes unused turns, and grants the next ones in the order of `nodes`. The nodes in `coming` get a new order at the
/// same time, so their current work is not counted.
pub(super) fn assign_turns(
    view: &View<'_>,
    nodes: &[NodeId],
    coming: &[NodeId],
    assessment: &mut Assessment,
) {
    let limit = view.rollout.spec.upgrade.max_in_flight;
    let mut in_flight = view.in_flight();
    in_flight.retain(|node| !coming.contains(node));
    for node in nodes {
        let had = view.rollout.turn_of(*node) == Some(Turn::Given);
        if let Some(why) = had.then(|| why_turn_is_lost(view, *node)).flatten() {
            assessment.push(Decision::TakeTurn { node: *node, why });
            in_flight.retain(|other| other != node);
        }
    }
    for node in by_precedence(view, nodes) {
        let asks = coming.contains(&node) || view.rollout.turn_of(node) == Some(Turn::Asked);
        if !asks || view.is_unreachable(node) {
            continue;
        }
        if u32::try_from(in_flight.len()).is_ok_and(|count| count >= limit) {
            assessment.wait(Waiting::Turn { node, limit, after: in_flight.clone() });
        } else if let Some(waiting) = recovery::wait_before(view, node, &in_flight) {
            assessment.wait(waiting);
        } else {
            assessment.push(Decision::GiveTurn { node });
            in_flight.push(node);
        }
    }
}

/// Sorts by priority. Nodes already in progress come first: their work continues under the new order, so they finish
/// before others start, and they all fit within the limit. Next come failed nodes and the node that caused the halt:
/// their apps may be down, and should be restored before another one goes down. Nodes that had a turn and made no
/// progress come last, so that they do not block the others.
fn by_precedence(view: &View<'_>, nodes: &[NodeId]) -> Vec<NodeId> {
    let culprit = if view.rollout.phase.is_terminal() { None } else { recovery::culprit(view.rollout) };
    let mut nodes = nodes.to_vec();
    nodes.sort_by_key(|node| {
        let progress = &view.rollout.nodes[node];
        let is_blamed = (culprit == Some(*node) || progress.has_failed) && !progress.had_its_turn;
        let failed = matches!(progress.step, Step::Failed { .. }) || is_blamed;
        (!is_at_work(view, *node, progress), !failed, progress.had_its_turn)
    });
    nodes
}

/// A healthy node that only bakes has nothing to finish, so it must not be stopped ahead of the one that has failed.
fn is_at_work(view: &View<'_>, node: NodeId, progress: &NodeProgress) -> bool {
    let is_baking = matches!(progress.step, Step::Upgrading { stage: Stage::Baking, .. });
    let is_idle = view.rollout.watches_peers && is_baking && view.healthy_nodes().contains(&node);
    progress.step.is_in_flight() && !is_idle
}

/// A node that has been silent for `progress_deadline` has finished whatever it started, and checks with the cluster
/// before it starts anything else. A reachable node can also lose its turn by making no progress.
fn why_turn_is_lost(view: &View<'_>, node: NodeId) -> Option<TurnLoss> {
    if view.silent_for(node) >= view.rollout.spec.upgrade.progress_deadline {
        Some(TurnLoss::Silent)
    } else if view.stalled_for(node) >= time_for_turn(view, node) {
        Some(TurnLoss::NoProgress)
    } else {
        None
    }
}

/// How long a node may take in its turn.
fn time_for_turn(view: &View<'_>, node: NodeId) -> Duration {
    let spec = &view.rollout.spec;
    match view.rollout.nodes.get(&node).map(|progress| &progress.step) {
        Some(Step::Reverting { .. }) => spec.upgrade.revert_deadline,
        Some(_) | None => spec.verdict_deadline(),
    }
}

/// Whether to stop waiting for this node: it is unreachable or has run out of time. A node that is waiting for its
/// first turn has not run out of time, but one that has had a turn has. Otherwise turns could rotate forever among
/// nodes that never finish (S11).
pub(super) fn is_given_up(view: &View<'_>, node: NodeId) -> bool {
    view.is_unreachable(node)
        || view.rollout.nodes.get(&node).is_some_and(|progress| progress.had_its_turn)
        || (view.rollout.turn_of(node) != Some(Turn::Asked)
            && view.stalled_for(node) >= time_for_turn(view, node))
}
