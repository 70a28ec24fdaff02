//! Places apps on nodes and removes them. An app's files are kept unless the removal purges them.

use super::identities::identity;
use crate::ids::{AppName, NodeId, RolloutId};
use crate::spec::{AppSpec, root_on};
use crate::state::app::{App, Removal};
use crate::state::apply::about::About;
use crate::state::apply::{Context, DONE};
use crate::state::event::EventDetail;
use crate::state::migrate::rules::Change;
use crate::state::node::{Membership, NodeRecord};
use crate::state::rejection::Rejection;
use crate::state::rollout::{LeftOut, Step};
use crate::state::{ClusterState, Outcome};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

impl ClusterState {
    /// Gives each app an instance on every node that it [selects](App::selection). A node that stops matching but has the app
    /// installed keeps its instance until a rollout removes it.
    pub(in crate::state) fn place_apps(&mut self) {
        let nodes: Vec<_> = self.nodes.values().cloned().collect();
        let in_rollout: BTreeMap<AppName, Vec<NodeId>> = self
            .rollouts
            .values()
            .filter(|rollout| !rollout.phase.is_terminal())
            .map(|rollout| (rollout.plan.app.clone(), rollout.nodes.keys().copied().collect()))
            .collect();
        for app in self.apps.values_mut().filter(|app| app.removal.is_none()) {
            // A node in a running rollout keeps its instance until the end.
            let takes_part =
                |node: &NodeId| in_rollout.get(&app.spec.name).is_some_and(|nodes| nodes.contains(node));
            let before: Vec<NodeId> = app.instances.keys().copied().collect();
            for node in nodes.iter().filter(|node| !node.is_present()) {
                app.instances.remove(&node.id);
            }
            let selected = selected_among(app, &nodes);
            for node in &nodes {
                if selected.contains(&node.id) {
                    let instance = app.instances.entry(node.id).or_default();
                    if instance.leaves {
                        Arc::make_mut(instance).leaves = false;
                    }
                } else if !takes_part(&node.id)
                    && !app.placement.leases.contains_key(&node.id)
                    && app.instances.get(&node.id).is_some_and(|instance| instance.is_empty())
                {
                    app.instances.remove(&node.id);
                }
            }
            identity(app, &nodes);
            if app.instances.keys().any(|node| before.binary_search(node).is_err()) {
                outdate_reports(app);
            }
            if !app.instances.keys().copied().eq(before) {
                app.basis += 1;
            }
        }
    }

    /// The state as this node's agent sees it: a removed node keeps its apps unchanged, and a drained node stops them.
    #[must_use]
    pub fn as_seen_by(self: &Arc<Self>, node: NodeId) -> Arc<Self> {
        let Some(record) = self.nodes.get(&node) else { return Arc::clone(self) };
        let stops_apps = record.stops_apps();
        if record.is_present() && !stops_apps {
            return Arc::clone(self);
        }
        let mut kept = Self::clone(self);
        if !record.is_present() {
            if let Some(record) = kept.nodes.get_mut(&node).map(Arc::make_mut) {
                record.membership = Membership::Present;
            }
            kept.place_apps();
        }
        if stops_apps {
            // A rollout on other nodes changes nothing here.
            kept.apps.values_mut().for_each(|app| (app.running, app.rollout) = (false, None));
        }
        Arc::new(kept)
    }

    /// Nodes that have the app installed but do not match its spec.
    #[must_use]
    pub fn misplaced(&self, app: &App) -> Vec<NodeId> {
        let selects = app.selection();
        let is_misplaced = |node: &NodeId| self.present(*node).is_ok_and(|record| !selects(record));
        let stays = app.instances.iter().filter(|(_, instance)| !instance.leaves && !instance.is_empty());
        let nodes = stays.map(|(node, _)| *node).filter(is_misplaced).collect();
        if self.format.has(Change::Revisions) { nodes } else { Vec::new() }
    }

    /// Marks the app for removal from the nodes that a completed rollout lists as leaving.
    pub(in crate::state) fn withdraw(&mut self, id: RolloutId) {
        let rollout = self.rollouts.get(&id).filter(|rollout| !rollout.plan.leaving.is_empty()).cloned();
        let Some(rollout) = rollout else { return };
        self.withdraw_from(&rollout.plan.app, &rollout.plan.leaving);
        self.place_apps();
    }

    pub(super) fn withdraw_from(&mut self, app: &AppName, nodes: &[NodeId]) {
        let Some(app) = self.apps.get_mut(app) else { return };
        for node in nodes {
            if let Some(instance) = app.instances.get_mut(node).map(Arc::make_mut) {
                instance.leaves = true;
            }
        }
    }

    pub(in crate::state) fn remove_app(
        &mut self,
        context: Context<'_>,
        name: &AppName,
        removal: Removal,
    ) -> Outcome {
        let app = self.app(name)?;
        if let Some(rollout) = app.rollout {
            return Err(Rejection::RolloutRunning { app: name.clone(), rollout });
        }
        // No agent will respond to the pending orders of ended rollouts.
        let reason = crate::format::FactOrText::Fact(LeftOut::Removed);
        let owed =
            self.rollouts.values_mut().filter(|rollout| rollout.plan.app == *name && rollout.needs_leader());
        for rollout in owed.map(Arc::make_mut) {
            for progress in rollout.nodes.values_mut().filter(|progress| progress.step.turn().is_some()) {
                Arc::make_mut(progress).step = Step::Skipped { reason: reason.clone() };
            }
            rollout.sequence += 1;
        }
        if let Some(app) = self.apps.get_mut(name) {
            app.removal = Some(removal);
            app.basis += 1;
            app.instances.values_mut().for_each(|instance| Arc::make_mut(instance).assignment = None);
        }
        self.add_event(context, About::app(name), EventDetail::RemovalOrdered);
        self.forget_ended_app(context, name);
        DONE
    }

