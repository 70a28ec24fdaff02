//! Executes the runs of schedules that the leader gives to this node, as [`Runner`] decides.

use super::context::HostContext;
use super::one_off::{in_release, refuse_shared_data};
use crate::agent::AgentContext as _;
use relupd_core::driver::DriverError;
use relupd_core::ids::{AppName, CommandId};
use relupd_core::scheduler::runner::{RunStep, Runner};
use relupd_core::state::app::App;
use relupd_core::state::app::schedule::{Run, ScheduleChange};
use relupd_core::state::command::Command;
use relupd_core::state::rollout::task::{Printed, TaskEnd};
use relupd_core::{AnyError, chain};
use relupd_host::settings::start::StartSettings;
use relupd_host::tasks::TaskHost;
use relupd_net::identity::random;
use relupd_otp::configuration::start_files::task_command;
use relupd_sys::clock::uptime;
use relupd_sys::supervisor::propagate_panic;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;

/// The pause between two looks at a run. It grows, because each look starts a process and may add to the log.
const FIRST_PAUSE: Duration = Duration::from_millis(250);
const LONGEST_PAUSE: Duration = Duration::from_secs(5);

/// Runs until the member has stopped.
pub(crate) async fn run_schedules(host: Arc<HostContext>) {
    let mut states = host.state();
    let (mut workers, mut followed) = (JoinSet::new(), BTreeSet::new());
    loop {
        for app in states.borrow_and_update().apps.values() {
            let own = app.open_runs().filter(|(_, run)| run.node == host.node());
            for (name, run) in own.filter(|(_, run)| followed.insert(run.id)) {
                let worker = RunWorker {
                    host: Arc::clone(&host),
                    app: app.name().clone(),
                    name: name.to_owned(),
                    id: run.id,
                    runner: Runner::new(u64::from_be_bytes(random()), uptime()),
                    failure: None,
                };
                workers.spawn(worker.run());
            }
        }
        tokio::select! {
            changed = states.changed() => if changed.is_err() { return },
            Some(ended) = workers.join_next() => {
                if let Some(id) = propagate_panic(ended) {
                    followed.remove(&id);
                }
            }
        }
    }
}

struct RunWorker {
    host: Arc<HostContext>,
    app: AppName,
    /// The name of the schedule.
    name: String,
    id: CommandId,
    runner: Runner,
    /// Why the run did not start.
    failure: Option<String>,
}

impl RunWorker {
    /// Returns the run's id once it has ended, or belongs to another node.
    async fn run(mut self) -> CommandId {
        let (mut pause, mut logged) = (FIRST_PAUSE, None);
        loop {
            let state = self.host.state().borrow().clone();
            let Some(app) = state.apps.get(&self.app) else { return self.id };
            let own = app.open_runs().find(|(_, run)| run.id == self.id && run.node == self.host.node());
            let Some((_, run)) = own else { return self.id };
            if let Err(error) = self.step(app, run).await {
                let why = chain(&*error);
                if logged.replace(why.clone()).is_none_or(|before| before != why) {
                    tracing::warn!(app = %self.app, schedule = self.name, error = why, "cannot follow the run; retrying");
                }
            }
            drop(state);
            tokio::time::sleep(pause).await;
            pause = LONGEST_PAUSE.min(pause + pause / 4);
        }
    }

    async fn step(&mut self, app: &App, run: &Run) -> Result<(), AnyError> {
        if let Some(reason) = self.failure.clone() {
            return self.report(Printed::default(), Some(TaskEnd::Failed { reason })).await;
        }
        match self.runner.begin(run, uptime()) {
            Some(RunStep::Claim(claim)) => {
                self.propose(ScheduleChange::Claim { id: self.id, node: self.host.node(), claim }).await
            }
            Some(RunStep::Start { deadline }) => {
                self.failure = self.start(app, run, deadline).await.err().map(|error| chain(&*error));
                Ok(())
            }
            Some(RunStep::Watch | RunStep::Stop | RunStep::Report(_)) | None => self.follow(app, run).await,
        }
    }

    /// Fails only if the command is known not to have started.
    async fn start(&self, app: &App, run: &Run, deadline: Duration) -> Result<(), AnyError> {
        let (tasks, settings) = self.tasks(app, run)?;
        let command = in_release(&run.revision.name, run.command.clone())?;
        refuse_shared_data(&self.host, app).await?;
        let command = task_command(&tasks, &run.revision.version, &command).await?;
        let task = tasks.prepare_until(deadline, self.id, command, settings).await?;
        tracing::info!(app = %self.app, schedule = self.name, version = %run.revision.version, "starting a run");
        match tasks.begin(task).await {
            Err(error @ DriverError::Failed { .. }) => Err(error.into()),
            Ok(()) | Err(_) => Ok(()),
        }
    }

    async fn follow(&self, app: &App, run: &Run) -> Result<(), AnyError> {
        let (tasks, settings) = self.tasks(app, run)?;
        let seen = tasks.look(self.id, run.output.next, settings).await?;
        match self.runner.follow(run, &seen.trace, app.removal.is_none(), uptime()) {
            RunStep::Report(end) => self.report(seen.printed, Some(end)).await,
            RunStep::Stop => Ok(tasks.end(self.id).await?),
            _ if seen.printed.next == run.output.next => Ok(()),
            _ => self.report(seen.printed, None).await,
        }
    }

    fn tasks(&self, app: &App, run: &Run) -> Result<(TaskHost, StartSettings), AnyError> {
        let spec = app.spec_with(run.revision.settings);
        let settings = self.host.node_settings().start_settings(&spec, run.revision.settings)?;
        Ok((TaskHost { schedule: Some(self.name.clone()), ..self.host.tasks(&spec)?.0 }, settings))
    }

    async fn report(&self, printed: Printed, end: Option<TaskEnd>) -> Result<(), AnyError> {
        self.propose(ScheduleChange::Report { id: self.id, node: self.host.node(), printed, end }).await
    }

    async fn propose(&self, change: ScheduleChange) -> Result<(), AnyError> {
        let (app, name, change) = (self.app.clone(), self.name.clone(), Box::new(change));
        // After a rejection, the state shows what to do instead.
        let _outcome = self.host.propose(Command::ChangeSchedule { app, name, change }).await?;
        Ok(())
    }
}
