//! Upgrades any program by restarting it. Complete versions are stored side by side under the release root. A one-line
//! file names the permanent one. During a trial, a second file takes precedence until a reboot removes it.

pub mod layout;
mod observe;
pub(super) mod process;
mod steps;

use crate::driver::backend::{Process, ReleaseFiles, SettingsSource, SettingsStore};
use crate::driver::hooks::AppHooks;
use crate::driver::removal::{PlacedReleases, placed_in};
use crate::driver::start::{AppUser, clear_stopped, mark_stopped, prepare_run_directory, retire};
use crate::driver::{Backend, Driver, Steps};
use crate::files::{blocking, exists};
use crate::launcher::program::VERSION;
use crate::service::{self, Launch, Service, ServiceState};
use crate::settings::app::AppSettings;
use crate::settings::host_variables::HostVariables;
use crate::settings::start::SETTINGS;
use async_trait::async_trait;
use layout::RestartLayout;
use relupd_core::agent::action::RootPolicy;
use relupd_core::driver::{DriverError, Liveness, Observation};
use relupd_core::ids::{AppName, BootNonce, ReleaseVersion, SettingsId};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, watch};
use tokio_util::task::AbortOnDropHandle;

#[derive(Clone, Debug)]
pub struct RestartSettings {
    pub app: AppName,
    /// The absolute path of the release root.
    pub root: PathBuf,
    /// The absolute parent of the app's own run directory, which holds the trial file.
    pub run_directory: PathBuf,
    /// The path of relupd, for its `launch` command.
    pub relupd: PathBuf,
    /// The app's program, relative to a version's directory.
    pub command: PathBuf,
    pub arguments: Vec<String>,
    pub environment: BTreeMap<String, String>,
    /// The user that the app runs as, if it is not the daemon's own.
    pub user: Option<AppUser>,
    /// How long the app may take to stop before it is killed.
    pub stop_grace: Duration,
    /// How long the service manager may take to start the app's program.
    pub start_timeout: Duration,
    /// The app's host variables; `None` if systemd adds them.
    pub variables: Option<HostVariables>,
    pub hooks: Option<Arc<AppHooks>>,
}

impl RestartSettings {
    fn launch(&self) -> Launch {
        let mut launch = Launch::of(&self.app, &self.relupd, &self.root, &self.run_directory);
        let program = ["--program", &self.command.to_string_lossy(), "--"].map(str::to_owned);
        launch.arguments.extend(program.into_iter().chain(self.arguments.clone()));
        let user = self.user.as_ref().map(|user| user.name.clone());
        Launch { environment: self.environment.clone(), user, ..launch }
    }
}

pub struct RestartDriver {
    settings: RestartSettings,
    layout: RestartLayout,
    start_settings: Arc<AppSettings>,
    service: Arc<dyn Service>,
    /// Part of every boot nonce: pids and start times mean nothing after a reboot of the host.
    host_boot: String,
    liveness: Arc<watch::Sender<Liveness>>,
    exit_watch: Mutex<Option<ExitWatch>>,
}

impl RestartDriver {
    /// Creates the app's run directory. The first observation determines whether the app is running.
    pub fn open(settings: RestartSettings, service: Arc<dyn Service>) -> Result<Self, DriverError> {
        let layout = RestartLayout::new(&settings.root, &settings.run_directory, &settings.app);
        let planned = settings.user.as_ref();
        let runs_as = service.user(settings.app.as_str());
        let runs_as = runs_as.unwrap_or_else(|| planned.map(|user| user.name.clone()));
        prepare_run_directory(layout.run(), planned, runs_as.as_deref())?;
        let host_boot = service::process::boot_id().map_err(|source| DriverError::Io {
            what: "read the host's boot ID",
            path: "/proc/sys/kernel/random/boot_id".into(),
            source,
        })?;
        let (launch, variables) = (settings.launch(), settings.variables.clone());
        Ok(Self {
            start_settings: Arc::new(AppSettings::new(launch, layout.run(), service.clone(), variables)),
            settings,
            layout,
            service,
            host_boot,
            liveness: Arc::new(watch::Sender::new(Liveness::Unknown)),
            exit_watch: Mutex::new(None),
        })
    }

