//! Tasks on their host. A task runs as the app's user, in a process of relupd's that leaves its result on disk and
//! outlives the daemon (`task_process.rs`). So the next daemon finds out how it has ended.

use crate::driver::start::AppUser;
use crate::files::{AtPath as _, blocking, ensure_directory};
use crate::launcher::task::{HostArgs, Look, PRIVATE};
use crate::redact::Redactor;
use crate::service::Service;
use crate::service::job::{Job, JobError};
use crate::settings::host_variables::{HostVariables, with};
use crate::settings::start::{Environment, StartSettings, Taken};
use relupd_core::chain;
use relupd_core::driver::DriverError;
use relupd_core::ids::{AppName, CommandId};
use std::ffi::OsString;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// Longer than the processes of a task may take to end.
const PATIENCE: Duration = Duration::from_secs(60);

/// Where and how the tasks of one app run.
pub struct TaskHost {
    pub service: Arc<dyn Service>,
    pub app: AppName,
    /// The release root.
    pub root: PathBuf,
    pub run_directory: PathBuf,
    /// The app's working directory, where its tasks leave their results.
    pub home: PathBuf,
    /// This program.
    pub relupd: PathBuf,
    /// The user of an app that the daemon starts, if it is not the daemon's own.
    pub user: Option<AppUser>,
    /// The host's own variables for the app; `None` if systemd adds them.
    pub variables: Option<HostVariables>,
}

/// A task that is ready to begin.
pub struct PreparedTask(Job);

impl TaskHost {
    /// Prepares a task, with the settings that its revision will have.
    ///
    /// # Errors
    /// If the host does not allow it now.
    pub async fn prepare(
        &self,
        id: CommandId,
        command: Vec<OsString>,
        settings: StartSettings,
    ) -> Result<PreparedTask, DriverError> {
        self.make_private().await?;
        let own = self.host_arguments(&settings).into_iter().chain(["--".into()]).chain(command).collect();
        let of_unit = self.service.own_variables().await?;
        let environment = with(with(settings.encoded_environment(), settings.secrets), of_unit);
        let environment = with(environment, self.variables(settings.host).await?);
        let job = self.job("run-task", id, own, environment);
        Ok(PreparedTask(Job { is_detached: true, reads_variables: true, ..job }))
    }

    /// # Errors
    /// `Failed` if it has not begun. After any other error, a look tells whether it has.
    pub async fn begin(&self, task: PreparedTask) -> Result<(), DriverError> {
        self.send(task.0).await.map(drop)
    }

    /// How far the task is, and what it has printed from this position on, without secrets. `settings` are those that it
    /// has begun with.
    pub async fn look(&self, id: CommandId, from: u64, settings: StartSettings) -> Result<Look, DriverError> {
        let own = vec!["--from".into(), from.to_string().into()];
        let told = self.send(self.job("look-at-task", id, own, Environment::new())).await?;
        let mut look: Look = serde_json::from_str(&told).map_err(|error| failed(error.to_string()))?;
        let redactor = Redactor::of(self.app.as_str());
        redactor.add_variables(&self.variables(settings.host).await?);
        look.printed.text = redactor.mask(&look.printed.text);
        Ok(look)
    }

    /// Asks the task to end, and ends it after a while.
    pub async fn end(&self, id: CommandId) -> Result<(), DriverError> {
        self.send(self.job("end-task", id, Vec::new(), Environment::new())).await.map(drop)
    }

    /// The host's own variables, unless only the app's user can read them.
    async fn variables(&self, host: Taken) -> Result<Environment, DriverError> {
        match &self.variables {
            Some(variables) => variables.of(host).await,
            None => Ok(Environment::new()),
        }
    }

    fn host_arguments(&self, settings: &StartSettings) -> Vec<OsString> {
        HostArgs::of(settings.host).filter(|_| self.variables.is_none()).collect()
    }

    /// A user other than the daemon's cannot make the directory for its results in the release root.
    async fn make_private(&self) -> Result<(), DriverError> {
        let Some(user) = self.user.clone().filter(|_| self.variables.is_some()) else { return Ok(()) };
        let path = self.home.join(PRIVATE);
        blocking("make a directory for tasks", move || {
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
        Job {
            program: self.relupd.clone(),
            arguments: common.into_iter().chain(own).collect(),
            environment: environment.into_iter().map(|(name, value)| (name.into(), value.into())).collect(),
            user: self.user.as_ref().map(|user| (user.uid, user.gid)),
            ..Job::default()
        }
    }

    async fn send(&self, job: Job) -> Result<String, DriverError> {
        self.service.job(job, PATIENCE).await.map_err(|error| match error {
            // The program is relupd itself, which says what is wrong.
            JobError::Ended { output, .. } => failed(output),
            JobError::TimedOut { .. } | JobError::Lost(_) => {
                DriverError::TimedOut { what: "run a task", after: PATIENCE }
            }
            error => failed(chain(&error)),
        })
    }
}

fn failed(reason: String) -> DriverError {
    DriverError::Failed { what: "run a task", reason }
}
