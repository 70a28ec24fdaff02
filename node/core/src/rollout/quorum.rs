//! Applies `health.min_healthy` to a rollout that moves forward.

use super::assessment::{Assessment, View, Waiting, refusal};
use super::failing;
use crate::driver::Method;
use crate::ids::NodeId;
use crate::state::app::Order;
use crate::state::app::failing::Failing;
use crate::state::app::shortfall::Shortfall;
use crate::state::command::Decision;
use crate::state::rollout::{HaltReason, NotReady, Refusal, Step};

/// Refuses a rollout that could never restart its healthy instances, while nothing has changed yet.
pub(super) fn refuse(view: &View<'_>) -> Option<Refusal> {
    if view.rollout.plan.exemptions.allows_downtime {
        return None;
    }
    let mut nodes = view.in_order();
    nodes.retain(|(_, progress)| matches!(progress.step, Step::Prepared { .. }));
    let methods = nodes.into_iter().map(|(node, progress)| (node, progress.method));
    let shortfall = view.state.foreseen_shortfall(view.app, methods, |node| !view.is_unreachable(node))?;
    Some(refusal(Some(shortfall.node), "min_healthy", NotReady::TooFewHealthy(shortfall)))
}

/// Why the node must not upgrade now. `starting` holds the nodes that are ordered to upgrade at the same time.
pub(super) fn shortfall(view: &View<'_>, node: NodeId, starting: &[NodeId]) -> Option<Shortfall> {
    let stops = |node: &NodeId| view.rollout.nodes.get(node).is_some_and(|one| one.method == Method::Restart);
    if !stops(&node) || view.rollout.plan.exemptions.allows_downtime {
        return None;
    }
    let mut healthy = view.healthy_nodes();
    healthy.retain(|other| !(starting.contains(other) && stops(other)));
    Shortfall::of(node, &healthy, view.app.required_healthy())
}

/// Waits for more healthy instances, and halts if none comes.
pub(super) fn wait(view: &View<'_>, shortfall: Shortfall, assessment: &mut Assessment) {
    let mut deadline = failing::patience(view);
    if view.app.instances.keys().any(|node| view.is_unreachable(*node)) {
        deadline = view.rollout.spec.upgrade.progress_deadline;
    }
    let waited = view.idle_for();
    // A node that is in progress has a deadline of its own, and may be the one that is missing.
    let is_idle = view.in_flight().is_empty() && assessment.starting().is_empty();
    if is_idle && waited >= deadline {
        *assessment = Assessment::halt(HaltReason::TooFewHealthy(shortfall));
    } else if is_idle {
        assessment.wait(Waiting::MinHealthy { shortfall, waited, deadline });
    }
}

/// An instance that needs a quorum cannot become healthy alone. So if too few are healthy, this starts as many as it
/// takes at once, even before the canary has passed. It stops no healthy instance.
pub(super) fn start_together(view: &View<'_>, assessment: &mut Assessment) {
    let mut members = view.healthy_nodes();
    members.extend(view.rollout.touched_newest_first());
    members.extend(assessment.starting());
    let missing = view.app.required_healthy().saturating_sub(members.len());
    let mut candidates = view.in_order();
    candidates.retain(|(node, progress)| {
        let is_waiting = matches!(progress.step, Step::Prepared { .. }) && !view.is_unreachable(*node);
        is_waiting && view.rollout.was_down(*node) && !members.contains(node)
    });
    // An unhealthy VM may only lack its peers, and may hold the last copy of their data.
    candidates.sort_by_key(|(_, progress)| progress.failing == Some(Failing::Unhealthy));
    for (node, _) in candidates.into_iter().take(missing) {
        assessment.push(Decision::Assign { node, order: Order::Upgrade });
    }
}
