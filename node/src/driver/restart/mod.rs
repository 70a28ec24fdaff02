//! Drives any program by restarts. Complete versions lie side by side under the release root. A file of one line
//! names the permanent one, and during a trial a second file, which a reboot removes, comes first.

pub(super) mod observe;
pub(super) mod process;
mod steps;

use super::files::{AtPath as _, PlannedReleases, blocking, ensure_directory, exists};
use super::hooks::AppHooks;
use super::host_variables::HostVariables;
use super::removal::{PlacedReleases, Removal, placed_in};
use super::settings::{AppSettings, SETTINGS, StartSettings, started_version};
use super::start::{Direction, clear_stopped, mark_stopped, prepare_run_directory, retire};
use super::{
    AppUser, Check, Drained, DriverError, Liveness, Measured, Observation, PlannedCheck, PlannedTransition,
    Purge, ReleaseDriver, RollbackStrategy, SettingsStore, StagedRelease, Transition, Wanted,
};
use crate::service::{self, Launch, Service, ServiceState};
use async_trait::async_trait;
use observe::RestartLayout;
use process::{ExitWatch, VERSION};
use relupd_core::agent::action::RootFate;
use relupd_core::ids::{AppName, ReleaseVersion, SettingsId};
use relupd_release::Digest;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, watch};

/// The settings of the driver of one app.
#[derive(Clone, Debug)]
pub struct RestartSettings {
    pub app: AppName,
    /// The release root, absolute.
    pub root: PathBuf,
    /// The absolute directory below which the app gets its own one, for the trial file.
    pub run_directory: PathBuf,
    /// The program that has the command `launch`: relupd itself.
    pub relupd: PathBuf,
    /// The app's program, relative to a version's directory.
    pub command: PathBuf,
    pub arguments: Vec<String>,
    pub environment: BTreeMap<String, String>,
    /// The user that the app runs as, if it is not the daemon's own.
    pub user: Option<AppUser>,
    /// How long the app may take to stop before it is killed.
    pub stop_grace: Duration,
    /// How long the service manager may take until the app's program runs.
    pub start_timeout: Duration,
    /// The host's own variables for the app; `None` if systemd adds them.
    pub variables: Option<HostVariables>,
    pub hooks: Option<Arc<AppHooks>>,
}

/// The driver of one app.
pub struct RestartDriver {
    settings: RestartSettings,
    layout: RestartLayout,
    start_settings: AppSettings,
    service: Arc<dyn Service>,
    /// Part of every boot nonce: pids and start times mean nothing after a reboot of the host.
    host_boot: String,
    liveness: Arc<watch::Sender<Liveness>>,
    exit_watch: Mutex<Option<ExitWatch>>,
    /// Allows one step at a time. Observing does not need it.
    step_lock: Mutex<()>,
}

impl RestartDriver {
    /// Makes the app's run directory. The first observation finds out whether the app runs.
    ///
    /// # Errors
    ///
    /// If the operating system refuses the directory.
    pub fn open(settings: RestartSettings, service: Arc<dyn Service>) -> Result<Self, DriverError> {
        let layout = RestartLayout::new(&settings.root, &settings.run_directory, &settings.app);
        let planned = settings.user.as_ref();
        let runs_as = service.user(settings.app.as_str());
        let runs_as = runs_as.unwrap_or_else(|| planned.map(|user| user.name.clone()));
        prepare_run_directory(layout.run(), planned, runs_as.as_deref())?;
        let host_boot = service::process::boot_id().map_err(|source| DriverError::Io {
            what: "tell this boot of the host",
            path: "/proc/sys/kernel/random/boot_id".into(),
            source,
        })?;
        Ok(Self {
            start_settings: AppSettings::new(layout.root(), layout.run(), settings.variables.clone()),
            settings,
            layout,
            service,
            host_boot,
            liveness: Arc::new(watch::Sender::new(Liveness::Unknown)),
            exit_watch: Mutex::new(None),
            step_lock: Mutex::new(()),
        })
    }

    fn instance(&self) -> &str {
        self.settings.app.as_str()
    }

