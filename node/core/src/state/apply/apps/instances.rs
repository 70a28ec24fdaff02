//! Applies the choice of hosts for an app with `instances`.

use crate::format::FactOrText;
use crate::ids::{AppName, NodeId};
use crate::spec::AppSpec;
use crate::state::app::App;
use crate::state::app::placement::Placement;
use crate::state::apply::about::About;
use crate::state::apply::{Context, DONE};
use crate::state::event::EventDetail;
use crate::state::rejection::{Rejection, Superseded};
use crate::state::rollout::{LeftOut, Step};
use crate::state::{ClusterState, Outcome};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

impl ClusterState {
    /// Choosing a host again also retries an installation that has failed there.
    pub(in crate::state) fn place_instances(
        &mut self,
        context: Context<'_>,
        name: &AppName,
        basis: u64,
        hosts: &BTreeSet<NodeId>,
        leaving: &BTreeMap<NodeId, Duration>,
    ) -> Outcome {
        let app = self.apps.get_mut(name).filter(|app| app.basis == basis && app.spec.instances.is_some());
        let app = app.ok_or(Rejection::Superseded(Superseded::Placement))?;
        let has_moved = app.placement.hosts != *hosts;
        app.basis += 1;
        for (node, instance) in &mut app.instances {
            if leaving.contains_key(node) {
                let instance = Arc::make_mut(instance);
                (instance.leaves, instance.assignment) = (true, None);
            } else if hosts.contains(node) && instance.settled.is_none() {
                let instance = Arc::make_mut(instance);
                (instance.catch_up_failed, instance.catch_up_when_healthy) = (None, None);
            }
        }
        self.skip_leaving_hosts(name, leaving);
        self.set_hosts(name, hosts);
        if has_moved {
            let hosts = hosts.iter().copied().collect();
            self.add_event(context, About::app(name), EventDetail::Placed { hosts });
        }
        DONE
    }

    /// A rollout that waited for a dead host would keep its successor from catching up.
    fn skip_leaving_hosts(&mut self, name: &AppName, leaving: &BTreeMap<NodeId, Duration>) {
        for rollout in self.rollouts.values_mut().filter(|one| one.plan.app == *name && one.needs_leader()) {
            for (node, silent_for) in leaving {
                let rollout = Arc::make_mut(rollout);
                if let Some(progress) = rollout.nodes.get_mut(node).map(Arc::make_mut) {
                    let reason = FactOrText::Fact(LeftOut::OutOfReach { silent_for: *silent_for });
                    progress.step = Step::Skipped { reason };
                    rollout.sequence += 1;
                }
            }
        }
    }

    /// Does nothing for an app without `instances`.
    pub(in crate::state) fn set_hosts(&mut self, name: &AppName, hosts: &BTreeSet<NodeId>) {
        if let Some(app) = self.apps.get_mut(name).filter(|app| app.spec.instances.is_some()) {
            Arc::make_mut(&mut app.placement).hosts.clone_from(hosts);
            self.place_apps();
        }
    }

    /// Adapts the hosts and the leases to a spec that has replaced `before`. The leader adds the hosts that are missing.
    pub(super) fn fit_placement(&mut self, before: &AppSpec) {
        let Some(app) = self.apps.get(&before.name).filter(|app| app.spec.is_placed_unlike(before)) else {
            return;
        };
        let hosts = self.hosts_to_keep(app);
        let leases = match (app.is_singleton(), before.instances) {
            (false, _) => BTreeMap::new(),
            (true, Some(1)) => app.placement.leases.clone(),
            // These hosts know nothing of a lease yet, so only they can say that they have stopped.
            (true, _) => {
                let running = app.instances.iter().filter(|(_, instance)| !instance.is_empty());
                let running = Vec::from_iter(running.map(|(node, _)| *node));
                running.into_iter().map(|node| (node, self.next_lease(false))).collect()
            }
        };
        if let Some(app) = self.apps.get_mut(&before.name) {
            app.placement = Arc::new(Placement { hosts, leases });
        }
    }

    /// As many of the app's hosts as its spec allows, preferring those where it runs well.
    fn hosts_to_keep(&self, app: &App) -> BTreeSet<NodeId> {
        let is_chosen = |node: &NodeId| app.placement.hosts.contains(node);
        let matches =
            |node: &NodeId| self.present(*node).is_ok_and(|record| record.carries(&app.spec.placement));
        let mut kept = Vec::from_iter(app.instances.iter().filter(|(node, instance)| {
            (is_chosen(node) || !instance.is_empty()) && !instance.leaves && matches(node)
        }));
        kept.sort_by_key(|(node, instance)| {
            Reverse((instance.settled.is_some(), is_chosen(node), instance.is_healthy()))
        });
        kept.into_iter().map(|(node, _)| *node).take(app.spec.instances.unwrap_or(0) as usize).collect()
    }
}
