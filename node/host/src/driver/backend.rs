//! The traits that a kind of app implements: Erlang releases, plain programs, and the test doubles.
//!
//! Every method is idempotent and may be interrupted at any point; the next observation shows what it left.
//! Implementations do not lock, because [`Driver`](super::Driver) runs one step at a time.

use super::assets::Neighbor;
use super::removal::{PlacedReleases, Removal};
use crate::settings::pointers::Pointers;
use crate::settings::start::{Environment, StartSettings};
use async_trait::async_trait;
use relupd_core::agent::action::RootPolicy;
use relupd_core::driver::{
    Check, Drained, DriverError, Liveness, Measured, Observation, PlannedCheck, Purge, Revision,
    RollbackStrategy, Transition,
};
use relupd_core::ids::{PlanId, ReleaseVersion, SettingsId};
use relupd_core::instance::Contact;
use relupd_core::slots::OldInstance;
use relupd_core::spec::ResolvedSpec;
use relupd_release::Digest;
use relupd_release::manifest::Manifest;
use relupd_release::verify::Difference;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use tokio::sync::watch;

/// A verified release in the local store, ready to be placed.
#[derive(Clone, Debug)]
pub struct StagedRelease {
    pub version: ReleaseVersion,
    pub manifest: Digest,
    /// The complete tree, on the release root's file system where possible. Placing moves it.
    pub tree: PathBuf,
    /// Whether it gets its own directory. 0.1.0 placed releases in a shared one.
    pub whole: bool,
}

/// A transition whose target may not be on this node yet.
#[derive(Clone, Debug)]
pub struct PlannedTransition {
    pub transition: Transition,
    /// The digest of the target's manifest.
    pub manifest: Digest,
    /// Bytes needed to place the target.
    pub size: u64,
    /// The spec that the rollout will use. With `None`, the checks use the one that the driver was opened with.
    pub spec: Option<Arc<ResolvedSpec>>,
    pub finished: FinishedChecks,
}

/// The results so far of checks that are still running. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct FinishedChecks(watch::Sender<Vec<PlannedCheck>>);

impl FinishedChecks {
    pub fn set(&self, checks: Vec<PlannedCheck>) {
        self.0.send_replace(checks);
    }

    #[must_use]
    pub fn get(&self) -> Vec<PlannedCheck> {
        self.0.borrow().clone()
    }
}

/// How the app will start after a transition.
pub struct NextStart<'a> {
    pub transition: &'a Transition,
    /// `None` if they do not work on this host.
    pub settings: Option<StartSettings>,
    pub may_overlap: bool,
    /// Slot a's name under TLS distribution, if a plan brings its spec: the host gets its peer list only afterwards.
    pub node_name: Option<String>,
}

/// Returns whether a plan or a rollout still needs a version.
pub type Wanted = Arc<dyn Fn(&ReleaseVersion) -> bool + Send + Sync>;

/// Reads the release root. Safe to call during a step.
#[async_trait]
pub trait ReleaseFiles: Send + Sync {
    /// Where to stage a tree so that placing it is a rename; `None` if it does not matter.
    async fn staging_directory(&self) -> Result<Option<PathBuf>, DriverError> {
        Ok(None)
    }

    async fn placed_releases(&self) -> Result<PlacedReleases, DriverError> {
        Ok(PlacedReleases::new())
    }

    /// Whether a directory of a placed version is missing.
    async fn is_deleted(&self, _version: &ReleaseVersion) -> Result<bool, DriverError> {
        Ok(false)
    }

    /// Compares a placed release with its manifest, except for the files that relupd or operators write.
    async fn damage(&self, _: &ReleaseVersion, _: Arc<Manifest>) -> Result<Vec<Difference>, DriverError> {
        Ok(Vec::new())
    }
}

/// Adds releases to the release root and removes them.
#[async_trait]
pub trait ReleaseStore: Send + Sync {
    /// Whether this version is registered with this manifest, and all of its directories exist.
    async fn is_placed(&self, version: &ReleaseVersion, manifest: &Digest) -> Result<bool, DriverError>;

    /// Moves a verified tree into the release root and registers it. Loads no code and moves no pointer.
    async fn place(&self, release: &StagedRelease) -> Result<(), DriverError>;

    /// Places a release that [`Self::remove_unplanned`] may remove again until it is installed.
    async fn place_for_plan(&self, release: &StagedRelease) -> Result<(), DriverError> {
        self.place(release).await
    }

