//! The rungs of a rollback, and the repair of what an interrupted step left.

use crate::disk::{self, DiskState, RegisteredRelease, RegisteredReleases, ReleasesFile};
use crate::driver::ErlangDriver;
use crate::layout::Layout;
use crate::observe::{VmState, classify};
use crate::place::missing;
use relupd_core::driver::{Condition, DriverError, Method, Observation, RollbackStrategy, Transition};
use relupd_core::ids::{ReleaseName, ReleaseVersion};
use relupd_core::words::seen;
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
                self.restart_as("restart back", from, Direction::Back).await
            }
            (RollbackStrategy::Unplace, None) => self.unplace(&transition.to.version).await,
            (RollbackStrategy::RelupDown | RollbackStrategy::Restart | RollbackStrategy::Overlap, None)
            | (RollbackStrategy::Unplace, Some(_)) => Err(DriverError::Refused {
                what: "roll back",
                reason: format!(
                    "the rung `{strategy}` does not lead from {} to {}",
                    transition.to.version,
                    or_nothing(transition.old_version())
                ),
                remedy: "use another rung".to_owned(),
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

    /// Moves the pointers before the restart, so that an interruption between the two ends in the right version as
    /// well.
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
        // This is the last rung, so a torn RELEASES must not block it.
        self.restore_releases_file(what, &sources.disk, version).await?;
        self.point_host_at(what, version).await?;
        self.forget_trial()?;
        self.halt().await?;
        self.boot(what, Some(version), direction).await?;
        self.expect_clean(what, version).await
    }

    /// Waits for processes that still run the code from before the upgrade, because loading that code again would
    /// kill them. Then kills the rest: if the appup says `soft_purge`, OTP refuses to continue while they run, and a
    /// restart would end every process. The rollback continues whatever the outcome.
    async fn clear_old_code(&self, from: &ReleaseVersion, to: &ReleaseVersion) {
        const WHAT: &str = "relup down";
        let cleared = async {
            let modules = self.replaced_modules(WHAT, from, to).await?;
            let lingering = self.wait_for_old_code(&modules, self.settings.timeouts.rollback).await?;
            if !lingering.modules.is_empty() {
                let (app, processes) = (&self.settings.app, lingering.processes.join("; "));
                tracing::warn!(%app, processes, "the rollback kills the processes that still run old code");
                self.kill_in_old_code(WHAT, &lingering).await?;
            }
            Ok::<_, DriverError>(())
        };
        if let Err(error) = cleared.await {
            tracing::warn!(app = %self.settings.app, %error, "cannot find out which processes run old code");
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

    /// Repairs towards the version that the cluster decided on, else towards the permanent one.
    pub(super) async fn repair_towards(&self, decided: Option<&ReleaseVersion>) -> Result<(), DriverError> {
        const WHAT: &str = "repair";
        let mut sources = self.sources().await?;
        if let VmState::Foreign { told, .. } = &sources.process {
            // Nothing here may be registered yet. Its files are no debris.
            let remedy = "then repair the node again".to_owned();
            return Err(DriverError::Refused { what: WHAT, reason: told.clone(), remedy });
        }
        let mut observed = classify(&sources);
        let Some(decided) = decided.or(observed.permanent_version()).cloned() else {
            return match (&observed.condition, observed.version()) {
                (Condition::Absent | Condition::Debris { .. }, _) => self.remove_debris().await,
                // A first installation that was held: undo it.
                (Condition::Trial, Some(running)) => self.unplace(running).await,
                _ => Err(DriverError::Refused {
                    what: WHAT,
                    reason: "neither the cluster nor this host says which version should run".to_owned(),
                    remedy: "roll a release out to this node".to_owned(),
                }),
            };
        };
        let decided = &decided;
        if self.rebuild_releases_file(WHAT, &sources.disk, decided).await? {
            // Without RELEASES it was unknown which version runs.
            sources = self.sources().await?;
            observed = classify(&sources);
        }
        // The agent puts back what the cluster has. For anything else a VM that still serves is all that is left.
        if observed.condition.is_torn() && self.deleted(decided).await? {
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

    /// Ends a trial that a held rollout has left: by relup if one leads back, else by restart.
    async fn end_trial(&self, observed: &Observation, decided: &ReleaseVersion) -> Result<(), DriverError> {
        let Some(running) = observed.version().filter(|running| *running != decided) else { return Ok(()) };
        let transition = Transition {
            from: Some(decided.clone().into()),
            to: running.clone().into(),
            method: Method::Hot,
            // Every repair needs an id of its own, so that it does not get an earlier one's result.
            operation: format!("repair-{}", clock::wall().as_nanosecond()),
        };
        match self.relup_down(&transition, decided).await {
            Ok(()) => Ok(()),
            Err(error) => {
                tracing::info!(app = %self.settings.app, %error, "the trial cannot be ended by relup: restarting the app");
                self.restart_as("repair", decided, Direction::Back).await
            }
        }
    }

    /// Removes directories that no registered release names.
    async fn remove_debris(&self) -> Result<(), DriverError> {
        let found = self.read_disk().await?.unregistered;
        blocking("remove debris", move || disk::remove_all(&found)).await
    }

    /// Rebuilds RELEASES if it is torn or missing, from the releases that lie beside it, and returns whether it did.
    /// Makes the decided version permanent there if it is placed. The caller writes the pointers.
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
            // A host without placed releases needs no RELEASES. A torn one always has to go, because it would prevent
            // placing.
            let needed = torn || registered.entry(&decided).is_some();
            if needed {
                disk::write_releases_file(&layout, &registered.with_permanent(&decided))?;
            }
            Ok(needed)
        })
        .await
    }

    /// Rebuilds RELEASES for a rollback, which cannot place anything. Refuses, and leaves RELEASES as it is, if this
    /// version is not complete.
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
                reason: format!("RELEASES cannot be read, and {version} is not complete on this node"),
                remedy: format!(
                    "run `relupctl node repair NODE --app {}`, then roll {version} out again",
                    self.settings.app
                ),
            });
        }
        self.rebuild_releases_file(what, disk, version).await.map(drop)
    }
}

/// The releases that are complete. Each has its `.rel` file and relupd's marker, which was written last. The decided
/// version needs no marker: it may have been installed before relupd was.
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
            && rel.version == version
            && missing(layout, &version, &entry)?.is_none()
        {
            registered = registered.with(&version, entry);
        }
    }
    Ok(registered)
}
