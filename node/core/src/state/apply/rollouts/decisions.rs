//! Applies the reconciler's decisions.

use super::controls::wrong_phase;
use crate::format::{FactOrText, Format};
use crate::ids::{AppName, Generation, NodeId, RolloutId};
use crate::state::app::Order;
use crate::state::apply::about::About;
use crate::state::apply::{Context, DONE};
use crate::state::command::{Decision, TurnLoss};
use crate::state::event::{Ending, EventDetail};
use crate::state::rejection::{Rejection, RolloutAction, Superseded};
use crate::state::rollout::{HaltReason, LeftOut, Phase, Rollout, Stage, Step, Turn};
use crate::state::{ClusterState, Outcome};
use std::mem;
use std::sync::Arc;

impl ClusterState {
    /// Applies all decisions or none: they were made together, for one `sequence`.
    pub(in crate::state) fn decide(
        &mut self,
        context: Context<'_>,
        id: RolloutId,
        sequence: u64,
        decisions: &[Decision],
    ) -> Outcome {
        let rollout = self.rollout_with_leader(id)?;
        if rollout.sequence != sequence {
            let is = rollout.sequence;
            let late = Superseded::Sequence { rollout: id, is, decided: sequence };
            return Err(Rejection::Superseded(late));
        }
        // Decisions only add to the history, which is most of the state, so the backup leaves it out.
        let (events, recent) = (mem::take(&mut self.events), mem::take(&mut self.recent));
        let before = self.clone();
        let applied =
            decisions.iter().try_for_each(|decision| self.decide_one(context, id, decision).map(drop));
        if applied.is_err() {
            *self = before;
        }
        self.recent = recent;
        for event in mem::replace(&mut self.events, events) {
            self.keep_event(event);
        }
        applied.and(DONE)
    }

    fn decide_one(&mut self, context: Context<'_>, id: RolloutId, decision: &Decision) -> Outcome {
        let rollout = self.rollout_with_leader(id)?;
        if !rollout.permits(decision) {
            return Err(wrong_phase(rollout, RolloutAction::Decide));
        }
        rollout.sequence += 1;
        let app = rollout.plan.app.clone();
        let needs_capacity = match decision {
            Decision::Assign { node, order: Order::Upgrade } => !rollout.was_down(*node),
            other => matches!(other, Decision::GiveTurn { .. }),
        };
        if needs_capacity {
            self.refuse_full(id)?;
        }
        let rollout = self.rollout_with_leader(id)?;
        match decision {
            Decision::Assign { node, order } => return self.assign(context, id, *node, *order),
            Decision::Skip { node, reason } => {
                if let Some(progress) = rollout.nodes.get_mut(node).map(Arc::make_mut) {
                    if *reason == FactOrText::Fact(LeftOut::NotPrepared) {
                        progress.checks = progress.preflight().to_vec();
                    }
                    progress.step = Step::Skipped { reason: reason.clone() };
                }
                self.clear_assignment(&app, *node, id);
                self.add_event(
                    context,
                    About::step(&app, id, *node),
                    EventDetail::LeftOut { reason: reason.clone() },
                );
            }
            Decision::MarkFailing { node, how } => rollout.mark_failing(*node, *how),
            Decision::ExcuseHarms { lost } => rollout.excuse_harms(*lost),
            Decision::RunTask { task, node } => return self.run_task(context, id, task, *node),
            Decision::BeginRolling => {
                rollout.phase = Phase::Rolling;
                let to = rollout.plan.to.release();
                self.mark_as_run(&to);
            }
            Decision::Promote => {
                rollout.promoted = true;
                self.add_event(context, About::rollout(&app, id), EventDetail::PromotedByPolicy);
            }
            Decision::BeginCommitting => rollout.phase = Phase::Committing { decided: false },
            Decision::CommitDecided => self.commit_decided(context, id),
            Decision::Halt { reason } => {
                self.halt(id, reason);
                self.add_event(
                    context,
                    About::rollout(&app, id),
                    EventDetail::Halted { reason: reason.clone() },
                );
            }
            Decision::BeginReverting => {
                if let Phase::Halted { reason } = &rollout.phase {
                    rollout.phase = Phase::Reverting { reason: reason.clone() };
                }
            }
            Decision::Refuse { reasons } => {
                self.end(context, id, Phase::Refused { reasons: reasons.clone() });
            }
            Decision::Hold { elsewhere } => {
                if let Phase::Halted { reason } = &rollout.phase {
                    let held = Phase::Held { reason: reason.clone(), elsewhere: elsewhere.clone() };
                    self.end(context, id, held);
                }
            }
            Decision::Complete => self.complete(context, id),
            Decision::FinishReverting => {
                if let Phase::Reverting { reason } = &rollout.phase {
                    let (reverted, previous) =
                        (Phase::Reverted { reason: reason.clone() }, rollout.previous.clone());
                    if let Some(app) = self.apps.get_mut(&app) {
                        app.current = previous;
                    }
                    self.end(context, id, reverted);
                }
            }
            Decision::CallOperator { nodes } => {
                let needs =
                    Phase::NeedsOperator { reason: rollout.phase.reason().cloned(), nodes: nodes.clone() };
                if matches!(rollout.phase, Phase::Reverting { .. }) {
                    let previous = rollout.previous.clone();
                    if let Some(app) = self.apps.get_mut(&app) {
                        app.current = previous;
                    }
                }
                self.end(context, id, needs);
            }
            Decision::RecordElapsed { elapsed } => rollout.elapsed = *elapsed,
            Decision::GiveTurn { node } => {
                rollout.set_turn(*node, Turn::Given);
                self.add_event(context, About::step(&app, id, *node), EventDetail::TurnGiven);
            }
            Decision::TakeTurn { node, why } => {
                rollout.set_turn(*node, Turn::NotAsked);
                if let Some(progress) = rollout.nodes.get_mut(node).map(Arc::make_mut) {
                    progress.had_its_turn |= *why == TurnLoss::NoProgress;
                }
                self.add_event(context, About::step(&app, id, *node), EventDetail::TurnTaken { why: *why });
            }
        }
        DONE
    }

