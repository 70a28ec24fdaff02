//! Drives releases of Erlang/OTP. relupd owns every file under the release root. OTP's release handler does what only
//! it can do: `install_release` in the running VM. To register or commit a release, relupd writes RELEASES and the
//! pointers durably, then makes the handler read RELEASES again.
//!
//! Every step observes, checks, acts and observes again. A step whose work is already done succeeds.

mod app_vm;
mod commit;
mod configuration;
mod console;
mod disk;
mod gather;
pub mod helper;
mod host_checks;
mod install;
pub mod layout;
pub mod link;
mod lives;
mod observe;
mod place;
mod preflight;
mod relup_checks;
mod roll_back;
pub mod roster;
#[cfg(any(test, feature = "testing"))]
pub mod simulated;
pub(super) mod start;
mod steering;
mod vm;
mod writable;

pub use app_vm::{AppVm, Connections};

#[cfg(any(test, feature = "testing"))]
pub use start::proc::StartedVm;

use super::hooks::AppHooks;
use super::host_variables::HostVariables;
use super::removal::{PlacedReleases, Removal, placed_in};
use super::settings::{AppSettings, SETTINGS, StartSettings, started_version};
use super::start::{Direction, clear_stopped, foreign_vm, mark_stopped, prepare_run_directory, retire};
use super::{
    AppUser, Check, Condition, Drained, DriverError, Foreseen, Liveness, Measured, Method, Observation,
    PlannedTransition, Purge, ReleaseDriver, Rung, Running, SettingsStore, StagedRelease, Transition, Wanted,
};
use crate::service::lives::{CurrentLife, LivesFile};
use crate::service::process::START_VARIABLES;
use crate::service::{Launch, PreviousLaunch, Service, ServiceState, foreign};
use async_trait::async_trait;
use layout::Layout;
use link::{Link, LinkError};
use observe::VmState;
use relupd_core::agent::action::RootFate;
use relupd_core::ids::{AppName, BootNonce, ReleaseName, ReleaseVersion, SettingsId};
use relupd_core::lives::Life;
use relupd_core::words::torn;
use relupd_release::Digest;
use relupd_release::manifest::Manifest;
use relupd_release::verify::Difference;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ffi::OsStr;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;
use tokio::sync::{Mutex, RwLock, watch};
use vm::{Md5, VmClient, explain};

/// The settings of the driver of one app.
#[derive(Clone, Debug)]
pub struct ErlangSettings {
    pub app: AppName,
    /// The name in the `.rel` files of its releases.
    pub release: ReleaseName,
    /// The release root, absolute.
    pub root: PathBuf,
    /// The absolute directory below which the app gets its own one, for the link's socket and the trial file.
    pub run_directory: PathBuf,
    /// The program that has the command `launch`: relupd itself.
    pub relupd: PathBuf,
    pub environment: BTreeMap<String, String>,
    /// The user that the app runs as, if it is not the daemon's own.
    pub user: Option<AppUser>,
    /// How long the app may take to stop before it is killed.
    pub stop_grace: Duration,
    pub timeouts: Timeouts,
    /// The app's working directory, the same for all its versions.
    pub home: PathBuf,
    /// The paths that the app writes within its release (`[paths] writable`).
    pub writable: BTreeSet<String>,
    /// The hardening that programs and NIFs must have (`upgrade.require_hardening`).
    pub required_hardening: BTreeSet<String>,
    /// Whether a hot upgrade may leave new children to the next restart (`P4c = "warn"`).
    pub may_leave_children: bool,
    /// The host's own variables for the app; `None` if systemd adds them.
    pub variables: Option<HostVariables>,
    pub hooks: Option<Arc<AppHooks>>,
}

