//! Runs the tasks that the cluster orders from this node, one at a time for each app, and reports their output and end.

use super::context::HostContext;
use crate::agent::AgentContext as _;
use relupd_core::agent::task::{TaskStep, Trace, is_wanted, next, order};
use relupd_core::chain;
use relupd_core::driver::DriverError;
use relupd_core::ids::{AppName, CommandId, ReleaseVersion};
use relupd_core::state::ClusterState;
use relupd_core::state::command::Command;
use relupd_core::state::rollout::Rollout;
use relupd_core::state::task::{Printed, TaskEnd, TaskReport, TaskRun};
use relupd_host::launcher::task::Look;
use relupd_host::settings::start::StartSettings;
use relupd_host::tasks::TaskHost;
use relupd_otp::start_files::task_command;
use relupd_sys::clock::{Monotonic, monotonic};
use relupd_sys::durable::{self, blocking};
use relupd_sys::fail_point;
use std::collections::BTreeMap;
use std::error::Error;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::{AbortHandle, JoinSet};

/// How often to look at a running task. Whoever watches the rollout sees its output after this time.
const LOOK_INTERVAL: Duration = Duration::from_millis(500);

/// Pause after a failure of the host or of the cluster.
const RETRY: Duration = Duration::from_secs(2);

/// A task that was begun may leave no trace for this long, also if the daemon was restarted meanwhile.
const BEGINS_WITHIN: Duration = Duration::from_secs(5);

type Failure = Box<dyn Error + Send + Sync>;

/// Runs until the member has stopped.
pub(crate) async fn run_tasks(host: Arc<HostContext>) {
    let mut states = host.state();
    let mut running: BTreeMap<AppName, (CommandId, AbortHandle)> = BTreeMap::new();
    let mut workers = JoinSet::new();
    loop {
        let state = states.borrow_and_update().clone();
        let ordered =
            state.apps.keys().filter_map(|app| Some((app.clone(), order(&state, app, host.node())?)));
        let ordered: BTreeMap<AppName, CommandId> = ordered.collect();
        running.retain(|app, (id, worker)| {
            let stays = ordered.get(app) == Some(id) && !worker.is_finished();
            if !stays {
                worker.abort();
            }
            stays
        });
        for (app, id) in ordered {
            running.entry(app.clone()).or_insert_with(|| {
                let worker = TaskWorker { host: Arc::clone(&host), app, id, since: monotonic() };
                (id, workers.spawn(worker.run()))
            });
        }
        while workers.try_join_next().is_some() {}
        if states.changed().await.is_err() {
            return;
        }
    }
}

/// Carries out one order.
struct TaskWorker {
    host: Arc<HostContext>,
    app: AppName,
    id: CommandId,
    /// When this worker began, or has begun the task.
    since: Monotonic,
}

impl TaskWorker {
    /// Works until the cluster knows how the task has ended.
    async fn run(mut self) {
        let mut told = None;
        loop {
            let pause = match self.step().await {
                Ok(true) => return,
                Ok(false) => LOOK_INTERVAL,
                Err(error) => {
                    let why = chain(&*error);
                    if told.as_ref() != Some(&why) {
                        tracing::warn!(app = %self.app, error = why, "cannot go on with the task; trying again until it works");
                        told = Some(why);
                    }
                    RETRY
                }
            };
            tokio::time::sleep(pause).await;
        }
    }

    /// Returns whether the order is done.
    async fn step(&mut self) -> Result<bool, Failure> {
        let state = self.host.state().borrow().clone();
        let Some((rollout, run)) = self.ordered(&state) else { return Ok(true) };
        let (tasks, programs) = self.host.tasks(&rollout.spec)?;
        let settings = self.host.node_settings().start_settings(&rollout.spec, rollout.plan.to.settings)?;
        let is_noted = self.is_noted().await?;
        let look = match is_noted {
            true => tasks.look(self.id, run.output.next, settings.clone()).await?,
            false => Look::nothing(),
        };
        if is_noted && look.trace == Trace::None && monotonic().since(self.since) < BEGINS_WITHIN {
            return Ok(false);
        }
        match next(is_wanted(&state, &self.app, self.id), is_noted, &look.trace) {
            TaskStep::Begin => {
                let task = programs.iter().find(|task| task.name == run.name);
                let task = task.ok_or("the rollout's spec has no such task")?;
                self.begin(&tasks, &rollout.plan.to.version, &task.run, settings).await?;
                Ok(false)
            }
            TaskStep::Watch => {
                if look.printed.next != run.output.next {
                    self.report(look.printed, None).await?;
                }
                Ok(false)
            }
            TaskStep::End => {
                tracing::info!(app = %self.app, "the rollout is over; ending its task");
                tasks.end(self.id).await?;
                Ok(false)
            }
            TaskStep::Report(end) => {
                self.report(look.printed, Some(end)).await?;
                Ok(true)
            }
        }
    }

    /// The rollout that has ordered the task, and what it knows of it.
    fn ordered<'s>(&self, state: &'s ClusterState) -> Option<(&'s Rollout, &'s TaskRun)> {
        let rollout = state.rollout(state.apps.get(&self.app)?.task.as_ref()?.rollout).ok()?;
        Some((rollout, rollout.tasks.iter().find(|run| run.id == self.id)?))
    }

    /// As for every effect: a leader confirms the order, then the disk has it, then it begins.
    async fn begin(
        &mut self,
        tasks: &TaskHost,
        version: &ReleaseVersion,
        run: &[String],
        settings: StartSettings,
    ) -> Result<(), Failure> {
        self.host.read_barrier().await?;
        let state = self.host.state().borrow().clone();
        if !is_wanted(&state, &self.app, self.id) {
            return Ok(());
        }
        let task = tasks.prepare(self.id, task_command(tasks, version, run).await?, settings).await?;
        let (path, note) = (self.note(), self.id.to_string());
        blocking(move || durable::replace(&path, note.as_bytes(), 0o600)).await?;
        tracing::info!(app = %self.app, %version, program = run.first(), "running a task");
        self.since = monotonic();
        fail_point::step("begin", "task").await;
        let begun = tasks.begin(task).await;
        fail_point::step("end", "beginning of a task").await;
        match begun {
            Ok(()) => Ok(()),
            Err(error @ DriverError::Failed { .. }) => {
                self.report(Printed::default(), Some(TaskEnd::Failed { reason: error.to_string() })).await
            }
            // Whether it runs is found out by a look.
            Err(error) => Err(error.into()),
        }
    }

    /// Names the last task that has begun here, or was about to.
    fn note(&self) -> PathBuf {
        self.host.state_directory().join("apps").join(format!("{}.task", self.app))
    }

    async fn is_noted(&self) -> Result<bool, Failure> {
        let path = self.note();
        match blocking(move || std::fs::read_to_string(&path)).await {
            Ok(noted) => Ok(noted == self.id.to_string()),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    async fn report(&self, printed: Printed, end: Option<TaskEnd>) -> Result<(), Failure> {
        if end.is_some() {
            fail_point::step("begin", "report of a task").await;
        }
        let report = TaskReport { node: self.host.node(), app: self.app.clone(), id: self.id, printed, end };
        // A rejected report is one that came before, or the order is void.
        let _outcome = self.host.propose(Command::ReportTask(report)).await?;
        Ok(())
    }
}
