//! Reverting a rollout: touched nodes only, failed nodes first, then the newest. A revert is never turned
//! round.
//!
//! Turns: reverting, or installing again after the decision, takes a running app down. At most
//! `max_in_flight` nodes do that at once, no matter when they return, and also after the rollout has ended.

use super::{Assessment, View, Waiting};
use crate::format::Told;
use crate::ids::NodeId;
use crate::spec::OnFailure;
use crate::state::app::Order;
use crate::state::command::{Decision, Spent};
use crate::state::rollout::{AbortMode, HaltReason, Phase, Step, Stranded, Stuck, Turn};
use std::time::Duration;

pub(super) fn after_halt(view: &View<'_>, reason: &HaltReason) -> Assessment {
    let hold = match reason {
        HaltReason::Aborted { how: AbortMode::Hold, .. } => true,
        HaltReason::Aborted { how: AbortMode::Revert, .. } | HaltReason::NobodyLeft => false,
        HaltReason::NodeFailed { .. }
        | HaltReason::NoProgress { .. }
        | HaltReason::Unreachable { .. }
        | HaltReason::RolloutDeadline { .. }
        | HaltReason::Orphaned { .. } => view.rollout.spec.upgrade.on_failure == OnFailure::Hold,
    };
    if hold {
        return Assessment::decide(Decision::Hold { elsewhere: still_away(view) });
    }
    let mut assessment = Assessment::decide(Decision::BeginReverting);
    order_reverts(view, &mut assessment);
    if still_away(view).is_empty() {
        assessment.push(Decision::FinishReverting);
    }
    assessment
}

pub(super) fn revert(view: &View<'_>) -> Assessment {
    let away = still_away(view);
    if away.is_empty() {
        return Assessment::decide(Decision::FinishReverting);
    }
    let overdue = view.elapsed.revert >= view.rollout.spec.upgrade.revert_deadline;
    let failed = |node: &NodeId| matches!(view.rollout.nodes[node].step, Step::RevertFailed { .. });
    // With many nodes this takes long. So the deadline ends the wait only for nodes that make no progress.
    let is_stuck = |node: &NodeId| failed(node) || is_given_up(view, *node);
    let mut assessment = Assessment::default();
    if away.iter().all(failed) || (overdue && away.iter().all(is_stuck)) {
        // The order waits for nodes that return later.
        for node in unordered(view) {
            assessment.push(Decision::Assign { node, order: Order::Revert });
        }
        assessment
            .push(Decision::CallOperator { nodes: away.iter().map(|node| strand(view, *node)).collect() });
        return assessment;
    }
    order_reverts(view, &mut assessment);
    assessment
}

/// After the rollout has ended with `NeedsOperator`, nodes that return late still revert, in their turn.
pub(super) fn late_reverts(view: &View<'_>) -> Assessment {
    let mut assessment = Assessment::default();
    assign_turns(view, &view.rollout.touched_newest_first(), &[], &mut assessment);
    assessment
}

/// Touched nodes that have not reverted yet.
fn still_away(view: &View<'_>) -> Vec<NodeId> {
    let rollout = view.rollout;
    rollout.touched_newest_first().into_iter().filter(|node| !rollout.nodes[node].is_back()).collect()
}

/// Touched nodes without an order to revert.
fn unordered(view: &View<'_>) -> Vec<NodeId> {
    still_away(view)
        .into_iter()
        .filter(|node| {
            !matches!(view.rollout.nodes[node].step, Step::Reverting { .. } | Step::RevertFailed { .. })
        })
        .collect()
}

/// Orders all of them to revert at once, so that none goes on forward. They take turns, at most
/// `max_in_flight` at a time, and a node out of reach holds up nobody.
fn order_reverts(view: &View<'_>, assessment: &mut Assessment) {
    let new = unordered(view);
    for node in &new {
        assessment.push(Decision::Assign { node: *node, order: Order::Revert });
    }
    let away = still_away(view);
    for node in &away {
        if view.out_of_reach(*node) || view.rollout.nodes[node].step.is_in_flight() {
            assessment.wait(wait_of(view, *node));
        }
    }
    assign_turns(view, &away, &new, assessment);
}

