//! Checks, places and installs releases, like `preflight`, `place` and `install.rs` of the Erlang driver.

use super::{Driver, INSTALL, failed, found, refused, runs, until};
use crate::host::disk::{FileContent, RegisteredVersions};
use crate::host::release::RelupBehaviour;
use relupd_core::checks::CheckName;
use relupd_core::driver::{Check, CheckResult, Condition, DriverError, Method, Observation, Transition};
use relupd_core::ids::ReleaseVersion;
use relupd_host::driver::backend::StagedRelease;
use relupd_host::driver::checks::check_current_version;
use std::time::Duration;

const CHANGED_RECORD: &str = "a process holds a changed record";

impl Driver {
    pub(super) async fn preflight(&self, transition: &Transition) -> Result<Vec<Check>, DriverError> {
        let observed = self.observation().await?;
        let placed = self.with(|state| {
            state.disk.releases.whole().is_some_and(|versions| versions.has(&transition.to.version))
        });
        if !placed {
            let result = CheckResult::Failed {
                reason: format!("{} is not registered in RELEASES", transition.to.version),
                remedy: "plan again".to_owned(),
            };
            return Ok(vec![check("P1 release is placed", result)]);
        }
        let agree = check_current_version(&observed, transition);
        let mut checks = vec![
            check("P1 release is placed", CheckResult::Passed),
            check("P6 pointers and release handler agree", agree),
        ];
        if let (Method::Hot, Some(from)) = (transition.method, transition.old_version()) {
            self.pause(5, 300).await;
            let relup = self.with(|state| {
                let (host, catalog) = (state.setup.host, &state.catalog);
                let missing = |from, to| catalog.relup_behaviour(host, from, to) == RelupBehaviour::Missing;
                if missing(from, &transition.to.version) || missing(&transition.to.version, from) {
                    not_hot("no relup for both directions")
                } else {
                    CheckResult::Passed
                }
            });
            checks.push(check("P3 relup both ways", relup));
            let is_up = self.connected_vm().is_some();
            let handler = if is_up { CheckResult::Passed } else { not_hot("the app is not running") };
            checks.push(check("P9 release handler", handler));
            if *from != transition.to.version && self.needs_restart() {
                checks.push(Check { name: CheckName::DERIVED, result: not_hot(CHANGED_RECORD) });
            }
        }
        Ok(checks)
    }

    fn needs_restart(&self) -> bool {
        self.with(|state| state.linked_vm().is_some_and(|vm| vm.needs_restart))
    }
}

fn check(name: &str, result: CheckResult) -> Check {
    Check { name: name.into(), result }
}

fn not_hot(reason: &str) -> CheckResult {
    CheckResult::NotHot { reason: reason.to_owned(), remedy: String::new() }
}

const PLACE: &str = "place";

impl Driver {
    pub(super) async fn place(&self, release: &StagedRelease) -> Result<(), DriverError> {
        self.pause(1, 10).await;
        if self.is_placed(release) {
            return self.refresh_handler(&release.version);
        }
        let versions = match self.with(|state| state.disk.releases.clone()) {
            FileContent::Whole(versions) => versions,
            FileContent::Absent => RegisteredVersions::default(),
            FileContent::Torn => {
                return Err(refused(PLACE, "RELEASES cannot be read".to_owned(), "repair the node first"));
            }
        };
        self.expect_no_trial()?;
        let blocking = self.blocking();
        let debris = format!("lib/{}", release.version);
        self.write(PLACE, "lib", |state| state.disk.debris.push(debris.clone()))?;
        self.pause(50, 1500).await;
        self.write(PLACE, "releases", |state| {
            state.disk.placed.insert(release.version.clone(), release.manifest);
        })?;
        self.pause(1, 15).await;
        self.write(PLACE, "releases/RELEASES", |state| {
            state.disk.debris.retain(|directory| *directory != debris);
            state.disk.releases = FileContent::Whole(versions.with(&release.version));
        })?;
        drop(blocking);
        self.pause(1, 5).await;
        self.refresh_handler(&release.version)
    }

    fn is_placed(&self, release: &StagedRelease) -> bool {
        self.with(|state| {
            let registered =
                state.disk.releases.whole().is_some_and(|versions| versions.has(&release.version));
            registered && state.disk.placed.get(&release.version) == Some(&release.manifest)
        })
    }

    /// Makes the running release handler read RELEASES, if it does not know the release yet.
    fn refresh_handler(&self, version: &ReleaseVersion) -> Result<(), DriverError> {
        let unknown =
            self.with(|state| state.linked_vm().is_some_and(|vm| !vm.handler.known.contains(version)));
        if !unknown {
            return Ok(());
        }
        self.expect_no_trial()?;
        self.with(|state| {
            let handler = state.read_releases(version);
            if let Some(vm) = state.vm_mut() {
                vm.handler = handler;
            }
        });
        Ok(())
    }

    /// The release handler has `current` only in memory, and loses it when it reads RELEASES again.
    fn expect_no_trial(&self) -> Result<(), DriverError> {
        match self.with(|state| state.linked_vm().and_then(|vm| vm.handler.current.clone())) {
            None => Ok(()),
            Some(trial) => Err(refused(PLACE, format!("{trial} runs on trial"), "commit it or roll it back")),
        }
    }
}

