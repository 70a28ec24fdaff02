//! The leader's loop, which records when a site fails and when it recovers.

use super::survey::Surveyor;
use crate::cluster::Cluster;
use crate::query::QueryRouter;
use relupd_core::site::PERIOD;
use relupd_core::state::actor::Actor;
use relupd_net::membership::GossipView;
use relupd_sys::clock::wall;
use std::sync::Arc;
use tokio::sync::watch;
use tokio::time::sleep;

/// Records when sites fail and recover, while this node leads. Runs until the member stops.
pub(crate) async fn watch_sites(
    cluster: Cluster,
    hosts: QueryRouter,
    gossip: watch::Receiver<Arc<GossipView>>,
) {
    let mut leadership = cluster.leadership();
    while leadership.wait_for(|leadership| leadership.is_self).await.is_ok() {
        let state = cluster.state();
        record(&cluster, &Surveyor { state: &state, gossip: &gossip, hosts: &hosts }).await;
        sleep(PERIOD).await;
    }
}

async fn record(cluster: &Cluster, surveyor: &Surveyor<'_>) {
    let state = surveyor.state;
    for (app, survey) in surveyor.all_sites().await {
        let Some(command) = survey.decide(state, &state.apps[&app], wall()) else { continue };
        if let Err(error) = cluster.propose(Actor::Reconciler(cluster.me()), command).await {
            tracing::debug!(%app, %error, "cannot record the state of a site");
        }
    }
}
