//! Orders the steps of a plan: failing nodes go first, then those with traffic, and skipped nodes last.

use super::plan::{Draft, mark_canary};
use crate::ids::NodeId;
use crate::spec::Unreachable;
use crate::state::ClusterState;
use crate::state::app::App;
use crate::state::rejection::Rejection;
use crate::state::rollout::kind::RolloutKind;
use crate::state::rollout::{LeftOut, Plan};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The nodes that a plan may leave out.
#[derive(Clone, Debug, Default)]
pub struct Skips {
    /// The operator named these.
    pub requested: BTreeSet<NodeId>,
    /// How long each of these has been unreachable. They are skipped unless the spec refuses that.
    pub dead: BTreeMap<NodeId, Duration>,
}

/// A node is idle if the busiest one has this many times its requests. Hosts behind a load balancer keep their order.
const IDLE_RATIO: u64 = 4;

/// The fewest requests that make a node busy. Fewer are as likely to come from a scanner as from visitors.
const MIN_REQUESTS: u64 = 10;

impl Draft {
    /// Moves idle nodes to the end, because gates cannot judge a canary without requests. `requests` has the recent ones of
    /// each node that could count them. Call [`Self::arranged`] afterwards.
    #[must_use]
    pub fn with_idle_nodes_last(mut self, requests: &BTreeMap<NodeId, u64>) -> Self {
        let most = self.steps.iter().filter_map(|step| requests.get(&step.node)).copied().max().unwrap_or(0);
        if most >= MIN_REQUESTS {
            self.steps
                .sort_by_key(|step| requests.get(&step.node).is_none_or(|own| *own < most / IDLE_RATIO));
        }
        self
    }

    /// Marks the nodes to skip, and puts the steps in their order.
    ///
    /// # Errors
    ///
    /// If only skipped nodes lack the committed revision.
    pub fn arranged(mut self, state: &ClusterState, skips: &Skips) -> Result<Self, Rejection> {
        let app = state.app(&self.app)?;
        let skips_dead = app.spec.upgrade.chosen_for_unreachable() != Some(Unreachable::Refuse);
        for step in &mut self.steps {
            let is_requested = skips.requested.contains(&step.node);
            step.skip = match skips.dead.get(&step.node) {
                Some(silent_for) if skips_dead || is_requested => {
                    Some(LeftOut::OutOfReach { silent_for: *silent_for })
                }
                Some(_) | None => is_requested.then_some(LeftOut::Requested),
            };
        }
        let keeps_settings = !self.renews_settings && self.secrets.is_empty();
        let is_committed = keeps_settings && app.current.as_ref() == Some(&self.to);
        if is_committed && self.steps.iter().all(|step| step.skip.is_some()) {
            if self.leaving.is_empty() {
                return Err(Rejection::NothingToDo { app: self.app, version: self.to.version.clone() });
            }
            self.steps.clear();
        }
        let kind = RolloutKind::of(&self.purpose, self.proposal.is_some(), &self.steps);
        let failing_first = kind.puts_failing_first(app);
        self.steps.sort_by_key(|step| (step.skip.is_some(), !(failing_first && is_failing(app, step.node))));
        mark_canary(app, &mut self.steps);
        Ok(self)
    }

    /// The dead nodes that it leaves out, although neither the operator nor the spec has agreed to that.
    #[must_use]
    pub fn unconfirmed_skips(&self, state: &ClusterState, skips: &Skips) -> Vec<NodeId> {
        let is_open = |app: &App| app.spec.upgrade.chosen_for_unreachable().is_none();
        let is_open = state.apps.get(&self.app).is_some_and(is_open);
        let skipped = self.steps.iter().filter(|step| is_open && step.skip.is_some());
        skipped.map(|step| step.node).filter(|node| !skips.requested.contains(node)).collect()
    }
}

fn is_failing(app: &App, node: NodeId) -> bool {
    app.instances.get(&node).is_some_and(|instance| instance.failing().is_some())
}

/// The app's healthy instances, if the plan skips nodes and upgrades all the healthy ones at once. A restart of them
/// would leave nothing to serve. The last report of an unreachable node does not count.
#[must_use]
pub fn last_healthy(state: &ClusterState, plan: &Plan, is_reachable: impl Fn(NodeId) -> bool) -> Vec<NodeId> {
    let (skipped, steps): (Vec<_>, Vec<_>) = plan.steps.iter().partition(|step| step.skip.is_some());
    if skipped.is_empty() {
        return Vec::new();
    }
    let Some(app) = state.apps.get(&plan.app) else { return Vec::new() };
    let healthy = app.instances.iter().filter(|(_, instance)| instance.healthy == Some(true));
    let healthy: Vec<NodeId> = healthy.map(|(node, _)| *node).filter(|node| is_reachable(*node)).collect();
    let has_canary = steps.iter().any(|step| step.canary);
    let limit = usize::try_from(app.spec.upgrade.max_in_flight).unwrap_or(usize::MAX);
    let first = steps.iter().filter(|step| step.canary || !has_canary).take(limit);
    let first: Vec<NodeId> = first.map(|step| step.node).collect();
    // A failing node is healthy again before any other node is changed.
    let gains_one =
        plan.kind().puts_failing_first(app) && steps.iter().any(|step| is_failing(app, step.node));
    if !gains_one && healthy.iter().all(|node| first.contains(node)) { healthy } else { Vec::new() }
}
