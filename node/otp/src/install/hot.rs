//! Installs a version as a trial in the running VM.

use crate::configuration::Renderer;
use crate::error::{Result, from_link};
use crate::instance::AppInstance;
use crate::instance::files::WorkingFiles;
use crate::link::{FailureKind, LinkError};
use crate::observe::observer::Observer;
use crate::preflight::files::check_boot_files;
use crate::preflight::hot::HotChecks;
use crate::relup::Relups;
use crate::root::release_root::ReleaseRoot;
use crate::settings::ErlangSettings;
use crate::vm::VmClient;
use relupd_core::driver::{CheckResult, Condition, DriverError, Liveness, Observation, Transition};
use relupd_core::ids::ReleaseVersion;
use relupd_core::spec::HotOptions;
use relupd_core::words::seen;
use relupd_core::{Message, message};
use relupd_host::files::blocking;
use relupd_release::verdict::RestartCause;
use relupd_sys::failure::LogFailure as _;
use std::sync::Arc;
use std::time::Duration;

/// How many times, and at what interval, to check for a VM restart after a failed installation.
const RESTART_POLLS: u32 = 10;
const RESTART_POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(crate) struct HotInstaller {
    pub(crate) settings: Arc<ErlangSettings>,
    pub(crate) vm: VmClient,
    pub(crate) root: Arc<ReleaseRoot>,
    pub(crate) observer: Arc<Observer>,
    pub(crate) relups: Arc<Relups>,
    pub(crate) renderer: Arc<Renderer>,
    pub(crate) instance: Arc<AppInstance>,
    pub(crate) files: Arc<WorkingFiles>,
    pub(crate) hot_checks: Arc<HotChecks>,
}

impl HotInstaller {
    /// Installs by relup in the running VM. A repeated call attaches to the operation that has the same id.
    pub(crate) async fn install_hot(&self, transition: &Transition) -> Result<()> {
        const WHAT: &str = "hot upgrade";
        let Some(from) = transition.old_version() else {
            return Err(DriverError::refused(
                WHAT,
                "there is no version to upgrade from",
                "use the method `first`",
            ));
        };
        // If the operation has already started, just wait: the release handler does not respond until it finishes.
        let begun = self.vm.has_begun(&transition.operation).await.map_err(|error| from_link(WHAT, error))?;
        if !begun {
            let observed = self.observer.answered_observation(WHAT).await?;
            if observed.is_consistent() && observed.version() == Some(&transition.to.version) {
                return Ok(());
            }
            expect(WHAT, &observed, from, &transition.operation)?;
            self.expect_current_link(WHAT).await?;
            let is_derived = self.relups.derived(from, &transition.to.version).await?.is_some();
            if !is_derived {
                self.relups.expect_relup(WHAT, from, &transition.to.version).await?;
            }
            self.renderer.render_configurations(WHAT, [from, &transition.to.version], is_derived).await?;
            self.expect_configuration(WHAT, &transition.to.version).await?;
            self.expect_suspendable(WHAT, from, &transition.to.version).await?;
        }
        // Code that runs during the installation may read them.
        self.files.switch_to(&transition.to.version).await?;
        self.install_relup(WHAT, &transition.operation, [from, &transition.to.version], transition.hot)
            .await?;
        let after = self.observer.answered_observation(WHAT).await?;
        if after.version() == Some(&transition.to.version) && after.is_consistent() {
            return Ok(());
        }
        let reason = message!("expected {}, but {}", transition.to.version, seen(&after));
        Err(DriverError::Failed { what: WHAT, reason })
    }

    /// Asks for a restart if the VM is outdated. An older relupd may have planned or begun the rollout.
    pub(crate) async fn expect_current_link(&self, what: &'static str) -> Result<()> {
        if self.vm.facts().await.map_err(|error| from_link(what, error))?.is_outdated {
            return Err(DriverError::NeedsRestart { reason: RestartCause::OlderVm.to_string().into() });
        }
        Ok(())
    }