    /// Restores the missing files of a placed release, and leaves the others unchanged.
    async fn mend(&self, release: &StagedRelease) -> Result<(), DriverError> {
        self.place(release).await
    }

    /// Gives a placed release the digested assets of these neighbors, and removes those of any others.
    async fn share_assets(
        &self,
        _: &ReleaseVersion,
        _: Arc<Manifest>,
        _: Vec<Neighbor>,
    ) -> Result<(), DriverError> {
        Ok(())
    }

    /// Gives the second release the files that the app has created in the first. Returns whether there are any.
    async fn carry_over(&self, _: [(ReleaseVersion, Arc<Manifest>); 2]) -> Result<bool, DriverError> {
        Ok(false)
    }

    /// Removes releases that were placed for plans and are no longer needed. Returns whether any remain.
    async fn remove_unplanned(&self, _is_wanted: &Wanted) -> Result<bool, DriverError> {
        Ok(false)
    }

    /// Unregisters a release, and leaves its files to [`Remains`](super::removal::Remains).
    async fn remove(&self, _version: &ReleaseVersion, _manifest: Digest) -> Result<Removal, DriverError> {
        Ok(Removal::Gone)
    }
}

/// The preflight checks. Results are in the order in which an operator should read them.
#[async_trait]
pub trait Preflight: Send + Sync {
    /// Names the plan that the next checks and installations belong to. They may then reuse each other's results.
    async fn work_on(&self, _plan: Option<PlanId>) {}

    /// Checks a transition whose target is placed.
    async fn preflight(&self, transition: &Transition) -> Result<Vec<Check>, DriverError>;

    /// Checks a transition whose target is placed and has this environment. A driver stays open when only the settings
    /// change, so the spec that it was opened with may have another.
    async fn preflight_with(
        &self,
        transition: &Transition,
        _environment: &Environment,
    ) -> Result<Vec<Check>, DriverError> {
        self.preflight(transition).await
    }

    /// Checks as much as possible while the target may not be placed. Changes nothing.
    async fn dry_run(&self, planned: &PlannedTransition) -> Result<Vec<PlannedCheck>, DriverError>;

    /// Checks that the host provides what these settings need.
    async fn settings_checks(&self, _settings: &StartSettings) -> Vec<Check> {
        Vec::new()
    }

    /// Checks that the host allows the address that these settings listen on.
    async fn address_check(&self, _settings: &StartSettings) -> Result<Option<Check>, DriverError> {
        Ok(None)
    }

    /// Checks that a second instance can run next to the current one.
    async fn overlap_checks(&self) -> Result<Vec<PlannedCheck>, DriverError> {
        Ok(Vec::new())
    }

    /// Checks that the target's runtime configuration can be evaluated. `running` are the app's current settings.
    async fn configuration_check(
        &self,
        _next: &NextStart<'_>,
        _running: Option<StartSettings>,
    ) -> Result<Option<Check>, DriverError> {
        Ok(None)
    }

    /// Checks that the target can form the app's cluster. `running` are the app's current settings.
    async fn distribution_check(
        &self,
        _next: &NextStart<'_>,
        _running: Option<&StartSettings>,
    ) -> Result<Option<Check>, DriverError> {
        Ok(None)
    }

    /// Checks that the next instance finds the data of the current one.
    async fn data_checks(&self, _next: &NextStart<'_>) -> Result<Vec<Check>, DriverError> {
        Ok(Vec::new())
    }
}

/// Observes, starts and stops the current instance.
#[async_trait]
pub trait Process: Send + Sync {
    /// Inspects disk, process and VM. Revisions have the settings `s0`: [`Steps`](super::Steps) fills in the real ones.
    async fn observe(&self) -> Result<Observation, DriverError>;

    fn liveness(&self) -> watch::Receiver<Liveness>;

    /// Watches whether the instance responds to pings. The value never changes for an app that the daemon cannot ping.
    fn contact(&self) -> watch::Receiver<Contact> {
        watch::Sender::default().subscribe()
    }

    /// The settings that the running instance was started with.
    async fn started_with(&self) -> Result<SettingsId, DriverError>;

    /// The address that the running instance still uses, if the host has moved to `current` since it started.
    async fn former_address(&self, _current: IpAddr) -> Result<Option<IpAddr>, DriverError> {
        Ok(None)
    }

    /// Starts the permanent version.
    async fn start(&self) -> Result<(), DriverError>;

    /// Asks the instance to exit, and kills it after its grace period.
    async fn stop(&self) -> Result<(), DriverError>;

