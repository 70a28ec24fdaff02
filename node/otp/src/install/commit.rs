//! Drains old code and makes a version permanent.

use crate::configuration::Renderer;
use crate::error::{Result, from_link};
use crate::observe::classify::classify;
use crate::observe::observer::Observer;
use crate::relup::Relups;
use crate::root::release_root::ReleaseRoot;
use crate::settings::ErlangSettings;
use crate::vm::VmClient;
use crate::vm::old_code::DRAIN;
use relupd_core::driver::{Condition, Drained, DriverError, Purge, Transition};
use relupd_core::ids::ReleaseVersion;
use relupd_core::words::seen;
use std::sync::Arc;

pub(crate) struct Committer {
    pub(crate) settings: Arc<ErlangSettings>,
    pub(crate) vm: VmClient,
    pub(crate) root: Arc<ReleaseRoot>,
    pub(crate) observer: Arc<Observer>,
    pub(crate) relups: Arc<Relups>,
    pub(crate) renderer: Arc<Renderer>,
}

impl Committer {
    /// Waits until no process runs old code, because the next load of that module would kill it. Purges nothing, so a
    /// process that only holds a fun from old code can keep using it until then.
    pub(crate) async fn drain_old_code(&self, transition: &Transition, purge: Purge) -> Result<Drained> {
        let nonce = || self.vm.link.boot_nonce().ok_or(DriverError::VmGone { what: DRAIN });
        let before = nonce()?;
        // An outdated VM never loads code again, so its old code is safe.
        if let Some(from) = transition.hot_from()
            && !self.vm.facts().await.map_err(|error| from_link(DRAIN, error))?.is_outdated
        {
            let modules = self.relups.replaced_modules(DRAIN, from, &transition.to.version).await?;
            let in_old_code = self.vm.wait_for_old_code(&modules, self.settings.timeouts.drain).await?;
            match purge {
                Purge::Soft if !in_old_code.modules.is_empty() => {
                    return Ok(Drained::Lingering(in_old_code.processes));
                }
                Purge::Soft => {}
                Purge::Brutal => {
                    let (app, processes) = (&self.settings.app, in_old_code.processes.join("; "));
                    tracing::warn!(%app, processes, "killing processes that still run old code");
                    self.vm.kill_in_old_code(DRAIN, &in_old_code).await?;
                }
            }
        }
        // A VM that restarted in the meantime has not been drained.
        if nonce()? == before { Ok(Drained::Clear(before)) } else { Err(DriverError::VmGone { what: DRAIN }) }
    }

    /// Makes `version` permanent if it is fully running. Otherwise changes nothing.
    pub(crate) async fn make_permanent(&self, version: &ReleaseVersion) -> Result<()> {
        const WHAT: &str = "commit";
        let raw = self.observer.raw_state().await?;
        let observed = classify(&raw);
        if observed.condition == Condition::Clean && observed.version() == Some(version) {
            return self.root.forget_trial();
        }
        let sound = match &observed.condition {
            // An interrupted commit leaves inconsistent pointers. Committing again repairs them.
            Condition::Trial | Condition::TornPointers { .. } | Condition::HandlerLies { .. } => true,
            Condition::Clean
            | Condition::Absent
            | Condition::Stopped
            | Condition::HalfEnvironment { .. }
            | Condition::MixedCode { .. }
            | Condition::Debris { .. }
            | Condition::Unknown { .. } => false,
        };
        if !sound || observed.version() != Some(version) {
            let reason = format!("{version} is not fully running: {}", seen(&observed));
            return Err(DriverError::refused(WHAT, reason, "install it again, or roll the node back"));
        }
        self.root.point_host_at(WHAT, version).await?;
        self.point_vm_at(WHAT, version).await?;
        self.root.forget_trial()?;
        self.observer.expect_clean(WHAT, version).await
    }

    /// Makes `version` permanent in the running VM: for `init:restart` and for the release handler.
    pub(crate) async fn point_vm_at(&self, what: &'static str, version: &ReleaseVersion) -> Result<()> {
        let (boot, config) = (self.root.layout.boot(version), self.root.layout.config(version));
        // A VM that booted this version and has not been hot-upgraded already points to the configuration that its
        // start script completed. The file on disk is only the shipped one.
        let is_shipped =
            self.renderer.is_completed_at_boot(what, version).await? && !self.renderer.is_rendered(version);
        let booted = self.vm.facts().await.map_err(|error| from_link(what, error))?.booted;
        if !is_shipped || booted != version.as_str() {
            self.vm.make_permanent(&boot, &config).await.map_err(|error| from_link(what, error))?;
            let built_as = self.root.layout.built_as(version);
            self.vm.set_built_version(built_as.as_str()).await.map_err(|error| from_link(what, error))?;
        }
        self.vm.reload_handler().await.map_err(|error| from_link(what, error))
    }
}
