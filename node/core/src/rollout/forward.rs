//! Moves a rollout forward: canary, batches, then the two-step commit.

use super::assessment::{Assessment, View, Waiting, paused};
use super::spread::{FirstInstallation, first_installation};
use super::{back, failing, peers, quorum, unreachable};
use crate::format::FactOrText;
use crate::ids::NodeId;
use crate::spec::{Permanent, Promote, Unreachable};
use crate::state::app::Order;
use crate::state::command::Decision;
use crate::state::rollout::{HaltReason, LeftOut, NodeProgress, Phase, Rollout, Stage, Step, Turn};
use std::time::Duration;

pub(super) fn roll(view: &View<'_>) -> Assessment {
    if let Some(reason) = reason_to_halt(view) {
        return Assessment::halt(reason);
    }
    if let Some(assessment) = peers::judge(view) {
        return assessment;
    }
    let mut assessment = Assessment { decisions: Vec::new(), waiting: waits_of_nodes(view) };
    if let Some(pause) = paused(view) {
        assessment.waiting.insert(0, pause);
        return assessment;
    }
    if !view.rollout.has_participants() {
        return Assessment::halt(HaltReason::NoNodesLeft);
    }
    make_permanent_one_by_one(view, &mut assessment);
    if all_nodes(view, |step| matches!(step, Step::Healthy { .. } | Step::Committed)) {
        if view.rollout.spec.upgrade.permanent == Permanent::AtEnd
            || all_nodes(view, |step| matches!(step, Step::Committed))
        {
            assessment.push(Decision::BeginCommitting);
            order_draining(view, &mut assessment);
        }
        return assessment;
    }
    failing::upgrade_down_nodes(view, &mut assessment);
    quorum::start_together(view, &mut assessment);
    match Canary::of(view.rollout) {
        Canary::Open => order_canary(view, &mut assessment),
        Canary::Healthy(nodes) => match view.rollout.spec.upgrade.promote {
            Promote::Auto => {
                assessment.push(Decision::Promote);
                assign_next(view, &mut assessment, |_| true);
            }
            Promote::Manual => assessment.wait(Waiting::Promotion { canary: nodes }),
        },
        Canary::Promoted => assign_next(view, &mut assessment, |_| true),
    }
    assessment
}

pub(super) fn drain(view: &View<'_>) -> Assessment {
    if let Some(reason) = reason_to_halt(view) {
        return Assessment::halt(reason);
    }
    if let Some(assessment) = peers::judge(view) {
        return assessment;
    }
    let mut assessment = Assessment { decisions: Vec::new(), waiting: waits_of_nodes(view) };
    if let Some(pause) = paused(view) {
        assessment.waiting.insert(0, pause);
        return assessment;
    }
    if !view.rollout.has_participants() {
        return Assessment::halt(HaltReason::NoNodesLeft);
    }
    order_draining(view, &mut assessment);
    if all_nodes(view, |step| matches!(step, Step::ReadyToCommit { .. } | Step::Committed)) {
        assessment.push(Decision::CommitDecided);
    }
    assessment
}

/// Draining interrupts nothing, so all nodes do it at the same time.
fn order_draining(view: &View<'_>, assessment: &mut Assessment) {
    for (node, progress) in view.in_order() {
        if matches!(progress.step, Step::Healthy { .. }) {
            assessment.push(Decision::Assign { node, order: Order::Drain });
        }
    }
}

/// Once the commit is decided, only a failed node can halt the rollout. Pauses are ignored, because the cluster must
/// not be left with the release permanent on only some nodes.
pub(super) fn commit(view: &View<'_>) -> Assessment {
    if let Some(reason) = failed_verdict(view) {
        return Assessment::halt(reason);
    }
    if all_nodes(view, |step| matches!(step, Step::Committed)) {
        return Assessment::decide(Decision::Complete);
    }
    let committing: Vec<NodeId> = view
        .in_order()
        .into_iter()
        .filter(|(_, progress)| matches!(progress.step, Step::Committing { .. }))
        .map(|(node, _)| node)
        .collect();
    let overdue = view.elapsed.rollout >= view.rollout.spec.upgrade.rollout_deadline;
    if overdue && committing.iter().all(|node| back::is_given_up(view, *node)) {
        let strand = |node: &NodeId| back::strand(view, *node, Order::Commit);
        return Assessment::decide(Decision::CallOperator { nodes: committing.iter().map(strand).collect() });
    }
    let mut assessment = Assessment { decisions: Vec::new(), waiting: waits_of_nodes(view) };
    back::assign_turns(view, &committing, &[], &mut assessment);
    assessment
}

