//! Checks that a plan still fits the state, and puts the spec that it brings on trial.

use crate::ids::AppName;
use crate::spec::AppSpec;
use crate::state::ClusterState;
use crate::state::apply::Context;
use crate::state::apply::about::About;
use crate::state::rejection::Rejection;
use crate::state::rollout::{Plan, PlanStep, Proposal};
use std::sync::Arc;

impl ClusterState {
    /// The state as it would be if this spec were applied.
    pub fn with_spec(&self, spec: &AppSpec) -> Result<Self, Rejection> {
        let mut supposed = self.clone();
        supposed.store_spec(spec)?;
        Ok(supposed)
    }

    /// The state to plan in. The app keeps its `basis`, so that the plan depends on the real state.
    pub fn supposing(&self, Proposal { spec, method, lifts, hosts }: &Proposal) -> Result<Self, Rejection> {
        let mut supposed = self.with_spec(spec)?;
        supposed.set_hosts(&spec.name, hosts);
        supposed.quarantine.retain(|digest, _| Some(*digest) != *lifts);
        if let Some(app) = supposed.apps.get_mut(&spec.name) {
            app.basis = self.basis_of(&spec.name);
            app.spec.upgrade.method = method.unwrap_or(spec.upgrade.method);
        }
        Ok(supposed)
    }

    /// 0 for an app that does not exist yet.
    #[must_use]
    pub fn basis_of(&self, app: &AppName) -> u64 {
        self.apps.get(app).map_or(0, |app| app.basis)
    }

    pub(in crate::state) fn refuse_stale(&self, plan: &Plan) -> Result<(), Rejection> {
        if plan.proposal.is_none() {
            self.app(&plan.app)?;
        }
        if self.basis_of(&plan.app) == plan.basis { Ok(()) } else { Err(self.stale(plan)) }
    }

    pub(in crate::state) fn refuse_quarantined_target(&self, plan: &Plan) -> Result<(), Rejection> {
        match plan.proposal.as_ref().and_then(|proposal| proposal.lifts) == Some(plan.to.manifest) {
            true => Ok(()),
            false => self.refuse_quarantined(&plan.to.release()),
        }
    }

    fn stale(&self, Plan { id, app, basis, to, .. }: &Plan) -> Rejection {
        let (was, is) = (*basis, self.basis_of(app));
        Rejection::StalePlan { plan: *id, app: app.clone(), was, is, version: to.version.clone() }
    }

    /// The `basis` does not cover an app that is new, or nodes that only the new spec matches, so they are checked here.
    pub(in crate::state) fn apply_proposal(
        &mut self,
        context: Context<'_>,
        plan: &Plan,
    ) -> Result<(), Rejection> {
        let Some(proposal) = &plan.proposal else { return Ok(()) };
        let supposed = self.supposing(proposal)?;
        let app = supposed.app(&plan.app)?;
        let selects = app.selection();
        let is_available =
            |step: &PlanStep| self.present(step.node).is_ok_and(|node| node.drain.is_none() && selects(node));
        let has_release =
            self.release(&plan.to.name, &plan.to.version).is_ok_and(|record| plan.to.is_of(&record.id));
        let has_secrets = app.unset_secrets().is_empty();
        if !(plan.steps.iter().all(is_available) && has_release && has_secrets) {
            return Err(self.stale(plan));
        }
        let trial = self.spec_trial_for(&proposal.spec);
        if let Some(event) = self.store_spec(&proposal.spec)? {
            if let Some(app) = self.apps.get_mut(&plan.app) {
                app.spec_trial = trial.map(Arc::new);
            }
            self.add_event(context, About::app(&plan.app), event);
        }
        self.set_hosts(&plan.app, &proposal.hosts);
        if let Some(digest) = proposal.lifts.filter(|digest| self.quarantine.contains_key(digest)) {
            self.lift_quarantine(context, digest)?;
        }
        Ok(())
    }
}
