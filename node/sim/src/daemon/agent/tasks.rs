//! Runs an agent's tasks on a simulated host, and passes the evidence for each effect and report to the promises.

use super::Agent;
use super::running::{EffectEvidence, RunningTask};
use crate::coverage::Situation;
use crate::daemon::calls::Caller;
use crate::daemon::context::Context;
use crate::daemon::output::DaemonOutput;
use crate::host::Operation;
use crate::promises;
use relupd::agent::ledger_file;
use relupd_core::agent::ContextError;
use relupd_core::agent::action::{Action, Attempt, Authority, Effect};
use relupd_core::agent::ledger::LedgerEntry;
use relupd_core::agent::outcome::{Ended, PlaceError};
use relupd_core::agent::work::{Task, TaskResult};
use relupd_core::driver::Drained;
use relupd_core::spec::MethodPolicy;
use relupd_core::state::ClusterState;
use relupd_core::state::app::Order;
use relupd_core::state::command::{Command, Report};
use relupd_core::state::release::ReleaseId;
use relupd_core::state::rollout::Stage;
use std::sync::Arc;

impl Agent {
    pub(super) fn begin(
        &mut self,
        task: Task,
        state: &Arc<ClusterState>,
        context: &mut Context<'_>,
    ) -> RunningTask {
        match task {
            Task::Confirm => {
                self.evidence = EffectEvidence { read: Some(context.at), noted: None };
                RunningTask::Confirm { call: context.read(Caller::Agent(self.app.clone())) }
            }
            Task::Write(entry) => {
                if self.work.is_changing() {
                    let earlier = self.work.core().ledger().clone();
                    self.evidence.noted = Some((earlier, context.contact.age(context.now)));
                }
                RunningTask::Write { entry, until: context.now + context.fsync() }
            }
            Task::Attempt(attempt) => {
                self.evidence = EffectEvidence::default();
                context.count(&attempt);
                if let Attempt::Report { report, .. } = &attempt {
                    self.check_gates(report, state, context);
                }
                self.attempt(attempt, state, context)
            }
            Task::Effect(effect) => {
                context.count(&effect);
                self.effect(effect, state, context)
            }
        }
    }

    fn check_gates(&self, report: &Report, state: &ClusterState, context: &mut Context<'_>) {
        let Some(rollout) = self.work.core().order(state).and_then(|order| state.rollout(order.rollout).ok())
        else {
            return;
        };
        let crashes = context.app(&self.app).is_some_and(|app| app.has_own_crash(&rollout.plan.to.version));
        let is_conclusive = self.gates.evidence.is_conclusive();
        if is_conclusive && matches!(report, Report::Healthy { .. } | Report::ReadyToCommit { .. }) {
            context.coverage.reach(&Situation::RegressionIsTolerated);
        }
        let broken = promises::a_gate_fails_a_new_release_that_crashes_and_no_other(
            rollout,
            report,
            crashes,
            is_conclusive,
        );
        context.outputs.extend(broken.map(DaemonOutput::Broken));
    }

    /// Counts a hot upgrade that the last check before the load has declined.
    pub(super) fn count_decline(&self, state: &ClusterState, context: &mut Context<'_>) {
        let order = self.work.core().order(state).filter(|order| order.order == Order::Upgrade);
        if let Some(rollout) = order.and_then(|order| state.rollout(order.rollout).ok()) {
            context.coverage.reach(&match rollout.spec.upgrade.method {
                MethodPolicy::Hot => Situation::NotHotAtLoadUnderHot,
                MethodPolicy::Auto | MethodPolicy::Restart => Situation::NotHotAtLoadUnderAuto,
            });
        }
    }

    /// The result of a task that only takes time, once that time has passed.
    pub(super) fn elapsed_task(&mut self, context: &mut Context<'_>) -> Option<TaskResult> {
        let now = context.now;
        match self.running.take_if(|running| running.until().is_some_and(|until| now >= until))? {
            RunningTask::Write { entry, .. } => {
                Some(TaskResult::Written(context.write_ledger(&self.app, &entry)))
            }
            RunningTask::Fetch { release, .. } if context.can_fetch() => {
                context.fetched.insert(release.manifest);
                self.running = Some(self.place(release, context));
                None
            }
            RunningTask::Fetch { release, .. } => {
                let action = Attempt::Place { release: release.clone() }.into();
                let error =
                    ContextError::Fetch { release: Box::new(release), reason: "no peer has it".into() };
                Some(self.task_result(&action, Ended::Placed(Err(PlaceError::Fetch(error))), context))
            }
            running => {
                self.running = Some(running);
                None
            }
        }
    }