/// How long the driver waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timeouts {
    /// For a started VM to boot and connect to the link.
    pub start: Duration,
    /// For each process to suspend, and for each to migrate its state. If a migration takes longer, OTP restarts the
    /// VM.
    pub code_change: Duration,
    /// For each process to answer before an installation begins, if `max_suspend` is set.
    pub suspend: Option<Duration>,
    /// For a whole installation.
    pub install: Duration,
    /// For the last process to leave old code, in one attempt to drain.
    pub drain: Duration,
    /// For the last process to leave old code before a relup down, which kills the others.
    pub way_back: Duration,
    /// For a supervised process to answer a system message.
    pub answer: Duration,
    /// For all requests of one observation together, so that a VM that hangs is noticed in time. The release handler
    /// does not answer while it installs.
    pub observe: Duration,
}

impl Default for Timeouts {
    fn default() -> Self {
        Self {
            start: Duration::from_secs(60),
            code_change: Duration::from_secs(30),
            suspend: None,
            install: Duration::from_secs(300),
            drain: Duration::from_secs(1),
            way_back: Duration::from_secs(30),
            answer: Duration::from_secs(5),
            observe: Duration::from_secs(20),
        }
    }
}

/// The driver of one app.
pub struct ErlangDriver {
    settings: ErlangSettings,
    layout: Layout,
    start_settings: AppSettings,
    /// Like `link` and `vm`, it stands for the current life.
    service: Arc<dyn Service>,
    both: Arc<dyn Service>,
    record: LivesFile,
    /// The life that the kernel was last told to give new connections to, if that is known.
    steered: Mutex<Option<Life>>,
    /// Why root's step has failed the last time, if it has.
    redirect_failure: watch::Sender<Option<String>>,
    link: Link,
    vm: VmClient,
    /// Digests of the modules in each `ebin` directory of a registered release. Those never change.
    beams: Mutex<HashMap<PathBuf, Arc<BTreeMap<String, Md5>>>>,
    /// Allows one step at a time. Observing does not need it.
    step_lock: Mutex<()>,
    /// A removal restarts the release handler at a time when nobody expects it, so nobody may look then.
    looking: RwLock<()>,
    /// Allows one `relupd render` at a time.
    rendering: Mutex<()>,
    has_staged: AtomicBool,
}

impl ErlangDriver {
    /// Opens the link's socket. If the app's VM runs, it connects within a second.
    pub fn open(settings: ErlangSettings, both: Arc<dyn Service>) -> Result<Self, DriverError> {
        let layout = Layout::new(&settings.root, &settings.run_directory, &settings.app);
        let record = layout.lives();
        let service = CurrentLife::of(Arc::clone(&both), record.clone());
        // The app may still run as another user than the spec says by now. The link must accept it.
        let planned = settings.user.as_ref();
        let runs_as = service.user(settings.app.as_str());
        let runs_as = runs_as.unwrap_or_else(|| planned.map(|user| user.name.clone()));
        let uid = prepare_run_directory(layout.run(), planned, runs_as.as_deref())?;
        let link = Link::listen(&Life::BOTH.map(|life| (life, layout.socket(life))), uid);
        let link = link.map_err(|error| from_link("open the link", error))?;
        link.follow(record.current());
        let vm = VmClient::new(link.clone());
        Ok(Self {
            start_settings: AppSettings::new(layout.root(), layout.run(), settings.variables.clone()),
            settings,
            layout,
            service,
            both,
            record,
            steered: Mutex::new(None),
            redirect_failure: watch::Sender::new(None),
            link,
            vm,
            beams: Mutex::new(HashMap::new()),
            step_lock: Mutex::new(()),
            looking: RwLock::new(()),
            rendering: Mutex::new(()),
            has_staged: AtomicBool::new(false),
        })
    }

    fn instance(&self) -> &str {
        self.settings.app.as_str()
    }

    fn launch(&self) -> Launch {
        let text = |path: &Path| path.to_string_lossy().into_owned();
        Launch {
            instance: self.instance().to_owned(),
            program: self.settings.relupd.clone(),
            arguments: vec![
                "launch".to_owned(),
                self.instance().to_owned(),
                "--root".to_owned(),
                text(&self.settings.root),
                "--run-directory".to_owned(),
                text(&self.settings.run_directory),
            ],
            environment: self.settings.environment.clone(),
            directory: self.settings.root.clone(),
            user: self.settings.user.as_ref().map(|user| user.name.clone()),
        }
    }

