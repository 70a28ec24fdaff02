//! Applies the labels that operators set. They override those in a node's configuration file.

use crate::ids::{AppName, NodeId};
use crate::state::app::App;
use crate::state::apply::about::About;
use crate::state::apply::{Context, DONE};
use crate::state::event::EventDetail;
use crate::state::node::{LabelChanges, NodeRecord};
use crate::state::rejection::Rejection;
use crate::state::{ClusterState, Outcome};
use std::sync::Arc;

impl ClusterState {
    /// Stops no app: one that no longer matches the node stays there until a rollout removes it.
    pub(in crate::state) fn set_node_labels(
        &mut self,
        context: Context<'_>,
        node: NodeId,
        changes: &LabelChanges,
    ) -> Outcome {
        let before = self.present(node)?.clone();
        // Setting the value that the file has is a change, because the file no longer decides it afterwards.
        let mut changes = changes.clone();
        changes.retain(|key, value| match value {
            Some(_) => before.label_changes.get(key) != Some(&*value),
            None => before.labels.contains_key(key),
        });
        if changes.is_empty() {
            return DONE;
        }
        let mut after = before.clone();
        after.label_changes.extend(changes.clone());
        after.labels = after.labels_from(&before.labels);

        let mut affected: Vec<AppName> = Vec::new();
        for app in self.apps.values().filter(|app| app.is_affected_by_labels(&before, &after)) {
            self.refuse_labels(app, &before, &after)?;
            affected.push(app.name().clone());
        }
        // Release roots can be compared only once the apps are placed, and a rejected command must change nothing.
        let mut changed = self.clone();
        changed.nodes.insert(node, Arc::new(after));
        changed.place_apps();
        for name in &affected {
            changed.refuse_arrival_in_shared_root(changed.app(name)?, &before)?;
            if let Some(app) = changed.apps.get_mut(name) {
                // A saved plan may include the node, skip it, or remove the app from it.
                app.basis += 1;
            }
        }
        *self = changed;
        self.add_event(context, About::node(node), EventDetail::LabelsChanged { changes });
        DONE
    }

    fn refuse_labels(&self, app: &App, before: &NodeRecord, after: &NodeRecord) -> Result<(), Rejection> {
        let (node, name, placement) = (before.id, || app.name().clone(), &app.spec.placement);
        let running = app.rollout.and_then(|id| self.rollouts.get(&id));
        // If the deploy fails, the app needs the nodes that its previous spec selects.
        let is_fallback = app.previous_spec().is_some_and(|spec| before.carries(&spec.placement));
        if let Some(rollout) = running.filter(|rollout| rollout.nodes.contains_key(&node) || is_fallback) {
            return Err(Rejection::RolloutRunning { app: name(), rollout: rollout.id });
        }
        let takes_over =
            |other: &NodeRecord| other.id != node && other.drain.is_none() && other.carries(placement);
        if before.carries(placement) && !after.carries(placement) && !self.present_nodes().any(takes_over) {
            return Err(Rejection::LastMatchingNode { app: name(), node });
        }
        let Some(instance) = app.instances.get(&node) else { return Ok(()) };
        if instance.is_empty() && !after.carries(placement) {
            return Ok(());
        }
        let specs = app.specs_on(node);
        let breaks_app = |label: &&String| match after.labels.get(*label) {
            Some(value) if before.labels.get(*label) == Some(value) => false,
            // A wrong value may be the reason why the app is not installed yet.
            Some(_) => !instance.is_empty() && specs.iter().any(|spec| spec.is_managed_by_label(label)),
            None => specs.iter().any(|spec| spec.uses_label(label)),
        };
        match before.labels.keys().find(breaks_app) {
            Some(label) => Err(Rejection::LabelInUse { app: name(), node, label: label.clone() }),
            None => Ok(()),
        }
    }

    /// `before` is the node with its previous labels.
    fn refuse_arrival_in_shared_root(&self, app: &App, before: &NodeRecord) -> Result<(), Rejection> {
        let arrives = app.running && !before.carries(&app.spec.placement);
        if arrives && self.shares_root_with(app, before.id).is_some() {
            self.refuse_shared_root(&app.spec)?;
        }
        Ok(())
    }
}