    pub(super) fn task_result(&self, action: &Action, ended: Ended, context: &mut Context<'_>) -> TaskResult {
        if let Ended::Observed(Ok(seen)) = &ended {
            context.coverage.observed(seen);
        }
        context.log(|| format!("{}: {} -> {}", self.app, action.name(), summary(&ended)));
        TaskResult::Ended(ended)
    }

    fn place(&self, release: ReleaseId, context: &mut Context<'_>) -> RunningTask {
        let operation = Operation::Place { version: release.version.clone(), manifest: release.manifest };
        self.operate(operation, Attempt::Place { release }.into(), context)
    }

    fn attempt(
        &mut self,
        attempt: Attempt,
        state: &Arc<ClusterState>,
        context: &mut Context<'_>,
    ) -> RunningTask {
        let (node, app) = (context.me, self.app.clone());
        let operation = match &attempt {
            Attempt::Observe => Operation::Observe,
            Attempt::Preflight { transition } => Operation::Preflight(transition.clone()),
            Attempt::Verify { transition, .. } => Operation::Verify(transition.clone()),
            Attempt::Drain { transition, purge } => Operation::Drain(transition.clone(), *purge),
            Attempt::DrainOld => Operation::DrainOld,
            Attempt::Place { release } if context.fetched.contains(&release.manifest) => {
                return self.place(release.clone(), context);
            }
            Attempt::Place { release } => {
                let until = context.now + context.fetch_time();
                return RunningTask::Fetch { release: release.clone(), until };
            }
            Attempt::Report { generation, report } => {
                let reported = self.agent_report(report, state, context);
                context.outputs.extend(reported.map(|report| DaemonOutput::Reports(Box::new(report))));
                let (generation, report) = (*generation, report.clone());
                return self.propose(Command::Report { node, app, generation, report }, attempt, context);
            }
            Attempt::ReportOrphan { rollout, outcome } => {
                let (rollout, outcome) = (*rollout, outcome.clone());
                return self.propose(Command::ReportOrphan { node, app, rollout, outcome }, attempt, context);
            }
            Attempt::Announce { observation, healthy, noted, differs } => {
                let (observation, healthy) = (observation.clone(), *healthy);
                let (noted, differs) = (noted.clone(), differs.clone());
                let command = Command::Observe { node, app, observation, healthy, noted, differs };
                return self.propose(command, attempt, context);
            }
            Attempt::ReportGone => {
                return self.propose(Command::ReportGone { node, app }, attempt, context);
            }
        };
        self.operate(operation, attempt.into(), context)
    }

    fn effect(
        &mut self,
        effect: Effect,
        state: &Arc<ClusterState>,
        context: &mut Context<'_>,
    ) -> RunningTask {
        let operation = match &effect {
            Effect::Install { transition, trial } => {
                let report = Report::Stage { stage: Stage::Installing };
                let (node, app, generation) = (context.me, self.app.clone(), trial.generation);
                context.propose(Caller::StageReport, Command::Report { node, app, generation, report });
                Operation::InstallTrial(transition.clone(), Box::new(trial.clone()))
            }
            Effect::Commit { transition } => Operation::Commit(transition.clone()),
            Effect::RollBack { unhealthy: true, .. } => Operation::Restart,
            Effect::RollBack { transition, strategy, .. } => {
                Operation::RollBack(transition.clone(), *strategy)
            }
            Effect::Repair { decided: Some(decided), overlaps: true, .. } => {
                Operation::RepairByOverlap(decided.clone())
            }
            Effect::Repair { decided, .. } => Operation::Repair(decided.clone()),
            Effect::Replace { running, overlaps: true, .. } => Operation::RepairByOverlap(running.clone()),
            Effect::Replace { overlaps: false, .. } => Operation::Stop,
            Effect::HandOver { .. } => Operation::HandOver,
            Effect::SwapSlots => Operation::SwapSlots,
            Effect::EndOld => Operation::EndOld,
            Effect::Start => Operation::Start,
            Effect::Stop => Operation::Stop,
            Effect::Retire { root } => Operation::Retire(*root),
        };
        context.log(|| format!("{}: {}", self.app, effect.name()));
        let begun = self.begun_effect(&effect, state, context);
        let running = self.operate(operation, effect.into(), context);
        if let (RunningTask::Operation { id, .. }, Some(effect)) = (&running, begun) {
            context.outputs.push(DaemonOutput::Begins { operation: *id, effect: Box::new(effect) });
        }
        running
    }