    /// Starts the app's process and waits for its VM to connect.
    async fn boot(
        &self,
        what: &'static str,
        version: Option<&ReleaseVersion>,
        direction: Direction,
    ) -> Result<BootNonce, DriverError> {
        let state = self.service.state(self.instance()).await?;
        if let Some(found) = foreign_vm(self.layout.root(), &state).await? {
            let remedy =
                format!("{}. If it has come back, disable what starts it", found.remedy(self.instance()));
            return Err(DriverError::Refused { what, reason: found.reason(self.layout.root()), remedy });
        }
        if !self.start_settings.listens().await {
            self.return_to_life_a().await?;
        }
        let mut launch =
            self.start_settings.launch(&*self.service, self.launch(), version, direction).await?;
        if self.start_settings.are_numbered().await && !launch.environment.contains_key(SETTINGS) {
            // What a VM really had contains variables that its start script has set, for that version.
            launch.environment.retain(|name, _| {
                let is_own = self.settings.environment.contains_key(name);
                is_own || !START_VARIABLES.contains(&name.as_str())
            });
        }
        let planned = self.settings.user.as_ref();
        self.link.admit(prepare_run_directory(self.layout.run(), planned, launch.user.as_deref())?);
        clear_stopped(self.layout.root(), &self.settings.app).await?;
        if let Some(hooks) = &self.settings.hooks {
            hooks.owe().await?;
        }
        self.service.start(&launch).await?;
        self.wait_until_connected(what).await
    }

    /// Waits for a VM that boots, or that restarts within its process.
    async fn wait_until_connected(&self, what: &'static str) -> Result<BootNonce, DriverError> {
        let limit = self.settings.timeouts.start;
        let waiting = self.link.connected(None, limit);
        tokio::pin!(waiting);
        // A VM that dies while it boots is reported at once, not after the timeout.
        let mut look = tokio::time::interval(Duration::from_millis(100));
        loop {
            tokio::select! {
                connected = &mut waiting => return connected.map_err(|error| from_link(what, error)),
                _ = look.tick() => {
                    if self.service.state(self.instance()).await? == ServiceState::Stopped {
                        let words = self.service.last_output(self.instance()).await;
                        let reason = format!("the VM ended while it booted; its own output says why: {words}");
                        return Err(DriverError::Failed { what, reason });
                    }
                }
            }
        }
    }

    /// Ends a VM that relupd has not started, and keeps its environment for the way back.
    async fn end_foreign(&self, what: &'static str) -> Result<(), DriverError> {
        if self.link.boot_nonce().is_some() {
            return Ok(());
        }
        let sources = self.sources().await?;
        let VmState::Foreign { found, .. } = sources.process else { return Ok(()) };
        if let (Some(pointer), Ok(mut environment)) = (sources.disk.permanent.target(), found.environment()) {
            environment.retain(|name, _| !START_VARIABLES.contains(&name.as_str()));
            let (version, instead_of) = (pointer.release.clone(), self.launch());
            let launch = Launch { environment, ..instead_of.clone() };
            self.service.save_found(PreviousLaunch { version, launch, instead_of, addresses: None }).await?;
        }
        if self.service.state(self.instance()).await? != ServiceState::Stopped {
            // It is an adopted unit, which `halt` ends.
            return Ok(());
        }
        let stopped = foreign::stop(&found, self.settings.stop_grace).await;
        stopped.map_err(|error| DriverError::Refused {
            what,
            reason: relupd_core::chain(&error),
            remedy: found.remedy(self.instance()),
        })
    }

    /// Stops the app and waits until the link has noticed.
    async fn halt(&self) -> Result<(), DriverError> {
        if let Some(hooks) = &self.settings.hooks {
            hooks.before_stop(&*self.service, self.instance()).await?;
        }
        self.service.stop(self.instance(), self.settings.stop_grace).await?;
        self.link.no_process();
        self.link.disconnected().await;
        Ok(())
    }
}