/// Reasons to halt before the commit is decided.
fn reason_to_halt(view: &View<'_>) -> Option<HaltReason> {
    let policy = &view.rollout.spec.upgrade;
    failed_verdict(view)
        .or_else(|| out_of_time(view))
        .or_else(|| {
            let lost = |(node, progress): &(NodeId, &NodeProgress)| {
                progress.touched.is_some() && view.silent_for(*node) >= policy.progress_deadline
            };
            let (node, _) = view.in_order().into_iter().find(lost)?;
            Some(HaltReason::Unreachable { node, after: view.silent_for(node) })
        })
        .or_else(|| {
            let after = policy.rollout_deadline;
            (view.elapsed.rollout >= after).then_some(HaltReason::RolloutDeadline { after })
        })
}

fn failed_verdict(view: &View<'_>) -> Option<HaltReason> {
    view.in_order().into_iter().find_map(|(node, progress)| match &progress.step {
        Step::Failed { failure } => Some(HaltReason::NodeFailed { node, failure: failure.clone() }),
        Step::Reverted { .. } | Step::RevertFailed { .. } => Some(HaltReason::Orphaned { node }),
        Step::Planned
        | Step::Preparing { .. }
        | Step::Prepared { .. }
        | Step::PrepareFailed { .. }
        | Step::Skipped { .. }
        | Step::Upgrading { .. }
        | Step::Healthy { .. }
        | Step::Draining { .. }
        | Step::ReadyToCommit { .. }
        | Step::Committing { .. }
        | Step::Committed
        | Step::Reverting { .. } => None,
    })
}

fn out_of_time(view: &View<'_>) -> Option<HaltReason> {
    let overdue = |(node, progress): &(NodeId, &NodeProgress)| {
        deadline_of(view, &progress.step).is_some_and(|deadline| view.stalled_for(*node) >= deadline)
    };
    let (node, _) = view.in_order().into_iter().find(overdue)?;
    Some(HaltReason::NoProgress { node, after: view.stalled_for(node) })
}

/// How long a node may stay in a step.
fn deadline_of(view: &View<'_>, step: &Step) -> Option<Duration> {
    let spec = &view.rollout.spec;
    match step {
        Step::Upgrading { stage: Stage::Baking, .. } => Some(spec.verdict_deadline()),
        Step::Upgrading { stage: Stage::Assigned | Stage::Installing, .. } | Step::Draining { .. } => {
            Some(spec.upgrade.progress_deadline)
        }
        Step::Planned
        | Step::Preparing { .. }
        | Step::Prepared { .. }
        | Step::PrepareFailed { .. }
        | Step::Skipped { .. }
        | Step::Healthy { .. }
        | Step::Failed { .. }
        | Step::ReadyToCommit { .. }
        | Step::Committing { .. }
        | Step::Committed
        | Step::Reverting { .. }
        | Step::Reverted { .. }
        | Step::RevertFailed { .. } => None,
    }
}

/// Orders the canary to upgrade, as far as `max_in_flight` allows.
pub(super) fn order_canary(view: &View<'_>, assessment: &mut Assessment) {
    let canaries: Vec<NodeId> = view.rollout.canary_nodes().into_iter().map(|(node, _)| node).collect();
    assign_next(view, assessment, |node| canaries.contains(&node));
}

/// Orders the next nodes in the plan to upgrade, as far as `max_in_flight` allows (S2). An unreachable node is skipped
/// or waited for; it is never given an order that it would not receive.
fn assign_next(view: &View<'_>, assessment: &mut Assessment, may: impl Fn(NodeId) -> bool) {
    if let Some(Assessment { decisions, waiting }) = failing::newly_failing(view, &may) {
        assessment.decisions.extend(decisions);
        assessment.waiting.extend(waiting);
        return;
    }
    let policy = &view.rollout.spec.upgrade;
    let mut in_flight = view.in_flight();
    in_flight.extend(assessment.starting());
    let (deadline, then) =
        unreachable::shortcut(view).unwrap_or((policy.progress_deadline, policy.unreachable));
    for (node, progress) in view.in_order() {
        if !matches!(progress.step, Step::Prepared { .. }) || !may(node) || in_flight.contains(&node) {
            continue;
        }
        if u32::try_from(in_flight.len()).is_ok_and(|count| count >= policy.max_in_flight) {
            assessment.wait(Waiting::InFlight { limit: policy.max_in_flight, nodes: in_flight });
            return;
        }
        if progress.failing.is_none() && failing::holds_back_others(view) {
            return;
        }
        match first_installation(view, node, progress) {
            FirstInstallation::Proceeds => {}
            FirstInstallation::Waits => return,
            FirstInstallation::LacksData => {
                assessment.push(Decision::Skip { node, reason: FactOrText::Fact(LeftOut::WithoutData) });
                continue;
            }
        }
        let silent_for = view.silent_for(node);
        if let Some(shortfall) = quorum::shortfall(view, node, &assessment.starting()) {
            return quorum::wait(view, shortfall, assessment);
        } else if !view.is_unreachable(node) {
            assessment.push(Decision::Assign { node, order: Order::Upgrade });
            in_flight.push(node);
        } else if silent_for < deadline {
            assessment.wait(Waiting::OutOfReach { node, silent_for, deadline });
            return;
        } else {
            match then {
                Unreachable::Skip => {
                    let reason = FactOrText::Fact(LeftOut::OutOfReach { silent_for });
                    assessment.push(Decision::Skip { node, reason });
                }
                Unreachable::Refuse => {
                    *assessment = Assessment::halt(HaltReason::Unreachable { node, after: silent_for });
                    return;
                }
            }
        }
    }
}

