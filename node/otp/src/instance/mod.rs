//! Starts and stops the app's VM through the service manager.

mod boot_failure;
pub(crate) mod files;
pub(crate) mod linked;

use crate::error::{Result, from_link};
use crate::observe::classify::VmState;
use crate::observe::observer::Observer;
use crate::root::release_root::ReleaseRoot;
use crate::settings::ErlangSettings;
use crate::vm::VmClient;
use relupd_core::driver::DriverError;
use relupd_core::ids::{BootNonce, ReleaseVersion, SettingsId};
use relupd_core::spec::{DistributionMode, ListenBy, Listening, MODE_VARIABLE};
use relupd_core::{Message, message};
use relupd_host::driver::start::{clear_stopped, foreign_vm, prepare_run_directory};
use relupd_host::files::{AtPath as _, blocking};
use relupd_host::service::foreign::{self, ForeignProcess};
use relupd_host::service::{Launch, PreviousLaunch, Service, ServiceState};
use relupd_host::settings::app::AppSettings;
use relupd_host::settings::start::SETTINGS;
use relupd_host::traffic::{SlotRecord, Traffic};
use relupd_host::variables::START_VARIABLES;
use relupd_sys::failure::LogFailure as _;
use std::ffi::OsStr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

pub(crate) struct AppInstance {
    pub(crate) settings: Arc<ErlangSettings>,
    pub(crate) vm: VmClient,
    pub(crate) service: Arc<dyn Service>,
    pub(crate) start_settings: Arc<AppSettings>,
    pub(crate) root: Arc<ReleaseRoot>,
    pub(crate) observer: Arc<Observer>,
    pub(crate) slots: Arc<SlotRecord>,
    pub(crate) traffic: Arc<Traffic>,
}

impl AppInstance {
    pub(crate) async fn started_with(&self) -> Result<SettingsId> {
        let environment = self.vm.process_environment().await;
        let environment = environment.map_err(|error| from_link("query the settings", error))?;
        let started =
            environment.get(OsStr::new(SETTINGS)).and_then(|settings| settings.to_str()?.parse().ok());
        Ok(started.unwrap_or(SettingsId::UNNUMBERED))
    }

    pub(crate) async fn start(&self) -> Result<()> {
        if self.service.state(self.settings.app.as_str()).await? == ServiceState::Stopped {
            self.root.forget_trial()?;
        }
        let observed = self.observer.observation().await?;
        self.boot("start", observed.permanent_version()).await.map(drop)
    }

    /// Kills a VM whose installation is stuck, and starts the permanent version. A graceful stop would wait for the
    /// hung processes, and so would a hook that calls them. Adds how that went to the `reason`.
    pub(crate) async fn abandon(&self, what: &'static str, reason: &str) -> Message {
        tracing::warn!(app = %self.settings.app, "a hot upgrade is stuck; restarting the app");
        let restarted = async {
            self.service.stop(self.settings.app.as_str(), Duration::ZERO).await?;
            self.vm.link.no_process();
            self.vm.link.disconnected().await;
            let permanent =
                self.root.read_disk().await?.permanent.target().map(|pointer| pointer.release.clone());
            self.boot(what, permanent.as_ref()).await
        };
        restarted.await.map_or_else(
            |error| Message::of(&error).context(format!("{reason}, and the app could not be restarted")),
            |_| message!("{reason}, so the app was restarted"),
        )
    }

    /// Starts the app's process and waits for its VM to connect.
    pub(crate) async fn boot(
        &self,
        what: &'static str,
        version: Option<&ReleaseVersion>,
    ) -> Result<BootNonce> {
        let (app, root) = (self.settings.app.as_str(), self.root.layout.root());
        let state = self.service.state(app).await?;
        if let Some(found) = foreign_vm(root, &state).await? {
            let remedy = format!("{}; if it was restarted, disable whatever starts it", found.remedy(app));
            return Err(DriverError::refused(what, found.reason(root), &remedy));
        }
        if !self.start_settings.listens().await {
            self.slots.return_to_slot_a().await?;
        }
        if let Some(found) = self.unmanaged_vm().await? {
            let reason = format!("process {} is already running from {}", found.identity.pid, root.display());
            return Err(DriverError::refused(
                what,
                reason,
                &format!("run `relupctl app restart {app}` to replace it"),
            ));
        }
        let mut launch = self.start_settings.launch(version).await?;
        if !launch.environment.contains_key(SETTINGS) {
            // An environment captured from a VM includes version-specific variables that its start script set.
            launch.environment.retain(|name, _| {
                let is_own = self.settings.environment.contains_key(name);
                is_own || !START_VARIABLES.contains(&name.as_str())
            });
        }
        let planned = self.settings.user.as_ref();
        self.vm.link.admit(prepare_run_directory(self.root.layout.run(), planned, launch.user.as_deref())?);
        clear_stopped(root, &self.settings.app).await?;
        if let Some(hooks) = &self.settings.hooks {
            hooks.runs(version);
            hooks.mark_pending().await?;
        }
        let listening = Listening::of(&launch.environment);
        self.traffic.expect(listening.is_some_and(|listening| listening.by == ListenBy::Proxy)).await;
        self.service.start(&launch).await?;
        let mode = launch.environment.get(MODE_VARIABLE).and_then(|word| DistributionMode::of_word(word));
        self.wait_for_boot(what, mode.unwrap_or(DistributionMode::Release)).await
    }

