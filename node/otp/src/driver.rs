//! The driver for Erlang/OTP releases. relupd owns every file under the release root, and uses OTP's release handler
//! only for `install_release` in the running VM. To register or commit a release, relupd durably writes RELEASES and
//! the pointers, then has the handler reload RELEASES.
//!
//! Every step observes, checks, acts and observes again. A step whose work is already done succeeds.

use crate::configuration::Renderer;
use crate::error::{Result, from_link};
use crate::install::commit::Committer;
use crate::install::hot::HotInstaller;
use crate::install::restart::install_by_restart;
use crate::install::roll_back::Restorer;
use crate::install::verify::Verifier;
use crate::instance::AppInstance;
use crate::instance::files::WorkingFiles;
use crate::instance::linked::LinkedVms;
use crate::link::Link;
use crate::observe::classify::VmState;
use crate::observe::digests::ModuleDigests;
use crate::observe::observer::Observer;
use crate::preflight::checker::Checker;
use crate::preflight::data::DataChecks;
use crate::preflight::evaluation::EvaluationCheck;
use crate::preflight::host::HostChecks;
use crate::preflight::hot::HotChecks;
use crate::preflight::overlap::OverlapChecks;
use crate::preflight::start::StartChecks;
use crate::preflight::tls::TlsCheck;
use crate::queries::app_vm::AppVm;
use crate::relup::Relups;
use crate::reuse::ReusedJobs;
use crate::root::layout::Layout;
use crate::root::release_root::ReleaseRoot;
use crate::settings::ErlangSettings;
use crate::store::Placer;
use crate::vm::VmClient;
use async_trait::async_trait;
use relupd_core::agent::action::RootPolicy;
use relupd_core::driver::DriverError;
use relupd_core::driver::{
    Drained, Liveness, Measured, Method, Observation, Purge, RollbackStrategy, Transition,
};
use relupd_core::ids::{ReleaseVersion, SettingsId};
use relupd_core::instance::Contact;
use relupd_core::slots::Slot;
use relupd_host::driver::backend::{Installer, Preflight, Process, ReleaseStore, SettingsSource};
use relupd_host::driver::start::{clear_stopped, mark_stopped, prepare_run_directory, retire};
use relupd_host::driver::{Backend, Driver, Steps};
use relupd_host::files::blocking;
use relupd_host::redact::Redactor;
use relupd_host::service::Service;
use relupd_host::service::slots::CurrentSlot;
use relupd_host::settings::app::AppSettings;
use relupd_host::traffic::{SlotRecord, Traffic};
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use tokio::sync::watch;

/// Builds a part from clones of the parts in braces. The fields after them are its own state, which starts out empty.
macro_rules! part {
    ($part:ident { $($shared:ident),* $(,)? } $(, $own:ident)*) => {
        Arc::new($part { $($shared: $shared.clone(),)* $($own: Default::default(),)* })
    };
}

pub struct ErlangDriver {
    settings: Arc<ErlangSettings>,
    vm: VmClient,
    service: Arc<dyn Service>,
    start_settings: Arc<AppSettings>,
    pub app_vm: AppVm,
    pub root: Arc<ReleaseRoot>,
    observer: Arc<Observer>,
    instance: Arc<AppInstance>,
    files: Arc<WorkingFiles>,
    pub store: Arc<dyn ReleaseStore>,
    pub traffic: Arc<Traffic>,
    pub checks: Arc<dyn Preflight>,
    hot: Arc<HotInstaller>,
    verifier: Arc<Verifier>,
    committer: Arc<Committer>,
    restorer: Arc<Restorer>,
    pub hot_checks: Arc<HotChecks>,
    pub data_checks: Arc<DataChecks>,
}

impl ErlangDriver {
    /// Opens the link's socket. If the app's VM is running, it connects within a second.
    pub fn open(settings: ErlangSettings, both: Arc<dyn Service>) -> Result<Self> {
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
        let (vm, settings) = (VmClient::new(link), Arc::new(settings));
        let (launch, variables) = (settings.launch(), settings.variables.clone());
        let start_settings = Arc::new(AppSettings::new(launch, layout.run(), service.clone(), variables));
        // Each part uses only those above it.
        let root = part!(ReleaseRoot { settings, layout }, has_staged);
        let digests = part!(ModuleDigests { vm, root }, beams);
        let observer = part!(Observer { settings, vm, service, root, digests }, observing);
        let relups = part!(Relups { settings, vm, root });
        let reused = Arc::new(ReusedJobs::default());
        let renderer = part!(Renderer { settings, vm, service, root, reused }, rendering, last_rendered);
        let files = part!(WorkingFiles { settings, service, root, observer });
        let vms = part!(LinkedVms { vm, root, files });
        let slots = Arc::new(SlotRecord { app: settings.app.clone(), vms, both, record });
        let traffic = Arc::new(Traffic::new(
            slots.clone(),
            settings.proxy.clone(),
            settings.stop_grace,
            layout.lending(),
        ));
        let instance =
            part!(AppInstance { settings, vm, service, start_settings, root, observer, slots, traffic });
        let store = part!(Placer { settings, vm, start_settings, root, digests, observer, slots });
        let app_vm = AppVm::new(&settings, &vm.link, service.clone(), &traffic);
        let hot_checks = part!(HotChecks { settings, vm, root, digests, relups });
        let host = part!(HostChecks { settings, service, root, reused });
        let start = part!(StartChecks { app_vm, renderer });
        let evaluation = part!(EvaluationCheck { vm, service, start_settings, root, renderer });
        let tls = part!(TlsCheck { settings, service, root, reused });
        let data = part!(DataChecks { settings, vm, service, start_settings, app_vm, root, renderer });
        let second_slot = part!(OverlapChecks { settings, vm, service, root, slots });
        let checks = part!(Checker {
            settings,
            vm,
            service,
            app_vm,
            root,
            observer,
            relups,
            hot_checks,
            host,
            start,
            evaluation,
            tls,
            data,
            files,
            second_slot,
            reused
        });
        let hot = part!(HotInstaller {
            settings,
            vm,
            root,
            observer,
            relups,
            renderer,
            instance,
            files,
            hot_checks
        });
        let verifier = part!(Verifier { settings, vm, root, observer, relups });
        let committer = part!(Committer { settings, vm, root, observer, relups, renderer });
        let restorer =
            part!(Restorer { settings, vm, root, digests, observer, relups, instance, hot, committer });
        Ok(Self {
            settings,
            vm,
            service,
            start_settings,
            app_vm,
            root,
            observer,
            instance,
            files,
            data_checks: data,
            store,
            traffic,
            checks,
            hot,
            verifier,
            committer,
            restorer,
            hot_checks,
        })
    }
}

