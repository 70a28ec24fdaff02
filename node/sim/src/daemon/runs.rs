//! Executes the runs of schedules, like `relupd::apps::runs`. A simulated run only takes time on its host.

use super::calls::Caller;
use super::context::Context;
use super::output::{CallId, DaemonOutput};
use relupd_core::ids::CommandId;
use relupd_core::scheduler::runner::{RunStep, Runner};
use relupd_core::state::ClusterState;
use relupd_core::state::app::App;
use relupd_core::state::app::schedule::{Run, ScheduleChange};
use relupd_core::state::command::Command;
use relupd_core::state::rollout::task::{Printed, TaskEnd};
use relupd_sys::clock::Monotonic;
use std::collections::BTreeMap;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// How long a run has to exit after its deadline.
const GRACE: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct RunLoop {
    workers: BTreeMap<CommandId, RunWorker>,
}

struct RunWorker {
    runner: Runner,
    call: Option<CallId>,
    due: Monotonic,
}

impl RunLoop {
    pub(super) fn step(&mut self, state: &ClusterState, context: &mut Context<'_>) {
        let mut earlier = std::mem::take(&mut self.workers);
        for app in state.apps.values() {
            for (name, run) in app.open_runs() {
                if run.node != context.me {
                    continue;
                }
                let mut worker = earlier.remove(&run.id).unwrap_or_else(|| {
                    let runner = Runner::new(context.random.next_u64(), context.clock.local(context.at));
                    RunWorker { runner, call: None, due: context.now }
                });
                if worker.call.is_none() && worker.due <= context.now {
                    worker.step(app, name, run, context);
                }
                self.workers.insert(run.id, worker);
            }
        }
    }

    pub(super) fn answered(&mut self, id: CallId) {
        for worker in self.workers.values_mut() {
            worker.call.take_if(|call| *call == id);
        }
    }

    pub(super) fn next_due(&self) -> Option<Monotonic> {
        self.workers.values().filter(|worker| worker.call.is_none()).map(|worker| worker.due).min()
    }
}

impl RunWorker {
    fn step(&mut self, app: &App, name: &str, run: &Run, context: &mut Context<'_>) {
        self.due = context.now + POLL_INTERVAL;
        let (id, node, uptime) = (run.id, context.me, context.clock.local(context.at));
        let trace = context.tasks.trace(id, context.at);
        let step = self.runner.begin(run, uptime);
        let change =
            match step.unwrap_or_else(|| self.runner.follow(run, &trace, app.removal.is_none(), uptime)) {
                RunStep::Claim(claim) => ScheduleChange::Claim { id, node, claim },
                RunStep::Report(end) => {
                    ScheduleChange::Report { id, node, printed: Printed::default(), end: Some(end) }
                }
                RunStep::Start { deadline } => return start(app, name, run, deadline, context),
                RunStep::Stop => {
                    return drop(context.tasks.runs.insert(id, (context.at, failed("it was stopped"))));
                }
                RunStep::Watch => return,
            };
        let (app, name, change) = (app.name().clone(), name.to_owned(), Box::new(change));
        self.call = Some(context.propose(Caller::Run, Command::ChangeSchedule { app, name, change }));
    }
}

fn start(app: &App, name: &str, run: &Run, deadline: Duration, context: &mut Context<'_>) {
    let (at, stops_at) = (context.at, context.clock.true_time(deadline));
    if stops_at <= at {
        context.tasks.runs.insert(run.id, (at, failed("its time limit passed before it could start")));
        return;
    }
    let longest = if context.random.chance(300) { 150_000 } else { 5_000 };
    let outcome = match at + Duration::from_millis(context.random.between(10, longest)) {
        ends_at if ends_at > stops_at => {
            (ends_at.min(stops_at + GRACE), failed("it exceeded its time limit"))
        }
        ends_at if context.random.chance(100) => (ends_at, failed("it ended with exit status: 1")),
        ends_at => (ends_at, TaskEnd::Done),
    };
    context.log(|| format!("{}: runs {name} for {:?}, until {:?}", app.name(), run.due, outcome.0));
    context.outputs.push(DaemonOutput::StartsRun { app: app.name().clone(), run: Box::new(run.clone()) });
    context.tasks.runs.insert(run.id, outcome);
}

fn failed(reason: &str) -> TaskEnd {
    TaskEnd::Failed { reason: reason.to_owned() }
}
