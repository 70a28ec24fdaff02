//! Finds the members of an app's Erlang cluster that its VM on this host is not connected to.

use super::problems::{HostProblems, change};
use crate::cluster::Cluster;
use relupd_core::ids::{AppName, NodeId};
use relupd_core::slots::Slot;
use relupd_otp::queries::app_vm::AppVm;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::sleep;

const POLL_INTERVAL: Duration = Duration::from_secs(10);

/// Limits the size of a gossip message.
const MAX_LISTED: usize = 32;

/// Runs while the app is open.
pub(super) async fn follow(cluster: Cluster, app: AppName, vm: AppVm, problems: watch::Sender<HostProblems>) {
    let mut earlier = BTreeSet::new();
    loop {
        sleep(POLL_INTERVAL).await;
        let now = missing(&cluster, &app, &vm).await.unwrap_or_default();
        // A VM that has just started needs a moment to connect.
        change(&problems, &app, |own| own.missing_peers = &earlier & &now);
        earlier = now;
    }
}

/// `None` unless the VM responds, and belongs to a cluster that relupd connects.
async fn missing(cluster: &Cluster, app: &AppName, vm: &AppVm) -> Option<BTreeSet<NodeId>> {
    let state = cluster.state();
    let mut others = Vec::from_iter(state.app_peers(state.apps.get(app)?));
    others.retain(|(node, ..)| *node != cluster.me());
    if others.is_empty() {
        return None;
    }
    let connections = vm.connections().await.ok().filter(|found| found.until.is_some())?;
    let is_connected = |name: &str| {
        connections.peers.iter().any(|(peer, _)| peer == name || *peer == Slot::B.node_name(name))
    };
    others.retain(|(_, _, identity)| !is_connected(&identity.name));
    Some(others.into_iter().map(|(node, ..)| node).take(MAX_LISTED).collect())
}
