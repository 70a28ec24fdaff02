//! Runs the tasks that the cluster assigns to this node, one at a time per app, and reports their output and result.

use super::context::HostContext;
use crate::agent::AgentContext as _;
use crate::agent::created_files::carry_over;
use relupd_core::agent::task::{TaskStep, Trace, is_wanted, next, order};
use relupd_core::driver::DriverError;
use relupd_core::driver::{Method, Transition};
use relupd_core::format::Format;
use relupd_core::ids::{AppName, CommandId};
use relupd_core::state::ClusterState;
use relupd_core::state::command::Command;
use relupd_core::state::release::RevisionId;
use relupd_core::state::rollout::Rollout;
use relupd_core::state::rollout::task::{Printed, TaskEnd, TaskReport, TaskRun};
use relupd_core::{AnyError, causes, chain};
use relupd_core::{Message, message};
use relupd_host::driver::backend::NextStart;
use relupd_host::driver::hooks::HookTrigger;
use relupd_host::launcher::task::TaskSnapshot;
use relupd_host::settings::start::StartSettings;
use relupd_host::tasks::TaskHost;
use relupd_otp::configuration::start_files::name_variable;
use relupd_otp::configuration::start_files::task_command;
use relupd_sys::clock::{Monotonic, monotonic};
use relupd_sys::durable::{self, blocking};
use relupd_sys::fail_point;
use relupd_sys::failure::LogFailure as _;
use relupd_sys::supervisor::propagate_panic;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::{AbortHandle, JoinSet};

/// How often a running task is polled, and so how long its output takes to reach the operator.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The delay after a host or cluster error.
const RETRY: Duration = Duration::from_secs(2);

/// How long a started task may take to leave a trace, even across a daemon restart.
const START_TIMEOUT: Duration = Duration::from_secs(5);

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
        loop {
            tokio::select! {
                changed = states.changed() => if changed.is_ok() { break } else { return },
                Some(ended) = workers.join_next() => {
                    propagate_panic(ended);
                }
            }
        }
    }
}

/// Executes one order.
struct TaskWorker {
    host: Arc<HostContext>,
    app: AppName,
    id: CommandId,
    /// When this worker started, or when it started the task.
    since: Monotonic,
}

impl TaskWorker {
    /// Runs until the task's result has been reported.
    async fn run(mut self) {
        let mut logged = None;
        loop {
            let pause = match self.step().await {
                Ok(true) => return,
                Ok(false) => POLL_INTERVAL,
                Err(error) => {
                    let why = chain(&*error);
                    if logged.as_ref() != Some(&why) {
                        tracing::warn!(app = %self.app, error = why, "cannot continue the task; retrying");
                        logged = Some(why);
                    }
                    RETRY
                }
            };
            tokio::time::sleep(pause).await;
        }
    }

    /// Returns whether the order is done.
    async fn step(&mut self) -> Result<bool, AnyError> {
        let state = self.host.state().borrow().clone();
        let Some((rollout, run)) = self.ordered(&state) else { return Ok(true) };
        let (tasks, programs) = self.host.tasks(&rollout.spec)?;
        let settings = self.host.node_settings().start_settings(&rollout.spec, rollout.plan.to.settings)?;
        let is_noted = self.is_noted().await?;
        let status = match is_noted {
            true => tasks.look(self.id, run.output.next, settings.clone()).await?,
            false => TaskSnapshot::nothing(),
        };
        if is_noted && status.trace == Trace::None && monotonic().since(self.since) < START_TIMEOUT {
            return Ok(false);
        }
        match next(is_wanted(&state, &self.app, self.id), is_noted, &status.trace) {
            TaskStep::Begin => {
                let task = programs.iter().find(|task| task.name == run.name);
                let task = task.ok_or("the rollout's spec has no such task")?;
                self.begin(&tasks, rollout, &task.run, settings).await?;
                Ok(false)
            }
            TaskStep::Watch => {
                if status.printed.next != run.output.next {
                    self.report(status.printed, None).await?;
                }
                Ok(false)
            }
            TaskStep::End => {
                tracing::info!(app = %self.app, "the rollout has finished; stopping its task");
                tasks.end(self.id).await?;
                Ok(false)
            }
            TaskStep::Report(end) => {
                self.report(status.printed, Some(end)).await?;
                Ok(true)
            }
        }
    }

