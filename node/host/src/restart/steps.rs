//! The restart driver's steps that change the host: placement, trial, commit, rollback and repair.

use super::RestartDriver;
use super::layout::{PointerFile, RestartLayout, debris, read_pointer};
use crate::driver::backend::{Installer, ReleaseFiles as _, ReleaseStore, StagedRelease, Wanted};
use crate::driver::checks::or_nothing;
use crate::driver::removal::{MARKER, Remains, Removal, marker, move_aside};
use crate::files::{
    AtPath, PathError, PlannedReleases, blocking, ensure_directory, exists, move_tree, remove_tree, sync_tree,
};
use async_trait::async_trait;
use relupd_core::driver::{
    Condition, Drained, DriverError, Measured, Method, Observation, Purge, RollbackStrategy, Running,
    Transition,
};
use relupd_core::ids::ReleaseVersion;
use relupd_core::words::seen;
use relupd_core::{Message, message};
use relupd_release::Digest;
use relupd_sys::durable;
use std::fs;
use std::path::Path;

impl RestartDriver {
    /// Makes `version` permanent and runs it. The pointer moves first, so that an interruption still ends on that version.
    async fn restart_as(&self, what: &'static str, version: &ReleaseVersion) -> Result<(), DriverError> {
        self.expect_placed(what, version).await?;
        let observed = self.observation().await?;
        self.point_at(what, version).await?;
        // A version that is already running keeps running, whatever was wrong with the pointer.
        if observed.version() != Some(version) {
            self.halt().await?;
            self.boot(what, Some(version)).await?;
        }
        let observed = self.observation().await?;
        let permanent = observed.permanent_version() == Some(version);
        if permanent && observed.is_consistent() && observed.version() == Some(version) {
            return Ok(());
        }
        Err(unexpected(what, version, &observed))
    }

    /// Undoes a first installation.
    async fn unplace(&self, version: &ReleaseVersion) -> Result<(), DriverError> {
        const WHAT: &str = "undo the first installation";
        self.halt().await?;
        self.forget_trial(WHAT).await?;
        let (layout, version) = (self.layout.clone(), version.clone());
        blocking(WHAT, move || unplace(&layout, &version)).await
    }

    async fn remove_debris(&self) -> Result<(), DriverError> {
        let layout = self.layout.clone();
        blocking("remove incomplete versions", move || {
            debris(&layout)?.iter().map(Path::new).try_for_each(remove_tree)
        })
        .await
    }

    /// Moves the permanent pointer, which ends a trial.
    async fn point_at(&self, what: &'static str, version: &ReleaseVersion) -> Result<(), DriverError> {
        self.write(what, self.layout.permanent(), version).await?;
        self.forget_trial(what).await
    }

    async fn write(
        &self,
        what: &'static str,
        path: std::path::PathBuf,
        version: &ReleaseVersion,
    ) -> Result<(), DriverError> {
        let line = format!("{version}\n");
        blocking(what, move || durable::replace(&path, line.as_bytes(), 0o644).at(&path)).await
    }

    pub(super) async fn forget_trial(&self, what: &'static str) -> Result<(), DriverError> {
        let path = self.layout.trial();
        blocking(what, move || durable::remove(&path).at(&path)).await
    }

    async fn expect_placed(&self, what: &'static str, version: &ReleaseVersion) -> Result<(), DriverError> {
        let marker = self.layout.marker(version);
        if blocking(what, move || exists(&marker)).await? {
            return Ok(());
        }
        Err(DriverError::refused(
            what,
            format!("{version} is not placed"),
            "plan again; a rollout places missing releases first",
        ))
    }
}

#[async_trait]
impl Installer for RestartDriver {
    /// Stops the app, writes the trial file, and starts the app as `to`. A reboot removes the trial file.
    async fn install(&self, transition: &Transition) -> Result<(), DriverError> {
        const WHAT: &str = "install by restart";
        let (planned, version) =
            (PlannedReleases::of(&self.layout.versions()), transition.to.version.clone());
        blocking(WHAT, move || planned.remove(&version)).await?;
        let refused = |reason: String, remedy: &str| Err(DriverError::refused(WHAT, reason, remedy));
        if transition.method == Method::Hot {
            return refused("this driver cannot hot upgrade".to_owned(), "use the method `restart`");
        }
        let observed = self.observation().await?;
        if observed.is_consistent() && observed.version() == Some(&transition.to.version) {
            return Ok(());
        }
        if observed.permanent_version() != transition.old_version() {
            let [permanent, from] = [observed.permanent_version(), transition.old_version()].map(or_nothing);
            let reason = format!("{permanent} is permanent instead of {from}");
            return refused(reason, "create a new plan");
        }
        self.expect_placed(WHAT, &transition.to.version).await?;
        if let Some(reason) = observed.without_relupd() {
            return refused(Message::from_line(reason).text, "plan again once that process has stopped");
        }
        self.halt().await?;
        self.write(WHAT, self.layout.trial(), &transition.to.version).await?;
        self.boot(WHAT, Some(&transition.to.version)).await
    }

