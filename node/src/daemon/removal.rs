//! Detects that this node was removed from the cluster.

use crate::cluster::Cluster;
use relupd_net::transport::Transport;
use relupd_sys::clock::monotonic;
use std::time::Duration;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

/// How long a removed node keeps responding to nodes that still depend on it.
const GRACE_PERIOD: Duration = Duration::from_secs(5);

const REMOVAL_INTERVAL: Duration = Duration::from_secs(1);

/// Waits until this node is removed from the cluster, then cancels `removed` and disconnects. Apps keep running.
pub(super) async fn watch_removal(cluster: Cluster, transport: Transport, removed: CancellationToken) {
    let mut dismissed = transport.removed_by();
    let mut since = None;
    loop {
        if dismissed.wait_for(|by| !by.is_empty()).await.is_err() {
            return;
        }
        let state = cluster.state();
        let has_quorum = cluster.has_quorum(REMOVAL_INTERVAL).await;
        if has_quorum && state.present(cluster.me()).is_ok() {
            // The reports were wrong. Forget them, so that they do not affect the next outage.
            since = None;
            transport.forget_removals();
        } else {
            let others = state.present_nodes().filter(|node| node.id != cluster.me()).count();
            // A single node may be wrong: a host that was restored from a backup knows no other node.
            let are_enough = dismissed.borrow().len() >= others.min(2);
            let since = *since.get_or_insert_with(monotonic);
            if are_enough && monotonic().since(since) >= GRACE_PERIOD {
                break;
            }
        }
        sleep(REMOVAL_INTERVAL).await;
    }
    tracing::warn!(
        "this node was removed from the cluster; apps keep running, and `relupctl status` shows how to rejoin"
    );
    removed.cancel();
    transport.shutdown().await;
}