fn from_link(what: &'static str, error: LinkError) -> DriverError {
    match error {
        LinkError::Absent | LinkError::Gone => DriverError::VmGone { what },
        LinkError::TimedOut(after) => DriverError::TimedOut { what, after },
        LinkError::Listen { path, source } => DriverError::Io { what, path, source },
        LinkError::Failed(answer) => DriverError::Failed { what, reason: explain(&answer) },
        LinkError::Malformed { .. } => DriverError::Failed { what, reason: error.to_string() },
    }
}

#[async_trait]
impl ReleaseDriver for ErlangDriver {
    async fn observe(&self) -> Result<Observation, DriverError> {
        let _looking = self.looking.read().await;
        let step_lock = self.step_lock.try_lock();
        let observed = self.observation().await?;
        if step_lock.is_ok() && observed.version().is_some() {
            // An older relupd, which does not know the mark, has started the app.
            clear_stopped(self.layout.root(), &self.settings.app).await?;
        }
        // The sources are read one after the other. While a step is at work, a contradiction between them means
        // nothing.
        Ok(if step_lock.is_err() && observed.condition.is_contradictory() {
            during_a_step(observed)
        } else {
            observed
        })
    }

    async fn former_address(&self) -> Result<Option<IpAddr>, DriverError> {
        Ok(self.service.former_address(self.instance()).await?)
    }

    fn erlang(&self) -> Option<&Self> {
        Some(self)
    }

    async fn staging_directory(&self) -> Result<Option<PathBuf>, DriverError> {
        self.make_staging_directory().await.map(Some)
    }

    async fn place(&self, release: &StagedRelease) -> Result<(), DriverError> {
        let _lock = self.step_lock.lock().await;
        self.place_release(release).await
    }

    async fn place_for_plan(&self, release: &StagedRelease) -> Result<(), DriverError> {
        let _lock = self.step_lock.lock().await;
        self.place_release_for_plan(release).await
    }

    async fn remove_unplanned(&self, is_wanted: &Wanted) -> Result<bool, DriverError> {
        // A step may take minutes, and this can wait.
        let Ok(_lock) = self.step_lock.try_lock() else { return Ok(true) };
        self.remove_unplanned_releases(is_wanted).await
    }

    async fn placed_releases(&self) -> Result<PlacedReleases, DriverError> {
        placed_in(self.layout.releases()).await
    }

    async fn remove(
        &self,
        version: &ReleaseVersion,
        manifest: Digest,
        is_wanted: &Wanted,
    ) -> Result<Removal, DriverError> {
        let (Ok(_step), Ok(_alone)) = (self.step_lock.try_lock(), self.looking.try_write()) else {
            return Ok(Removal::Later);
        };
        if is_wanted(version) { Ok(Removal::Later) } else { self.remove_release(version, manifest).await }
    }

    async fn is_placed(&self, version: &ReleaseVersion, manifest: &Digest) -> Result<bool, DriverError> {
        // A release that is just being removed is not placed.
        let _lock = self.step_lock.lock().await;
        // The preflight reports a VM that does not answer.
        Ok(self.placed(version, manifest).await? && self.handler_knows(version).await.unwrap_or(true))
    }

    async fn damage(
        &self,
        version: &ReleaseVersion,
        manifest: Arc<Manifest>,
    ) -> Result<Vec<Difference>, DriverError> {
        self.damaged_files(version, manifest).await
    }

    async fn mend(&self, release: &StagedRelease) -> Result<(), DriverError> {
        self.place_again(release).await
    }

    async fn preflight(&self, transition: &Transition) -> Result<Vec<Check>, DriverError> {
        self.preflight_checks(transition).await
    }

    async fn foresee(&self, planned: &PlannedTransition) -> Result<Vec<Foreseen>, DriverError> {
        let _looking = self.looking.read().await;
        self.foreseen(planned).await
    }

