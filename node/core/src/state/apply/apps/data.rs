//! Applies what hosts report about the data of their instances.

use crate::ids::{AppName, NodeId};
use crate::state::app::App;
use crate::state::app::learned::LostName;
use crate::state::apply::DONE;
use crate::state::rejection::Rejection;
use crate::state::{ClusterState, Outcome};
use crate::storage::HostData;
use std::sync::Arc;

impl ClusterState {
    /// A plan becomes stale only if it would treat the app differently now.
    pub(in crate::state) fn report_data(&mut self, node: NodeId, name: &AppName, data: &HostData) -> Outcome {
        let app = self.apps.get_mut(name).ok_or_else(|| Rejection::NoSuchApp(name.clone()))?;
        let treatment = |app: &App| {
            let policy = app.data_policy();
            (policy.is_pinned, policy.tasks, policy.shared_in_overlap.is_some())
        };
        let before = treatment(app);
        let instance = app.instances.get_mut(&node).map(Arc::make_mut).ok_or(Rejection::NoSuchNode(node))?;
        instance.data = Some(Arc::new(data.clone()));
        if instance.has_data() && app.learned.lost_storage.is_some() {
            Arc::make_mut(&mut app.learned).lost_storage = None;
        }
        if app.rollout.is_none() && treatment(app) != before {
            app.basis += 1;
        }
        self.place_apps();
        DONE
    }

    pub(in crate::state) fn report_lost_name(&mut self, node: NodeId, app: &AppName, name: &str) -> Outcome {
        let app = self.apps.get_mut(app).ok_or_else(|| Rejection::NoSuchApp(app.clone()))?;
        let lost = LostName { name: name.to_owned(), rollout: app.rollout };
        Arc::make_mut(&mut app.learned).lost_names.insert(node, lost);
        if app.rollout.is_none() {
            app.basis += 1;
        }
        DONE
    }

    /// Keeps the apps whose data leaves with this node from starting on several others, each with data of its own.
    pub(in crate::state) fn note_lost_data(&mut self, node: NodeId) {
        for app in self.apps.values_mut().filter(|app| app.has_data_only_on(node)) {
            let storage = app.data_policy().storage;
            Arc::make_mut(&mut app.learned).lost_storage = Some(storage);
        }
    }
}
