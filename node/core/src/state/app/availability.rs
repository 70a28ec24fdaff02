//! Counts an app's healthy instances against `health.min_healthy`.

use super::shortfall::Shortfall;
use super::{App, Instance};
use crate::driver::{Method, RollbackStrategy, Running};
use crate::format::FactOrText;
use crate::ids::NodeId;
use crate::state::ClusterState;
use crate::state::rollout::{LeftOut, PlanStep, Rollout, Stage, Step};
use std::collections::BTreeSet;

impl Instance {
    /// Whether it ran and passed its health checks at its node's last report.
    #[must_use]
    pub fn is_healthy(&self) -> bool {
        let is_up = self.observed.as_ref().is_some_and(|seen| matches!(seen.running, Running::Up { .. }));
        is_up && self.healthy == Some(true)
    }
}

impl App {
    /// How many instances must stay healthy. Drained and unreachable ones count toward the size of a majority, since
    /// they are still members of the app's cluster. Nodes that are only about to get the app are not.
    #[must_use]
    pub fn required_healthy(&self) -> usize {
        let Some(min_healthy) = self.min_healthy() else { return 0 };
        // A dead host keeps its instance after another has taken its place.
        let is_replaced = |instance: &Instance| instance.leaves && self.spec.instances.is_some();
        let installed = self
            .instances
            .values()
            .filter(|instance| instance.settled.is_some() && !is_replaced(instance))
            .count();
        if installed == 0 {
            return min_healthy.of(self.instances.len());
        }
        min_healthy.of(installed)
    }

    /// The nodes whose instance is healthy, and is not about to be stopped by `rollout`.
    pub fn healthy_nodes<'a>(&'a self, rollout: Option<&'a Rollout>) -> impl Iterator<Item = NodeId> + 'a {
        let counts = move |node: NodeId, instance: &Instance| {
            instance.is_healthy() && !rollout.is_some_and(|rollout| rollout.is_stopping(node, instance))
        };
        self.instances.iter().filter(move |(node, instance)| counts(**node, instance)).map(|(node, _)| *node)
    }
}

impl Rollout {
    /// Why `min_healthy` does not allow this node to restart instead of its planned method. Its agent and the state machine
    /// must agree on that, so it depends on neither gossip nor the node records.
    #[must_use]
    pub fn shortfall_of_fallback(&self, app: &App, node: NodeId) -> Option<Shortfall> {
        if self.plan.exemptions.allows_downtime {
            return None;
        }
        // The last report of a dead host may have been that it is healthy.
        let is_lost = |node: &NodeId| {
            let step = self.nodes.get(node).map(|progress| &progress.step);
            matches!(step, Some(Step::Skipped { reason: FactOrText::Fact(LeftOut::OutOfReach { .. }) }))
        };
        let healthy = app.healthy_nodes(Some(self)).filter(|node| !is_lost(node)).collect();
        Shortfall::of(node, &healthy, app.required_healthy())
    }

    /// Whether the leader's next decision can depend on this node's health. A node that has failed halts the rollout and
    /// rolls back before any healthy one, whatever it reports next.
    pub(in crate::state) fn decides_by_health_of(&self, node: NodeId) -> bool {
        let step = self.nodes.get(&node).map(|progress| &progress.step);
        self.watches_peers && !matches!(step, Some(Step::Failed { .. }))
    }

    /// Whether the instance has the order to restart, or has just done so. Its last report may be about a VM that is gone.
    fn is_stopping(&self, node: NodeId, instance: &Instance) -> bool {
        let Some(progress) = self.nodes.get(&node) else { return false };
        let runs = instance.observed.as_ref().and_then(|seen| seen.revision());
        match progress.step {
            Step::Upgrading { stage, .. } if progress.method == Method::Restart => {
                let has_fallen_back = self.planned_step(node).is_some_and(|step| step.method == Method::Hot);
                // A node that restarts to end old code already runs the new revision, and stays in its bake.
                stage < Stage::Baking || has_fallen_back || runs != Some(&self.plan.to.revision())
            }
            Step::Upgrading { .. } => false,
            Step::Reverted { by: Some(RollbackStrategy::Restart) } => runs == Some(&self.plan.to.revision()),
            _ => progress.step.is_in_flight(),
        }
    }
}

impl ClusterState {
    /// The nodes that count toward `min_healthy` now. A drained host may be shut down at any moment, and the last report
    /// of an unreachable one says nothing.
    pub fn healthy_nodes(&self, app: &App, is_reachable: impl Fn(NodeId) -> bool) -> BTreeSet<NodeId> {
        let rollout = app.rollout.and_then(|id| self.rollout(id).ok());
        let is_in_service = |node: NodeId| self.present(node).is_ok_and(|record| record.drain.is_none());
        app.healthy_nodes(rollout).filter(|node| is_in_service(*node) && is_reachable(*node)).collect()
    }

    /// The first restart among these steps that `min_healthy` rules out, even if each step makes its instance healthy.
    pub fn foreseen_shortfall(
        &self,
        app: &App,
        steps: impl IntoIterator<Item = (NodeId, Method)>,
        is_reachable: impl Fn(NodeId) -> bool,
    ) -> Option<Shortfall> {
        let healthy = self.healthy_nodes(app, is_reachable);
        let mut at_best = healthy.clone();
        let mut first_stop = None;
        for (node, method) in steps {
            at_best.insert(node);
            if method == Method::Restart && healthy.contains(&node) {
                first_stop.get_or_insert(node);
            }
        }
        Shortfall::of(first_stop?, &at_best, app.required_healthy())
    }
}

/// The node and the planned method of each step that is not skipped.
pub fn planned_methods(steps: &[PlanStep]) -> impl Iterator<Item = (NodeId, Method)> {
    steps.iter().filter(|step| step.skip.is_none()).map(|step| (step.node, step.method))
}