    /// The name of the process until it becomes the app's program.
    fn launcher(&self) -> Vec<u8> {
        service::process::kernel_name(self.settings.relupd.file_name().unwrap_or_default())
    }

    fn launch(&self) -> Launch {
        let text = |path: &Path| path.to_string_lossy().into_owned();
        let settings = &self.settings;
        let mut arguments = vec![
            "launch".to_owned(),
            self.instance().to_owned(),
            "--root".to_owned(),
            text(&settings.root),
            "--run-directory".to_owned(),
            text(&settings.run_directory),
            "--program".to_owned(),
            text(&settings.command),
            "--".to_owned(),
        ];
        arguments.extend(settings.arguments.iter().cloned());
        Launch {
            instance: self.instance().to_owned(),
            program: settings.relupd.clone(),
            arguments,
            environment: settings.environment.clone(),
            directory: settings.root.clone(),
            user: settings.user.as_ref().map(|user| user.name.clone()),
        }
    }
}

#[async_trait]
impl ReleaseDriver for RestartDriver {
    async fn observe(&self) -> Result<Observation, DriverError> {
        let step_lock = self.step_lock.try_lock();
        let observed = self.observation().await?;
        if step_lock.is_ok() && observed.version().is_some() {
            // An older relupd, which does not know the mark, has started the app.
            clear_stopped(self.layout.root(), &self.settings.app).await?;
        }
        Ok(observed)
    }

    async fn former_address(&self) -> Result<Option<IpAddr>, DriverError> {
        Ok(self.service.former_address(self.instance()).await?)
    }

    async fn place(&self, release: &StagedRelease) -> Result<(), DriverError> {
        let _lock = self.step_lock.lock().await;
        self.place_release(release).await
    }

    async fn place_for_plan(&self, release: &StagedRelease) -> Result<(), DriverError> {
        let _lock = self.step_lock.lock().await;
        let (layout, version) = (self.layout.clone(), release.version.clone());
        blocking("place", move || {
            // A release that is there already was placed for more than a plan.
            if exists(&layout.version(&version))? {
                return Ok(());
            }
            let versions = layout.versions();
            ensure_directory(&versions, 0o755).at(&versions)?;
            PlannedReleases::of(&versions).add(&version)
        })
        .await?;
        self.place_release(release).await
    }

    async fn remove_unplanned(&self, is_wanted: &Wanted) -> Result<bool, DriverError> {
        // A step may take minutes, and this can wait.
        let Ok(_lock) = self.step_lock.try_lock() else { return Ok(true) };
        self.remove_unplanned_releases(is_wanted).await
    }

    async fn placed_releases(&self) -> Result<PlacedReleases, DriverError> {
        placed_in(self.layout.versions()).await
    }

    async fn remove(
        &self,
        version: &ReleaseVersion,
        manifest: Digest,
        is_wanted: &Wanted,
    ) -> Result<Removal, DriverError> {
        let Ok(_lock) = self.step_lock.try_lock() else { return Ok(Removal::Later) };
        if is_wanted(version) { Ok(Removal::Later) } else { self.remove_release(version, manifest).await }
    }

    async fn is_placed(&self, version: &ReleaseVersion, manifest: &Digest) -> Result<bool, DriverError> {
        // A release that is just being removed is not placed.
        let _lock = self.step_lock.lock().await;
        self.placed(version, manifest).await
    }

    async fn is_deleted(&self, version: &ReleaseVersion) -> Result<bool, DriverError> {
        let directory = self.layout.version(version);
        blocking("look at the placed release", move || Ok(!exists(&directory)?)).await
    }

    async fn preflight(&self, transition: &Transition) -> Result<Vec<Check>, DriverError> {
        self.preflight_checks(transition).await
    }

    async fn dry_run(&self, planned: &PlannedTransition) -> Result<Vec<PlannedCheck>, DriverError> {
        self.planned_checks(planned).await
    }

