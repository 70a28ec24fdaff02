//! Nodes whose app is failing before the rollout changes them. They go first: they have the least to lose, and the new
//! revision may be their fix.

use super::assessment::{Assessment, View, Waiting};
use crate::driver::Method;
use crate::format::FactOrText;
use crate::ids::NodeId;
use crate::instance::GRACE;
use crate::spec::{AlreadyUnhealthy, Promote};
use crate::state::app::failing::Failing;
use crate::state::app::{Instance, Order};
use crate::state::command::Decision;
use crate::state::rollout::{HaltReason, LeftOut, NodeProgress, Stage, Step};
use std::time::Duration;

/// The mark that a prepared node still needs. It stays, because an app that keeps crashing looks fine in between.
pub(super) fn mark(view: &View<'_>, node: NodeId, progress: &NodeProgress) -> Option<Decision> {
    if progress.failing.is_some() {
        return None;
    }
    let how = view.instance(node)?.failing()?;
    // A VM that has just passed the checks for a hot upgrade is only reconnecting.
    let is_passing = how == Failing::Unresponsive && progress.method == Method::Hot;
    (!is_passing).then_some(Decision::MarkFailing { node, how })
}

/// How long a rollout waits for an unchanged instance to recover: enough for a hung VM to be replaced, and to start.
pub(super) fn patience(view: &View<'_>) -> Duration {
    let spec = &view.rollout.spec;
    (GRACE + spec.health.start_grace).min(spec.upgrade.progress_deadline)
}

/// Handles the nodes that have begun to fail since they were prepared, among those that `may` upgrade now. `None` if
/// there is none. Otherwise no healthy node may start.
pub(super) fn newly_failing(view: &View<'_>, may: impl Fn(NodeId) -> bool) -> Option<Assessment> {
    let rollout = view.rollout;
    if !rollout.watches_peers || !view.app.running {
        return None;
    }
    let (node, how) = view.in_order().into_iter().find_map(|(node, progress)| {
        let is_unmarked = matches!(progress.step, Step::Prepared { .. }) && progress.failing.is_none();
        let counts =
            is_unmarked && may(node) && !view.is_unreachable(node) && !rollout.has_stopped_for_task(node);
        if !counts {
            return None;
        }
        Some((node, view.instance(node)?.failing()?))
    })?;
    let policy = &rollout.spec.upgrade;
    // If a migration has broken the old code, the upgrade is the cure.
    let may_upgrade = rollout.failing_first || rollout.plan.exemptions.migrates || is_counted(view);
    if may_upgrade {
        return Some(Assessment::decide(Decision::MarkFailing { node, how }));
    }
    if policy.already_unhealthy == AlreadyUnhealthy::Skip {
        return Some(Assessment::decide(Decision::Skip {
            node,
            reason: FactOrText::Fact(LeftOut::Unhealthy),
        }));
    }
    let waited = view.idle_for();
    let deadline = patience(view);
    if waited >= deadline && view.in_flight().is_empty() {
        return Some(Assessment::halt(HaltReason::StillFailing { node, how }));
    }
    Some(Assessment { decisions: Vec::new(), waiting: vec![Waiting::Recovery { node, waited, deadline }] })
}

/// Whether `already_unhealthy = "count"` allows as many failing nodes as are waiting now.
fn is_counted(view: &View<'_>) -> bool {
    let policy = &view.rollout.spec.upgrade;
    let is_failing = |(node, progress): &(NodeId, &NodeProgress)| {
        matches!(progress.step, Step::Prepared { .. })
            && view.instance(*node).and_then(Instance::failing).is_some()
    };
    let failing = view.in_order().into_iter().filter(is_failing).count();
    policy.already_unhealthy == AlreadyUnhealthy::Count
        && u32::try_from(failing).is_ok_and(|count| count <= policy.max_unavailable)
}

/// Whether the nodes that are not failing have to wait, so that they stay untouched if the revision does not help.
pub(super) fn holds_back_others(view: &View<'_>) -> bool {
    let is_open = |step: &Step| !step.is_proved() && !matches!(step, Step::Skipped { .. });
    view.rollout.nodes.values().any(|progress| progress.failing.is_some() && is_open(&progress.step))
}

/// Once the new revision has made a failing node healthy, upgrades all nodes whose app is down. That interrupts
/// nothing, so they wait neither for a bake nor for `max_in_flight`.
pub(super) fn upgrade_down_nodes(view: &View<'_>, assessment: &mut Assessment) {
    let rollout = view.rollout;
    let may_pass_canary = rollout.promoted || rollout.spec.upgrade.promote == Promote::Auto;
    let failing = || view.in_order().into_iter().filter(|(_, progress)| progress.failing.is_some());
    if !may_pass_canary || !failing().any(|(node, progress)| has_recovered(view, node, progress)) {
        return;
    }
    for (node, progress) in failing() {
        let is_down = view.instance(node).and_then(Instance::failing) == Some(Failing::Down);
        if is_down && matches!(progress.step, Step::Prepared { .. }) && !view.is_unreachable(node) {
            assessment.push(Decision::MarkFailing { node, how: Failing::Down });
            assessment.push(Decision::Assign { node, order: Order::Upgrade });
        }
    }
}

fn has_recovered(view: &View<'_>, node: NodeId, progress: &NodeProgress) -> bool {
    let passes_checks = view.instance(node).is_some_and(|instance| {
        let runs = instance.observed.as_ref().and_then(|seen| seen.revision());
        instance.healthy == Some(true) && runs == Some(&view.rollout.plan.to.revision())
    });
    progress.step.is_proved()
        || (passes_checks && matches!(progress.step, Step::Upgrading { stage: Stage::Baking, .. }))
}
