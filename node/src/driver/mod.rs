//! Drivers carry out single steps for one app on this host. A driver knows nothing of rollouts. Every step may be
//! repeated at any time ("already done" is success) and may be interrupted at any point: the next observation shows
//! what it left.

mod checks;
mod dumps;
mod env_file;
mod environment;
pub mod erlang;
#[cfg(any(test, feature = "testing"))]
pub mod fake;
mod files;
mod hooks;
mod host_variables;
pub mod launch;
mod next_start;
mod paired;
mod removal;
pub mod restart;
pub mod revisions;
mod settings;
mod start;
mod task_process;
mod tasks;

pub use dumps::CrashDump;
pub use hooks::AppHooks;
pub use host_variables::{HostVariables, Taken};
pub use next_start::NextStart;
pub use paired::{RevisionDriver, SettingsSource};
pub use relupd_core::driver::{
    Check, CheckResult, Condition, Drained, DriverError, Liveness, Measured, Method, Outlook, PlannedCheck,
    Purge, RollbackStrategy,
};
pub use removal::{PlacedReleases, Remains, Removal};
pub use settings::StartSettings;
pub use start::AppUser;
pub use task_process::Look;
pub(crate) use task_process::log_of_task;
pub use tasks::TaskHost;

/// The drivers know versions. [`RevisionDriver`] adds the settings.
pub type Observation = relupd_core::driver::Observation<ReleaseVersion>;
pub type Running = relupd_core::driver::Running<ReleaseVersion>;
pub type Transition = relupd_core::driver::Transition<ReleaseVersion>;

use async_trait::async_trait;
use relupd_core::agent::action::RootFate;
use relupd_core::driver::Revision;
use relupd_core::ids::{ReleaseVersion, SettingsId};
use relupd_core::slots::OldInstance;
use relupd_release::Digest;
use relupd_release::manifest::Manifest;
use relupd_release::verify::Difference;
use revisions::Pointers;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use tokio::sync::watch;

/// A release whose verified files lie in the local store, ready to be placed.
#[derive(Clone, Debug)]
pub struct StagedRelease {
    pub version: ReleaseVersion,
    /// The digest of its manifest.
    pub manifest: Digest,
    /// The complete, verified tree, outside the release root and on the same file system where possible. The driver
    /// moves it away and deletes what is left.
    pub tree: PathBuf,
    /// Whether it gets a directory of its own, as from format 11 on.
    pub whole: bool,
}

/// A transition that is planned. Its target may not be on this node yet.
#[derive(Clone, Debug)]
pub struct PlannedTransition {
    pub transition: Transition,
    /// The digest of the target's manifest.
    pub manifest: Digest,
    /// The target's `.rel` and relup, where they are known.
    pub description: Option<Arc<Description>>,
    /// Bytes needed to place the target.
    pub size: u64,
}

/// The files that say what a release contains and how to upgrade to it, without any code.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Description {
    /// `releases/VSN/NAME.rel`.
    pub rel: Vec<u8>,
    /// `releases/VSN/relup`, where there is one.
    pub relup: Option<Vec<u8>>,
}

/// Tells whether a plan or a rollout still needs a version.
pub type Wanted = Arc<dyn Fn(&ReleaseVersion) -> bool + Send + Sync>;

/// Which settings belong to which version on a host.
#[async_trait]
pub trait SettingsStore: Send + Sync {
    async fn pointers(&self) -> Result<Pointers, DriverError>;

    /// Writes everything but the trial.
    async fn write_pointers(&self, pointers: &Pointers) -> Result<(), DriverError>;

    async fn write_trial(&self, trial: Option<&Revision>) -> Result<(), DriverError>;
}

/// The steps of a driver that can run two lives of an app. All its other steps work on the current life.
#[async_trait]
pub trait OverlapSteps: Send + Sync {
    async fn old_instance(&self) -> Result<Option<OldInstance>, DriverError>;

    /// The only life, which runs this pair, goes on serving. The other one becomes current, and has no process yet.
    async fn begin_overlap(&self, running: &Revision) -> Result<(), DriverError>;

    /// The life beside becomes the current one, and no version is on trial any more. The same life serves as before.
    async fn swap(&self, running: Option<&Revision>) -> Result<(), DriverError>;

    /// Gives new connections to the current life.
    async fn hand_over(&self) -> Result<(), DriverError>;

    /// Returns when the life beside has no connections left.
    async fn drain_old(&self) -> Result<(), DriverError>;

    /// Stops the life beside. Fails without that if it would still get connections.
    async fn end_old(&self) -> Result<(), DriverError>;

    /// Stops the life beside, whoever gets the connections: the whole app is about to stop.
    async fn stop_old(&self) -> Result<(), DriverError>;
}

/// The steps that every driver offers. All of them are idempotent.
#[async_trait]
pub trait ReleaseDriver: Send + Sync {
    /// Looks at disk, process and VM. Changes nothing.
    async fn observe(&self) -> Result<Observation, DriverError>;

    /// The address that the running app was started with, if this host has another one now.
    async fn former_address(&self) -> Result<Option<IpAddr>, DriverError> {
        Ok(None)
    }