    /// Sets whether the app stays stopped when its host boots.
    async fn mark_stopped(&self, _is_stopped: bool) -> Result<(), DriverError> {
        Ok(())
    }

    /// Stops the app permanently, and empties its release root if that is to be purged.
    async fn retire(&self, root: RootPolicy) -> Result<(), DriverError>;
}

/// Changes which version runs and boots.
#[async_trait]
pub trait Installer: Send + Sync {
    /// Installs `to` as a trial: it runs, but a reboot returns to `from`.
    async fn install(&self, transition: &Transition) -> Result<(), DriverError>;

    /// Links the spec's writable paths and those in `also` in a placed version, and no others. The version may have been
    /// placed under another spec, by a plan or an earlier rollout.
    async fn link_writable(
        &self,
        _version: &ReleaseVersion,
        _also: BTreeSet<String>,
    ) -> Result<(), DriverError> {
        Ok(())
    }

    /// Verifies that `to` runs completely. Returns the installation's cost, if it was measured.
    async fn verify(&self, transition: &Transition) -> Result<Option<Measured>, DriverError>;

    /// Waits briefly until no process runs old code, so that the commit kills none.
    async fn drain(&self, transition: &Transition, purge: Purge) -> Result<Drained, DriverError>;

    /// Makes `to` permanent.
    async fn commit(&self, transition: &Transition) -> Result<(), DriverError>;

    /// Runs `from` again using one strategy, and makes it permanent.
    async fn restore(&self, transition: &Transition, strategy: RollbackStrategy) -> Result<(), DriverError>;

    /// Repairs what an interrupted step left, so that the host ends up on the version that the cluster decided on.
    async fn repair(&self, decided: Option<&ReleaseVersion>) -> Result<(), DriverError>;
}

/// Stores which settings belong to which version. Every write is atomic.
#[async_trait]
pub trait SettingsStore: Send + Sync {
    async fn pointers(&self) -> Result<Pointers, DriverError>;

    /// Writes everything but the trial.
    async fn write_pointers(&self, pointers: &Pointers) -> Result<(), DriverError>;

    async fn write_trial(&self, trial: Option<&Revision>) -> Result<(), DriverError>;

    /// Makes these the settings of the next start, with or without the daemon. First saves those of `process`, if they
    /// have no number.
    async fn prepare(&self, settings: StartSettings, process: &dyn Process) -> Result<(), DriverError>;

    /// The host variables that have changed since the running instance was started with these settings.
    async fn changed_variables(&self, _settings: &StartSettings) -> Result<BTreeSet<String>, DriverError> {
        Ok(BTreeSet::new())
    }

    /// The invalid lines in the file of host variables.
    async fn variable_problems(&self) -> Result<Vec<String>, DriverError> {
        Ok(Vec::new())
    }
}

/// Runs two instances during an overlap. The other traits always act on the current slot.
#[async_trait]
pub trait Overlap: Send + Sync {
    async fn old_instance(&self) -> Result<Option<OldInstance>, DriverError>;

    /// Makes the running instance the old one, which keeps serving. The other slot becomes current, and is empty.
    async fn begin_overlap(&self, running: &Revision) -> Result<(), DriverError>;

    /// Makes the old instance the current one, and ends the trial. Traffic stays where it is.
    async fn swap(&self, running: Option<&Revision>) -> Result<(), DriverError>;

    /// Sends new connections to the current instance.
    async fn hand_over(&self) -> Result<(), DriverError>;

    /// Returns when the old instance has no connections left.
    async fn drain_old(&self) -> Result<(), DriverError>;

    /// Stops the old instance, but fails if it would still receive connections.
    async fn end_old(&self) -> Result<(), DriverError>;

    /// Stops the old instance even if it is serving, because the whole app is stopping.
    async fn stop_old(&self) -> Result<(), DriverError>;
}

/// Resolves an app's settings for this host.
pub trait SettingsSource: Send + Sync {
    /// Returns what the app is started with, or an error if these settings do not work on this host.
    fn start_settings(&self, settings: SettingsId) -> Result<StartSettings, DriverError>;

    /// The `paths.writable` that these settings were deployed with.
    fn writable_paths(&self, _settings: SettingsId) -> BTreeSet<String> {
        BTreeSet::new()
    }

    /// Reports that the app runs with these settings, so that their health checks apply.
    fn runs_with(&self, _settings: SettingsId) {}

    fn observed(&self, _observation: &Observation) {}
}
