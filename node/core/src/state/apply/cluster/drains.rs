//! Applies drains, which take a node out of service temporarily.

use crate::ids::NodeId;
use crate::state::apply::about::About;
use crate::state::apply::{Context, DONE};
use crate::state::event::EventDetail;
use crate::state::node::Drain;
use crate::state::rejection::Rejection;
use crate::state::rollout::{Rollout, Step};
use crate::state::{ClusterState, Outcome};
use jiff::Timestamp;
use std::collections::BTreeSet;
use std::sync::Arc;

impl ClusterState {
    /// The nodes that are drained or removed.
    #[must_use]
    pub fn unavailable(&self) -> BTreeSet<NodeId> {
        let nodes = self.nodes.values().filter(|node| node.drain.is_some() || !node.is_present());
        nodes.map(|node| node.id).collect()
    }

    /// The state does not know which nodes vote or are reachable, so the proposer checks the quorum. That check is
    /// valid only if no other node has become unavailable since.
    pub(in crate::state) fn expect_unavailable(
        &self,
        checked: Option<&BTreeSet<NodeId>>,
    ) -> Result<(), Rejection> {
        match checked {
            Some(checked) if !self.unavailable().is_subset(checked) => Err(Rejection::StaleQuorumCheck),
            Some(_) | None => Ok(()),
        }
    }

    pub(in crate::state) fn drain_node(
        &mut self,
        context: Context<'_>,
        node: NodeId,
        drain: &Drain,
    ) -> Outcome {
        self.present(node)?;
        self.refuse_drain_while_busy(node, drain)?;
        self.set_drain(node, Some(drain.clone()));
        let ordered = EventDetail::DrainOrdered { until: drain.until, keeps_apps: drain.keeps_apps };
        self.add_event(context, About::node(node), ordered);
        DONE
    }

    /// `due` is the end time of the expired drain. Another drain may have replaced it in the meantime.
    pub(in crate::state) fn undrain_node(
        &mut self,
        context: Context<'_>,
        node: NodeId,
        due: Option<Timestamp>,
    ) -> Outcome {
        let drain = self.present(node)?.drain.clone();
        let has_ended = |drain: &Drain| due.is_none() || (drain.until == due && due <= Some(context.at));
        if !drain.as_ref().is_some_and(has_ended) {
            return DONE;
        }
        self.set_drain(node, None);
        self.add_event(context, About::node(node), EventDetail::DrainEnded);
        DONE
    }

    /// A host must not be shut down during a rollout or task. Even after a rollout has ended, it may still have to
    /// start a version of its app.
    fn refuse_drain_while_busy(&self, node: NodeId, drain: &Drain) -> Result<(), Rejection> {
        for app in self.apps.values() {
            let name = || app.name().clone();
            let takes_part = |rollout: &Arc<Rollout>| {
                let step = rollout.nodes.get(&node).map(|progress| &progress.step);
                step.is_some_and(|step| !matches!(step, Step::Skipped { .. }))
            };
            let rollout = app.rollout.filter(|id| self.rollouts.get(id).is_some_and(takes_part));
            let task = app.task.as_ref().filter(|task| task.node == node).map(|task| task.rollout);
            if let Some(rollout) = rollout.or(task) {
                return Err(Rejection::RolloutRunning { app: name(), rollout });
            }
            let owes = app.instances.get(&node).is_some_and(|instance| instance.must_revert_or_commit());
            if owes && !drain.keeps_apps {
                return Err(Rejection::PendingOrder { app: name(), node });
            }
        }
        Ok(())
    }

    /// Makes saved plans stale, whether they include the node or skip it.
    fn set_drain(&mut self, node: NodeId, drain: Option<Drain>) {
        if let Some(record) = self.nodes.get_mut(&node).map(Arc::make_mut) {
            record.drain = drain;
        }
        for app in self.apps.values_mut().filter(|app| app.instances.contains_key(&node)) {
            app.basis += 1;
        }
    }
}
