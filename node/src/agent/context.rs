//! The interface between the agent and the rest of the daemon.

use crate::health::Health;
use crate::telemetry::Metrics;
use async_trait::async_trait;
use relupd_core::agent::{ContextError, Trouble};
use relupd_core::driver::Check;
use relupd_core::gates::{Activity, Judgement, Rejoin};
use relupd_core::ids::{AppName, NodeId, SettingsId};
use relupd_core::lease::Permit;
use relupd_core::spec::AppSpec;
use relupd_core::state::command::Command;
use relupd_core::state::release::ReleaseId;
use relupd_core::state::{ClusterState, Outcome};
use relupd_host::driver::Driver;
use relupd_host::driver::backend::StagedRelease;
use relupd_otp::queries::app_vm::AppVm;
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
    /// Tells the app's monitor what its samples mean.
    pub activity: watch::Sender<Activity>,
    pub judgement: watch::Receiver<Option<Arc<Judgement>>>,
    pub rejoin: watch::Receiver<Option<Rejoin>>,
    pub permit: watch::Receiver<Permit>,
}

#[async_trait]
pub trait AgentContext: Send + Sync + 'static {
    fn node(&self) -> NodeId;

    /// The state as applied on this node, updated after each entry.
    fn state(&self) -> watch::Receiver<Arc<ClusterState>>;

    /// Proposes a command as this node's agent, and waits until the leader has applied it.
    async fn propose(&self, command: Command) -> Result<Outcome, ContextError>;

    /// A linearizable read: once it returns, `state` contains everything that was committed before the call.
    async fn read_barrier(&self) -> Result<(), ContextError>;

    /// Fetches and verifies a release's files into a new directory, under `parent` if given.
    async fn fetch(
        &self,
        release: &ReleaseId,
        parent: Option<PathBuf>,
    ) -> Result<StagedRelease, ContextError>;

    /// The manifest of a release, if this host has it.
    async fn manifest(&self, _release: &ReleaseId) -> Option<Arc<Manifest>> {
        None
    }

    /// The `proxy` check, if these settings put the app behind the proxy.
    async fn proxy_check(&self, _app: &AppName, _settings: SettingsId) -> Option<Check> {
        None
    }

    /// The time since this node's last contact with a leader that had confirmed its quorum.
    fn contact_age(&self, now: Monotonic) -> Duration;

    /// Opens an app's driver and health checks, using this node's values. When the spec changes, the previous result is
    /// dropped and this is called again.
    fn open(&self, spec: &AppSpec) -> Result<OpenedApp, ContextError>;

    /// Requests an immediate round of health checks, because a new version was just verified.
    fn prompt_health(&self, _app: &AppName) {}

    /// `None` if the app's driver has no VM.
    fn app_vm(&self, _app: &AppName) -> Option<AppVm> {
        None
    }

    /// Reports or clears a problem with an app on this host.
    fn report_problem(&self, _app: &AppName, _trouble: Trouble) {}

    /// The metrics in which the agent counts its steps. The default ones are not exported.
    fn metrics(&self) -> Metrics {
        Metrics::new()
    }

    /// What the app's stops have cut short since the last call.
    fn take_forced_stops(&self, _app: &AppName) -> Vec<String> {
        Vec::new()
    }

    /// A directory of the app whose disk is full.
    fn full_disk(&self, _app: &AppName) -> Option<PathBuf> {
        None
    }

    /// Identifies this boot of the host.
    fn host_boot(&self) -> String;

    /// The daemon's state directory. Ledgers are stored in its `ledger/` subdirectory.
    fn state_directory(&self) -> PathBuf;
}
