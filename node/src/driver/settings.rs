//! The settings of an app on its host. The daemon writes them below the release root, so that a boot without the daemon
//! has them, too. Only relupd and the app's group can read them.

use super::files::{AtPath as _, PathError, blocking, read_optional, remove_durably, replace_durably};
use super::host_variables::{HostVariables, Taken};
use super::revisions::Pointers;
use super::start::{Direction, launch_settings};
use super::{DriverError, Observation, Running, SettingsStore};
use crate::service::job::Job;
use crate::service::{Launch, Service, ServiceState, process};
use async_trait::async_trait;
use jiff::Timestamp;
use relupd_core::driver::Revision;
use relupd_core::ids::{ReleaseVersion, SettingsId};
use relupd_core::spec::LISTEN_VARIABLE;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;

/// Tells a process with which settings it was started.
pub(crate) const SETTINGS: &str = "RELUPD_SETTINGS";

const JOB_TIMEOUT: Duration = Duration::from_secs(30);

/// Variables of an app.
pub(crate) type Environment = BTreeMap<String, String>;

/// What an app is started with. It has no `Debug`, because the environment may contain secrets.
#[derive(Clone, PartialEq, Eq)]
pub struct StartSettings {
    pub id: SettingsId,
    /// Without the host's own variables, if systemd adds these.
    pub environment: Environment,
    /// The variables that hold secrets.
    pub secrets: Environment,
    /// Of the program, for the restart driver.
    pub arguments: Vec<String>,
    pub user: Option<String>,
    /// Which of the host's own variables belong to them.
    pub host: Taken,
}

/// The settings of one app, as its driver uses them.
pub(super) struct AppSettings {
    pub(super) files: SettingsFiles,
    /// `None` if systemd starts the app, without the daemon, too.
    host: Option<HostVariables>,
    /// `None` in clusters where settings have no numbers.
    next: Mutex<Option<StartSettings>>,
}

impl AppSettings {
    pub(super) fn new(root: &Path, run: &Path, host: Option<HostVariables>) -> Self {
        Self { files: SettingsFiles::new(root, run), host, next: Mutex::default() }
    }

    /// Whether a start with `next` would replace the only record of what the app runs with. Settings without a number
    /// are known to this host alone.
    pub(super) async fn replaces_found(
        &self,
        next: &StartSettings,
        service: &dyn Service,
        instance: &str,
    ) -> Result<bool, DriverError> {
        if self.host.is_none() || next.id.is_found() {
            return Ok(false);
        }
        let last = service.last_launch(instance).await?;
        Ok(last.is_none_or(|last| !last.environment.contains_key(SETTINGS)))
    }

    /// The next starts use these settings.
    pub(super) async fn prepare(
        &self,
        service: &dyn Service,
        launch: &Launch,
        mut settings: StartSettings,
    ) -> Result<(), DriverError> {
        // The cluster knows the time of settings from before they had numbers. Without it this is a new app, and somebody
        // has unpacked its release here.
        let is_from_before = settings.id.is_found() && settings.host.since != Timestamp::UNIX_EPOCH;
        match &self.host {
            // Its unit had no variables of the spec. Another app in this release root may have left its own.
            None if is_from_before => {
                self.files
                    .keep(&StartSettings { environment: Environment::new(), ..settings.clone() })
                    .await?;
            }
            Some(_) if is_from_before => {}
            None => {
                self.files.keep(&settings).await?;
                self.keep_secrets(service, launch, &settings).await?;
            }
            Some(host) => {
                settings.environment.extend(std::mem::take(&mut settings.secrets));
                settings.environment.extend(host.of(settings.host).await?);
            }
        }
        *self.next.lock().await = Some(settings);
        Ok(())
    }

