//! What the agent needs from the rest of the daemon.

use crate::health::Health;
use crate::telemetry::Metrics;
use async_trait::async_trait;
use relupd_core::agent::{ContextError, Trouble};
use relupd_core::driver::Check;
use relupd_core::ids::{AppName, NodeId};
use relupd_core::spec::AppSpec;
use relupd_core::state::command::Command;
use relupd_core::state::release::ReleaseId;
use relupd_core::state::{ClusterState, Outcome};
use relupd_host::driver::Driver;
use relupd_host::driver::backend::StagedRelease;
use relupd_release::manifest::Manifest;
use relupd_sys::clock::Monotonic;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// An app's driver and its health on this node.
#[derive(Clone)]
pub struct OpenedApp {
    pub driver: Arc<Driver>,
    pub health: watch::Receiver<Health>,
    /// Names of settings that have changed on this host since the VM started.
    pub differs: watch::Receiver<BTreeSet<String>>,
}

/// What the agent needs from the daemon.
#[async_trait]
pub trait AgentContext: Send + Sync + 'static {
    fn node(&self) -> NodeId;

    /// The state as applied on this node, pushed after each entry.
    fn state(&self) -> watch::Receiver<Arc<ClusterState>>;

    /// Proposes a command as this node's agent, and waits until the leader has applied it.
    async fn propose(&self, command: Command) -> Result<Outcome, ContextError>;

    /// A linearizable read: once it returns, `state` contains everything that was committed before the call.
    async fn read_barrier(&self) -> Result<(), ContextError>;

    /// Brings the verified files of a release to this host, into a directory of their own: below `parent`, if
    /// one is given.
    async fn fetch(
        &self,
        release: &ReleaseId,
        parent: Option<PathBuf>,
    ) -> Result<StagedRelease, ContextError>;

    /// The manifest of a release, if this host has it.
    async fn manifest(&self, _release: &ReleaseId) -> Option<Arc<Manifest>> {
        None
    }

    /// Checks what a hot upgrade would not apply (`P4b` to `P4d`), as far as files tell.
    async fn compared(&self, _from: &ReleaseId, _to: &ReleaseId) -> Vec<Check> {
        Vec::new()
    }

    /// How long ago this node last heard from a leader that had proved its quorum.
    fn contact_age(&self, now: Monotonic) -> Duration;

    /// Opens the driver and the health checks of an app, with this node's own values filled in. If the spec
    /// changes, this is called again, after what was opened before has been dropped.
    fn open(&self, spec: &AppSpec) -> Result<OpenedApp, ContextError>;

    /// Requests a round of health checks now, because a new version was just verified. Otherwise the next
    /// round comes at its usual time.
    fn prompt_health(&self, _app: &AppName) {}

    /// What is wrong with an app on this host, or is so no longer.
    fn tell_trouble(&self, _app: &AppName, _trouble: Trouble) {}

    /// Where the agent counts its steps. By default nobody reads these metrics.
    fn metrics(&self) -> Metrics {
        Metrics::new()
    }

    /// Identifies this boot of the host.
    fn host_boot(&self) -> String;

    /// The daemon's state directory. Ledgers are in `ledger/` below it.
    fn state_directory(&self) -> PathBuf;
}
