//! Turns the state in a backup into the initial state of a restored cluster. This happens before the cluster has a log,
//! so it is not part of any format.

use super::Context;
use crate::ids::{CommandId, NodeId, RolloutId};
use crate::state::ClusterState;
use crate::state::actor::Actor;
use crate::state::command::Decision;
use crate::state::rejection::Rejection;
use crate::state::release::Attachments;
use crate::state::rollout::task::{Printed, TaskEnd, TaskReport};
use crate::state::rollout::{AbortMode, Phase};
use jiff::Timestamp;
use std::collections::BTreeMap;
use std::sync::Arc;

impl ClusterState {
    /// Drops what was true only of the lost hosts. Apps keep their specs, secrets, history and committed revision.
    /// `node` is the node that the backup is of.
    pub fn restore(
        &mut self,
        node: NodeId,
        id: CommandId,
        actor: &Actor,
        at: Timestamp,
    ) -> Result<(), Rejection> {
        let context = Context { id, actor, at };
        let running: Vec<RolloutId> = self.apps.values().filter_map(|app| app.rollout).collect();
        for rollout in running {
            self.end_lost_rollout(context, rollout)?;
        }
        // Rollouts that have ended may still wait for nodes to roll back or commit.
        let nodes: Vec<NodeId> = self.nodes.keys().copied().collect();
        nodes.into_iter().for_each(|node| self.leave_rollouts(node));
        self.end_lost_tasks(context)?;
        self.unset_unreadable_secrets(node);
        for app in self.apps.values_mut() {
            // A node that cannot open the app reports nothing, so an old report could stay forever.
            app.instances.values_mut().for_each(|instance| *instance = Arc::default());
            app.restore_schedules(at);
            app.basis += 1;
        }
        self.place_apps();
        // Pushing a release again does not bring back the relups that were derived for it.
        let releases = Arc::make_mut(&mut self.releases).values_mut().flat_map(BTreeMap::values_mut);
        releases.for_each(|release| Arc::make_mut(release).attachments = Attachments::default());
        Ok(())
    }

    /// No node is left to upgrade or to roll back, and a running rollout would keep the next one from starting.
    fn end_lost_rollout(&mut self, context: Context<'_>, id: RolloutId) -> Result<(), Rejection> {
        let rollout = self.rollout(id)?;
        if matches!(rollout.phase, Phase::Halted { .. } | Phase::Reverting { .. }) {
            // It may have failed after its commit was decided.
            let (name, previous) = (rollout.plan.app.clone(), rollout.previous.clone());
            if let Some(app) = self.apps.get_mut(&name) {
                app.current = previous;
            }
        }
        self.abort(context, id, AbortMode::Hold)?;
        let sequence = self.rollout(id)?.sequence;
        self.decide(context, id, sequence, &[Decision::Hold { elsewhere: Vec::new() }]).map(drop)
    }

    fn end_lost_tasks(&mut self, context: Context<'_>) -> Result<(), Rejection> {
        let orders = self.apps.values().filter_map(|app| Some((app.name().clone(), app.task.clone()?)));
        let orders: Vec<_> = orders.collect();
        for (app, order) in orders {
            let (printed, end) = (Printed::default(), Some(TaskEnd::Unknown));
            self.report_task(context, &TaskReport { node: order.node, app, id: order.id, printed, end })?;
        }
        Ok(())
    }

    /// Older backups may have secrets that were not sealed for their node yet. A rollout would wait for them forever,
    /// whereas a plan names the secrets that are not set.
    fn unset_unreadable_secrets(&mut self, node: NodeId) {
        for app in self.apps.values_mut() {
            app.forget_unreadable_keys(node);
            let stored = &app.secrets;
            app.spec.secrets.retain(|name, version| {
                let secret = stored.get(name).and_then(|versions| versions.get(&*version));
                secret.is_some_and(|secret| secret.keys.contains_key(&node))
            });
        }
        self.early_secrets.retain(|_, secrets| {
            secrets.retain(|_, versions| versions.values().all(|secret| secret.keys.contains_key(&node)));
            !secrets.is_empty()
        });
    }
}