    async fn install(&self, transition: &Transition) -> Result<(), DriverError> {
        let _lock = self.step_lock.lock().await;
        self.take_off_plan_list(&transition.to).await?;
        match transition.method {
            Method::Hot => self.install_hot(transition).await,
            Method::Restart | Method::Overlap | Method::First => self.install_by_restart(transition).await,
        }
    }

    async fn verify(&self, transition: &Transition) -> Result<Option<Measured>, DriverError> {
        self.verify_installed(transition).await
    }

    async fn drain(&self, transition: &Transition, purge: Purge) -> Result<Drained, DriverError> {
        let _lock = self.step_lock.lock().await;
        self.drain_old_code(transition, purge).await
    }

    async fn commit(&self, transition: &Transition) -> Result<(), DriverError> {
        let _lock = self.step_lock.lock().await;
        self.make_permanent(&transition.to).await?;
        if self.start_settings.are_numbered().await {
            return Ok(());
        }
        Ok(self.service.forget_previous(self.instance()).await?)
    }

    async fn roll_back(&self, transition: &Transition, rung: Rung) -> Result<(), DriverError> {
        let _lock = self.step_lock.lock().await;
        self.take_rung(transition, rung).await
    }

    async fn repair(&self, decided: Option<&ReleaseVersion>) -> Result<(), DriverError> {
        let _lock = self.step_lock.lock().await;
        self.repair_towards(decided).await
    }

    async fn start(&self) -> Result<(), DriverError> {
        let _lock = self.step_lock.lock().await;
        if self.service.state(self.instance()).await? == ServiceState::Stopped {
            self.forget_trial()?;
        }
        let permanent = self.observation().await?.permanent;
        self.boot("start", permanent.as_ref(), Direction::Forward).await.map(drop)
    }

    async fn stop(&self) -> Result<(), DriverError> {
        let _lock = self.step_lock.lock().await;
        self.end_foreign("stop").await?;
        self.halt().await
    }

    async fn stay_stopped(&self) -> Result<(), DriverError> {
        let _lock = self.step_lock.lock().await;
        mark_stopped(self.layout.root(), &self.settings.app).await
    }

    fn liveness(&self) -> watch::Receiver<Liveness> {
        self.link.liveness()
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

    async fn started_with(&self) -> Result<SettingsId, DriverError> {
        let started = match self.vm.process_environment().await {
            Ok(environment) => environment.get(OsStr::new(SETTINGS)).cloned(),
            // The link of a VM that an older relupd started may not know this request.
            Err(LinkError::Failed(_)) => None,
            Err(error) => return Err(from_link("ask for the settings", error)),
        };
        let started = started.and_then(|settings| settings.to_str()?.parse().ok());
        Ok(started.unwrap_or(SettingsId::FOUND))
    }

    async fn changed_variables(&self, settings: &StartSettings) -> Result<BTreeSet<String>, DriverError> {
        self.start_settings.changed(&*self.service, &self.launch(), settings).await
    }

    async fn retire(&self, root: RootFate) -> Result<(), DriverError> {
        let _lock = self.step_lock.lock().await;
        if root == RootFate::Purged
            && let VmState::Foreign { told, .. } = self.sources().await?.process
        {
            let remedy = "then the app's files are purged".to_owned();
            return Err(DriverError::Refused { what: "purge", reason: told, remedy });
        }
        self.halt().await?;
        // Another app may want the address.
        if let Err(error) = self.redirect_to(None).await {
            tracing::warn!(app = %self.settings.app, error = relupd_core::chain(&error), "the app's redirect stays");
        }
        retire(self.layout.root(), &self.settings.app, root).await
    }
}

fn during_a_step(observation: Observation) -> Observation {
    let reason = format!("a step is in progress: {}", torn(&observation.condition).unwrap_or_default());
    Observation {
        running: Running::Unknown { reason: reason.clone() },
        condition: Condition::Unknown { reason },
        ..observation
    }
}