    /// Applies one relup, up or down. If the response is lost or invalid, the caller must observe the result.
    pub(crate) async fn install_relup(
        &self,
        what: &'static str,
        operation: &str,
        [from, to]: [&ReleaseVersion; 2],
        options: HotOptions,
    ) -> Result<()> {
        if let Some(upgrade) = self.relups.derived(from, to).await? {
            return self.install_derived(what, operation, [from, to], &upgrade, options).await;
        }
        let replaced = self.relups.replaced_modules(what, from, to).await?;
        let timeouts = self.settings.timeouts;
        match self.vm.install(operation, to.as_str(), &replaced, &timeouts, &self.settings.hot).await {
            Ok(failures) => failures
                .into_iter()
                .next()
                .map_or(Ok(()), |reason| Err(DriverError::Failed { what, reason: reason.into() })),
            Err(LinkError::Failed(answer, kind @ FailureKind::Stuck)) if timeouts.abandon.is_some() => {
                let abandoned =
                    self.instance.abandon(what, "processes stayed suspended past `max_suspend`").await;
                let reason = Message::from(kind.explain(&answer)).context(abandoned);
                Err(DriverError::Failed { what, reason })
            }
            Err(error @ (LinkError::Failed(..) | LinkError::Gone)) => {
                Err(self.after_failed_install(what, error).await)
            }
            Err(error) => Err(from_link(what, error)),
        }
    }

    /// Waits for the restart that may follow a failed installation, so that the next observation finds a VM. After a
    /// crash past the point of no return, OTP responds first and then restarts the VM.
    pub(crate) async fn after_failed_install(&self, what: &'static str, error: LinkError) -> DriverError {
        let mut liveness = self.vm.link.liveness();
        let gone = async move {
            liveness.wait_for(|liveness| !matches!(liveness, Liveness::Up { .. })).await.is_ok()
        };
        tokio::pin!(gone);
        for _ in 0..RESTART_POLLS {
            if tokio::time::timeout(RESTART_POLL_INTERVAL, &mut gone).await.is_ok() {
                // The next observation shows whether it came back.
                self.instance.wait_until_connected(what).await.ok_or_debug("the VM has not restarted");
                break;
            }
            // A VM takes as long to stop as its applications do.
            if self.vm.facts().await.is_ok_and(|facts| facts.stopping) {
                tokio::time::timeout(self.settings.timeouts.start, &mut gone)
                    .await
                    .ok_or_debug("the VM has not stopped");
                self.instance.wait_until_connected(what).await.ok_or_debug("the VM has not restarted");
                break;
            }
        }
        from_link(what, error)
    }

    /// Refuses an unreadable configuration, which OTP would treat as empty.
    async fn expect_configuration(&self, what: &'static str, version: &ReleaseVersion) -> Result<()> {
        let (layout, version) = (self.root.layout.clone(), version.clone());
        match blocking(what, move || check_boot_files(&layout, &version)).await? {
            CheckResult::Failed { reason, remedy } => Err(DriverError::refused(what, reason, &remedy)),
            CheckResult::Passed | CheckResult::NotHot { .. } | CheckResult::Warning { .. } => Ok(()),
        }
    }

    /// With `max_suspend`, checks that every process suspends in time, since a slow one keeps the others suspended.
    async fn expect_suspendable(
        &self,
        what: &'static str,
        from: &ReleaseVersion,
        to: &ReleaseVersion,
    ) -> Result<()> {
        let Some(limit) = self.settings.timeouts.suspend else { return Ok(()) };
        let relup = self.relups.relup_between(what, from, to).await?;
        let suspended = relup.map(|relup| relup.suspended()).unwrap_or_default();
        let late = self.vm.unsuspendable(suspended.iter().map(String::as_str), limit).await;
        match late.map_err(|error| from_link(what, error))?.first() {
            None => Ok(()),
            Some(late) => {
                let reason = format!("{late} within {limit:?}, which would keep other processes suspended");
                Err(DriverError::refused(
                    what,
                    reason,
                    "find out what is blocking it, or raise `max_suspend`",
                ))
            }
        }
    }
}

fn expect(what: &'static str, observed: &Observation, from: &ReleaseVersion, operation: &str) -> Result<()> {
    let clean = matches!(observed.condition, Condition::Clean | Condition::Debris { .. });
    if clean && observed.version() == Some(from) {
        return Ok(());
    }
    let reason = format!("{operation} starts from {from}, but {}", seen(observed));
    Err(DriverError::refused(what, reason, "repair the node, or create a new plan"))
}