    /// A removal does not wait for a node that has left the cluster.
    pub(in crate::state) fn end_removed_apps_on(&mut self, context: Context<'_>, node: NodeId) {
        let ending = self.apps.values_mut().filter(|app| app.removal.is_some());
        let ending: Vec<AppName> =
            ending.filter_map(|app| app.instances.remove(&node).map(|_| app.name().clone())).collect();
        ending.iter().for_each(|app| self.forget_ended_app(context, app));
    }

    /// Records that an agent has removed the app from its node.
    pub(in crate::state) fn report_gone(
        &mut self,
        context: Context<'_>,
        node: NodeId,
        name: &AppName,
    ) -> Outcome {
        let app = self.apps.get_mut(name).ok_or_else(|| Rejection::NoSuchApp(name.clone()))?;
        let is_ordered =
            |instance: &Arc<crate::state::app::Instance>| app.removal.is_some() || instance.leaves;
        if !app.instances.get(&node).is_some_and(is_ordered) {
            // The removal was cancelled.
            return DONE;
        }
        if app.placement.leases.contains_key(&node) {
            // A host that has installed the app releases its lease first, so this report is about an earlier removal.
            if !app.instances[&node].is_empty() {
                return DONE;
            }
            Arc::make_mut(&mut app.placement).leases.remove(&node);
        }
        app.instances.remove(&node);
        app.basis += 1;
        let about = About { app: Some(name), node: Some(node), rollout: None };
        self.add_event(context, about, EventDetail::AppGone);
        self.forget_ended_app(context, name);
        DONE
    }

    /// Deletes a removed app once no node has it. A task that is being stopped must report first, and a lease must end.
    pub(in crate::state) fn forget_ended_app(&mut self, context: Context<'_>, name: &AppName) {
        let has_ended = |app: &App| {
            app.removal.is_some()
                && app.instances.is_empty()
                && app.task.is_none()
                && app.placement.leases.is_empty()
        };
        if self.apps.get(name).is_some_and(has_ended) {
            self.apps.remove(name);
            self.plans.retain(|_, plan| plan.app != *name);
            self.add_event(context, About::app(name), EventDetail::AppGone);
        }
    }

    /// Two apps in one release root would start each other's versions. Stopped apps are ignored, so that an app can be
    /// renamed. Apps that already share a root keep running.
    pub(crate) fn refuse_shared_root(&self, spec: &AppSpec) -> Result<(), Rejection> {
        if !self.format.has(Change::Revisions) {
            return Ok(());
        }
        let mut nodes = self.present_nodes().filter(|node| node.carries(&spec.placement));
        let taken = nodes.find_map(|node| {
            let owner = self.others_in_root(spec, node).find(|app| app.running)?;
            let root = root_on(spec, node)?.display().to_string();
            Some(Rejection::RootTaken { app: owner.name().clone(), node: node.id, root })
        });
        taken.map_or(Ok(()), Err)
    }

    /// Other apps in the release root that this spec has on the node, running or stopped.
    fn others_in_root<'a>(
        &'a self,
        spec: &'a AppSpec,
        node: &'a NodeRecord,
    ) -> impl Iterator<Item = &'a App> {
        let root = root_on(spec, node);
        self.apps.values().filter(move |app| {
            let is_there = app.instances.contains_key(&node.id) && app.removal.is_none();
            *app.name() != spec.name && is_there && root.is_some() && root_on(&app.spec, node) == root
        })
    }

    /// Another app, if any, that should be running from this app's release root.
    #[must_use]
    pub fn shares_root_with<'a>(&'a self, app: &'a App, node: NodeId) -> Option<&'a App> {
        self.others_in_root(&app.spec, self.present(node).ok()?).find(|other| other.running)
    }

    /// Whether this app must not modify its release root on the node, because another app shares it.
    #[must_use]
    pub fn leaves_root_alone(&self, app: &App, node: NodeId) -> bool {
        let Ok(record) = self.present(node) else { return false };
        let is_stopped = !app.running && self.shares_root_with(app, node).is_some();
        let ends = app.ends_on(node) && self.others_in_root(&app.spec, record).next().is_some();
        self.format.has(Change::Revisions) && (is_stopped || ends)
    }
}

fn selected_among(app: &App, nodes: &[Arc<NodeRecord>]) -> BTreeSet<NodeId> {
    let selects = app.selection();
    let selected = nodes.iter().filter(|node| node.is_present() && selects(node)).map(|node| node.id);
    // A pinned app that has lost its only host gets a single one.
    let limit = if app.instances.is_empty() && app.data_policy().is_pinned { 1 } else { usize::MAX };
    selected.take(limit).collect()
}

/// Asks the app's hosts for new reports, because it may have written its first data since their last ones.
fn outdate_reports(app: &mut App) {
    for instance in app.instances.values_mut().filter(|instance| instance.data.is_some()) {
        if let Some(data) = &mut Arc::make_mut(instance).data {
            Arc::make_mut(data).is_outdated = true;
        }
    }
}
