//! The leader's work on the certificates of listed names: it checks where each name points, and orders a certificate for
//! those that reach the cluster. `relupd_core::listed` decides what is due.

mod checks;
mod orders;

use super::issuer::Issuer;
use crate::cluster::Cluster;
use relupd_core::ids::AppName;
use relupd_core::state::ClusterState;
use relupd_core::state::app::listed::DomainChange;
use relupd_core::state::command::Command;
use std::time::Duration;
use tokio::time::timeout;

/// Runs until it is dropped.
pub(super) async fn certify(issuer: &Issuer) {
    tokio::join!(checks::run(issuer), orders::run(issuer));
}

pub(crate) fn command(app: &AppName, change: DomainChange) -> Command {
    Command::ChangeDomains { app: app.clone(), change: Box::new(change) }
}

/// Changes with every change to a list.
fn version(state: &ClusterState) -> u64 {
    state.apps.values().map(|app| app.listed.version).sum()
}

/// Returns once the lists no longer have this version, or after `limit`. With thousands of names, looking at them after
/// every change of the state would keep the leader busy.
async fn until_changed(cluster: &Cluster, seen: u64, limit: Duration) {
    let mut states = cluster.states();
    let _or_due = timeout(limit, states.wait_for(|state| version(state) != seen)).await;
}
