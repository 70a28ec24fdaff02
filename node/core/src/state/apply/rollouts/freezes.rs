//! Applies freezes, and their overrides.

use crate::ids::{AppName, PlanId};
use crate::state::app::{App, Freeze};
use crate::state::apply::about::About;
use crate::state::apply::{Context, DONE};
use crate::state::command::Applied;
use crate::state::event::EventDetail;
use crate::state::rejection::Rejection;
use crate::state::rollout::purpose::Purpose;
use crate::state::{ClusterState, Outcome};
use std::sync::Arc;

impl ClusterState {
    /// The app whose freeze and deploy windows apply to this plan. Rollbacks and catch-ups are exempt.
    #[must_use]
    pub fn restricting_app(&self, plan: PlanId) -> Option<&App> {
        self.plans
            .get(&plan)
            .filter(|plan| plan.purpose == Purpose::Roll)
            .and_then(|plan| self.apps.get(&plan.app))
    }

    pub fn refuse_frozen(&self, plan: PlanId) -> Result<(), Rejection> {
        match self.restricting_app(plan).and_then(|app| Some((app.name(), app.freeze.as_ref()?))) {
            Some((app, freeze)) => Err(Rejection::Frozen { app: app.clone(), reason: freeze.reason.clone() }),
            None => Ok(()),
        }
    }

    pub(in crate::state) fn override_and_start(
        &mut self,
        context: Context<'_>,
        plan: PlanId,
        reason: &str,
    ) -> Outcome {
        let app = self.plans.get(&plan).map(|plan| plan.app.clone());
        let started = self.start_rollout(context, plan)?;
        if let (Some(app), Applied::Rollout(rollout)) = (app, &started) {
            let overridden = EventDetail::Overridden { reason: reason.to_owned() };
            self.add_event(context, About::rollout(&app, *rollout), overridden);
        }
        Ok(started)
    }

    /// Plans stay valid, so one can be started as soon as the freeze ends.
    pub(in crate::state) fn set_freeze(
        &mut self,
        context: Context<'_>,
        name: &AppName,
        reason: Option<&String>,
    ) -> Outcome {
        let app = self.apps.get_mut(name).ok_or_else(|| Rejection::NoSuchApp(name.clone()))?;
        if app.freeze.as_ref().map(|freeze| &freeze.reason) != reason {
            let freeze = |reason: &String| Freeze {
                reason: reason.clone(),
                by: context.actor.clone(),
                since: context.at,
            };
            app.freeze = reason.map(freeze).map(Arc::new);
            self.add_event(context, About::app(name), EventDetail::Freeze { reason: reason.cloned() });
        }
        DONE
    }
}