    fn propose(&self, command: Command, attempt: Attempt, context: &mut Context<'_>) -> RunningTask {
        let call = context.propose(Caller::Agent(self.app.clone()), command);
        RunningTask::Call { call, action: attempt.into() }
    }

    fn operate(&self, operation: Operation, action: Action, context: &mut Context<'_>) -> RunningTask {
        let (at, began, state) = (context.at, context.now, context.member.view());
        let app = context.apps.get_mut(&self.app).expect("an agent is opened only where there is a host");
        if let Some(known) = state.apps.get(&self.app) {
            app.learn_settings(&known.settings);
        }
        RunningTask::Operation { id: app.begin(at, operation), began, action }
    }

    fn begun_effect(
        &mut self,
        effect: &Effect,
        state: &Arc<ClusterState>,
        context: &Context<'_>,
    ) -> Option<promises::BegunEffect> {
        let on_disk = context.ledgers.get(&self.app).map(|bytes| ledger_file::recover(bytes, None).0);
        let EffectEvidence { read, noted } = std::mem::take(&mut self.evidence);
        let (earlier, contact_age) =
            noted.unwrap_or_else(|| (self.work.core().ledger().clone(), context.contact.age(context.now)));
        Some(promises::BegunEffect {
            node: context.me,
            app: self.app.clone(),
            action: effect.clone(),
            applied: Arc::clone(state),
            read_asked_at: read,
            contact_age,
            noted_before: has_orphan_rollback(&earlier, effect),
            on_disk,
            truth: context.app(&self.app)?.truth(),
        })
    }

    fn agent_report(
        &self,
        report: &Report,
        state: &Arc<ClusterState>,
        context: &Context<'_>,
    ) -> Option<promises::AgentReport> {
        Some(promises::AgentReport {
            node: context.me,
            app: self.app.clone(),
            report: report.clone(),
            applied: Arc::clone(state),
            truth: context.app(&self.app)?.truth(),
            clock_error: context.clock.jumped(),
            observation_took: self.observation_took,
        })
    }
}

/// Whether the ledger already contains this orphan rollback.
fn has_orphan_rollback(ledger: &LedgerEntry, effect: &Effect) -> bool {
    match effect {
        Effect::RollBack { by: Authority::Orphan(rollout), .. } => ledger.orphaned(*rollout).is_some(),
        _ => false,
    }
}

pub(super) fn summary(ended: &Ended) -> String {
    match ended {
        Ended::Observed(Ok(seen)) => {
            let old_instance = seen
                .old_instance
                .as_ref()
                .map(|old_instance| format!(" {old_instance:?}"))
                .unwrap_or_default();
            format!("{:?} {:?}{old_instance}", seen.running, seen.condition)
        }
        Ended::Answered(Ok(Ok(_))) => "ok".to_owned(),
        Ended::Answered(Ok(Err(rejection))) => format!("rejected: {rejection}"),
        Ended::Answered(Err(_)) => "no quorum".to_owned(),
        Ended::Checked(Ok(_))
        | Ended::Placed(Ok(()))
        | Ended::Done(Ok(()))
        | Ended::Proved(Ok(_))
        | Ended::Drained(Ok(Drained::Clear(_))) => "ok".to_owned(),
        Ended::Drained(Ok(Drained::Lingering(_))) => "lingering".to_owned(),
        Ended::Observed(Err(error)) | Ended::Checked(Err(error)) | Ended::Drained(Err(error)) => {
            error.to_string()
        }
        Ended::Done(Err(error)) | Ended::Proved(Err(error)) => error.to_string(),
        Ended::Placed(Err(error)) => error.to_string(),
    }
}
