//! Lets an app's unhealthy instances be replaced one at a time.

use crate::ids::{AppName, NodeId};
use crate::state::app::{App, Instance, StuckReplacement};
use crate::state::apply::{Context, DONE};
use crate::state::{ClusterState, Outcome};
use jiff::{SignedDuration, Timestamp};
use std::sync::Arc;

/// A turn ends when the new instance is healthy, or after this long, so that a dead host does not keep it.
const LONGEST_TURN: SignedDuration = SignedDuration::from_mins(5);

impl App {
    /// Whether it is this node's turn to replace an unhealthy instance.
    #[must_use]
    pub fn may_replace_on(&self, node: NodeId, now: Timestamp) -> bool {
        let is_taken = self.instances_besides(node).any(|other| {
            let is_recent = other.was_just_replaced(now);
            is_recent && other.healthy != Some(true)
        });
        let has_healthy_peer = self.instances_besides(node).any(|other| other.healthy == Some(true));
        self.rollout.is_none() && has_healthy_peer && !is_taken
    }

    /// Whether an instance may be replaced although none is healthy. The last report of a dead host may be that it is
    /// healthy, so only the node itself can tell that no peer is. But gossip lags, so it may not know yet that the last
    /// replacement has helped.
    #[must_use]
    pub fn may_replace_stuck(&self, now: Timestamp) -> bool {
        let has_just_healed =
            self.instances.values().any(|one| one.was_just_replaced(now) && one.is_healthy());
        let is_idle = self.running && self.rollout.is_none();
        self.restarts_stuck() && is_idle && self.stuck_replacement.is_none() && !has_just_healed
    }
}

impl Instance {
    fn was_just_replaced(&self, now: Timestamp) -> bool {
        self.replaced_at.is_some_and(|at| now.duration_since(at).abs() < LONGEST_TURN)
    }
}

impl ClusterState {
    pub(in crate::state) fn claim_replacement(
        &mut self,
        context: Context<'_>,
        node: NodeId,
        name: &AppName,
    ) -> Outcome {
        self.present(node)?;
        if self.app(name)?.may_replace_on(node, context.at)
            && let Some(instance) = self.apps.get_mut(name).and_then(|app| app.instances.get_mut(&node))
        {
            Arc::make_mut(instance).replaced_at = Some(context.at);
        }
        DONE
    }

    pub(in crate::state) fn claim_stuck_replacement(
        &mut self,
        context: Context<'_>,
        node: NodeId,
        name: &AppName,
    ) -> Outcome {
        self.present(node)?;
        if self.app(name)?.may_replace_stuck(context.at)
            && let Some(app) = self.apps.get_mut(name)
            && let Some(instance) = app.instances.get_mut(&node).filter(|instance| !instance.is_healthy())
        {
            let instance = Arc::make_mut(instance);
            instance.replaced_at = Some(context.at);
            instance.repair += 1;
            app.stuck_replacement = Some(StuckReplacement { node, repair: instance.repair });
        }
        DONE
    }
}
