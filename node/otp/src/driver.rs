//! The driver for Erlang/OTP releases. relupd owns every file under the release root, and uses OTP's release handler
//! only for `install_release` in the running VM. To register or commit a release, relupd durably writes RELEASES and
//! the pointers, then has the handler reload RELEASES.
//!
//! Every step observes, checks, acts and observes again. A step whose work is already done succeeds.

use crate::disk::Ebin;
use crate::layout::Layout;
use crate::link::{Link, LinkError};
use crate::observe::VmState;
use crate::settings::ErlangSettings;
use crate::vm::{Md5, VmClient, explain};
use async_trait::async_trait;
use relupd_core::agent::action::RootFate;
use relupd_core::driver::{
    Check, Drained, DriverError, Liveness, Measured, Method, Observation, PlannedCheck, Purge,
    RollbackStrategy, Transition,
};
use relupd_core::ids::{ReleaseVersion, SettingsId};
use relupd_core::slots::Slot;
use relupd_host::driver::backend::{
    Installer, NextStart, PlannedTransition, Preflight, Process, SettingsSource,
};
use relupd_host::driver::start::{Direction, clear_stopped, mark_stopped, prepare_run_directory, retire};
use relupd_host::driver::{Backend, Driver, Steps};
use relupd_host::files::blocking;
use relupd_host::redact::Redactor;
use relupd_host::service::slots::{CurrentSlot, SlotsFile};
use relupd_host::service::{Service, ServiceState};
use relupd_host::settings::app::AppSettings;
use relupd_host::settings::start::{Environment, SETTINGS, StartSettings};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ffi::OsStr;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use tokio::sync::{Mutex, RwLock, watch};

pub struct ErlangDriver {
    pub(crate) settings: ErlangSettings,
    pub(crate) layout: Layout,
    pub(crate) start_settings: Arc<AppSettings>,
    /// Refers to the current slot, as `link` and `vm` do.
    pub(crate) service: Arc<dyn Service>,
    pub(crate) both: Arc<dyn Service>,
    pub(crate) record: SlotsFile,
    /// The slot that the kernel was last configured to send new connections to, if known.
    pub(crate) steered: Mutex<Option<Slot>>,
    /// The error from the last redirect step (which runs as root), if it failed.
    pub(crate) redirect_failure: watch::Sender<Option<String>>,
    pub(crate) link: Link,
    pub(crate) vm: VmClient,
    /// Digests of the modules in each `ebin` directory of a registered release.
    pub(crate) beams: Mutex<HashMap<Ebin, Arc<BTreeMap<String, Md5>>>>,
    /// Blocks observations during a removal, which can restart the release handler at any time.
    pub(crate) observing: RwLock<()>,
    /// Allows one `relupd render` at a time.
    pub(crate) rendering: Mutex<()>,
    pub(crate) has_staged: AtomicBool,
}

impl ErlangDriver {
    /// Opens the link's socket. If the app's VM is running, it connects within a second.
    pub fn open(settings: ErlangSettings, both: Arc<dyn Service>) -> Result<Self, DriverError> {
        let layout = Layout::new(&settings.root, &settings.run_directory, &settings.app);
        let record = layout.slots();
        let service = CurrentSlot::of(Arc::clone(&both), record.clone(), &settings.app);
        // The app may still be running as a different user than the spec names. The link must accept that user.
        let planned = settings.user.as_ref();
        let runs_as = service.user(settings.app.as_str());
        let runs_as = runs_as.unwrap_or_else(|| planned.map(|user| user.name.clone()));
        let uid = prepare_run_directory(layout.run(), planned, runs_as.as_deref())?;
        let link = Link::listen(&Slot::BOTH.map(|slot| (slot, layout.socket(slot))), uid);
        let mut link = link.map_err(|error| from_link("open the link", error))?;
        link.redactor = Redactor::of(settings.app.as_str());
        link.follow(record.current());
        let vm = VmClient::new(link.clone());
        let (launch, variables) = (settings.launch(), settings.variables.clone());
        Ok(Self {
            start_settings: Arc::new(AppSettings::new(launch, layout.run(), service.clone(), variables)),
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
            observing: RwLock::new(()),
            rendering: Mutex::new(()),
            has_staged: AtomicBool::new(false),
        })
    }

    pub(crate) fn instance(&self) -> &str {
        self.settings.app.as_str()
    }
}

pub(crate) fn from_link(what: &'static str, error: LinkError) -> DriverError {
    match error {
        LinkError::Absent | LinkError::Gone => DriverError::VmGone { what },
        LinkError::TimedOut(after) => DriverError::TimedOut { what, after },
        LinkError::Listen { path, source } => DriverError::Io { what, path, source },
        LinkError::Failed(answer) => DriverError::Failed { what, reason: explain(&answer) },
        LinkError::Malformed { .. } => DriverError::Failed { what, reason: error.to_string() },
    }
}

impl Backend for ErlangDriver {
    fn into_driver(self: Arc<Self>, source: Arc<dyn SettingsSource>) -> Driver {
        let steps = Steps::new(self.clone(), self.start_settings.clone(), source);
        let (steps, hooks) = (Steps { overlap: Some(self.clone()), ..steps }, self.settings.hooks.clone());
        Driver::new(self, steps, hooks)
    }
}