    /// Has the app's user keep them for a boot without the daemon, where nobody else can read them.
    async fn keep_secrets(
        &self,
        service: &dyn Service,
        launch: &Launch,
        settings: &StartSettings,
    ) -> Result<(), DriverError> {
        let (needed, handed_over) = self.files.with_secrets().await?;
        if settings.secrets.is_empty() && handed_over.iter().all(|id| needed.contains(id)) {
            return Ok(());
        }
        // After a power cut nobody knows which of them were kept.
        self.files.handed_over(&needed | &handed_over).await?;
        let own = ["keep-secrets", &launch.instance, &settings.id.to_string()].map(OsString::from);
        let job = Job {
            program: launch.program.clone(),
            arguments: own.into_iter().chain(needed.iter().map(|id| id.to_string().into())).collect(),
            environment: settings.secrets.iter().map(|(name, value)| (name.into(), value.into())).collect(),
            ..Job::default()
        };
        service.job(job, JOB_TIMEOUT).await.map_err(|error| DriverError::Failed {
            what: "keep the app's secrets for its next boot",
            reason: error.to_string(),
        })?;
        self.files.handed_over(needed).await
    }

    /// Whether the next start has `[listen]`.
    pub(super) async fn listens(&self) -> bool {
        self.next.lock().await.as_ref().is_some_and(|next| next.environment.contains_key(LISTEN_VARIABLE))
    }

    pub(super) async fn are_numbered(&self) -> bool {
        let is_prepared = self.next.lock().await.is_some();
        is_prepared || self.files.pointers().await.is_ok_and(|pointers| !pointers.permanent.is_empty())
    }

    /// Names of what has changed on the host since the app was started with these settings.
    pub(super) async fn changed(
        &self,
        service: &dyn Service,
        launch: &Launch,
        settings: &StartSettings,
    ) -> Result<BTreeSet<String>, DriverError> {
        let ServiceState::Running { pid, .. } = service.state(&launch.instance).await? else {
            return Ok(BTreeSet::new());
        };
        if let Some(host) = &self.host {
            let started = match service.last_launch(&launch.instance).await? {
                Some(last) => Some(last.environment),
                // The first version of relupd has started it, and kept no record.
                None => process::variables_of(pid).ok().map(|mut started| {
                    started.retain(|name, _| settings.environment.contains_key(name));
                    started
                }),
            };
            return host.changed(settings, started).await;
        }
        let job = Job {
            program: launch.program.clone(),
            arguments: [
                "changed-variables",
                &launch.instance,
                &pid.to_string(),
                &settings.host.since.to_string(),
            ]
            .map(OsString::from)
            .into(),
            environment: settings
                .environment
                .iter()
                .map(|(name, value)| (name.into(), value.into()))
                .collect(),
            reads_variables: true,
            ..Job::default()
        };
        let found = service.job(job, JOB_TIMEOUT).await.map_err(|error| DriverError::Failed {
            what: "compare the app's variables with those of the host",
            reason: error.to_string(),
        })?;
        if settings.id.is_found() && settings.host.since != Timestamp::UNIX_EPOCH {
            // Its unit had no variables of the spec. From now on it starts with those that it has.
            self.files.keep(&StartSettings { environment: Environment::new(), ..settings.clone() }).await?;
        }
        Ok(found.lines().map(str::to_owned).collect())
    }

    /// What is wrong in the host's own variables.
    pub(super) async fn problems(
        &self,
        service: &dyn Service,
        launch: &Launch,
    ) -> Result<Vec<String>, DriverError> {
        if let Some(host) = &self.host {
            return host.problems().await;
        }
        let arguments = ["check-variables", &launch.instance].map(OsString::from).into();
        let job = Job { program: launch.program.clone(), arguments, reads_variables: true, ..Job::default() };
        let found = service.job(job, JOB_TIMEOUT).await.map_err(|error| DriverError::Failed {
            what: "read the host's own variables",
            reason: error.to_string(),
        })?;
        Ok(found.lines().map(str::to_owned).collect())
    }

    /// The host's own variables that these settings would get, unless only the app's user can read them.
    pub(super) async fn host_variables(&self, taken: Taken) -> Result<Option<Environment>, DriverError> {
        match &self.host {
            Some(host) => host.known(taken).await.map(Some),
            None => Ok(None),
        }
    }

