//! Applies plans and the operator commands that control rollouts.

use crate::ids::{NodeId, PlanId, RolloutId};
use crate::state::app::data::TaskMode;
use crate::state::apply::about::About;
use crate::state::apply::{Context, DONE};
use crate::state::command::Applied;
use crate::state::event::EventDetail;
use crate::state::migrate::first;
use crate::state::migrate::rules::Change;
use crate::state::rejection::{Rejection, RolloutAction};
use crate::state::rollout::{
    AbortMode, Elapsed, HaltReason, LeftOut, NodeProgress, Notes, Paused, Phase, Plan, PlanStep, Rollout,
    Step,
};
use crate::state::{ClusterState, Outcome};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The number of plans to keep. Every change to an app makes its plans stale, so old ones are useless.
const PLANS: usize = 64;

/// The number of ended rollouts to keep for `rollout list` and `rollout show`.
const ENDED: usize = 64;

impl ClusterState {
    pub(in crate::state) fn save_plan(&mut self, mut plan: Plan, secrets: &BTreeMap<String, u64>) -> Outcome {
        self.refuse_stale(&plan)?;
        let (id, to) = (plan.id, &plan.to);
        self.refuse_quarantined_target(&plan)?;
        self.refuse_claimed_target(&plan)?;
        if self.removed_release(&to.name, &to.version).is_some() {
            return Err(Rejection::NoSuchRelease { name: to.name.clone(), version: to.version.clone() });
        }
        if self.release(&to.name, &to.version).is_ok_and(|record| !record.is_for(&plan.app)) {
            return Err(Rejection::ReleaseOfOtherApps { version: to.version.clone(), app: plan.app });
        }
        if !secrets.is_empty() {
            plan.to = self.store_with_secrets(&plan.app, &plan.to, secrets);
        }
        self.next.plan += 1;
        self.plans.insert(id, Arc::new(plan));
        while self.plans.len() > PLANS {
            self.plans.pop_first();
        }
        Ok(Applied::Plan(id))
    }

    pub(in crate::state) fn start_rollout(&mut self, context: Context<'_>, id: PlanId) -> Outcome {
        let plan = Arc::clone(self.plans.get(&id).ok_or(Rejection::NoSuchPlan(id))?);
        if let Some(rollout) = self.apps.get(&plan.app).and_then(|app| app.rollout) {
            return Err(Rejection::RolloutRunning { app: plan.app.clone(), rollout });
        }
        self.refuse_stale(&plan)?;
        self.refuse_quarantined_target(&plan)?;
        self.refuse_claimed_target(&plan)?;
        self.apply_proposal(context, &plan)?;
        self.keep_settings(context, &plan);
        let app = self.app(&plan.app)?;
        let rollout = RolloutId(self.next.rollout);
        let mut spec = app.applied_with(plan.to.settings);
        spec.upgrade.method =
            plan.proposal.as_ref().and_then(|one| one.method).unwrap_or(spec.upgrade.method);
        spec.min_healthy = app.min_healthy();
        let begun = Rollout {
            id: rollout,
            nodes: plan
                .steps
                .iter()
                .zip(0..)
                .map(|(step, position)| (step.node, Arc::new(new_progress(step, position))))
                .collect(),
            spec,
            previous: app.current.clone(),
            sequence: 0,
            phase: Phase::Preparing,
            paused: None,
            promoted: false,
            elapsed: Elapsed::default(),
            started_by: self.fact_or_text(context.actor.clone(), first::actor),
            started_at: context.at,
            ended_at: None,
            tasks: Vec::new(),
            failing_first: self.format.has(Change::FailingFirst) && plan.kind().puts_failing_first(app),
            watches_peers: self.format.has(Change::Peers),
            spec_restored: None,
            task_mode: if plan.runs_tasks { app.data_policy().tasks } else { TaskMode::default() },
            plan: Arc::clone(&plan),
        };
        self.next.rollout += 1;
        self.rollouts.insert(rollout, Arc::new(begun));
        if let Some(app) = self.apps.get_mut(&plan.app) {
            app.rollout = Some(rollout);
        }
        self.forget_ended_rollouts();
        let started = EventDetail::RolloutStarted {
            version: plan.to.version.clone(),
            commit: self.commit_of(&plan.to).cloned().map(Box::new),
        };
        self.add_event(context, About::rollout(&plan.app, rollout), started);
        if plan.steps.is_empty() && !plan.leaving.is_empty() {
            // The plan only removes the app from nodes.
            self.complete(context, rollout);
        }
        Ok(Applied::Rollout(rollout))
    }