    async fn verify(&self, transition: &Transition) -> Result<Option<Measured>, DriverError> {
        let observed = self.observation().await?;
        if observed.is_consistent() && observed.version() == Some(&transition.to.version) {
            return Ok(None);
        }
        Err(unexpected("verify", &transition.to.version, &observed))
    }

    /// Only checks that the app is running, because there is no old code to drain.
    async fn drain(&self, _: &Transition, _: Purge) -> Result<Drained, DriverError> {
        match self.observation().await?.running {
            Running::Up { boot_nonce, .. } => Ok(Drained::Clear(boot_nonce)),
            Running::Down | Running::Unknown { .. } => Err(DriverError::VmGone { what: "drain" }),
        }
    }

    /// Makes `to` permanent if it is running, and otherwise changes nothing.
    async fn commit(&self, transition: &Transition) -> Result<(), DriverError> {
        const WHAT: &str = "commit";
        let version = &transition.to.version;
        let observed = self.observation().await?;
        if observed.version() != Some(version) {
            return Err(DriverError::refused(
                WHAT,
                format!("{version} is not running: {}", seen(&observed)),
                "install it again, or roll the node back",
            ));
        }
        self.point_at(WHAT, version).await
    }

    async fn restore(&self, transition: &Transition, strategy: RollbackStrategy) -> Result<(), DriverError> {
        match (strategy, transition.old_version()) {
            (RollbackStrategy::Restart, Some(from)) => self.restart_as("roll back by restart", from).await,
            (RollbackStrategy::Unplace, None) => self.unplace(&transition.to.version).await,
            (RollbackStrategy::RelupDown | RollbackStrategy::Overlap | RollbackStrategy::KeepInstance, _)
            | (RollbackStrategy::Restart, None)
            | (RollbackStrategy::Unplace, Some(_)) => Err(DriverError::refused(
                "roll back",
                format!(
                    "this driver cannot roll back from {} to {} with the strategy `{strategy}`",
                    transition.to.version,
                    or_nothing(transition.old_version())
                ),
                "use another rollback strategy",
            )),
        }
    }

    /// Repairs the host so that it has the version that the cluster decided on, or else the permanent one.
    async fn repair(&self, decided: Option<&ReleaseVersion>) -> Result<(), DriverError> {
        const WHAT: &str = "repair";
        let observed = self.observation().await?;
        let decided = decided.or(observed.permanent_version());
        match (&observed.condition, decided) {
            // A finished rollout left a trial of a version that the cluster did not decide on.
            (Condition::Trial, Some(decided)) if observed.version() != Some(decided) => {
                self.restart_as(WHAT, decided).await
            }
            // A first installation that was held: undo it.
            (Condition::Trial, None) => match observed.version() {
                Some(running) => self.unplace(running).await,
                None => Ok(()),
            },
            (Condition::Clean | Condition::Trial | Condition::Stopped | Condition::Absent, _) => Ok(()),
            (Condition::Debris { .. }, _) => self.remove_debris().await,
            (_, None) => Err(DriverError::refused(
                WHAT,
                "neither the cluster nor this host knows which version should run",
                "deploy a release to this node",
            )),
            // Repairing the pointers does not start an app that is down.
            (Condition::TornPointers { .. }, Some(decided)) if observed.running == Running::Down => {
                self.expect_placed(WHAT, decided).await?;
                self.point_at(WHAT, decided).await
            }
            (
                Condition::TornPointers { .. }
                | Condition::HalfEnvironment { .. }
                | Condition::HandlerLies { .. }
                | Condition::MixedCode { .. }
                | Condition::Unknown { .. },
                Some(decided),
            ) => self.restart_as(WHAT, decided).await,
        }
    }
}