    /// A rollout that still needs its leader.
    fn rollout_with_leader(&mut self, id: RolloutId) -> Result<&mut Rollout, Rejection> {
        let rollout = self.rollout_mut(id)?;
        if rollout.needs_leader() { Ok(rollout) } else { Err(wrong_phase(rollout, RolloutAction::Decide)) }
    }

    /// Enforces S2 across all rollouts of the app: an ended one may have nodes that still have to roll back or commit.
    fn refuse_full(&self, id: RolloutId) -> Result<(), Rejection> {
        let rollout = self.rollout(id)?;
        let (limit, in_flight_nodes) =
            (rollout.spec.upgrade.max_in_flight, self.in_flight(self.app(&rollout.plan.app)?));
        if u32::try_from(in_flight_nodes.len()).is_ok_and(|count| count < limit) {
            return Ok(());
        }
        Err(Rejection::Superseded(Superseded::Full { rollout: id, limit }))
    }

    fn assign(&mut self, context: Context<'_>, id: RolloutId, node: NodeId, order: Order) -> Outcome {
        let generation = Generation(self.next.generation);
        let name = self.running_rollout(id, RolloutAction::Decide)?.plan.app.clone();
        let instance = self.app(&name)?.instances.get(&node).ok_or(Rejection::NoSuchNode(node))?;
        let other = instance.assignment.as_ref().is_some_and(|assignment| assignment.rollout != id);
        if other && instance.must_revert_or_commit() {
            return Err(Rejection::Superseded(Superseded::OrderWaits { node }));
        }
        let rollout = self.running_rollout(id, RolloutAction::Decide)?;
        let assignment = rollout.order(node, order, generation)?;
        let app = rollout.plan.app.clone();
        self.next.generation += 1;
        let instance =
            self.apps.get_mut(&app).and_then(|app| app.instances.get_mut(&node).map(Arc::make_mut));
        instance.ok_or(Rejection::NoSuchNode(node))?.assignment = Some(assignment);
        self.add_event(context, About::step(&app, id, node), EventDetail::Ordered { order });
        DONE
    }

    /// Commits the app and orders every node to make the release permanent, in a single entry.
    fn commit_decided(&mut self, context: Context<'_>, id: RolloutId) {
        let Ok(rollout) = self.rollout_mut(id) else { return };
        rollout.phase = Phase::Committing { decided: true };
        // A decided commit cannot be paused, and its deadlines must keep running.
        rollout.paused = None;
        let (name, to) = (rollout.plan.app.clone(), rollout.plan.to.clone());
        let ready: Vec<NodeId> = rollout
            .in_order()
            .into_iter()
            .filter(|(_, progress)| matches!(progress.step, Step::ReadyToCommit { .. }))
            .map(|(node, _)| node)
            .collect();
        if let Some(app) = self.apps.get_mut(&name) {
            app.current = Some(to);
            app.basis += 1;
        }
        self.add_event(context, About::rollout(&name, id), EventDetail::CommitDecided);
        for node in ready {
            // Every ready node has an instance: removed nodes are `Skipped`.
            let _ordered = self.assign(context, id, node, Order::Commit);
        }
    }