    /// The settings to start this version with. `planned` has those of the spec that the driver was opened with.
    pub(super) async fn launch(
        &self,
        service: &dyn Service,
        planned: Launch,
        version: Option<&ReleaseVersion>,
        direction: Direction,
    ) -> Result<Launch, DriverError> {
        let Some(next) = self.next.lock().await.clone() else {
            return launch_settings(service, planned, version, direction).await;
        };
        let StartSettings { id, environment, arguments, user, host: _, secrets: _ } = next;
        let mut launch = Launch { environment, user, ..planned };
        if let Some(begin) = launch.arguments.iter().position(|argument| argument == "--") {
            launch.arguments.truncate(begin + 1);
            launch.arguments.extend(arguments);
        }
        if !id.is_found() {
            launch.environment.insert(SETTINGS.to_owned(), id.to_string());
            return Ok(launch);
        }
        // Nobody but this host knows what the app really ran with.
        let earlier = service.previous(&launch.instance).await?;
        let earlier =
            earlier.filter(|earlier| Some(&earlier.version) == version).map(|earlier| earlier.launch);
        let found = match earlier {
            Some(earlier) => Some(earlier),
            None => service.last_launch(&launch.instance).await?,
        };
        let directory = launch.directory.clone();
        let is_found =
            |found: &Launch| !found.environment.contains_key(SETTINGS) && found.directory == directory;
        let program = launch.program.clone();
        Ok(found.filter(is_found).map_or(launch, |found| Launch { program, ..found }))
    }
}

/// The version of the process that runs, even if it does not answer.
pub(super) fn started_version(observed: &Observation) -> Option<&ReleaseVersion> {
    match &observed.running {
        Running::Up { version, .. } => Some(version),
        Running::Unknown { .. } => observed.permanent.as_ref(),
        Running::Down => None,
    }
}

/// The file below the release root.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Stored {
    pointers: Pointers,
    /// For starts without the daemon. Everything that a pointer leads to has one.
    boots: BTreeMap<SettingsId, BootSettings>,
    /// Those whose secrets the app's user keeps. It has to delete what is not needed any more.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    with_secrets: BTreeSet<SettingsId>,
}

/// What a unit needs to start an app without the daemon.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct BootSettings {
    /// Of the spec, without those that hold secrets.
    pub(super) environment: Environment,
    pub(super) host: Taken,
    /// Names of the variables that hold secrets. The app's user keeps their values.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) secrets: BTreeSet<String>,
}

/// Where the settings of one app are.
#[derive(Clone, Debug)]
pub(super) struct SettingsFiles {
    stored: PathBuf,
    /// In the run directory, which a reboot empties.
    trial: PathBuf,
    /// The daemon also writes when it first looks at an app, while a step may be at work.
    changing: Arc<Mutex<()>>,
}

impl SettingsFiles {
    pub(super) fn new(root: &Path, run: &Path) -> Self {
        Self {
            stored: root.join("versions").join(".settings"),
            trial: run.join("settings"),
            changing: Arc::default(),
        }
    }

    fn read(&self) -> Result<Stored, PathError> {
        let broken = |path: &Path, error: serde_json::Error| PathError {
            path: path.to_owned(),
            source: io::Error::other(error),
        };
        let stored = read_optional(&self.stored).at(&self.stored)?;
        let mut stored: Stored = match stored {
            Some(text) => serde_json::from_slice(&text).map_err(|error| broken(&self.stored, error))?,
            None => Stored::default(),
        };
        let trial = read_optional(&self.trial).at(&self.trial)?;
        // A torn trial counts as none, because the permanent pair can always boot.
        stored.pointers.trial = trial.and_then(|text| serde_json::from_slice(&text).ok());
        Ok(stored)
    }

    fn write(&self, stored: &Stored) -> Result<(), PathError> {
        let directory = self.stored.parent().unwrap_or(Path::new("/"));
        super::files::ensure_directory(directory, 0o755).at(directory)?;
        let text = serde_json::to_vec(stored).expect("it has only texts and numbers");
        replace_durably(&self.stored, &text, 0o640).at(&self.stored)
    }