#[async_trait]
impl ReleaseStore for RestartDriver {
    async fn is_placed(&self, version: &ReleaseVersion, manifest: &Digest) -> Result<bool, DriverError> {
        let (layout, version, manifest) = (self.layout.clone(), version.clone(), *manifest);
        blocking("inspect the placed release", move || {
            Ok(marker(&layout.version(&version))? == Some(manifest))
        })
        .await
    }

    async fn place(&self, release: &StagedRelease) -> Result<(), DriverError> {
        const WHAT: &str = "place";
        if self.is_placed(&release.version, &release.manifest).await? {
            return Ok(());
        }
        let observed = self.observation().await?;
        let in_use = [observed.permanent_version(), observed.version()];
        // A deleted release has no content to lose.
        if in_use.contains(&Some(&release.version)) && !self.is_deleted(&release.version).await? {
            return Err(DriverError::refused(
                WHAT,
                format!("{} is already in use with different content", release.version),
                "give the release a different version",
            ));
        }
        let (layout, release) = (self.layout.clone(), release.clone());
        blocking(WHAT, move || place(&layout, &release)).await
    }

    async fn place_for_plan(&self, release: &StagedRelease) -> Result<(), DriverError> {
        let (layout, version) = (self.layout.clone(), release.version.clone());
        blocking("place", move || {
            // An existing release was not placed only for a plan.
            if exists(&layout.version(&version))? {
                return Ok(());
            }
            let versions = layout.versions();
            ensure_directory(&versions, 0o755).at(&versions)?;
            PlannedReleases::of(&versions).add(&version)
        })
        .await?;
        self.place(release).await
    }

    /// Removes releases that were placed only for plans, except those that are running or permanent.
    async fn remove_unplanned(&self, is_wanted: &Wanted) -> Result<bool, DriverError> {
        const WHAT: &str = "remove releases placed for a plan";
        let planned = PlannedReleases::of(&self.layout.versions());
        let read = planned.clone();
        let placed = blocking(WHAT, move || read.read()).await?;
        let (wanted, others): (Vec<_>, Vec<_>) = placed.into_iter().partition(|version| is_wanted(version));
        for version in others {
            let observed = self.observation().await?;
            let in_use = [observed.permanent_version(), observed.version()].contains(&Some(&version));
            // A rollout may have started in the meantime.
            if is_wanted(&version) {
                return Ok(true);
            }
            let (layout, planned) = (self.layout.clone(), planned.clone());
            blocking(WHAT, move || {
                if !in_use {
                    unplace(&layout, &version)?;
                }
                planned.remove(&version)
            })
            .await?;
        }
        Ok(!wanted.is_empty())
    }

    async fn remove(&self, version: &ReleaseVersion, manifest: Digest) -> Result<Removal, DriverError> {
        let observed = self.observation().await?;
        let is_unknown = matches!(observed.running, Running::Unknown { .. });
        if is_unknown || [observed.permanent_version(), observed.version()].contains(&Some(version)) {
            return Ok(Removal::InUse);
        }
        self.start_settings.files.forget(version).await?;
        let (tree, aside) = (self.layout.version(version), Remains::of(self.layout.root()).tree(manifest));
        blocking("remove a release", move || move_aside(&tree, &aside)).await?;
        Ok(Removal::Gone)
    }
}

fn unexpected(what: &'static str, version: &ReleaseVersion, observed: &Observation) -> DriverError {
    DriverError::Failed { what, reason: message!("expected {version}, but {}", seen(observed)) }
}

/// Moves a staged tree into the release root. Writes the marker into the tree first, so that both appear atomically.
fn place(layout: &RestartLayout, release: &StagedRelease) -> Result<(), PathError> {
    let versions = layout.versions();
    fs::create_dir_all(&versions).at(&versions)?;
    let target = layout.version(&release.version);
    remove_tree(&target)?;
    let marker = release.tree.join(MARKER);
    durable::replace(&marker, release.manifest.to_string().as_bytes(), 0o644).at(&marker)?;
    sync_tree(&release.tree)?;
    move_tree(&release.tree, &target)
}

/// Removes a version, and the permanent pointer if it names that version.
pub(super) fn unplace(layout: &RestartLayout, version: &ReleaseVersion) -> Result<(), PathError> {
    let path = layout.permanent();
    if read_pointer(&path).at(&path)? == PointerFile::Points(version.clone()) {
        // Remove the pointer first: it must never name a version that cannot boot.
        durable::remove(&path).at(&path)?;
    }
    let directory = layout.version(version);
    if exists(&directory)? { remove_tree(&directory) } else { Ok(()) }
}
