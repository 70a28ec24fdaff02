//! Starts and stops the app's VM through the service manager.

use crate::driver::{ErlangDriver, from_link};
use crate::observe::VmState;
use relupd_core::driver::DriverError;
use relupd_core::ids::{BootNonce, ReleaseVersion};
use relupd_host::driver::start::{Direction, clear_stopped, foreign_vm, prepare_run_directory};
use relupd_host::files::{AtPath as _, blocking};
use relupd_host::service::foreign::{self, ForeignProcess};
use relupd_host::service::{Launch, PreviousLaunch, ServiceState};
use relupd_host::settings::start::SETTINGS;
use relupd_host::variables::START_VARIABLES;
use std::path::Path;
use std::time::Duration;

impl ErlangDriver {
    /// Starts the app's process and waits for its VM to connect.
    pub(super) async fn boot(
        &self,
        what: &'static str,
        version: Option<&ReleaseVersion>,
        direction: Direction,
    ) -> Result<BootNonce, DriverError> {
        let state = self.service.state(self.instance()).await?;
        if let Some(found) = foreign_vm(self.layout.root(), &state).await? {
            let remedy =
                format!("{}; if it was restarted, disable whatever starts it", found.remedy(self.instance()));
            return Err(DriverError::Refused { what, reason: found.reason(self.layout.root()), remedy });
        }
        if !self.start_settings.listens().await {
            self.return_to_slot_a().await?;
        }
        if let Some(found) = self.unmanaged_vm().await? {
            let reason = format!(
                "process {} is already running from {}",
                found.identity.pid,
                self.layout.root().display()
            );
            let remedy = format!("run `relupctl app restart {}` to replace it", self.instance());
            return Err(DriverError::Refused { what, reason, remedy });
        }
        let mut launch = self.start_settings.launch(version, direction).await?;
        if self.start_settings.are_numbered().await && !launch.environment.contains_key(SETTINGS) {
            // An environment captured from a VM includes version-specific variables that its start script set.
            launch.environment.retain(|name, _| {
                let is_own = self.settings.environment.contains_key(name);
                is_own || !START_VARIABLES.contains(&name.as_str())
            });
        }
        let planned = self.settings.user.as_ref();
        self.link.admit(prepare_run_directory(self.layout.run(), planned, launch.user.as_deref())?);
        clear_stopped(self.layout.root(), &self.settings.app).await?;
        if let Some(hooks) = &self.settings.hooks {
            hooks.runs(version);
            hooks.mark_pending().await?;
        }
        self.service.start(&launch).await?;
        self.wait_until_connected(what).await
    }

    /// Waits for a VM that is booting, or restarting within its OS process.
    pub(super) async fn wait_until_connected(&self, what: &'static str) -> Result<BootNonce, DriverError> {
        let limit = self.settings.timeouts.start;
        let waiting = self.link.connected(None, limit);
        tokio::pin!(waiting);
        // Report a VM that exits during boot immediately instead of after the timeout.
        let mut poll = tokio::time::interval(Duration::from_millis(100));
        loop {
            tokio::select! {
                connected = &mut waiting => return connected.map_err(|error| from_link(what, error)),
                _ = poll.tick() => {
                    if self.service.state(self.instance()).await? == ServiceState::Stopped {
                        let output = self.service.last_output(self.instance()).await;
                        let reason = format!("the VM exited during boot: {output}");
                        return Err(DriverError::Failed { what, reason });
                    }
                }
            }
        }
    }

    /// Stops a VM that relupd did not start, and saves its environment for a rollback.
    pub(super) async fn end_foreign(&self, what: &'static str) -> Result<(), DriverError> {
        if self.link.boot_nonce().is_some() {
            return Ok(());
        }
        let sources = self.sources().await?;
        let VmState::Foreign { found, .. } = sources.process else { return Ok(()) };
        if let (Some(pointer), Ok(mut environment)) = (sources.disk.permanent.target(), found.environment()) {
            environment.retain(|name, _| !START_VARIABLES.contains(&name.as_str()));
            let (version, instead_of) = (pointer.release.clone(), self.start_settings.planned.clone());
            let launch = Launch { environment, ..instead_of.clone() };
            self.service.save_found(PreviousLaunch { version, launch, instead_of, addresses: None }).await?;
        }
        if self.service.state(self.instance()).await? != ServiceState::Stopped {
            // It is an adopted unit, which `halt` stops.
            return Ok(());
        }
        self.stop_process(what, &found).await
    }

    /// Stops the app and waits for the link to disconnect.
    pub(super) async fn halt(&self) -> Result<(), DriverError> {
        if let Some(hooks) = &self.settings.hooks {
            hooks.before_stop(&*self.service, self.instance()).await?;
        }
        self.service.stop(self.instance(), self.settings.stop_grace).await?;
        if let Some(found) = self.unmanaged_vm().await? {
            self.stop_process("stop", &found).await?;
        }
        self.link.no_process();
        self.link.disconnected().await;
        Ok(())
    }

    /// A VM that relupd started in the current slot, but that the service manager does not know. It may run in
    /// another unit, or as the child of an earlier daemon.
    async fn unmanaged_vm(&self) -> Result<Option<ForeignProcess>, DriverError> {
        let find = async || {
            let (root, socket) = (self.layout.root().to_owned(), self.layout.socket(self.record.current()));
            blocking("look for the app's VM", move || {
                foreign::find_linked(&root, &socket).at(Path::new("/proc"))
            })
            .await
        };
        // systemd restarts a crashed app by itself, so the same VM must be there before and after its answer.
        let Some(found) = find().await? else { return Ok(None) };
        if self.service.state(self.instance()).await? != ServiceState::Stopped {
            return Ok(None);
        }
        Ok(find().await?.filter(|still| still.identity == found.identity))
    }

    async fn stop_process(&self, what: &'static str, found: &ForeignProcess) -> Result<(), DriverError> {
        foreign::stop(found, self.settings.stop_grace).await.map_err(|error| DriverError::Refused {
            what,
            reason: relupd_core::chain(&error),
            remedy: format!(
                "run `kill {}` as root on this node, and disable whatever starts it",
                found.identity.pid
            ),
        })
    }
}
