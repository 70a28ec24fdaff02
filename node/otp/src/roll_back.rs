//! Rollback strategies, and repair after an interrupted step.

use crate::disk::{self, DiskState, RegisteredRelease, RegisteredReleases, ReleasesFile};
use crate::driver::ErlangDriver;
use crate::layout::Layout;
use crate::observe::{VmState, classify};
use crate::place::missing;
use relupd_core::driver::{Condition, DriverError, Method, Observation, RollbackStrategy, Transition};
use relupd_core::ids::{ReleaseName, ReleaseVersion};
use relupd_core::words::seen;
use relupd_host::driver::backend::ReleaseFiles as _;
use relupd_host::driver::checks::or_nothing;
use relupd_host::driver::removal::marker;
use relupd_host::driver::start::Direction;
use relupd_host::files::{AtPath, PathError, blocking, directories, read_optional};
use relupd_release::rel::Rel;
use relupd_sys::clock;

impl ErlangDriver {
    pub(super) async fn try_strategy(
        &self,
        transition: &Transition,
        strategy: RollbackStrategy,
    ) -> Result<(), DriverError> {
        match (strategy, transition.old_version()) {
            (RollbackStrategy::RelupDown, Some(from)) => self.relup_down(transition, from).await,
            (RollbackStrategy::Restart | RollbackStrategy::Overlap, Some(from)) => {
                self.restart_as("rollback by restart", from, Direction::Back).await
            }
            (RollbackStrategy::Unplace, None) => self.unplace(&transition.to.version).await,
            (RollbackStrategy::RelupDown | RollbackStrategy::Restart | RollbackStrategy::Overlap, None)
            | (RollbackStrategy::Unplace, Some(_)) => Err(DriverError::Refused {
                what: "roll back",
                reason: format!(
                    "strategy `{strategy}` cannot roll back from {} to {}",
                    transition.to.version,
                    or_nothing(transition.old_version())
                ),
                remedy: "use another rollback strategy".to_owned(),
            }),
        }
    }

    async fn relup_down(&self, transition: &Transition, from: &ReleaseVersion) -> Result<(), DriverError> {
        const WHAT: &str = "relup down";
        let observed = self.observation().await?;
        if observed.version() != Some(from) {
            if !observed.is_whole() || observed.version() != Some(&transition.to.version) {
                return Err(DriverError::Refused {
                    what: WHAT,
                    reason: seen(&observed),
                    remedy: "roll back by restart".to_owned(),
                });
            }
            self.clear_old_code(from, &transition.to.version).await;
            // The upgrade has already used the operation's own id.
            let operation = format!("{}/down", transition.operation);
            self.install_relup(WHAT, &operation, [&transition.to.version, from]).await?;
        }
        if observed.permanent_version() != Some(from) || !matches!(observed.condition, Condition::Clean) {
            self.point_host_at(WHAT, from).await?;
            self.point_vm_at(WHAT, from).await?;
            self.forget_trial()?;
        }
        self.expect_clean(WHAT, from).await
    }

    /// Moves the pointers before restarting, so that an interruption in between still boots the right version.
    async fn restart_as(
        &self,
        what: &'static str,
        version: &ReleaseVersion,
        direction: Direction,
    ) -> Result<(), DriverError> {
        let sources = self.sources().await?;
        let observed = classify(&sources);
        let there = observed.version() == Some(version) && observed.permanent_version() == Some(version);
        if there && matches!(observed.condition, Condition::Clean | Condition::Debris { .. }) {
            return self.forget_trial();
        }
        // This is the last fallback, so a corrupt RELEASES must not block it.
        self.restore_releases_file(what, &sources.disk, version).await?;
        self.point_host_at(what, version).await?;
        self.forget_trial()?;
        self.halt().await?;
        self.boot(what, Some(version), direction).await?;
        self.expect_clean(what, version).await
    }