/// For `permanent = "per-node"`: each node is drained and made permanent after its own bake.
fn make_permanent_one_by_one(view: &View<'_>, assessment: &mut Assessment) {
    if view.rollout.spec.upgrade.permanent != Permanent::PerNode {
        return;
    }
    let nodes: Vec<NodeId> = view.in_order().into_iter().map(|(node, _)| node).collect();
    back::assign_turns(view, &nodes, &[], assessment);
    for (node, progress) in view.in_order() {
        match progress.step {
            Step::Healthy { .. } => assessment.push(Decision::Assign { node, order: Order::Drain }),
            Step::ReadyToCommit { .. } => assessment.push(Decision::Assign { node, order: Order::Commit }),
            Step::Planned
            | Step::Preparing { .. }
            | Step::Prepared { .. }
            | Step::PrepareFailed { .. }
            | Step::Skipped { .. }
            | Step::Upgrading { .. }
            | Step::Failed { .. }
            | Step::Draining { .. }
            | Step::Committing { .. }
            | Step::Committed
            | Step::Reverting { .. }
            | Step::Reverted { .. }
            | Step::RevertFailed { .. } => {}
        }
    }
}

fn all_nodes(view: &View<'_>, holds: impl Fn(&Step) -> bool) -> bool {
    view.rollout
        .nodes
        .values()
        .all(|progress| holds(&progress.step) || matches!(progress.step, Step::Skipped { .. }))
}

fn waits_of_nodes(view: &View<'_>) -> Vec<Waiting> {
    view.in_order().into_iter().filter_map(|(node, progress)| wait_of(view, node, progress)).collect()
}

fn wait_of(view: &View<'_>, node: NodeId, progress: &NodeProgress) -> Option<Waiting> {
    let waited = view.stalled_for(node);
    if view.is_unreachable(node) && progress.touched.is_some() && !matches!(progress.step, Step::Committed) {
        let (policy, silent_for) = (&view.rollout.spec.upgrade, view.silent_for(node));
        // Once the commit is decided, only the rollout deadline applies, so the node may stay silent until then.
        let deadline = match view.rollout.phase {
            Phase::Committing { decided: true } => {
                silent_for + policy.rollout_deadline.saturating_sub(view.elapsed.rollout)
            }
            _ => policy.progress_deadline,
        };
        return Some(Waiting::OutOfReach { node, silent_for, deadline });
    }
    match (&progress.step, deadline_of(view, &progress.step)) {
        (Step::Upgrading { stage: Stage::Baking, .. }, Some(deadline)) => {
            Some(Waiting::Baking { node, waited, bake: view.rollout.bake_of(node), deadline })
        }
        (Step::Upgrading { .. }, Some(deadline)) => Some(Waiting::Installing { node, waited, deadline }),
        (Step::Draining { .. }, Some(deadline)) => {
            let processes = progress.notes.old_code.clone();
            Some(Waiting::Draining { node, waited, deadline, processes })
        }
        (Step::Committing { turn: Turn::Given, .. }, _) => Some(Waiting::Reinstalling { node, waited }),
        // `assign_turns` reports this wait.
        (Step::Committing { turn: Turn::Asked, .. }, _) => None,
        (Step::Committing { turn: Turn::NotAsked, .. }, _) => Some(Waiting::Committing { node, waited }),
        (_, _) => None,
    }
}

/// The nodes that are upgraded first. The rest follow once these are all healthy and promoted.
enum Canary {
    /// Some canary nodes are not healthy yet.
    Open,
    /// All canary nodes are healthy, but have not been promoted.
    Healthy(Vec<NodeId>),
    /// The other nodes may follow. Also used when there is no canary.
    Promoted,
}

/// Whether the rollout is waiting only for `rollout promote`.
pub(super) fn awaits_promotion(rollout: &Rollout) -> bool {
    matches!(rollout.phase, Phase::Rolling)
        && rollout.spec.upgrade.promote == Promote::Manual
        && matches!(Canary::of(rollout), Canary::Healthy(_))
}

impl Canary {
    fn of(rollout: &Rollout) -> Self {
        let canaries = rollout.canary_nodes();
        if !canaries.iter().all(|(_, progress)| progress.step.is_proved()) {
            Self::Open
        } else if rollout.promoted || canaries.is_empty() {
            Self::Promoted
        } else {
            Self::Healthy(canaries.into_iter().map(|(node, _)| node).collect())
        }
    }
}
