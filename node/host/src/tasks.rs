//! Runs tasks on this host. A task runs as the app's user, under a relupd process that outlives the daemon and writes
//! the result to disk (`launcher/task.rs`), where a restarted daemon can find it. One-off commands run in the same way
//! (`launcher/one_off.rs`).

use crate::driver::start::AppUser;
use crate::files::{AtPath as _, blocking, ensure_directory};
use crate::launcher::guard::GuardArgs;
use crate::launcher::one_off::{CommandOutput, Mode};
use crate::launcher::raw;
use crate::launcher::task::{HostArgs, PRIVATE, TaskSnapshot};
use crate::redact::Redactor;
use crate::service::Service;
use crate::service::job::{Job, JobError, JobUnit};
use crate::settings::host_variables::{HostVariables, with};
use crate::settings::start::{Environment, HostSnapshot, StartSettings};
use relupd_core::Message;
use relupd_core::driver::DriverError;
use relupd_core::ids::{AppName, CommandId};
use relupd_core::words::without_colours;
use relupd_proto::peer::v1::{RawRunQuestion, RunAnswer};
use relupd_sys::durable;
use std::ffi::OsString;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// Longer than a task's processes may take to stop.
const JOB_TIMEOUT: Duration = Duration::from_secs(60);

/// Where and how the tasks of one app run.
pub struct TaskHost {
    pub service: Arc<dyn Service>,
    pub app: AppName,
    /// The release root.
    pub root: PathBuf,
    pub run_directory: PathBuf,
    /// The app's working directory, where its tasks leave their results.
    pub home: PathBuf,
    /// The path of this program.
    pub relupd: PathBuf,
    /// The user of an app that the daemon starts, if it is not the daemon's own.
    pub user: Option<AppUser>,
    /// The app's host variables; `None` if systemd adds them.
    pub variables: Option<HostVariables>,
    /// Set if the tasks are the runs of this schedule.
    pub schedule: Option<String>,
}

/// A task that is ready to start.
pub struct PreparedTask(Job);

impl TaskHost {
    /// Prepares a task with the settings of its revision.
    pub async fn prepare(
        &self,
        id: CommandId,
        command: Vec<OsString>,
        settings: StartSettings,
    ) -> Result<PreparedTask, DriverError> {
        self.detached_job("run-task", id, command, settings).await.map(PreparedTask)
    }

    /// Prepares a task that is stopped at this uptime, even if the daemon is down by then.
    pub async fn prepare_until(
        &self,
        deadline: Duration,
        id: CommandId,
        command: Vec<OsString>,
        settings: StartSettings,
    ) -> Result<PreparedTask, DriverError> {
        let mut job = self.detached_job("run-task", id, command, settings).await?;
        job.arguments.insert(1, format!("--deadline={}", deadline.as_millis()).into());
        Ok(PreparedTask(Job { reads_variables: false, ..job }))
    }

    /// Starts a guard for the app's main process, which its launcher has not given one.
    pub async fn guard(&self, pid: u32, start_time: u64) -> Result<(), JobError> {
        let (app, root, run_directory) = (self.app.clone(), self.root.clone(), self.run_directory.clone());
        let job = Job {
            program: self.relupd.clone(),
            arguments: GuardArgs { app, root, run_directory, pid, start_time }.command_line(),
            user: self.user.as_ref().map(|user| (user.uid, user.gid)),
            is_detached: true,
            unit: JobUnit::Command,
            ..Job::default()
        };
        self.service.job(job, JOB_TIMEOUT).await.map(drop)
    }

    /// Starts a one-off command, which runs for as long as it is polled.
    pub async fn begin_command(
        &self,
        id: CommandId,
        command: Vec<OsString>,
        settings: StartSettings,
        mode: Mode,
    ) -> Result<(), DriverError> {
        let subcommand = if mode == Mode::Raw { "run-raw" } else { "run-one-off" };
        let job = self.detached_job(subcommand, id, command, settings).await?;
        // A command gets the host variables that were saved with its revision, so it need not wait for newer ones.
        self.send(Job { unit: JobUnit::Command, reads_variables: false, ..job }).await.map(drop)
    }

    pub async fn poll_raw_command(
        &self,
        id: CommandId,
        question: &RawRunQuestion,
    ) -> Result<RunAnswer, DriverError> {
        let job = self.job("poll-raw", id, Vec::new(), Environment::new());
        let output = self.send(Job { unit: JobUnit::Command, input: raw::encode(question), ..job }).await?;
        raw::decode(&output).map_err(|error| failed(error.to_string().into()))
    }