fn wait_of(view: &View<'_>, node: NodeId) -> Waiting {
    let deadline = view.rollout.spec.upgrade.revert_deadline;
    if view.out_of_reach(node) {
        Waiting::OutOfReach { node, silent_for: view.silent_for(node), deadline }
    } else {
        Waiting::Reverting { node, for_so_long: view.stalled_for(node), deadline }
    }
}

fn strand(view: &View<'_>, node: NodeId) -> Stranded {
    let order = Order::Revert;
    let stuck = match &view.rollout.nodes[&node].step {
        Step::RevertFailed { tried } => {
            Stuck::NoRollback { app: view.rollout.plan.app.clone(), tried: tried.clone() }
        }
        _ if view.out_of_reach(node) => Stuck::OutOfReach { order },
        _ => Stuck::NoProgress { order },
    };
    Stranded { node, reason: Told::Fact(stuck), remedy: String::new() }
}

/// Takes turns away from nodes that made no use of them, and gives the next ones in the order of `nodes`.
/// `coming` are nodes that get a new order at the same time, so their current work does not count.
pub(super) fn assign_turns(
    view: &View<'_>,
    nodes: &[NodeId],
    coming: &[NodeId],
    assessment: &mut Assessment,
) {
    let limit = view.rollout.spec.upgrade.max_in_flight;
    let mut at_work = view.in_flight();
    at_work.retain(|node| !coming.contains(node));
    for node in nodes {
        let had = turn_of(view, *node) == Some(Turn::Given);
        if let Some(why) = had.then(|| why_turn_is_lost(view, *node)).flatten() {
            assessment.push(Decision::TakeTurn { node: *node, why });
            at_work.retain(|other| other != node);
        }
    }
    for node in by_precedence(view, nodes) {
        let asks = coming.contains(&node) || turn_of(view, node) == Some(Turn::Asked);
        if !asks || view.out_of_reach(node) {
            continue;
        }
        if u32::try_from(at_work.len()).is_ok_and(|count| count >= limit) {
            assessment.wait(Waiting::Turn { node, limit, after: at_work.clone() });
        } else {
            assessment.push(Decision::GiveTurn { node });
            at_work.push(node);
        }
    }
}

/// Sorts by priority. First the nodes already at work: what they began goes on during the new order, so they
/// finish before others start, and there is room for all of them. Then failed nodes, and the one that the
/// rollout halted for: their apps may be down, so they come up again before another one goes down. Last the
/// nodes that had a turn and made no progress, so that they do not block the others.
fn by_precedence(view: &View<'_>, nodes: &[NodeId]) -> Vec<NodeId> {
    let culprit = match &view.rollout.phase {
        Phase::Halted { reason: HaltReason::NodeFailed { node, .. } }
        | Phase::Reverting { reason: HaltReason::NodeFailed { node, .. } } => Some(node),
        _ => None,
    };
    let mut nodes = nodes.to_vec();
    nodes.sort_by_key(|node| {
        let progress = &view.rollout.nodes[node];
        let is_culprit = culprit == Some(node) && !progress.had_its_turn;
        let failed = matches!(progress.step, Step::Failed { .. }) || is_culprit;
        (!progress.step.is_in_flight(), !failed, progress.had_its_turn)
    });
    nodes
}

/// A node that was silent for `progress_deadline` has ended what it began, and asks the cluster before it
/// begins anything else. A node within reach may also make no progress.
fn why_turn_is_lost(view: &View<'_>, node: NodeId) -> Option<Spent> {
    if view.silent_for(node) >= view.rollout.spec.upgrade.progress_deadline {
        Some(Spent::Silent)
    } else if view.stalled_for(node) >= time_for_turn(view, node) {
        Some(Spent::NoProgress)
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

/// Whether waiting for this node is pointless: it is out of reach, or has used up its time. A node that waits
/// for its first turn has not; but one that had a turn has, otherwise turns could rotate for ever among nodes
/// that never finish (S11).
pub(super) fn is_given_up(view: &View<'_>, node: NodeId) -> bool {
    view.out_of_reach(node)
        || view.rollout.nodes.get(&node).is_some_and(|progress| progress.had_its_turn)
        || (turn_of(view, node) != Some(Turn::Asked) && view.stalled_for(node) >= time_for_turn(view, node))
}

fn turn_of(view: &View<'_>, node: NodeId) -> Option<Turn> {
    view.rollout.nodes.get(&node)?.step.turn()
}