impl Driver {
    pub(super) async fn install_hot(&self, transition: &Transition) -> Result<(), DriverError> {
        const WHAT: &str = "hot install";
        let Some(from) = transition.old_version() else {
            return Err(refused(WHAT, "no version to upgrade from".to_owned(), "use `first`"));
        };
        if !self.knows(WHAT, &transition.operation)? {
            let observed = self.observation().await?;
            if runs(&observed, &transition.to.version) {
                return Ok(());
            }
            expect_clean_from(WHAT, &observed, from)?;
            self.expect_relup(WHAT, from, &transition.to.version)?;
            if self.needs_restart() {
                return Err(DriverError::NeedsRestart { reason: CHANGED_RECORD.into() });
            }
        }
        self.install_relup(WHAT, &transition.operation, &transition.to.version).await?;
        let after = self.observation().await?;
        if runs(&after, &transition.to.version) { Ok(()) } else { Err(failed(WHAT, found(&after))) }
    }

    /// Whether the running VM has started an operation with this id.
    fn knows(&self, what: &'static str, operation: &str) -> Result<bool, DriverError> {
        self.with(|state| {
            let vm = state.linked_vm().ok_or(DriverError::VmGone { what })?;
            let is_running = vm.job.as_ref().is_some_and(|job| job.operation == operation);
            Ok(is_running || vm.done.contains_key(operation))
        })
    }

    pub(super) fn expect_relup(
        &self,
        what: &'static str,
        from: &ReleaseVersion,
        to: &ReleaseVersion,
    ) -> Result<(), DriverError> {
        let exists = self.with(|state| {
            let known = state.linked_vm().is_some_and(|vm| vm.handler.known.contains(to));
            known && state.catalog.relup_behaviour(state.setup.host, from, to) != RelupBehaviour::Missing
        });
        if exists {
            return Ok(());
        }
        let reason = format!("no relup from {from} to {to}");
        Err(refused(what, reason, "build the release with a relup, or upgrade by restart"))
    }

    /// Installs a relup, up or down. It runs in the VM, so another call with the same id waits for the same result.
    pub(super) async fn install_relup(
        &self,
        what: &'static str,
        operation: &str,
        to: &ReleaseVersion,
    ) -> Result<(), DriverError> {
        self.pause(1, 5).await;
        let Some(vm_boot) = self.connected_vm() else { return Err(DriverError::VmGone { what }) };
        self.with(|state| state.begin_job(self.id, operation, to));
        let answer = until(&self.state, INSTALL, |state| match state.linked_vm() {
            Some(vm) if vm.nonce == vm_boot => vm.done.get(operation).copied().map(Some),
            Some(_) | None => Some(None),
        });
        let error = match answer.await {
            Some(Some(None)) => return Ok(()),
            Some(Some(Some(reason))) => failed(what, reason.to_owned()),
            Some(None) => DriverError::VmGone { what },
            None => return Err(DriverError::TimedOut { what, after: INSTALL }),
        };
        // If `code_change` crashes after the point of no return, OTP replies first and then restarts the VM.
        if self.disconnected(Duration::from_secs(1)).await {
            self.connected().await;
        }
        Err(error)
    }

    pub(super) async fn install_by_restart(&self, transition: &Transition) -> Result<(), DriverError> {
        const WHAT: &str = "install by restart";
        let observed = self.observation().await?;
        if runs(&observed, &transition.to.version) {
            return Ok(());
        }
        if observed.permanent_version() != transition.old_version() {
            let reason = format!("{:?} is permanent, not {:?}", observed.permanent, transition.from);
            return Err(refused(WHAT, reason, "create a new plan"));
        }
        if !self.registered_versions(WHAT)?.has(&transition.to.version) {
            return Err(refused(
                WHAT,
                format!("{} is not registered", transition.to.version),
                "place it first",
            ));
        }
        self.halt(true).await?;
        self.pause(1, 20).await;
        self.with(|state| state.disk.trial = FileContent::Whole(transition.to.version.clone()));
        self.boot(WHAT).await.map(drop)
    }

    pub(super) async fn verify(&self, transition: &Transition) -> Result<(), DriverError> {
        const WHAT: &str = "verify";
        let observed = self.observation().await?;
        if !runs(&observed, &transition.to.version) {
            return Err(failed(WHAT, format!("{} should run; {}", transition.to.version, found(&observed))));
        }
        self.pause(1, 50).await;
        // A skipped process still answers system messages. Only health checks find it.
        self.connected_vm().map(drop).ok_or(DriverError::VmGone { what: WHAT })
    }
}

fn expect_clean_from(
    what: &'static str,
    observed: &Observation,
    from: &ReleaseVersion,
) -> Result<(), DriverError> {
    let clean = matches!(observed.condition, Condition::Clean | Condition::Debris { .. });
    if clean && observed.version() == Some(from) {
        return Ok(());
    }
    Err(refused(what, format!("expected {from}, but {}", found(observed)), "repair the node"))
}