impl Backend for ErlangDriver {
    fn into_driver(self: Arc<Self>, source: Arc<dyn SettingsSource>) -> Driver {
        let steps = Steps::new(self.clone(), self.start_settings.clone(), source);
        let (steps, hooks) =
            (Steps { overlap: Some(self.traffic.clone()), ..steps }, self.settings.hooks.clone());
        Driver::new(self.root.clone(), self.checks.clone(), self.store.clone(), steps, hooks)
    }
}

#[async_trait]
impl Process for ErlangDriver {
    async fn observe(&self) -> Result<Observation> {
        let _observing = self.observer.observing.read().await;
        self.observer.observation().await
    }

    fn liveness(&self) -> watch::Receiver<Liveness> {
        self.vm.link.liveness()
    }

    fn contact(&self) -> watch::Receiver<Contact> {
        self.vm.link.contact()
    }

    /// Returns the host's old address if the VM still uses it. Under TLS distribution a VM keeps its address from boot.
    async fn former_address(&self, current: IpAddr) -> Result<Option<IpAddr>> {
        let bound = self.app_vm.tls_address().await?.filter(|bound| *bound != current);
        Ok(self.service.former_address(self.settings.app.as_str()).await?.or(bound))
    }

    async fn started_with(&self) -> Result<SettingsId> {
        self.instance.started_with().await
    }

    async fn start(&self) -> Result<()> {
        self.instance.start().await
    }

    async fn stop(&self) -> Result<()> {
        self.instance.end_foreign("stop").await?;
        self.instance.halt().await
    }

    async fn mark_stopped(&self, is_stopped: bool) -> Result<()> {
        let (root, app) = (self.root.layout.root(), &self.settings.app);
        if is_stopped { mark_stopped(root, app).await } else { clear_stopped(root, app).await }
    }

    async fn retire(&self, root: RootPolicy) -> Result<()> {
        if root == RootPolicy::Purged
            && let VmState::Foreign { description, .. } = self.observer.raw_state().await?.process
        {
            return Err(DriverError::refused(
                "purge",
                description.text,
                "stop that process; the app's files are then purged",
            ));
        }
        self.instance.halt().await?;
        // Another app may need the address.
        self.traffic.expect(false).await;
        if let Err(error) = self.traffic.kernel.redirect_to(None).await {
            tracing::warn!(app = %self.settings.app, error = relupd_core::chain(&error), "cannot remove the app's redirect");
        }
        retire(self.root.layout.root(), &self.settings.app, root).await?;
        if root == RootPolicy::Kept {
            self.root.delete_secrets().await?;
        }
        self.start_settings.delete_secrets(root).await
    }
}

#[async_trait]
impl Installer for ErlangDriver {
    async fn install(&self, transition: &Transition) -> Result<()> {
        self.root.take_off_plan_list(&transition.to.version).await?;
        match transition.method {
            Method::Hot => {
                let installed = self.hot.install_hot(transition).await;
                if installed.is_err() {
                    self.files.follow_running().await;
                }
                installed
            }
            Method::Restart | Method::Overlap | Method::First => {
                install_by_restart(&self.instance, transition).await
            }
        }
    }

    async fn link_writable(&self, version: &ReleaseVersion, also: BTreeSet<String>) -> Result<()> {
        let (layout, version, placement) = (self.root.layout.clone(), version.clone(), self.root.placement());
        blocking("link the writable paths", move || placement.relink(&layout, &version, also)).await
    }

    async fn verify(&self, transition: &Transition) -> Result<Option<Measured>> {
        // A new host must serve the app's domains and certificates before it can be reported as healthy.
        let _logged = self.traffic.follow_or_warn().await;
        self.verifier.verify_installed(transition).await
    }

    async fn drain(&self, transition: &Transition, purge: Purge) -> Result<Drained> {
        self.committer.drain_old_code(transition, purge).await
    }

    async fn commit(&self, transition: &Transition) -> Result<()> {
        self.committer.make_permanent(&transition.to.version).await
    }

    async fn restore(&self, transition: &Transition, strategy: RollbackStrategy) -> Result<()> {
        self.restorer.try_strategy(transition, strategy).await?;
        self.files.follow_running().await;
        Ok(())
    }

    async fn repair(&self, decided: Option<&ReleaseVersion>) -> Result<()> {
        self.restorer.repair_towards(decided).await?;
        self.files.follow_running().await;
        Ok(())
    }
}
