//! Drains old code and makes a version permanent.

use crate::disk::{self, ReleasesFile};
use crate::driver::{ErlangDriver, from_link};
use crate::observe::classify;
use crate::vm::ProcessesInOldCode;
use relupd_core::driver::{Condition, Drained, DriverError, Method, Purge, Transition};
use relupd_core::ids::ReleaseVersion;
use relupd_core::words::seen;
use relupd_host::files::blocking;
use relupd_sys::clock::monotonic;
use relupd_sys::durable;
use std::collections::BTreeSet;
use std::time::Duration;

const DRAIN: &str = "drain old code";
const POLL_INTERVAL: Duration = Duration::from_millis(50);

impl ErlangDriver {
    /// Waits until no process runs old code, because the next load of that module would kill it. Purges nothing, so a
    /// process that only holds a fun from old code can keep using it until then.
    pub(super) async fn drain_old_code(
        &self,
        transition: &Transition,
        purge: Purge,
    ) -> Result<Drained, DriverError> {
        let nonce = || self.link.boot_nonce().ok_or(DriverError::VmGone { what: DRAIN });
        let before = nonce()?;
        if let (Method::Hot, Some(from)) = (transition.method, transition.old_version()) {
            let modules = self.replaced_modules(DRAIN, from, &transition.to.version).await?;
            let lingering = self.wait_for_old_code(&modules, self.settings.timeouts.drain).await?;
            match purge {
                Purge::Soft if !lingering.modules.is_empty() => {
                    return Ok(Drained::Lingering(lingering.processes));
                }
                Purge::Soft => {}
                Purge::Brutal => {
                    let (app, processes) = (&self.settings.app, lingering.processes.join("; "));
                    tracing::warn!(%app, processes, "killing processes that still run old code");
                    self.kill_in_old_code(DRAIN, &lingering).await?;
                }
            }
        }
        // A VM that restarted in the meantime has not been drained.
        if nonce()? == before { Ok(Drained::Clear(before)) } else { Err(DriverError::VmGone { what: DRAIN }) }
    }

    /// Waits until no process runs old code of these modules, and returns those that still do after `limit`.
    ///
    /// A single poll may miss a process that runs through funs, so an empty result is confirmed by a second poll of all
    /// modules. Until then, only modules that still had processes are polled.
    pub(super) async fn wait_for_old_code(
        &self,
        modules: &BTreeSet<String>,
        limit: Duration,
    ) -> Result<ProcessesInOldCode, DriverError> {
        let began = monotonic();
        let (mut left, mut was_empty) = (modules.clone(), false);
        loop {
            let found = self.vm.lingering(&left).await.map_err(|error| from_link(DRAIN, error))?;
            match (found.modules.is_empty(), was_empty) {
                (true, true) => return Ok(found),
                (true, false) => left.clone_from(modules),
                (false, _) if monotonic().since(began) >= limit => return Ok(found),
                (false, _) => left.clone_from(&found.modules),
            }
            was_empty = found.modules.is_empty();
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Kills the processes that still run old code. Processes that hold funs of other modules survive.
    pub(super) async fn kill_in_old_code(
        &self,
        what: &'static str,
        lingering: &ProcessesInOldCode,
    ) -> Result<(), DriverError> {
        let purged = self.vm.purge_brutally(lingering.modules.iter().map(String::as_str)).await;
        purged.map(drop).map_err(|error| from_link(what, error))
    }

    /// Makes `version` permanent if it is fully running. Otherwise changes nothing.
    pub(super) async fn make_permanent(&self, version: &ReleaseVersion) -> Result<(), DriverError> {
        const WHAT: &str = "commit";
        let sources = self.sources().await?;
        let observed = classify(&sources);
        if observed.condition == Condition::Clean && observed.version() == Some(version) {
            return self.forget_trial();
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
            return Err(DriverError::Refused {
                what: WHAT,
                reason: format!("{version} is not fully running: {}", seen(&observed)),
                remedy: "install it again, or roll the node back".to_owned(),
            });
        }
        self.point_host_at(WHAT, version).await?;
        self.point_vm_at(WHAT, version).await?;
        self.forget_trial()?;
        self.expect_clean(WHAT, version).await
    }

    /// Makes `version` permanent in RELEASES and the pointers on disk.
    pub(super) async fn point_host_at(
        &self,
        what: &'static str,
        version: &ReleaseVersion,
    ) -> Result<(), DriverError> {
        let registered = self.registered(what).await?;
        if registered.entry(version).is_none() {
            return Err(DriverError::Refused {
                what,
                reason: format!("{version} is not registered in RELEASES"),
                remedy: "plan again; a rollout places missing files while it prepares".to_owned(),
            });
        }
        let (layout, name, version) = (self.layout.clone(), self.settings.release.clone(), version.clone());
        blocking(what, move || disk::point_at(&layout, &registered, &name, &version)).await
    }

    /// Makes `version` permanent in the running VM: for `init:restart` and for the release handler.
    pub(super) async fn point_vm_at(
        &self,
        what: &'static str,
        version: &ReleaseVersion,
    ) -> Result<(), DriverError> {
        let (boot, config) = (self.layout.boot(version), self.layout.config(version));
        // A VM that booted this version and has not been hot-upgraded already points to the configuration that its
        // start script completed. The file on disk is only the shipped one.
        let is_shipped = self.is_completed_at_boot(what, version).await? && !self.is_rendered(version);
        let booted = self.vm.facts().await.map_err(|error| from_link(what, error))?.booted;
        if is_shipped && booted == version.as_str() {
            return self.vm.reload_handler().await.map_err(|error| from_link(what, error));
        }
        self.vm.make_permanent(&boot, &config).await.map_err(|error| from_link(what, error))?;
        self.vm.reload_handler().await.map_err(|error| from_link(what, error))
    }

    pub(super) fn forget_trial(&self) -> Result<(), DriverError> {
        let path = self.layout.trial();
        durable::remove(&path).map_err(|source| DriverError::Io {
            what: "remove the trial file",
            path,
            source,
        })
    }

    pub(super) async fn expect_clean(
        &self,
        what: &'static str,
        version: &ReleaseVersion,
    ) -> Result<(), DriverError> {
        let sources = self.sources().await?;
        let observed = classify(&sources);
        let whole = matches!(observed.condition, Condition::Clean | Condition::Debris { .. })
            && matches!(sources.disk.registered, ReleasesFile::Read(_));
        if whole && observed.version() == Some(version) && observed.permanent_version() == Some(version) {
            Ok(())
        } else {
            Err(DriverError::Failed {
                what,
                reason: format!("expected {version} to be running and permanent, but {}", seen(&observed)),
            })
        }
    }
}
