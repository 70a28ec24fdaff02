//! What a rollout is waiting for, and whether that is part of its normal progress.

use super::{optional, optional_node_name};
use relupd_core::ids::NodeId;
use relupd_core::rollout::Waiting;
use relupd_core::state::ClusterState;
use relupd_core::state::rollout::Rollout;
use relupd_core::words;
use relupd_proto::api::v1::{self, WaitCause};
use std::time::Duration;

/// A bake that lasts this much longer than planned is waiting for health checks or gates.
const OVERDUE_AFTER: Duration = Duration::from_secs(30);

pub(crate) fn conditions(state: &ClusterState, rollout: &Rollout, waiting: &[Waiting]) -> Vec<v1::Condition> {
    let is_unhealthy = |node: NodeId| {
        let instance = state.apps.get(&rollout.plan.app).and_then(|app| app.instances.get(&node));
        instance.is_some_and(|instance| instance.healthy == Some(false))
    };
    let condition = |waiting: &Waiting| v1::Condition {
        node_id: optional(waiting.node().as_ref()),
        node_name: optional_node_name(state, waiting.node()),
        text: words::waiting(waiting, state),
        cause: cause(waiting, waiting.node().is_some_and(is_unhealthy)).into(),
    };
    waiting.iter().map(condition).collect()
}

fn cause(waiting: &Waiting, is_unhealthy: bool) -> WaitCause {
    match waiting {
        Waiting::Resume { .. } | Waiting::Promotion { .. } | Waiting::TaskUnknown { .. } => {
            WaitCause::Operator
        }
        Waiting::OutOfReach { .. }
        | Waiting::TaskNodeUnreachable { .. }
        | Waiting::NoNodeForTask { .. }
        | Waiting::Fetching { .. }
        | Waiting::Recovery { .. }
        | Waiting::MinHealthy { .. }
        | Waiting::FirstHealth { .. } => WaitCause::Node,
        Waiting::Baking { waited, bake, .. }
            if is_unhealthy || waited.saturating_sub(*bake) >= OVERDUE_AFTER =>
        {
            WaitCause::Node
        }
        Waiting::Preparing { .. }
        | Waiting::Secrets { .. }
        | Waiting::Lease { .. }
        | Waiting::Task { .. }
        | Waiting::EarlierTask { .. }
        | Waiting::Installing { .. }
        | Waiting::Baking { .. }
        | Waiting::InFlight { .. }
        | Waiting::Draining { .. }
        | Waiting::Committing { .. }
        | Waiting::Reverting { .. }
        | Waiting::Reinstalling { .. }
        | Waiting::Restarted { .. }
        | Waiting::Turn { .. } => WaitCause::Progress,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use relupd_core::samples;

    #[test]
    fn a_bake_is_progress_unless_the_node_is_unhealthy_or_overdue() {
        let baking = |seconds| Waiting::Baking {
            node: samples::node(1),
            waited: Duration::from_secs(seconds),
            bake: Duration::from_secs(60),
            deadline: Duration::from_secs(300),
        };
        assert_eq!(cause(&baking(65), false), WaitCause::Progress);
        assert_eq!(cause(&baking(5), true), WaitCause::Node);
        assert_eq!(cause(&baking(90), false), WaitCause::Node);
    }
}
