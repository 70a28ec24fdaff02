//! Commits the spec of a deploy with its rollout, or brings the previous one back.

use super::specs::changed_location;
use crate::format::Format;
use crate::ids::RolloutId;
use crate::spec::AppSpec;
use crate::state::ClusterState;
use crate::state::app::App;
use crate::state::app::spec_trial::{SiteTrial, SpecRestored, SpecTrial};
use crate::state::apply::Context;
use crate::state::apply::about::About;
use crate::state::event::EventDetail;
use crate::state::rollout::{Phase, Rollout};
use std::sync::Arc;

impl ClusterState {
    /// The trial that begins when a deploy brings this spec. `None` if there is nothing to return to: the app is new,
    /// or is installed nowhere and moves to another release root.
    pub(in crate::state) fn spec_trial_for(&self, spec: &AppSpec) -> Option<SpecTrial> {
        let app = self.apps.get(&spec.name).filter(|_| self.format >= Format::OF_0_7)?;
        let site = app.proxy().map(|old| SiteTrial::between(old, spec.proxy.as_deref()));
        changed_location(&app.spec, spec).is_none().then(|| SpecTrial { previous: app.spec.clone(), site })
    }

    /// Call it when the rollout has ended, and its orders have been withdrawn.
    pub(in crate::state) fn end_spec_trial(&mut self, context: Context<'_>, id: RolloutId) {
        let Some(rollout) = self.rollouts.get(&id).cloned() else { return };
        let name = &rollout.plan.app;
        let Some(app) = self.apps.get_mut(name) else { return };
        let Some(trial) = app.spec_trial.take().filter(|_| !is_committed(&rollout, app)) else { return };
        let tried = app.spec.clone();
        let restored = app.restore_spec(Arc::unwrap_or_clone(trial));
        self.fit_placement(&tried);
        self.pass_secrets(name);
        let Ok(spec) = self.app(name).map(|app| app.spec.clone()) else { return };
        // The previous spec was valid, so this fails only if a VM of the trial still uses the new node names.
        if let Ok(cluster) = self.cluster_for(&spec)
            && let Some(app) = self.apps.get_mut(name)
        {
            app.cluster = cluster;
        }
        self.withdraw_from_added_nodes(&rollout);
        if let Ok(rollout) = self.rollout_mut(id) {
            rollout.spec_restored = Some(restored);
        }
        self.add_event(context, About::rollout(name, id), EventDetail::SpecRestored(restored));
    }

    /// Removes the app from the nodes that only the rollout's spec selected. A node that was left on trial, or has yet
    /// to roll back, keeps it for an operator.
    fn withdraw_from_added_nodes(&mut self, rollout: &Rollout) {
        let is_undone = matches!(rollout.phase, Phase::Refused { .. } | Phase::Reverted { .. });
        let Some(app) = self.apps.get(&rollout.plan.app) else { return };
        let mut added = self.misplaced(app);
        added.retain(|node| is_undone && rollout.planned_step(*node).is_some_and(|step| step.from.is_none()));
        self.withdraw_from(&rollout.plan.app, &added);
        self.place_apps();
    }
}

/// Whether the app stays on the rollout's revision. It may, although the rollout has not reached every node.
fn is_committed(rollout: &Rollout, app: &App) -> bool {
    matches!(rollout.phase, Phase::Completed | Phase::NeedsOperator { reason: None, .. })
        || app.current != rollout.previous
}

impl App {
    fn restore_spec(&mut self, SpecTrial { previous, site }: SpecTrial) -> SpecRestored {
        // Secrets have commands of their own, and may have been set meanwhile.
        self.spec = AppSpec { secrets: self.spec.secrets.clone(), ..previous };
        let Some(SiteTrial { fallback, adds_protection, .. }) = site else { return SpecRestored::Whole };
        if let Some(proxy) = &mut self.spec.proxy {
            (**proxy).clone_from(&fallback);
        }
        self.keep_proxy_policy(&fallback);
        if adds_protection { SpecRestored::ExceptProtection } else { SpecRestored::Whole }
    }
}