    /// Waits for processes that still run pre-upgrade code, because reloading that code would kill them. Then kills any
    /// that remain: with `soft_purge` in the appup, OTP refuses to continue while they run, and a restart would kill
    /// every process. A derived relup kills nothing, and leaves it to the next strategy. The rollback continues regardless
    /// of the outcome.
    async fn clear_old_code(&self, from: &ReleaseVersion, to: &ReleaseVersion) {
        const WHAT: &str = "relup down";
        let cleared = async {
            let modules = self.replaced_modules(WHAT, from, to).await?;
            let lingering = self.wait_for_old_code(&modules, self.settings.timeouts.rollback).await?;
            if !lingering.modules.is_empty() && self.derived(from, to).await?.is_none() {
                let (app, processes) = (&self.settings.app, lingering.processes.join("; "));
                tracing::warn!(%app, processes, "rollback is killing processes that still run old code");
                self.kill_in_old_code(WHAT, &lingering).await?;
            }
            Ok::<_, DriverError>(())
        };
        if let Err(error) = cleared.await {
            tracing::warn!(app = %self.settings.app, %error, "cannot determine which processes run old code");
        }
    }

    /// Undoes a first installation.
    async fn unplace(&self, version: &ReleaseVersion) -> Result<(), DriverError> {
        const WHAT: &str = "unplace";
        self.halt().await?;
        self.forget_trial()?;
        let disk = self.read_disk().await?;
        let registered = match disk.registered {
            ReleasesFile::Read(registered) => registered.without(version),
            ReleasesFile::Absent => return Ok(()),
            ReleasesFile::Torn { .. } => Default::default(),
        };
        let (layout, name) = (self.layout.clone(), self.settings.release.clone());
        blocking(WHAT, move || disk::unplace(&layout, &registered, &name)).await?;
        self.beams.lock().await.clear();
        Ok(())
    }

    /// Repairs towards the version that the cluster decided on, or else towards the permanent one.
    pub(super) async fn repair_towards(&self, decided: Option<&ReleaseVersion>) -> Result<(), DriverError> {
        const WHAT: &str = "repair";
        let mut sources = self.sources().await?;
        if let VmState::Foreign { description, .. } = &sources.process {
            // Its release may not be registered yet, and its files must not be removed as debris.
            let remedy = "adopt or stop that process, then repair the node again".to_owned();
            return Err(DriverError::Refused { what: WHAT, reason: description.clone(), remedy });
        }
        let mut observed = classify(&sources);
        let Some(decided) = decided.or(observed.permanent_version()).cloned() else {
            return match (&observed.condition, observed.version()) {
                (Condition::Absent | Condition::Debris { .. }, _) => self.remove_debris().await,
                // A first installation that was held: undo it.
                (Condition::Trial, Some(running)) => self.unplace(running).await,
                _ => Err(DriverError::Refused {
                    what: WHAT,
                    reason: "neither the cluster nor this host records which version should run".to_owned(),
                    remedy: "roll out a release to this node".to_owned(),
                }),
            };
        };
        let decided = &decided;
        if self.rebuild_releases_file(WHAT, &sources.disk, decided).await? {
            // The running version could not be determined without RELEASES.
            sources = self.sources().await?;
            observed = classify(&sources);
        }
        // The agent restores releases that the cluster has. For any other, the running VM is the only copy left.
        if observed.condition.is_torn() && self.is_deleted(decided).await? {
            return Err(DriverError::Refused {
                what: WHAT,
                reason: format!("directories of {decided} were deleted"),
                remedy: "restore them from the release's archive, then repair the node again".to_owned(),
            });
        }
        match &observed.condition {
            Condition::Clean | Condition::Stopped | Condition::Absent => Ok(()),
            Condition::Trial => self.end_trial(&observed, decided).await,
            Condition::Debris { .. } => self.remove_debris().await,
            Condition::TornPointers { .. } | Condition::HandlerLies { .. } => {
                self.point_host_at(WHAT, decided).await?;
                match (&sources.process, observed.version()) {
                    (VmState::Answers(_), Some(running)) if running == decided => {
                        self.point_vm_at(WHAT, decided).await?;
                        self.forget_trial()?;
                        self.expect_clean(WHAT, decided).await
                    }
                    // Pointers alone do not start an app that is down.
                    (VmState::None | VmState::Foreign { .. }, _) => Ok(()),
                    (VmState::Answers(_) | VmState::Silent { .. }, _) => {
                        self.restart_as(WHAT, decided, Direction::Forward).await
                    }
                }
            }
            Condition::HalfEnvironment { .. } | Condition::MixedCode { .. } | Condition::Unknown { .. } => {
                self.restart_as(WHAT, decided, Direction::Forward).await
            }
        }
    }