    /// Waits for a VM that is restarting within its OS process.
    pub(crate) async fn wait_until_connected(&self, what: &'static str) -> Result<BootNonce> {
        // It has booted with these settings before, so they explain no failure.
        self.wait_for_boot(what, DistributionMode::Release).await
    }

    async fn wait_for_boot(&self, what: &'static str, mode: DistributionMode) -> Result<BootNonce> {
        let limit = self.settings.timeouts.start;
        let waiting = self.vm.link.connected(None, limit);
        tokio::pin!(waiting);
        // Report a VM that exits during boot immediately instead of after the timeout.
        let mut poll = tokio::time::interval(Duration::from_millis(100));
        loop {
            tokio::select! {
                connected = &mut waiting => return connected.map_err(|error| from_link(what, error)),
                _ = poll.tick() => {
                    let state = self.service.state(self.settings.app.as_str()).await?;
                    let ServiceState::Running { pid, .. } = state else {
                        self.vm.link.no_process();
                        let output = self.service.last_output(self.settings.app.as_str()).await;
                        let reason = boot_failure::explain(&output, mode);
                        return Err(DriverError::Failed { what, reason });
                    };
                    self.vm.link.awaits(pid);
                }
            }
        }
    }

    /// Stops a VM that relupd did not start, and saves its environment for a rollback.
    pub(crate) async fn end_foreign(&self, what: &'static str) -> Result<()> {
        if self.vm.link.boot_nonce().is_some() {
            return Ok(());
        }
        let raw = self.observer.raw_state().await?;
        let VmState::Foreign { found, .. } = raw.process else { return Ok(()) };
        if let Some(pointer) = raw.disk.permanent.target()
            && let Some(mut environment) =
                found.environment().ok_or_warn("cannot save the running VM's variables for a rollback")
        {
            environment.retain(|name, _| !START_VARIABLES.contains(&name.as_str()));
            let (version, instead_of) = (pointer.release.clone(), self.start_settings.planned.clone());
            let launch = Launch { environment, ..instead_of.clone() };
            self.service.save_found(PreviousLaunch { version, launch, instead_of, addresses: None }).await?;
        }
        if self.service.state(self.settings.app.as_str()).await? != ServiceState::Stopped {
            // It is an adopted unit, which `halt` stops.
            return Ok(());
        }
        self.stop_process(what, &found).await
    }

    /// Stops the app and waits for the link to disconnect.
    pub(crate) async fn halt(&self) -> Result<()> {
        let slot = self.slots.record.current();
        if let Some(hooks) = &self.settings.hooks {
            let is_hung = self.vm.link.contact_of(slot).has_spent_grace();
            hooks.before_stop(&*self.service, self.settings.app.as_str(), is_hung).await?;
        }
        let stop_unmanaged = async {
            let Some(found) = self.unmanaged_vm().await? else { return Ok(()) };
            self.stop_process("stop", &found).await
        };
        self.traffic.stop(slot, stop_unmanaged).await
    }

    /// A VM that relupd started in the current slot, but that the service manager does not know. It may run in
    /// another unit, or as the child of an earlier daemon.
    async fn unmanaged_vm(&self) -> Result<Option<ForeignProcess>> {
        let find = async || {
            let (root, socket) =
                (self.root.layout.root().to_owned(), self.root.layout.socket(self.slots.record.current()));
            blocking("look for the app's VM", move || {
                foreign::find_linked(&root, &socket).at(Path::new("/proc"))
            })
            .await
        };
        // systemd restarts a crashed app by itself, so the same VM must be there before and after its answer.
        let Some(found) = find().await? else { return Ok(None) };
        if self.service.state(self.settings.app.as_str()).await? != ServiceState::Stopped {
            return Ok(None);
        }
        Ok(find().await?.filter(|still| still.identity == found.identity))
    }

    async fn stop_process(&self, what: &'static str, found: &ForeignProcess) -> Result<()> {
        let pid = found.identity.pid;
        let remedy = format!("run `kill {pid}` as root on this node, and disable whatever starts it");
        let stopped = foreign::stop(found, self.settings.stop_grace).await;
        stopped.map_err(|error| DriverError::refused(what, Message::of(&error), &remedy))
    }
}