    /// Keeps the settings for a boot without the daemon.
    async fn keep(&self, settings: &StartSettings) -> Result<(), DriverError> {
        let (files, id) = (self.clone(), settings.id);
        let boot = BootSettings {
            environment: settings.environment.clone(),
            host: settings.host,
            secrets: settings.secrets.keys().cloned().collect(),
        };
        let _changing = self.changing.lock().await;
        blocking("write the app's settings", move || {
            let mut stored = files.read()?;
            if stored.boots.get(&id) == Some(&boot) {
                return Ok(());
            }
            stored.boots.insert(id, boot);
            files.write(&stored)
        })
        .await
    }

    /// The settings here that need secrets, and those whose secrets the app's user keeps.
    async fn with_secrets(&self) -> Result<(BTreeSet<SettingsId>, BTreeSet<SettingsId>), DriverError> {
        let files = self.clone();
        let Stored { boots, with_secrets, .. } =
            blocking("read the app's settings", move || files.read()).await?;
        let needed = boots.into_iter().filter(|(_, boot)| !boot.secrets.is_empty()).map(|(id, _)| id);
        Ok((needed.collect(), with_secrets))
    }

    async fn handed_over(&self, with_secrets: BTreeSet<SettingsId>) -> Result<(), DriverError> {
        let files = self.clone();
        let _changing = self.changing.lock().await;
        blocking("write the app's settings", move || {
            let stored = files.read()?;
            let is_known = stored.with_secrets == with_secrets;
            if is_known { Ok(()) } else { files.write(&Stored { with_secrets, ..stored }) }
        })
        .await
    }

    /// Forgets with which settings a removed version boots.
    pub(super) async fn forget(&self, version: &ReleaseVersion) -> Result<(), DriverError> {
        let (files, version) = (self.clone(), version.clone());
        let _changing = self.changing.lock().await;
        blocking("write the app's settings", move || {
            let mut stored = files.read()?;
            stored.pointers.permanent.remove(&version).map_or(Ok(()), |_| files.write(&stored))
        })
        .await
    }

    /// What this version starts with now; `None` if its settings have no number.
    pub(super) fn next_start(
        &self,
        version: &ReleaseVersion,
    ) -> Result<Option<(SettingsId, BootSettings)>, PathError> {
        let Stored { pointers, mut boots, .. } = self.read()?;
        let settings = pointers.start_of(pointers.next_start(version));
        Ok(boots.remove(&settings).map(|boot| (settings, boot)))
    }
}

#[async_trait]
impl SettingsStore for SettingsFiles {
    async fn pointers(&self) -> Result<Pointers, DriverError> {
        let files = self.clone();
        blocking("read the app's settings", move || Ok(files.read()?.pointers)).await
    }

    /// Also drops environments that nothing leads to any more.
    async fn write_pointers(&self, pointers: &Pointers) -> Result<(), DriverError> {
        let (files, pointers) = (self.clone(), pointers.clone());
        let _changing = self.changing.lock().await;
        blocking("write the app's settings", move || {
            let Stored { pointers: _, mut boots, with_secrets } = files.read()?;
            let booted =
                pointers.permanent.values().chain(pointers.trial.iter().map(|trial| &trial.settings));
            let needed: Vec<SettingsId> =
                booted.chain([&SettingsId::FOUND]).map(|settings| pointers.start_of(*settings)).collect();
            boots.retain(|settings, _| settings.is_found() || needed.contains(settings));
            files.write(&Stored { pointers, boots, with_secrets })
        })
        .await
    }

    async fn write_trial(&self, trial: Option<&Revision>) -> Result<(), DriverError> {
        let (path, trial) = (self.trial.clone(), trial.cloned());
        blocking("write the settings on trial", move || match trial {
            Some(trial) => {
                let text = serde_json::to_vec(&trial).expect("a pair is a text");
                replace_durably(&path, &text, 0o644).at(&path)
            }
            None => remove_durably(&path).at(&path),
        })
        .await
    }
}
