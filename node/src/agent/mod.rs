//! The agent runs one worker for each app that is placed on this node. A worker asks the pure `decide` what
//! to do next, notes that in the ledger, lets the driver do it, observes the result, and asks again. Stopping
//! or killing the agent never stops an app.

pub mod checks;
mod executor;
pub mod ledger_file;
#[cfg(test)]
mod tests;
mod worker;

pub use relupd_core::agent::{ContextError, Trouble};

use crate::clock::Monotonic;
use crate::driver::{Check, RevisionDriver, StagedRelease};
use crate::health::Health;
use crate::telemetry::Metrics;
use async_trait::async_trait;
use relupd_core::ids::{AppName, NodeId};
use relupd_core::spec::AppSpec;
use relupd_core::state::command::Command;
use relupd_core::state::release::ReleaseId;
use relupd_core::state::{ClusterState, Outcome};
use relupd_release::manifest::Manifest;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::{AbortHandle, JoinSet};
use worker::Worker;

/// An app's driver and its health on this node.
#[derive(Clone)]
pub struct OpenedApp {
    pub driver: Arc<RevisionDriver>,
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

/// Keeps one worker running for each app on this node. Ends when it is dropped, or when the sender of the
/// state is gone.
pub async fn run(context: Arc<dyn AgentContext>) {
    let mut state = context.state();
    let mut tasks = JoinSet::new();
    let mut workers: BTreeMap<AppName, AbortHandle> = BTreeMap::new();
    loop {
        let here: Vec<AppName> = {
            let state = state.borrow_and_update().as_kept_by(context.node());
            let placed = state.apps.values().filter(|app| app.instances.contains_key(&context.node()));
            placed.map(|app| app.name().clone()).collect()
        };
        workers.retain(|app, worker| {
            let keep = here.contains(app) && !worker.is_finished();
            if !keep {
                worker.abort();
            }
            keep
        });
        for app in here {
            workers
                .entry(app)
                .or_insert_with_key(|app| tasks.spawn(Worker::run(Arc::clone(&context), app.clone())));
        }
        tokio::select! {
            changed = state.changed() => if changed.is_err() { return },
            Some(ended) = tasks.join_next() => if let Err(error) = ended && error.is_panic() {
                tracing::error!(%error, "an app's worker panicked; it is started again");
            },
        }
    }
}