#[async_trait]
impl Preflight for ErlangDriver {
    async fn preflight(&self, transition: &Transition) -> Result<Vec<Check>, DriverError> {
        self.preflight_with(transition, &self.settings.environment).await
    }

    async fn preflight_with(
        &self,
        transition: &Transition,
        environment: &Environment,
    ) -> Result<Vec<Check>, DriverError> {
        self.preflight_checks(transition, environment).await
    }

    async fn dry_run(&self, planned: &PlannedTransition) -> Result<Vec<PlannedCheck>, DriverError> {
        let _observing = self.observing.read().await;
        self.planned_checks(planned).await
    }

    async fn settings_checks(&self, StartSettings { network, .. }: &StartSettings) -> Vec<Check> {
        if network.distribution.has_tls() { vec![self.check_peer_list().await] } else { Vec::new() }
    }

    async fn address_check(&self, settings: &StartSettings) -> Result<Option<Check>, DriverError> {
        self.check_address(settings).await
    }

    async fn overlap_checks(&self) -> Result<Vec<PlannedCheck>, DriverError> {
        self.second_instance_checks().await
    }

    async fn data_checks(&self, next: &NextStart<'_>) -> Result<Vec<Check>, DriverError> {
        self.check_data(next).await
    }
}

#[async_trait]
impl Process for ErlangDriver {
    async fn observe(&self) -> Result<Observation, DriverError> {
        let _observing = self.observing.read().await;
        self.observation().await
    }

    fn liveness(&self) -> watch::Receiver<Liveness> {
        self.link.liveness()
    }

    async fn started_with(&self) -> Result<SettingsId, DriverError> {
        let started = match self.vm.process_environment().await {
            Ok(environment) => environment.get(OsStr::new(SETTINGS)).cloned(),
            // The link of a VM that an older relupd started may not support this request.
            Err(LinkError::Failed(_)) => None,
            Err(error) => return Err(from_link("query the settings", error)),
        };
        let started = started.and_then(|settings| settings.to_str()?.parse().ok());
        Ok(started.unwrap_or(SettingsId::UNNUMBERED))
    }

    /// Under TLS distribution a VM listens on the address that its host had when it started.
    async fn former_address(&self, current: IpAddr) -> Result<Option<IpAddr>, DriverError> {
        let bound = self.app_vm().tls_address().await?.filter(|bound| *bound != current);
        Ok(self.service.former_address(self.instance()).await?.or(bound))
    }

    async fn start(&self) -> Result<(), DriverError> {
        if self.service.state(self.instance()).await? == ServiceState::Stopped {
            self.forget_trial()?;
        }
        let observed = self.observation().await?;
        self.boot("start", observed.permanent_version(), Direction::Forward).await.map(drop)
    }

    async fn stop(&self) -> Result<(), DriverError> {
        self.end_foreign("stop").await?;
        self.halt().await
    }

    async fn mark_stopped(&self, is_stopped: bool) -> Result<(), DriverError> {
        let (root, app) = (self.layout.root(), &self.settings.app);
        if is_stopped { mark_stopped(root, app).await } else { clear_stopped(root, app).await }
    }

    async fn retire(&self, root: RootFate) -> Result<(), DriverError> {
        if root == RootFate::Purged
            && let VmState::Foreign { description, .. } = self.sources().await?.process
        {
            let remedy = "stop that process; the app's files are then purged".to_owned();
            return Err(DriverError::Refused { what: "purge", reason: description, remedy });
        }
        self.halt().await?;
        // Another app may need the address.
        if let Err(error) = self.redirect_to(None).await {
            tracing::warn!(app = %self.settings.app, error = relupd_core::chain(&error), "cannot remove the app's redirect");
        }
        retire(self.layout.root(), &self.settings.app, root).await?;
        self.delete_secrets(root).await
    }
}

#[async_trait]
impl Installer for ErlangDriver {
    async fn install(&self, transition: &Transition) -> Result<(), DriverError> {
        self.take_off_plan_list(&transition.to.version).await?;
        match transition.method {
            Method::Hot => self.install_hot(transition).await,
            Method::Restart | Method::Overlap | Method::First => self.install_by_restart(transition).await,
        }
    }

    async fn link_writable(
        &self,
        version: &ReleaseVersion,
        also: BTreeSet<String>,
    ) -> Result<(), DriverError> {
        let (layout, version, placement) = (self.layout.clone(), version.clone(), self.whole_placement());
        blocking("link the writable paths", move || placement.relink(&layout, &version, also)).await
    }

    async fn verify(&self, transition: &Transition) -> Result<Option<Measured>, DriverError> {
        self.verify_installed(transition).await
    }

    async fn drain(&self, transition: &Transition, purge: Purge) -> Result<Drained, DriverError> {
        self.drain_old_code(transition, purge).await
    }

    async fn commit(&self, transition: &Transition) -> Result<(), DriverError> {
        self.make_permanent(&transition.to.version).await?;
        self.start_settings.committed().await
    }

    async fn restore(&self, transition: &Transition, strategy: RollbackStrategy) -> Result<(), DriverError> {
        self.try_strategy(transition, strategy).await
    }

    async fn repair(&self, decided: Option<&ReleaseVersion>) -> Result<(), DriverError> {
        self.repair_towards(decided).await
    }
}