    /// The rollout that ordered the task, and its record of the run.
    fn ordered<'s>(&self, state: &'s ClusterState) -> Option<(&'s Rollout, &'s TaskRun)> {
        let rollout = state.rollout(state.apps.get(&self.app)?.task.as_ref()?.rollout).ok()?;
        Some((rollout, rollout.tasks.iter().find(|run| run.id == self.id)?))
    }

    /// As with every effect, the leader confirms the order and it is recorded on disk before the task starts.
    async fn begin(
        &mut self,
        tasks: &TaskHost,
        rollout: &Rollout,
        run: &[String],
        mut settings: StartSettings,
    ) -> Result<(), AnyError> {
        self.host.read_barrier().await?;
        let state = self.host.state().borrow().clone();
        if !is_wanted(&state, &self.app, self.id) {
            return Ok(());
        }
        let version = &rollout.plan.to.version;
        let command = task_command(tasks, version, run).await?;
        match self.free_data(&state, rollout, &settings).await {
            Ok(None) => {}
            Ok(Some(name)) => {
                let erts = state
                    .release(&rollout.spec.release, version)?
                    .erts
                    .as_ref()
                    .and_then(|erts| erts.parse().ok());
                settings.environment.extend(name_variable(tasks, &command, erts.as_ref(), &name));
            }
            Err(reason) => {
                return self
                    .report(Printed::default(), Some(TaskEnd::Failed { reason: reason.line() }))
                    .await;
            }
        }
        // A task would otherwise create an empty database in the place of one that the app has in its release.
        if let Some((from, driver)) = rollout.from_of(self.host.node()).zip(self.host.open.get(&self.app)) {
            carry_over(&*self.host, &driver, &self.app, [&from.version, version]).await?;
        }
        let task = tasks.prepare(self.id, command, settings).await?;
        let (path, note) = (self.note(), self.id.to_string());
        blocking(move || durable::replace(&path, note.as_bytes(), 0o600))
            .await
            .map_err(|error| causes(&error))?;
        tracing::info!(app = %self.app, %version, program = run.first(), "running a task");
        self.since = monotonic();
        fail_point::step("begin", "task").await;
        let begun = tasks.begin(task).await;
        fail_point::step("end", "beginning of a task").await;
        match begun {
            Ok(()) => Ok(()),
            Err(error @ DriverError::Failed { .. }) => {
                self.report(Printed::default(), Some(TaskEnd::Failed { reason: chain(&error) })).await
            }
            // The next poll finds out whether the task is running.
            Err(error) => Err(error.into()),
        }
    }

    /// Makes sure that no VM has files open which the task must not share. Returns the app's node name if the app was
    /// stopped for that. Its agent leaves it stopped until the task has ended.
    async fn free_data(
        &self,
        state: &ClusterState,
        rollout: &Rollout,
        settings: &StartSettings,
    ) -> Result<Option<String>, Message> {
        let opened = self.host.open.get(&self.app).zip(self.host.open.erlang(&self.app));
        if !rollout.task_mode.is_offline {
            let Some((_, erlang)) = opened.filter(|_| state.format >= Format::OF_0_7) else {
                return Ok(None);
            };
            // The plan may be older than the data. If nothing can be found out, it still stands.
            let file = erlang
                .app_vm
                .unlocked_file()
                .await
                .ok_or_debug("cannot inspect the VM before a task")
                .flatten();
            return file.map_or(Ok(None), |file| {
                Err(message!("the app has opened {file} since the plan was made"; hint: "deploy again"))
            });
        }
        let (driver, erlang) =
            opened.ok_or("cannot stop the app for the task, because this node cannot manage it")?;
        let from = rollout.from_of(self.host.node()).map(RevisionId::revision);
        let to = rollout.plan.to.revision();
        let transition = Transition {
            from,
            to,
            method: Method::Restart,
            operation: "task".to_owned(),
            hot: Default::default(),
        };
        let next = NextStart {
            transition: &transition,
            settings: Some(settings.clone()),
            may_overlap: false,
            node_name: None,
        };
        let name = erlang
            .data_checks
            .node_name(&next)
            .await
            .map_err(|why| message!("cannot find the app's node name: {why}"))?;
        if transition.from.is_some() {
            let steps = driver.steps_for(HookTrigger::Restart).await;
            let stopped = async {
                steps.stop().await?;
                steps.process.mark_stopped(true).await
            };
            let stopped = stopped.await;
            stopped.map_err(|error| Message::of(&error).context("cannot stop the app for the task"))?;
        }
        Ok(Some(name))
    }

    /// The file that identifies the last task that started on this node, or was about to.
    fn note(&self) -> PathBuf {
        self.host.state_directory().join("apps").join(format!("{}.task", self.app))
    }

    async fn is_noted(&self) -> Result<bool, AnyError> {
        let path = self.note();
        let noted = blocking(move || durable::if_found(std::fs::read_to_string(&path))).await;
        Ok(noted.map_err(|error| causes(&error))? == Some(self.id.to_string()))
    }

    async fn report(&self, printed: Printed, end: Option<TaskEnd>) -> Result<(), AnyError> {
        if end.is_some() {
            fail_point::step("begin", "report of a task").await;
        }
        let report = TaskReport { node: self.host.node(), app: self.app.clone(), id: self.id, printed, end };
        // A rejection means that the report is a duplicate, or that the order is obsolete.
        let _outcome = self.host.propose(Command::ReportTask(report)).await?;
        Ok(())
    }
}
