//! Applies an app's settings on its host: stores them for the next boot, and builds the command that starts the app.

use super::files::SettingsFiles;
use super::host_variables::HostVariables;
use super::pointers::Pointers;
use super::start::{Environment, HostSnapshot, SETTINGS, StartSettings};
use crate::driver::backend::{Process, SettingsStore};
use crate::files::{AtPath as _, blocking, if_reachable, remove_if_present};
use crate::launcher::task::PRIVATE;
use crate::service::job::Job;
use crate::service::{Launch, STATE_DIRECTORIES, Service, ServiceState, process};
use async_trait::async_trait;
use jiff::Timestamp;
use relupd_core::Message;
use relupd_core::agent::action::RootPolicy;
use relupd_core::driver::{DriverError, Observation, Revision, Running};
use relupd_core::ids::ReleaseVersion;
use relupd_core::spec::Network;
use relupd_sys::failure::LogFailure as _;
use std::collections::BTreeSet;
use std::ffi::OsString;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;

const JOB_TIMEOUT: Duration = Duration::from_secs(120);

pub struct AppSettings {
    pub files: SettingsFiles,
    /// How the spec that the driver was opened with starts the app.
    pub planned: Launch,
    service: Arc<dyn Service>,
    /// `None` if systemd starts the app, which it also does without the daemon.
    host: Option<HostVariables>,
    /// The settings of the next start. `None` until a step has prepared some.
    next: Mutex<Option<StartSettings>>,
}

impl AppSettings {
    /// Creates the settings store of an app. `run` is the app's own run directory.
    pub fn new(planned: Launch, run: &Path, service: Arc<dyn Service>, host: Option<HostVariables>) -> Self {
        Self {
            files: SettingsFiles::new(&planned.directory, run),
            planned,
            service,
            host,
            next: Mutex::default(),
        }
    }

    /// Whether the next start has `[listen]`.
    pub async fn listens(&self) -> bool {
        self.next.lock().await.as_ref().is_some_and(|next| next.network.listening.is_some())
    }

    /// The host variables that these settings would get, or `None` if only the app's user can read them.
    pub async fn host_variables(&self, taken: HostSnapshot) -> Result<Option<Environment>, DriverError> {
        let Some(host) = &self.host else { return Ok(None) };
        host.known(taken).await.map(Some)
    }

    /// How to start this version.
    pub async fn launch(&self, version: Option<&ReleaseVersion>) -> Result<Launch, DriverError> {
        let Some(next) = self.next.lock().await.clone() else {
            return Ok(self.planned.clone());
        };
        let mut launch =
            Launch { environment: next.encoded_environment(), user: next.user, ..self.planned.clone() };
        if let Some(begin) = launch.arguments.iter().position(|argument| argument == "--") {
            launch.arguments.truncate(begin + 1);
            launch.arguments.extend(next.arguments);
        }
        if !next.id.is_unnumbered() {
            launch.environment.insert(SETTINGS.to_owned(), next.id.to_string());
            return Ok(launch);
        }
        // Only this host knows what the app really ran with before settings had numbers.
        let earlier = self.service.previous(&launch.instance).await?;
        let found = match earlier.filter(|earlier| Some(&earlier.version) == version) {
            Some(earlier) => Some(earlier.launch),
            None => self.service.last_launch(&launch.instance).await?,
        };
        let found = found
            .filter(|found| !found.environment.contains_key(SETTINGS) && found.directory == launch.directory);
        Ok(found.map_or(launch, |found| Launch { program: self.planned.program.clone(), ..found }))
    }

    /// Whether a start with `next` would overwrite the only record of settings without a number.
    async fn replaces_unnumbered(&self, next: &StartSettings) -> Result<bool, DriverError> {
        if self.host.is_none() || next.id.is_unnumbered() {
            return Ok(false);
        }
        let last = self.service.last_launch(&self.planned.instance).await?;
        Ok(last.is_none_or(|last| !last.environment.contains_key(SETTINGS)))
    }

    /// Stores the settings as 0.1.0 ran a unit: without the spec's variables. Another app in this release root may have left its
    /// own.
    async fn keep_without_variables(&self, settings: &StartSettings) -> Result<(), DriverError> {
        let (environment, network) = (Environment::new(), Network::default());
        self.files.keep(&StartSettings { environment, network, ..settings.clone() }).await
    }

    /// Stores the secrets as the app's user, where no other user can read them, for a boot without the daemon.
    async fn keep_secrets(&self, settings: &StartSettings) -> Result<(), DriverError> {
        let (needed, handed_over) = self.files.with_secrets().await?;
        if settings.secrets.is_empty() && handed_over.iter().all(|id| needed.contains(id)) {
            return Ok(());
        }
        // After a power loss it is unknown which of them were stored.
        self.files.handed_over(&needed | &handed_over).await?;
        let ids = Vec::from_iter([&settings.id].into_iter().chain(&needed).map(ToString::to_string));
        let job = self.job("keep-secrets", &ids, &settings.secrets);
        self.run("store the app's secrets for its next boot", job).await?;
        self.files.handed_over(needed).await
    }