    pub(in crate::state) fn complete(&mut self, context: Context<'_>, id: RolloutId) {
        let Ok(rollout) = self.rollout(id) else { return };
        let (name, to) = (rollout.plan.app.clone(), rollout.plan.to.clone());
        if let Some(app) = self.apps.get_mut(&name) {
            app.current = Some(to);
        }
        self.end(context, id, Phase::Completed);
        self.withdraw(id);
    }

    /// Stops the rollout from advancing, and cancels the orders that no node is known to have started (S3).
    pub(in crate::state) fn halt(&mut self, id: RolloutId, reason: &HaltReason) {
        let Ok(rollout) = self.rollout_mut(id) else { return };
        rollout.phase = Phase::Halted { reason: reason.clone() };
        // The rollback must not wait for a forgotten `resume`.
        rollout.paused = None;
        rollout.sequence += 1;
        let name = rollout.plan.app.clone();
        let not_begun: Vec<NodeId> = rollout
            .nodes
            .iter()
            .filter(|(_, progress)| not_begun(&progress.step))
            .map(|(node, _)| *node)
            .collect();
        for node in not_begun {
            self.clear_assignment(&name, node, id);
        }
        self.blame_release(id, reason);
    }

    fn clear_assignment(&mut self, app: &AppName, node: NodeId, rollout: RolloutId) {
        let instance = self.apps.get_mut(app).and_then(|app| app.instances.get_mut(&node).map(Arc::make_mut));
        if let Some(instance) = instance
            && instance.assignment.as_ref().is_some_and(|assignment| assignment.rollout == rollout)
        {
            instance.assignment = None;
        }
    }

    fn end(&mut self, context: Context<'_>, id: RolloutId, phase: Phase) {
        self.remember(context, id);
        let Ok(rollout) = self.rollout_mut(id) else { return };
        let waits = matches!(phase, Phase::NeedsOperator { .. });
        // A node may still be running its trial.
        let has_trials = waits || matches!(phase, Phase::Held { .. });
        rollout.phase = phase;
        rollout.paused = None;
        rollout.ended_at = Some(context.at);
        let (name, outcome) = (rollout.plan.app.clone(), Ending::of(&rollout.phase));
        let nodes_to_finish = nodes_to_finish(rollout);
        self.hold_back_catch_ups(id);
        if let Some(app) = self.apps.get_mut(&name) {
            app.rollout = None;
            app.basis += 1;
            for (node, instance) in &mut app.instances {
                let instance = Arc::make_mut(instance);
                let held = instance.assignment.as_ref().is_some_and(|assignment| assignment.rollout == id);
                if held && (!waits || !nodes_to_finish.contains(node)) {
                    instance.assignment = None;
                }
            }
            if !has_trials {
                app.forget_settings();
            }
            app.forget_late_crashes();
        }
        self.end_spec_trial(context, id);
        if self.format >= Format::OF_0_7 {
            // The rollout may have shown that the app has local data.
            self.place_apps();
        }
        if let Some(outcome) = outcome {
            self.add_event(context, About::rollout(&name, id), EventDetail::Ended { outcome });
        }
        if let Ok(release) = self.app(&name).map(|app| app.spec.release.clone()) {
            self.remove_surplus(context, &release);
        }
    }
}

/// Nodes whose orders outlive a rollout that ends with `NeedsOperator`.
fn nodes_to_finish(rollout: &Rollout) -> Vec<NodeId> {
    let owed = rollout.nodes.iter().filter(|(_, progress)| progress.step.turn().is_some());
    owed.map(|(node, _)| *node).collect()
}

const fn not_begun(step: &Step) -> bool {
    match step {
        Step::Planned
        | Step::Preparing { .. }
        | Step::Prepared { .. }
        | Step::PrepareFailed { .. }
        | Step::Skipped { .. }
        | Step::Upgrading { stage: Stage::Assigned, .. } => true,
        Step::Upgrading { stage: Stage::Installing | Stage::Baking, .. }
        | Step::Healthy { .. }
        | Step::Failed { .. }
        | Step::Draining { .. }
        | Step::ReadyToCommit { .. }
        | Step::Committing { .. }
        | Step::Committed
        | Step::Reverting { .. }
        | Step::Reverted { .. }
        | Step::RevertFailed { .. } => false,
    }
}
