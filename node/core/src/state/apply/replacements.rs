//! Lets an app's unhealthy instances be replaced one at a time. Since format 14.

use super::{Context, DONE};
use crate::ids::{AppName, NodeId};
use crate::state::app::App;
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
            let is_recent = other.replaced_at.is_some_and(|at| now.duration_since(at).abs() < LONGEST_TURN);
            is_recent && other.healthy != Some(true)
        });
        let has_healthy_peer = self.instances_besides(node).any(|other| other.healthy == Some(true));
        self.rollout.is_none() && has_healthy_peer && !is_taken
    }
}

impl ClusterState {
    pub(super) fn claim_replacement(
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
}