    /// Deletes every copy of the app's secrets and host variables that relupd has made on this host. Call it after the
    /// app has stopped for good. If it starts again, the daemon supplies them anew.
    pub async fn delete_secrets(&self, root: RootPolicy) -> Result<(), DriverError> {
        const WHAT: &str = "delete the app's secrets";
        let instance = &self.planned.instance;
        *self.next.lock().await = None;
        self.service.forget_previous(instance).await?;
        self.service.forget_launch(instance).await?;
        let (home, user) = match &self.host {
            None => (Path::new(STATE_DIRECTORIES).join(instance), None),
            Some(host) => {
                let kept = host.kept.clone();
                blocking(WHAT, move || remove_if_present(&kept)).await?;
                // A child process works in its release root, where the files may be another app's by now.
                if root == RootPolicy::Inherited {
                    return Ok(());
                }
                let home = self.planned.directory.clone();
                let path = home.join(PRIVATE);
                let private = blocking(WHAT, move || if_reachable(path.symlink_metadata()).at(&path)).await?;
                let Some(private) = private else { return Ok(()) };
                // Root must not follow a path that the app controls.
                (home, rustix::process::geteuid().is_root().then(|| (private.uid(), private.gid())))
            }
        };
        if matches!(home.try_exists(), Ok(false)) {
            return Ok(());
        }
        let arguments = vec![OsString::from("delete-secrets"), home.into()];
        let job = Job { program: self.planned.program.clone(), arguments, user, ..Job::default() };
        self.run(WHAT, job).await.map(drop)
    }

    fn job(&self, command: &str, arguments: &[String], environment: &Environment) -> Job {
        let words = [command, &self.planned.instance].into_iter().chain(arguments.iter().map(String::as_str));
        Job {
            program: self.planned.program.clone(),
            arguments: words.map(OsString::from).collect(),
            environment: environment.iter().map(|(name, value)| (name.into(), value.into())).collect(),
            ..Job::default()
        }
    }

    async fn run(&self, what: &'static str, job: Job) -> Result<Vec<String>, DriverError> {
        let output = self.service.job(job, JOB_TIMEOUT).await;
        let output = output.map_err(|error| DriverError::Failed { what, reason: Message::of(&error) })?;
        Ok(output.lines().map(str::to_owned).collect())
    }
}

#[async_trait]
impl SettingsStore for AppSettings {
    async fn pointers(&self) -> Result<Pointers, DriverError> {
        self.files.pointers().await
    }

    async fn write_pointers(&self, pointers: &Pointers) -> Result<(), DriverError> {
        self.files.write_pointers(pointers).await
    }

    async fn write_trial(&self, trial: Option<&Revision>) -> Result<(), DriverError> {
        self.files.write_trial(trial).await
    }

    async fn prepare(&self, mut settings: StartSettings, process: &dyn Process) -> Result<(), DriverError> {
        if self.replaces_unnumbered(&settings).await?
            && let Some(version) = started_version(&process.observe().await?)
        {
            self.service.save_previous(version, &self.planned).await?;
        }
        match &self.host {
            None if is_from_0_1_0(&settings) => self.keep_without_variables(&settings).await?,
            Some(_) if is_from_0_1_0(&settings) => {}
            None => {
                self.files.keep(&settings).await?;
                self.keep_secrets(&settings).await?;
            }
            Some(host) => {
                settings.environment.extend(std::mem::take(&mut settings.secrets));
                settings.environment.extend(host.of(settings.host).await?);
            }
        }
        *self.next.lock().await = Some(settings);
        Ok(())
    }

    async fn changed_variables(&self, settings: &StartSettings) -> Result<BTreeSet<String>, DriverError> {
        let instance = &self.planned.instance;
        let ServiceState::Running { pid, .. } = self.service.state(instance).await? else {
            return Ok(BTreeSet::new());
        };
        let environment = settings.encoded_environment();
        if let Some(host) = &self.host {
            let started = match self.service.last_launch(instance).await? {
                Some(last) => Some(last.environment),
                // relupd 0.1.0 started it, and kept no record.
                None => process::variables_of(pid).ok_or_debug("cannot read the app's environment").map(
                    |mut started| {
                        started.retain(|name, _| environment.contains_key(name));
                        started
                    },
                ),
            };
            return host.changed(settings, started).await;
        }
        let job =
            self.job("changed-variables", &[pid.to_string(), settings.host.since.to_string()], &environment);
        let names = self
            .run("compare the app's variables with the host's", Job { reads_variables: true, ..job })
            .await?;
        if is_from_0_1_0(settings) {
            self.keep_without_variables(settings).await?;
        }
        Ok(BTreeSet::from_iter(names))
    }

    async fn variable_problems(&self) -> Result<Vec<String>, DriverError> {
        if let Some(host) = &self.host {
            return host.problems().await;
        }
        let job = self.job("check-variables", &[], &Environment::new());
        self.run("read the host variables", Job { reads_variables: true, ..job }).await
    }
}

/// Whether 0.1.0 deployed these settings. The cluster knows the time of such settings. Without one, this is a new app whose
/// release was unpacked here by hand.
fn is_from_0_1_0(settings: &StartSettings) -> bool {
    settings.id.is_unnumbered() && settings.host.since != Timestamp::UNIX_EPOCH
}

/// The version of the running process, even if it does not respond.
fn started_version(observed: &Observation) -> Option<&ReleaseVersion> {
    match &observed.running {
        Running::Up { .. } => observed.version(),
        Running::Unknown { .. } => observed.permanent_version(),
        Running::Down => None,
    }
}
