//! Changes to the lists of names: the command that makes one, and how a loop waits for one.

use crate::cluster::Cluster;
use relupd_core::ids::AppName;
use relupd_core::state::ClusterState;
use relupd_core::state::app::listed::DomainChange;
use relupd_core::state::command::Command;
use std::time::Duration;
use tokio::time::timeout;

pub(crate) fn command(app: &AppName, change: DomainChange) -> Command {
    Command::ChangeDomains { app: app.clone(), change: Box::new(change) }
}

/// Changes with every change to a list.
pub(super) fn version(state: &ClusterState) -> u64 {
    state.apps.values().map(|app| app.listed.version).sum()
}

/// Returns once the lists no longer have this version, or after `limit`. With thousands of names, looking at them after
/// every change of the state would keep the leader busy.
pub(super) async fn until_changed(cluster: &Cluster, seen: u64, limit: Duration) {
    let mut states = cluster.states();
    let _or_due = timeout(limit, states.wait_for(|state| version(state) != seen)).await;
}
