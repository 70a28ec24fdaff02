//! Runs the tasks of rollouts, like `relupd::apps::tasks`. A simulated task only takes time on its host.

use super::calls::{CallResult, Caller};
use super::context::Context;
use super::output::{CallId, DaemonOutput};
use relupd_core::agent::task::{TaskStep, is_wanted, next, order};
use relupd_core::ids::{AppName, CommandId};
use relupd_core::state::ClusterState;
use relupd_core::state::command::Command;
use relupd_core::state::rollout::task::{Printed, TaskEnd, TaskReport};
use relupd_sys::clock::Monotonic;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct TaskLoop {
    work: BTreeMap<AppName, TaskWork>,
}

struct TaskWork {
    id: CommandId,
    call: Option<CallId>,
    /// A leader has confirmed the order.
    is_confirmed: bool,
    poll_at: Monotonic,
}

impl TaskLoop {
    pub(super) fn step(&mut self, state: &Arc<ClusterState>, context: &mut Context<'_>) {
        let ordered = state.apps.keys().filter_map(|app| Some((app.clone(), order(state, app, context.me)?)));
        let ordered: BTreeMap<AppName, CommandId> = ordered.collect();
        self.work.retain(|app, work| {
            let stays = ordered.get(app) == Some(&work.id);
            if !stays && let Some(call) = work.call {
                context.calls.forget(call);
            }
            stays
        });
        for (app, id) in ordered {
            let new = TaskWork { id, call: None, is_confirmed: false, poll_at: context.now };
            let work = self.work.entry(app.clone()).or_insert(new);
            if work.call.is_none() && work.poll_at <= context.now {
                work.step(&app, state, context);
            }
        }
    }

    pub(super) fn answered(&mut self, app: &AppName, id: CallId, answer: &CallResult, now: Monotonic) {
        let Some(work) = self.work.get_mut(app).filter(|work| work.call == Some(id)) else { return };
        work.call = None;
        match answer {
            CallResult::Read { .. } => (work.is_confirmed, work.poll_at) = (true, now),
            CallResult::Command(_) | CallResult::Changed | CallResult::Failed => {
                work.poll_at = now + POLL_INTERVAL;
            }
        }
    }

    pub(super) fn next_due(&self) -> Option<Monotonic> {
        self.work.values().filter(|work| work.call.is_none()).map(|work| work.poll_at).min()
    }
}

impl TaskWork {
    fn step(&mut self, app: &AppName, state: &Arc<ClusterState>, context: &mut Context<'_>) {
        self.poll_at = context.now + POLL_INTERVAL;
        let is_noted = context.tasks.notes.get(app) == Some(&self.id);
        let trace = context.tasks.trace(self.id, context.at);
        let step = next(is_wanted(state, app, self.id), is_noted, &trace);
        match step {
            TaskStep::Begin if !self.is_confirmed => {
                self.call = Some(context.read(Caller::Task(app.clone())))
            }
            TaskStep::Begin if context.disk_full => self.is_confirmed = false,
            TaskStep::Begin => {
                context.tasks.notes.insert(app.clone(), self.id);
                let lasts = Duration::from_millis(context.random.between(10, 20_000));
                let end = match context.random.chance(100) {
                    true => TaskEnd::Failed { reason: "it ended with exit status: 1".to_owned() },
                    false => TaskEnd::Done,
                };
                let id = self.id;
                context.log(|| format!("{app}: runs task {id} for {lasts:?}"));
                context.tasks.runs.insert(id, (context.at + lasts, end));
                context.outputs.push(DaemonOutput::RunsTask { app: app.clone(), task: id });
            }
            TaskStep::Watch => {}
            TaskStep::End => {
                let end = TaskEnd::Failed { reason: "it ended with signal: 15".to_owned() };
                let stops_at = context.at + Duration::from_millis(context.random.below(10_000));
                if let Some(run) =
                    context.tasks.runs.get_mut(&self.id).filter(|(ends_at, _)| *ends_at > stops_at)
                {
                    *run = (stops_at, end);
                }
            }
            TaskStep::Report(end) => {
                context.log(|| format!("{app}: task: {end:?}"));
                let (node, app, printed) = (context.me, app.clone(), Printed::default());
                let report = TaskReport { node, app: app.clone(), id: self.id, printed, end: Some(end) };
                self.call = Some(context.propose(Caller::Task(app), Command::ReportTask(report)));
            }
        }
    }
}
