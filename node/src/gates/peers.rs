//! Asks other nodes of an app what the previous release does there.

use crate::cluster::Cluster;
use crate::query::{AppQuery, ask_peer};
use futures::future::join_all;
use relupd_core::gates::{PeerBaseline, peers_to_ask};
use relupd_core::ids::{NodeId, RolloutId};
use relupd_core::words::Names as _;
use relupd_net::peers::Peers;
use relupd_proto::peer::v1::{AppQuestion, Nothing};
use relupd_sys::failure::LogFailure as _;
use std::time::Duration;

/// A failure waits this long for a node that does not respond.
const TIMEOUT: Duration = Duration::from_millis(600);

/// The baselines of the nodes that responded, by name.
pub(super) async fn baselines(
    cluster: &Cluster,
    peers: &Peers,
    rollout: RolloutId,
) -> Vec<(String, PeerBaseline)> {
    let state = &*cluster.state();
    let Ok(rollout) = state.rollout(rollout) else { return Vec::new() };
    let question =
        &AppQuestion { app: rollout.plan.app.to_string(), inquiry: Some(AppQuery::Baseline(Nothing {})) };
    let ask = |node: NodeId| async move {
        let what = "cannot get a node's baseline";
        let asked = tokio::time::timeout(TIMEOUT, ask_peer(peers, node, question)).await.ok_or_debug(what)?;
        let answer = asked.ok_or_debug(what)?;
        Some((state.of(node), PeerBaseline::decode(&answer.data)?))
    };
    join_all(peers_to_ask(rollout, cluster.me()).into_iter().map(ask)).await.into_iter().flatten().collect()
}