    fn instance(&self) -> &str {
        self.settings.app.as_str()
    }

    /// The name of the process until it executes the app's program.
    fn launcher(&self) -> Vec<u8> {
        service::process::kernel_name(self.settings.relupd.file_name().unwrap_or_default())
    }
}

impl Backend for RestartDriver {
    fn into_driver(self: Arc<Self>, source: Arc<dyn SettingsSource>) -> Driver {
        let (steps, hooks) =
            (Steps::new(self.clone(), self.start_settings.clone(), source), self.settings.hooks.clone());
        Driver::new(self.clone(), self.clone(), self, steps, hooks)
    }
}

#[async_trait]
impl ReleaseFiles for RestartDriver {
    async fn placed_releases(&self) -> Result<PlacedReleases, DriverError> {
        placed_in(self.layout.versions()).await
    }

    async fn is_deleted(&self, version: &ReleaseVersion) -> Result<bool, DriverError> {
        let directory = self.layout.version(version);
        blocking("inspect the placed release", move || Ok(!exists(&directory)?)).await
    }
}

#[async_trait]
impl Process for RestartDriver {
    async fn observe(&self) -> Result<Observation, DriverError> {
        self.observation().await
    }

    fn liveness(&self) -> watch::Receiver<Liveness> {
        self.liveness.subscribe()
    }

    /// Reads the settings id from the process's environment. If that is another user's or was overwritten, uses the
    /// pointers: every start follows them, and the app is stopped before they change for its version.
    async fn started_with(&self) -> Result<SettingsId, DriverError> {
        let ServiceState::Running { pid, .. } = self.service.state(self.instance()).await? else {
            return Err(DriverError::VmGone { what: "settings lookup" });
        };
        let environment = service::process::variables_of(pid).unwrap_or_default();
        if environment.contains_key(VERSION) {
            let settings = environment.get(SETTINGS).and_then(|settings| settings.parse().ok());
            return Ok(settings.unwrap_or(SettingsId::UNNUMBERED));
        }
        let (pointers, observed) = (self.start_settings.pointers().await?, self.observation().await?);
        let started = observed.version().map(|version| pointers.start_of(pointers.next_start(version)));
        Ok(started.unwrap_or(SettingsId::UNNUMBERED))
    }

    async fn former_address(&self, _current: IpAddr) -> Result<Option<IpAddr>, DriverError> {
        Ok(self.service.former_address(self.instance()).await?)
    }

    async fn start(&self) -> Result<(), DriverError> {
        if self.service.state(self.instance()).await? == ServiceState::Stopped {
            self.forget_trial("start").await?;
            let observed = self.observation().await?;
            self.boot("start", observed.permanent_version()).await?;
        }
        Ok(())
    }

    async fn stop(&self) -> Result<(), DriverError> {
        self.halt().await
    }

    async fn mark_stopped(&self, is_stopped: bool) -> Result<(), DriverError> {
        let (root, app) = (self.layout.root(), &self.settings.app);
        if is_stopped { mark_stopped(root, app).await } else { clear_stopped(root, app).await }
    }

    async fn retire(&self, root: RootPolicy) -> Result<(), DriverError> {
        self.halt().await?;
        retire(self.layout.root(), &self.settings.app, root).await?;
        self.start_settings.delete_secrets(root).await
    }
}

/// Waits for the app's process to exit.
pub(super) struct ExitWatch {
    boot_nonce: BootNonce,
    waiting: AbortOnDropHandle<()>,
}

impl ExitWatch {
    fn is_kept(&self, boot_nonce: &BootNonce) -> bool {
        &self.boot_nonce == boot_nonce && !self.waiting.is_finished()
    }
}