    /// Ends a trial left by a held rollout: by relup down if possible, otherwise by restart.
    async fn end_trial(&self, observed: &Observation, decided: &ReleaseVersion) -> Result<(), DriverError> {
        let Some(running) = observed.version().filter(|running| *running != decided) else { return Ok(()) };
        let transition = Transition {
            from: Some(decided.clone().into()),
            to: running.clone().into(),
            method: Method::Hot,
            // Each repair needs a unique id, or it would get an earlier repair's result.
            operation: format!("repair-{}", clock::wall().as_nanosecond()),
        };
        match self.relup_down(&transition, decided).await {
            Ok(()) => Ok(()),
            Err(error) => {
                tracing::info!(app = %self.settings.app, %error, "cannot end the trial by relup; restarting the app");
                self.restart_as("repair", decided, Direction::Back).await
            }
        }
    }

    /// Removes directories that belong to no registered release.
    async fn remove_debris(&self) -> Result<(), DriverError> {
        let found = self.read_disk().await?.unregistered;
        blocking("remove debris", move || disk::remove_all(&found)).await
    }

    /// Rebuilds a corrupt or missing RELEASES from the release directories, and returns whether it did. Marks the
    /// decided version as permanent if it is placed. The caller writes the pointers.
    pub(super) async fn rebuild_releases_file(
        &self,
        what: &'static str,
        disk: &DiskState,
        decided: &ReleaseVersion,
    ) -> Result<bool, DriverError> {
        let torn = match disk.registered {
            ReleasesFile::Read(_) => return Ok(false),
            ReleasesFile::Absent => false,
            ReleasesFile::Torn { .. } => true,
        };
        let (layout, name, decided) = (self.layout.clone(), self.settings.release.clone(), decided.clone());
        blocking(what, move || {
            let registered = rebuild(&layout, &name, &decided)?;
            // A host without placed releases needs no RELEASES, but a corrupt one would block placing a release.
            let needed = torn || registered.entry(&decided).is_some();
            if needed {
                disk::write_releases_file(&layout, &registered.with_permanent(&decided))?;
            }
            Ok(needed)
        })
        .await
    }

    /// Rebuilds RELEASES for a rollback, which places nothing. Refuses without changes if `version` is incomplete.
    async fn restore_releases_file(
        &self,
        what: &'static str,
        disk: &DiskState,
        version: &ReleaseVersion,
    ) -> Result<(), DriverError> {
        if matches!(disk.registered, ReleasesFile::Read(_)) {
            return Ok(());
        }
        let (layout, name, wanted) = (self.layout.clone(), self.settings.release.clone(), version.clone());
        let is_whole =
            blocking(what, move || Ok(rebuild(&layout, &name, &wanted)?.entry(&wanted).is_some())).await?;
        if !is_whole {
            return Err(DriverError::Refused {
                what,
                reason: format!("cannot read RELEASES, and {version} is incomplete on this node"),
                remedy: format!(
                    "run `relupctl node repair NODE --app {}`, then roll out {version} again",
                    self.settings.app
                ),
            });
        }
        self.rebuild_releases_file(what, disk, version).await.map(drop)
    }
}

/// Finds the complete releases: those with a `.rel` file and relupd's marker, which is written last. The decided
/// version needs no marker, because it may predate relupd on this host.
fn rebuild(
    layout: &Layout,
    name: &ReleaseName,
    decided: &ReleaseVersion,
) -> Result<RegisteredReleases, PathError> {
    let mut registered = RegisteredReleases::default();
    for directory in directories(&layout.releases())? {
        let Ok(version) = directory.parse::<ReleaseVersion>() else { continue };
        let release = layout.release(&version);
        let path = release.join(format!("{name}.rel"));
        let Some(bytes) = read_optional(&path).at(&path)? else { continue };
        let Ok(rel) = Rel::parse(&bytes) else { continue };
        let placed = &version == decided || marker(&release)?.is_some();
        let entry = RegisteredRelease::unpacked(&rel);
        if placed
            && &rel.name == name
            && rel.version == layout.built_as(&version)
            && missing(layout, &version, &entry)?.is_none()
        {
            registered = registered.with(&version, entry);
        }
    }
    Ok(registered)
}
