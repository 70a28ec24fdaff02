//! Text about nodes that are failing or unreachable before a rollout. The way out depends on the command that started
//! the rollout, and on the spec.

use super::names::Names as _;
use crate::driver::Method;
use crate::ids::NodeId;
use crate::state::ClusterState;
use crate::state::app::failing::Failing;
use crate::state::rollout::kind::RolloutKind;
use crate::state::rollout::{HaltReason, Phase, Rollout, Step};

#[must_use]
pub const fn failing(how: Failing) -> &'static str {
    match how {
        Failing::Down => "down",
        Failing::Unresponsive => "not responding",
        Failing::Unhealthy => "unhealthy",
    }
}

/// Whether the rollout's command has `--skip-node`, and another node would be left.
fn can_skip(rollout: &Rollout) -> bool {
    let taking_part = rollout.nodes.values().filter(|node| !matches!(node.step, Step::Skipped { .. }));
    matches!(rollout.plan.kind(), RolloutKind::Deploy | RolloutKind::Restart | RolloutKind::Rollback)
        && taking_part.count() > 1
}

pub(super) fn unreachable_remedy(node: Option<NodeId>, rollout: &Rollout, state: &ClusterState) -> String {
    let node = node.map_or_else(|| "NODE".to_owned(), |node| state.of(node));
    if can_skip(rollout) {
        format!("restore the node, or run the same command with `--skip-node {node}`")
    } else if rollout.nodes.len() > 1 {
        format!(
            "restore the node, or leave it out with `relupctl node drain {node} --keep-apps` and try again"
        )
    } else {
        "restore the node".to_owned()
    }
}

pub(super) fn unhealthy_remedy(rollout: &Rollout, state: &ClusterState) -> String {
    let (app, nodes) = (&rollout.plan.app, rollout.nodes.len());
    if state.apps.get(app).is_some_and(|app| !app.running) {
        return format!("the app is stopped; run `relupctl app start {app}`, then try again");
    }
    let count = format!("set `already_unhealthy = \"count\"` and `max_unavailable = {nodes}` in [upgrade]");
    if rollout.spec.upgrade.chosen_for_unhealthy().is_some() || rollout.plan.kind() == RolloutKind::CatchUp {
        format!("to upgrade unhealthy nodes too, {count}")
    } else {
        format!("use `relupctl deploy`, which upgrades failing nodes first, or {count}")
    }
}

/// Returns the node, the problem and the remedy, if the rollout was rolled back because a failing node did not recover.
#[must_use]
pub fn still_failing(rollout: &Rollout, state: &ClusterState) -> Option<(NodeId, String, String)> {
    let Phase::Reverted { reason: HaltReason::NodeFailed { node, .. } | HaltReason::NoProgress { node, .. } } =
        &rollout.phase
    else {
        return None;
    };
    let (progress, name) = (rollout.nodes.get(node)?, state.of(*node));
    let was = failing(progress.failing?);
    let problem = format!("it was {was} before its upgrade too, so the release is not quarantined");
    let mut remedy = format!("find the cause with `relupctl app logs {} --node {name}`", rollout.plan.app);
    if progress.method == Method::Hot && rollout.plan.kind() == RolloutKind::Deploy {
        remedy += "; if the fix needs a new VM, deploy with `--restart`";
    }
    if can_skip(rollout) {
        remedy += &format!("; to leave this node out, run the same command with `--skip-node {name}`");
    }
    Some((*node, problem, remedy))
}
