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
mod observe;
pub mod peer_list;
mod place;
mod preflight;
mod process;
mod relup_checks;
mod roll_back;
mod settings;
#[cfg(any(test, feature = "testing"))]
pub mod simulated;
mod slots;
pub(super) mod start;
mod steering;
mod vm;
mod writable;

pub use app_vm::{AppVm, Connections};
pub use settings::{ErlangSettings, Timeouts};

#[cfg(any(test, feature = "testing"))]
pub use start::proc::StartedVm;

use super::removal::{PlacedReleases, Removal, placed_in};
use super::settings::{AppSettings, SETTINGS, StartSettings, started_version};
use super::start::{Direction, clear_stopped, mark_stopped, prepare_run_directory, retire};
use super::{
    Check, Condition, Drained, DriverError, Liveness, Measured, Method, Observation, PlannedCheck,
    PlannedTransition, Purge, ReleaseDriver, RollbackStrategy, Running, SettingsStore, StagedRelease,
    Transition, Wanted,
};
use crate::redact::Redactor;
use crate::service::slots::{CurrentSlot, SlotsFile};
use crate::service::{Service, ServiceState};
use async_trait::async_trait;
use layout::Layout;
use link::{Link, LinkError};
use observe::VmState;
use relupd_core::agent::action::RootFate;
use relupd_core::ids::{ReleaseVersion, SettingsId};
use relupd_core::slots::Slot;
use relupd_core::words::torn;
use relupd_release::Digest;
use relupd_release::manifest::Manifest;
use relupd_release::verify::Difference;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ffi::OsStr;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use tokio::sync::{Mutex, RwLock, watch};
use vm::{Md5, VmClient, explain};

/// The driver of one app.
pub struct ErlangDriver {
    settings: ErlangSettings,
    layout: Layout,
    start_settings: AppSettings,
    /// Like `link` and `vm`, it stands for the current life.
    service: Arc<dyn Service>,
    both: Arc<dyn Service>,
    record: SlotsFile,
    /// The life that the kernel was last told to give new connections to, if that is known.
    steered: Mutex<Option<Slot>>,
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
        let record = layout.slots();
        let service = CurrentSlot::of(Arc::clone(&both), record.clone(), &settings.app);
        // The app may still run as another user than the spec says by now. The link must accept it.
        let planned = settings.user.as_ref();
        let runs_as = service.user(settings.app.as_str());
        let runs_as = runs_as.unwrap_or_else(|| planned.map(|user| user.name.clone()));
        let uid = prepare_run_directory(layout.run(), planned, runs_as.as_deref())?;
        let link = Link::listen(&Slot::BOTH.map(|slot| (slot, layout.socket(slot))), uid);
        let mut link = link.map_err(|error| from_link("open the link", error))?;
        link.redactor = Redactor::of(settings.app.as_str());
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

    async fn is_deleted(&self, version: &ReleaseVersion) -> Result<bool, DriverError> {
        self.deleted(version).await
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

    async fn dry_run(&self, planned: &PlannedTransition) -> Result<Vec<PlannedCheck>, DriverError> {
        let _looking = self.looking.read().await;
        self.planned_checks(planned).await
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

    async fn variable_problems(&self) -> Result<Vec<String>, DriverError> {
        self.start_settings.problems(&*self.service, &self.launch()).await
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
