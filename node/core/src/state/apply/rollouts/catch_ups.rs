//! Records which nodes must not catch up right away after a rollout has ended.

use crate::format::{FactOrText, Format};
use crate::ids::RolloutId;
use crate::state::ClusterState;
use crate::state::app::Instance;
use crate::state::migrate::rules::Change;
use crate::state::release::RevisionId;
use crate::state::rollout::purpose::Purpose;
use crate::state::rollout::{LeftOut, NodeProgress, NotReady, Phase, Rollout, Step};
use std::sync::Arc;

impl ClusterState {
    pub(in crate::state) fn hold_back_catch_ups(&mut self, id: RolloutId) {
        let Some(rollout) = self.rollouts.get(&id) else { return };
        let Some(app) = self.apps.get_mut(&rollout.plan.app) else { return };
        for (node, progress) in &rollout.nodes {
            if let Some(instance) = app.instances.get_mut(node).map(Arc::make_mut) {
                hold_back(instance, progress, rollout, app.current.as_ref(), self.format);
            }
        }
    }
}

fn hold_back(
    instance: &mut Instance,
    progress: &NodeProgress,
    rollout: &Rollout,
    current: Option<&RevisionId>,
    format: Format,
) {
    let to = Some(rollout.plan.to.clone());
    let is_left_to_operator = matches!(rollout.phase, Phase::Held { .. } | Phase::NeedsOperator { .. });
    if is_left_to_operator && progress.touched.is_some() {
        instance.catch_up_failed = current.cloned();
    }
    if rollout.phase == Phase::Completed {
        if progress.step == (Step::Skipped { reason: FactOrText::Fact(LeftOut::Requested) }) {
            instance.catch_up_when_healthy = to;
        }
    } else if rollout.plan.purpose == Purpose::CatchUp && !lost_its_host(rollout, progress, format) {
        // What made the node fail may pass, so it gets a second attempt, but no third.
        if progress.failing.is_some() && !is_left_to_operator && instance.catch_up_when_healthy != to {
            instance.catch_up_when_healthy = to;
        } else {
            instance.catch_up_failed = to;
        }
    }
}

/// A catch-up that never reached its node says nothing about the release, and starts again when the node returns.
fn lost_its_host(rollout: &Rollout, progress: &NodeProgress, format: Format) -> bool {
    let is_lost = match (&rollout.phase, &progress.step) {
        (_, Step::Skipped { reason }) => matches!(reason, FactOrText::Fact(LeftOut::OutOfReach { .. })),
        (Phase::Refused { reasons }, _) => {
            reasons.iter().all(|refusal| refusal.reason == FactOrText::Fact(NotReady::OutOfReach))
        }
        _ => false,
    };
    is_lost && format.has(Change::SkippedNodes)
}