    async fn install(&self, transition: &Transition) -> Result<(), DriverError> {
        let _lock = self.step_lock.lock().await;
        let (planned, version) = (PlannedReleases::of(&self.layout.versions()), transition.to.clone());
        blocking("install", move || planned.remove(&version)).await?;
        self.install_trial(transition).await
    }

    async fn verify(&self, transition: &Transition) -> Result<Option<Measured>, DriverError> {
        self.verify_trial(transition).await.map(|()| None)
    }

    async fn drain(&self, _transition: &Transition, _purge: Purge) -> Result<Drained, DriverError> {
        self.running_nonce().await.map(Drained::Clear)
    }

    async fn commit(&self, transition: &Transition) -> Result<(), DriverError> {
        let _lock = self.step_lock.lock().await;
        self.make_permanent(&transition.to).await?;
        if self.start_settings.are_numbered().await {
            return Ok(());
        }
        Ok(self.service.forget_previous(self.instance()).await?)
    }

    async fn roll_back(
        &self,
        transition: &Transition,
        strategy: RollbackStrategy,
    ) -> Result<(), DriverError> {
        let _lock = self.step_lock.lock().await;
        self.try_strategy(transition, strategy).await
    }

    async fn repair(&self, decided: Option<&ReleaseVersion>) -> Result<(), DriverError> {
        let _lock = self.step_lock.lock().await;
        self.repair_towards(decided).await
    }

    async fn start(&self) -> Result<(), DriverError> {
        let _lock = self.step_lock.lock().await;
        if self.service.state(self.instance()).await? == ServiceState::Stopped {
            self.forget_trial("start").await?;
            let permanent = self.observation().await?.permanent;
            self.boot("start", permanent.as_ref(), Direction::Forward).await?;
        }
        Ok(())
    }

    async fn stop(&self) -> Result<(), DriverError> {
        let _lock = self.step_lock.lock().await;
        self.halt().await
    }

    async fn stay_stopped(&self) -> Result<(), DriverError> {
        let _lock = self.step_lock.lock().await;
        mark_stopped(self.layout.root(), &self.settings.app).await
    }

    fn liveness(&self) -> watch::Receiver<Liveness> {
        self.liveness.subscribe()
    }

    fn settings(&self) -> &dyn SettingsStore {
        &self.start_settings.files
    }

    async fn prepare_start(&self, settings: StartSettings) -> Result<(), DriverError> {
        if self.start_settings.replaces_found(&settings, &*self.service, self.instance()).await?
            && let Some(version) = started_version(&self.observation().await?)
        {
            self.service.save_previous(version, &self.launch()).await?;
        }
        self.start_settings.prepare(&*self.service, &self.launch(), settings).await
    }

    /// The environment of another user's process is hidden, and some programs overwrite their own. There the pointers
    /// tell: every start follows them, and the app is stopped before they change for its version.
    async fn started_with(&self) -> Result<SettingsId, DriverError> {
        let ServiceState::Running { pid, .. } = self.service.state(self.instance()).await? else {
            return Err(DriverError::VmGone { what: "ask for the settings" });
        };
        let environment = service::process::variables_of(pid).unwrap_or_default();
        if environment.contains_key(VERSION) {
            let settings = environment.get(SETTINGS).and_then(|settings| settings.parse().ok());
            return Ok(settings.unwrap_or(SettingsId::FOUND));
        }
        let (pointers, observed) = (self.settings().pointers().await?, self.observation().await?);
        let started = observed.version().map(|version| pointers.start_of(pointers.next_start(version)));
        Ok(started.unwrap_or(SettingsId::FOUND))
    }

    async fn changed_variables(&self, settings: &StartSettings) -> Result<BTreeSet<String>, DriverError> {
        self.start_settings.changed(&*self.service, &self.launch(), settings).await
    }

    async fn variable_problems(&self) -> Result<Vec<String>, DriverError> {
        self.start_settings.problems(&*self.service, &self.launch()).await
    }

    async fn retire(&self, root: RootFate) -> Result<(), DriverError> {
        let _lock = self.step_lock.lock().await;
        self.halt().await?;
        retire(self.layout.root(), &self.settings.app, root).await
    }
}