    /// For what only Erlang's VMs have.
    fn erlang(&self) -> Option<&erlang::ErlangDriver> {
        None
    }

    /// Where to stage a tree so that placing it is a rename; `None` if it does not matter.
    async fn staging_directory(&self) -> Result<Option<PathBuf>, DriverError> {
        Ok(None)
    }

    /// Moves a verified tree below the release root and registers it. Loads no code and moves no pointer.
    async fn place(&self, release: &StagedRelease) -> Result<(), DriverError>;

    /// Places a release for a plan. It stays until it is installed, or until [`Self::remove_unplanned`] finds that
    /// nobody needs it.
    async fn place_for_plan(&self, release: &StagedRelease) -> Result<(), DriverError> {
        self.place(release).await
    }

    /// Removes releases that were placed for plans and that nobody needs any more. Returns whether any of them are
    /// left.
    async fn remove_unplanned(&self, _is_wanted: &Wanted) -> Result<bool, DriverError> {
        Ok(false)
    }

    async fn placed_releases(&self) -> Result<PlacedReleases, DriverError> {
        Ok(PlacedReleases::new())
    }

    /// Takes a placed release out of use, and leaves its files to [`Remains`].
    async fn remove(
        &self,
        _version: &ReleaseVersion,
        _manifest: Digest,
        _is_wanted: &Wanted,
    ) -> Result<Removal, DriverError> {
        Ok(Removal::Gone)
    }

    /// Compares a placed release with its manifest, file by file, except for what relupd or its operators write
    /// there.
    async fn damage(
        &self,
        _version: &ReleaseVersion,
        _manifest: Arc<Manifest>,
    ) -> Result<Vec<Difference>, DriverError> {
        Ok(Vec::new())
    }

    /// Restores missing files of a placed release. Existing files stay as they are.
    async fn mend(&self, release: &StagedRelease) -> Result<(), DriverError> {
        self.place(release).await
    }

    /// For a version that was placed: whether one of its directories is gone.
    async fn is_deleted(&self, _version: &ReleaseVersion) -> Result<bool, DriverError> {
        Ok(false)
    }

    /// Whether this version is registered, with this manifest, and all of its directories exist.
    async fn is_placed(&self, version: &ReleaseVersion, manifest: &Digest) -> Result<bool, DriverError>;

    /// Checks everything that can be known before the transition, in the order in which an operator should read it.
    async fn preflight(&self, transition: &Transition) -> Result<Vec<Check>, DriverError>;

    /// Checks a planned transition as far as possible while its target is not placed. Changes nothing.
    async fn dry_run(&self, planned: &PlannedTransition) -> Result<Vec<PlannedCheck>, DriverError>;

    /// Installs `to` as a trial: it runs, and a reboot returns to `from`.
    async fn install(&self, transition: &Transition) -> Result<(), DriverError>;

    /// Proves that `to` runs completely. Returns what the installation did to processes, if that was measured.
    async fn verify(&self, transition: &Transition) -> Result<Option<Measured>, DriverError>;

    /// Waits a moment until no process runs old code, so that the commit kills none.
    async fn drain(&self, transition: &Transition, purge: Purge) -> Result<Drained, DriverError>;

    /// Makes `to` permanent.
    async fn commit(&self, transition: &Transition) -> Result<(), DriverError>;

    /// Takes one rung back to `from`, and makes `from` permanent if it is not.
    async fn roll_back(&self, transition: &Transition, strategy: RollbackStrategy)
    -> Result<(), DriverError>;

    /// Repairs what an interrupted step left, towards the version that the cluster decided on.
    async fn repair(&self, decided: Option<&ReleaseVersion>) -> Result<(), DriverError>;

    /// Starts the permanent version.
    async fn start(&self) -> Result<(), DriverError>;

    /// Stops the app: asks it to end, waits, then kills it.
    async fn stop(&self) -> Result<(), DriverError>;

    /// Keeps a stopped app stopped when its host boots, until it is started again.
    async fn stay_stopped(&self) -> Result<(), DriverError> {
        Ok(())
    }

    /// Reports each change of the VM's liveness.
    fn liveness(&self) -> watch::Receiver<Liveness>;

    /// Where this host keeps which settings belong to which version.
    fn settings(&self) -> &dyn SettingsStore;

    /// The next starts use these settings. What the app runs with is kept, if it has no number.
    async fn prepare_start(&self, settings: StartSettings) -> Result<(), DriverError>;

    /// The settings that the running app was started with.
    async fn started_with(&self) -> Result<SettingsId, DriverError>;

    /// Names of what has changed on this host since the running app was started with these settings.
    async fn changed_variables(&self, _settings: &StartSettings) -> Result<BTreeSet<String>, DriverError> {
        Ok(BTreeSet::new())
    }

    /// What is wrong in the host's own variables for the app, with file and line.
    async fn variable_problems(&self) -> Result<Vec<String>, DriverError> {
        Ok(Vec::new())
    }

    /// Stops the app for good, and empties its release root if that is to be purged.
    async fn retire(&self, root: RootFate) -> Result<(), DriverError>;
}
