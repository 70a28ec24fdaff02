//! Runs health checks and hooks as the app's user, in the app's environment.

use super::job::{self, Job, JobError};
use super::slots::slot_of;
use super::user::{self, User};
use super::{LOCALE, Launch, Service, ServiceState};
use crate::redact::Redactor;
use async_trait::async_trait;
use relupd_core::slots::Slot;
use relupd_core::spec::Listening;
use relupd_core::{Message, message};
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

#[async_trait]
pub trait ProgramRunner: fmt::Debug + Send + Sync {
    /// Runs a program with its arguments, and returns its output.
    async fn run(&self, command: &[String], timeout: Duration) -> Result<String, JobError>;

    /// Masks text that came from the app. `None` if that is currently impossible.
    async fn mask(&self, text: &str) -> Option<String>;
}

/// Runs programs in the environment of the running app.
pub struct AppProgramRunner {
    pub service: Arc<dyn Service>,
    pub app: String,
}

impl fmt::Debug for AppProgramRunner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "AppProgramRunner({})", self.app)
    }
}

impl AppProgramRunner {
    async fn job(&self, command: &[String]) -> Result<Job, JobError> {
        let launched =
            self.service.last_launch(&self.app).await.map_err(|error| not_run(Message::of(&error)))?;
        if let Some(Launch { instance, mut environment, directory, user, .. }) = launched {
            if slot_of(&instance) == Slot::B
                && let Some(listening) = Listening::of(&environment)
            {
                environment.extend(listening.of_b);
            }
            return ProgramContext { environment, directory, user }.job(command);
        }
        // systemd started the app, so only the app's user can read its environment.
        let state = self.service.state(&self.app).await.map_err(|error| not_run(Message::of(&error)))?;
        let ServiceState::Running { pid, .. } = state else {
            return Err(not_run(message!("{} is not running", self.app)));
        };
        Ok(Job { app_process: Some(pid), ..job_of(command)? })
    }
}

#[async_trait]
impl ProgramRunner for AppProgramRunner {
    async fn run(&self, command: &[String], timeout: Duration) -> Result<String, JobError> {
        self.service.job(self.job(command).await?, timeout).await
    }

    async fn mask(&self, text: &str) -> Option<String> {
        self.service.mask(&self.app, text).await
    }
}

/// The context in which to run a program for an app that the daemon started.
#[derive(Clone)]
pub struct ProgramContext {
    pub environment: BTreeMap<String, String>,
    pub directory: PathBuf,
    /// The app's user, if that is not the daemon's own.
    pub user: Option<String>,
}

impl fmt::Debug for ProgramContext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Surroundings({})", self.directory.display())
    }
}

impl ProgramContext {
    fn job(mut self, command: &[String]) -> Result<Job, JobError> {
        self.environment.entry(LOCALE.0.to_owned()).or_insert_with(|| LOCALE.1.to_owned());
        let job = job_of(command)?;
        let user = user::to_switch_to(self.user.as_deref()).map_err(|error| not_run(Message::of(&error)))?;
        let environment = self.environment.into_iter().map(|(name, value)| (name.into(), value.into()));
        let user = user.map(|User { uid, gid }| (uid, gid));
        Ok(Job { environment: environment.collect(), directory: Some(self.directory), user, ..job })
    }
}

#[async_trait]
impl ProgramRunner for ProgramContext {
    async fn run(&self, command: &[String], timeout: Duration) -> Result<String, JobError> {
        job::run_here(self.clone().job(command)?, timeout).await
    }

    async fn mask(&self, text: &str) -> Option<String> {
        let redactor = Redactor::default();
        redactor.add_variables(&self.environment);
        Some(redactor.mask(text))
    }
}

fn job_of(command: &[String]) -> Result<Job, JobError> {
    let (program, arguments) = command.split_first().ok_or_else(|| not_run("no program".into()))?;
    let arguments = arguments.iter().map(OsString::from).collect();
    Ok(Job { program: program.into(), arguments, hides_values: true, ..Job::default() })
}

fn not_run(reason: Message) -> JobError {
    JobError::NotRun { reason }
}