    /// Waits briefly for a one-off command's output from this position. As in the app's logs, only secrets are masked.
    pub async fn poll_command(
        &self,
        id: CommandId,
        from: u64,
        stop: bool,
    ) -> Result<CommandOutput, DriverError> {
        let mut own: Vec<OsString> = vec!["--from".into(), from.to_string().into()];
        own.extend(stop.then(|| OsString::from("--stop")));
        let job = self.job("poll-one-off", id, own, Environment::new());
        let output = self.send(Job { unit: JobUnit::Command, ..job }).await?;
        let output: CommandOutput =
            serde_json::from_str(&output).map_err(|error| failed(error.to_string().into()))?;
        let redactor = Redactor::of(self.app.as_str());
        let masking = durable::blocking(move || {
            let text = redactor.mask_secrets(&output.text);
            CommandOutput { is_altered: output.is_altered || text != output.text, text, ..output }
        });
        Ok(masking.await)
    }

    async fn detached_job(
        &self,
        subcommand: &str,
        id: CommandId,
        command: Vec<OsString>,
        settings: StartSettings,
    ) -> Result<Job, DriverError> {
        self.create_private_directory().await?;
        let own = self.host_arguments(&settings).into_iter().chain(["--".into()]).chain(command).collect();
        let of_unit = self.service.own_variables().await?;
        let environment = with(with(settings.encoded_environment(), settings.secrets), of_unit);
        let environment = with(environment, self.variables(settings.host).await?);
        let job = self.job(subcommand, id, own, environment);
        Ok(Job { is_detached: true, reads_variables: true, ..job })
    }

    /// Returns `Failed` if the task did not start. After any other error, poll the task to find out.
    pub async fn begin(&self, task: PreparedTask) -> Result<(), DriverError> {
        self.send(task.0).await.map(drop)
    }

    /// Returns the task's state and its output from this position, with secrets masked. `settings` are those that it
    /// was started with.
    pub async fn look(
        &self,
        id: CommandId,
        from: u64,
        settings: StartSettings,
    ) -> Result<TaskSnapshot, DriverError> {
        let own = vec!["--from".into(), from.to_string().into()];
        let output = self.send(self.job("look-at-task", id, own, Environment::new())).await?;
        let mut report: TaskSnapshot =
            serde_json::from_str(&output).map_err(|error| failed(error.to_string().into()))?;
        let redactor = Redactor::of(self.app.as_str());
        redactor.add_variables(&self.variables(settings.host).await?);
        report.printed.text = redactor.mask(&without_colours(&report.printed.text));
        Ok(report)
    }

    /// Asks the task to exit, and kills it after a grace period.
    pub async fn end(&self, id: CommandId) -> Result<(), DriverError> {
        self.send(self.job("end-task", id, Vec::new(), Environment::new())).await.map(drop)
    }

    /// The host variables, unless only the app's user can read them.
    async fn variables(&self, host: HostSnapshot) -> Result<Environment, DriverError> {
        match &self.variables {
            Some(variables) => variables.of(host).await,
            None => Ok(Environment::new()),
        }
    }

    fn host_arguments(&self, settings: &StartSettings) -> Vec<OsString> {
        if self.variables.is_some() { Vec::new() } else { HostArgs::of(settings.host).collect() }
    }

    /// A user other than the daemon's cannot create its results directory in the release root.
    async fn create_private_directory(&self) -> Result<(), DriverError> {
        if self.variables.is_none() {
            return Ok(());
        }
        let Some(user) = self.user.clone() else { return Ok(()) };
        let path = self.home.join(PRIVATE);
        blocking("create the task directory", move || {
            ensure_directory(&path, 0o700).at(&path)?;
            std::os::unix::fs::chown(&path, Some(user.uid), Some(user.gid)).at(&path)
        })
        .await
    }

    fn job(&self, command: &str, id: CommandId, own: Vec<OsString>, environment: Environment) -> Job {
        let common: [OsString; 6] = [
            command.into(),
            self.app.as_str().into(),
            "--home".into(),
            self.home.clone().into(),
            "--id".into(),
            id.to_string().into(),
        ];
        let schedule = self.schedule.as_ref().map(|name| format!("--schedule={name}").into());
        Job {
            program: self.relupd.clone(),
            unit: if schedule.is_some() { JobUnit::Command } else { JobUnit::Run },
            arguments: common.into_iter().chain(schedule).chain(own).collect(),
            environment: environment.into_iter().map(|(name, value)| (name.into(), value.into())).collect(),
            user: self.user.as_ref().map(|user| (user.uid, user.gid)),
            ..Job::default()
        }
    }

    async fn send(&self, job: Job) -> Result<String, DriverError> {
        self.service.job(job, JOB_TIMEOUT).await.map_err(|error| match error {
            // The program is relupd itself, so its output explains the error.
            JobError::Ended { output, .. } => failed(Message::from_line(&output)),
            JobError::TimedOut { .. } | JobError::Lost(_) => {
                DriverError::TimedOut { what: "run a task", after: JOB_TIMEOUT }
            }
            error => failed(Message::of(&error)),
        })
    }
}

fn failed(reason: Message) -> DriverError {
    DriverError::Failed { what: "run a task", reason }
}
