//! Reads the state of the disk, the process and the VM.

use super::classify::{RawState, VmState, VmView, classify};
use super::digests::{LoadedCode, ModuleDigests};
use crate::error::{Result, from_link};
use crate::link::LinkError;
use crate::root::disk::{DiskState, RegisteredReleases, ReleasesFile};
use crate::root::release_root::{PLACE, ReleaseRoot};
use crate::settings::ErlangSettings;
use crate::vm::{HandlerStatus, VmClient};
use relupd_core::driver::{Condition, DriverError, Observation};
use relupd_core::ids::ReleaseVersion;
use relupd_core::message;
use relupd_core::words::seen;
use relupd_host::driver::start::foreign_vm;
use relupd_host::service::{Service, ServiceState};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::RwLock;

pub(crate) struct Observer {
    pub(crate) settings: Arc<ErlangSettings>,
    pub(crate) vm: VmClient,
    pub(crate) service: Arc<dyn Service>,
    pub(crate) root: Arc<ReleaseRoot>,
    pub(crate) digests: Arc<ModuleDigests>,
    /// Blocks observations during a removal, which can restart the release handler at any time.
    pub(crate) observing: RwLock<()>,
}

impl Observer {
    pub(crate) async fn observation(&self) -> Result<Observation> {
        Ok(classify(&self.raw_state().await?))
    }

    /// For a step that needs the VM's answer. A connected VM that is late is an error that the agent retries, and no
    /// evidence that the wrong version runs.
    pub(crate) async fn answered_observation(&self, what: &'static str) -> Result<Observation> {
        let raw = self.raw_state().await?;
        if matches!(raw.process, VmState::Silent { .. }) && self.vm.link.boot_nonce().is_some() {
            return Err(DriverError::TimedOut { what, after: self.settings.timeouts.observe });
        }
        Ok(classify(&raw))
    }

    pub(crate) async fn raw_state(&self) -> Result<RawState> {
        let limit = self.settings.timeouts.observe;
        let disk = self.root.read_disk().await?;
        let process = self.process(&disk, limit).await?;
        Ok(RawState { disk, process })
    }

    pub(crate) async fn expect_clean(&self, what: &'static str, version: &ReleaseVersion) -> Result<()> {
        let raw = self.raw_state().await?;
        let observed = classify(&raw);
        let is_clean = matches!(observed.condition, Condition::Clean | Condition::Debris { .. })
            && matches!(raw.disk.registered, ReleasesFile::Read(_));
        if is_clean && observed.version() == Some(version) && observed.permanent_version() == Some(version) {
            Ok(())
        } else {
            Err(DriverError::Failed {
                what,
                reason: message!("expected {version} to be running and permanent, but {}", seen(&observed)),
            })
        }
    }

    /// Whether the running VM's release handler knows the release. It may have been placed before the VM connected.
    pub(crate) async fn handler_knows(&self, version: &ReleaseVersion) -> Result<bool> {
        if self.vm.link.boot_nonce().is_none() {
            return Ok(true);
        }
        let known = self.vm.releases().await.map_err(|error| from_link(PLACE, error))?;
        // Without sasl there is no release handler.
        Ok(known.is_empty() || known.iter().any(|release| release.version == version.as_str()))
    }

    async fn process(&self, disk: &DiskState, limit: Duration) -> Result<VmState> {
        if self.vm.link.boot_nonce().is_some() {
            return Ok(match tokio::time::timeout(limit, self.view(disk)).await {
                Ok(Ok(view)) => VmState::Answers(Box::new(view)),
                Ok(Err(error)) => VmState::Silent { reason: error.to_string() },
                Err(_) => VmState::Silent { reason: LinkError::TimedOut(limit).to_string() },
            });
        }
        let state = self.service.state(self.settings.app.as_str()).await?;
        if let Some(found) = foreign_vm(self.root.layout.root(), &state).await? {
            self.vm.link.no_process();
            let remedy = match disk.permanent.target() {
                Some(_) => found.remedy(self.settings.app.as_str()),
                None => "its version is unknown, so stop it and then roll out a release".to_owned(),
            };
            let description = message!("{}", found.reason(self.root.layout.root()); hint: "{remedy}");
            return Ok(VmState::Foreign { found, description });
        }
        Ok(match state {
            ServiceState::Stopped => {
                self.vm.link.no_process();
                VmState::None
            }
            ServiceState::Running { pid, .. } => {
                self.vm.link.awaits(pid);
                VmState::Silent { reason: format!("process {pid} is running, but its VM has not connected") }
            }
        })
    }

    async fn view(&self, disk: &DiskState) -> Result<VmView, LinkError> {
        // Query the release handler first, because it does not respond during an installation.
        let releases = self.vm.releases().await?;
        let with = |status| releases.iter().find(|r| r.status == status).map(|r| r.version.clone());
        let current = with(HandlerStatus::Current).or_else(|| with(HandlerStatus::Permanent));
        let code = match &disk.registered {
            ReleasesFile::Read(registered) => self.digests.code(registered, current.as_deref()).await?,
            ReleasesFile::Absent | ReleasesFile::Torn { .. } => LoadedCode::default(),
        };
        let facts = self.vm.facts().await?;
        let mut environment = match (&disk.registered, current, &facts.unfinished) {
            (ReleasesFile::Read(registered), Some(current), Some(begun)) => {
                self.foreign_parameters(registered, &current, begun).await?
            }
            _ => Vec::new(),
        };
        // A trial is rolled back anyway, and that repeats the step. Once the VM is back, only a restart is left.
        if facts.is_incomplete && with(HandlerStatus::Current).is_none() {
            environment.push("a step after its hot load failed".to_owned());
        }
        Ok(VmView {
            boot_nonce: facts.boot_nonce,
            booted: facts.booted,
            has_sasl: facts.running.iter().any(|name| name == "sasl"),
            handler_permanent: with(HandlerStatus::Permanent),
            handler_current: with(HandlerStatus::Current),
            code: code.versions,
            code_detail: code.detail,
            applications: facts.applications,
            environment,
        })
    }

    /// Parameters left by an unfinished installation: OTP changes the environment before it runs the relup. Nothing is
    /// compared otherwise, because an application may set any parameter.
    async fn foreign_parameters(
        &self,
        registered: &RegisteredReleases,
        current: &str,
        begun: &str,
    ) -> Result<Vec<String>, LinkError> {
        let file = |version: &str| {
            let version = version.parse().ok().filter(|version| registered.entry(version).is_some())?;
            Some(self.root.layout.config(&version).with_added_extension("config"))
        };
        let (Some(config), Some(other)) = (file(current), file(begun)) else { return Ok(Vec::new()) };
        let answer = match self.vm.foreign_parameters(&config, Some(&other)).await {
            // The other file may have been removed with the failed release.
            Err(LinkError::Failed(..)) => self.vm.foreign_parameters(&config, None).await,
            answer => answer,
        };
        answer.map_err(|error| match error {
            // Erlang's error for an unreadable file may quote the file's content.
            LinkError::Failed(..) => {
                LinkError::other(format!("cannot compare the VM's parameters with {}", config.display()))
            }
            error => error,
        })
    }
}