    pub(in crate::state) fn pause(&mut self, context: Context<'_>, id: RolloutId) -> Outcome {
        let by = self.fact_or_text(context.actor.clone(), first::actor);
        let rollout = self.running_rollout(id, RolloutAction::Pause)?;
        if !rollout.goes_forward() {
            return Err(wrong_phase(rollout, RolloutAction::Pause));
        }
        if rollout.paused.is_none() {
            rollout.paused = Some(Paused { by, at: context.at });
            rollout.sequence += 1;
            let app = rollout.plan.app.clone();
            self.add_event(context, About::rollout(&app, id), EventDetail::Paused);
        }
        DONE
    }

    pub(in crate::state) fn resume(&mut self, context: Context<'_>, id: RolloutId) -> Outcome {
        let rollout = self.running_rollout(id, RolloutAction::Resume)?;
        if rollout.paused.take().is_some() {
            rollout.sequence += 1;
            let app = rollout.plan.app.clone();
            self.add_event(context, About::rollout(&app, id), EventDetail::Resumed);
        }
        DONE
    }

    pub(in crate::state) fn promote(&mut self, context: Context<'_>, id: RolloutId) -> Outcome {
        let rollout = self.running_rollout(id, RolloutAction::Promote)?;
        match rollout.phase {
            Phase::Preparing | Phase::Rolling if !rollout.promoted => {
                rollout.promoted = true;
                rollout.sequence += 1;
                let app = rollout.plan.app.clone();
                self.add_event(context, About::rollout(&app, id), EventDetail::Promoted);
                DONE
            }
            Phase::Preparing | Phase::Rolling => DONE,
            Phase::Committing { .. }
            | Phase::Halted { .. }
            | Phase::Reverting { .. }
            | Phase::Completed
            | Phase::Refused { .. }
            | Phase::Reverted { .. }
            | Phase::Held { .. }
            | Phase::NeedsOperator { .. } => Err(wrong_phase(rollout, RolloutAction::Promote)),
        }
    }

    /// Aborts a rollout in any non-terminal phase. Also clears a pause: the rollback must not wait for a forgotten `resume`.
    pub(in crate::state) fn abort(
        &mut self,
        context: Context<'_>,
        id: RolloutId,
        mode: AbortMode,
    ) -> Outcome {
        let rollout = self.running_rollout(id, RolloutAction::Abort)?;
        if matches!((&rollout.phase, mode), (Phase::Reverting { .. }, AbortMode::Revert)) {
            return DONE;
        }
        let app = rollout.plan.app.clone();
        let by = self.fact_or_text(context.actor.clone(), first::actor);
        let reason = HaltReason::Aborted { by, how: mode };
        self.halt(id, &reason);
        self.add_event(context, About::rollout(&app, id), EventDetail::Aborted { mode });
        DONE
    }

    /// Skips a removed node in all active rollouts. The cluster ignores what it runs.
    pub(in crate::state) fn leave_rollouts(&mut self, node: NodeId) {
        let reason = self.fact_or_text(LeftOut::Removed, first::left_out);
        let active = self.rollouts.values_mut().filter(|rollout| rollout.needs_leader());
        for rollout in active.map(Arc::make_mut) {
            if let Some(progress) = rollout.nodes.get_mut(&node).map(Arc::make_mut) {
                progress.step = Step::Skipped { reason: reason.clone() };
                rollout.sequence += 1;
            }
        }
    }

    pub(in crate::state) fn running_rollout(
        &mut self,
        id: RolloutId,
        what: RolloutAction,
    ) -> Result<&mut Rollout, Rejection> {
        let rollout = self.rollout_mut(id)?;
        if rollout.phase.is_terminal() { Err(wrong_phase(rollout, what)) } else { Ok(rollout) }
    }

    fn forget_ended_rollouts(&mut self) {
        let waits: Vec<RolloutId> = self
            .apps
            .values()
            .flat_map(|app| app.instances.values())
            .filter_map(|instance| instance.assignment.as_ref().map(|assignment| assignment.rollout))
            .chain(self.apps.values().filter_map(|app| Some(app.task.as_ref()?.rollout)))
            .collect();
        let ended: Vec<RolloutId> = self
            .rollouts
            .values()
            .filter(|rollout| rollout.phase.is_terminal() && !waits.contains(&rollout.id))
            .map(|rollout| rollout.id)
            .collect();
        for id in ended.iter().take(ended.len().saturating_sub(ENDED)) {
            self.rollouts.remove(id);
        }
    }
}

fn new_progress(step: &PlanStep, position: u32) -> NodeProgress {
    NodeProgress {
        position,
        method: step.method,
        touched: None,
        had_its_turn: false,
        orphaned: false,
        step: Step::Planned,
        checks: vec![],
        notes: Notes::default(),
        failing: None,
        harms: Vec::new(),
        has_failed: false,
    }
}

pub(in crate::state) fn wrong_phase(rollout: &Rollout, what: RolloutAction) -> Rejection {
    Rejection::WrongPhase { rollout: rollout.id, phase: Box::new(rollout.phase.clone()), what }
}
