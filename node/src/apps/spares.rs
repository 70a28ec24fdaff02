//! Fetches the releases of apps with `instances` that this host could get. Otherwise the only copy of a release might
//! be on the host whose place this one has to take.

use crate::cluster::Cluster;
use crate::releases::NodeReleases;
use relupd_core::chain;
use relupd_core::ids::NodeId;
use relupd_core::scheduler::hosts::spares;
use relupd_core::state::ClusterState;
use relupd_core::state::release::ReleaseId;
use std::sync::Arc;
use std::time::Duration;

const RETRY_AFTER: Duration = Duration::from_secs(15);

/// Runs until the member has stopped.
pub(crate) async fn fetch_for_spares(cluster: Cluster, releases: Arc<NodeReleases>) {
    let (mut states, mut stored) = (cluster.states(), Vec::new());
    loop {
        let changed = states.wait_for(|state| wanted(state, cluster.me()) != stored).await;
        let Ok(next) = changed.map(|state| wanted(&state, cluster.me())) else { return };
        let mut is_complete = true;
        for release in next.iter().filter(|release| !stored.contains(release)) {
            if let Err(error) = releases.keep_copy(release).await {
                tracing::debug!(version = %release.version, error = chain(&*error), "cannot fetch a release yet");
                is_complete = false;
            }
        }
        if is_complete {
            stored = next;
        } else {
            tokio::time::sleep(RETRY_AFTER).await;
        }
    }
}

/// The committed release of each app for which this node is a spare, and the one that is being deployed.
fn wanted(state: &ClusterState, me: NodeId) -> Vec<ReleaseId> {
    let placed = state.apps.values().filter(|app| app.spec.instances.is_some() && app.removal.is_none());
    let revisions = placed.filter(|app| spares(state, app).any(|node| node.id == me)).flat_map(|app| {
        let rollout = app.rollout.and_then(|id| state.rollout(id).ok());
        app.current.iter().chain(rollout.map(|rollout| &rollout.plan.to))
    });
    revisions.map(|revision| revision.release()).collect()
}
