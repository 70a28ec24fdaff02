//! Asks the hosts of an app what they have counted.

use crate::query::{AT_ONCE, AppQuery, QueryError, QueryRouter};
use futures::future::join_all;
use futures::{StreamExt as _, stream};
use relupd_core::chain;
use relupd_core::failover::site_hosts;
use relupd_core::ids::{AppName, NodeId};
use relupd_core::site::SiteSurvey;
use relupd_core::state::ClusterState;
use relupd_core::state::app::App;
use relupd_net::membership::GossipView;
use relupd_proto::peer::v1::{AppAnswer, Nothing};
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::timeout;

/// Hosts respond from memory, so this only ends the wait for one that gossip still considers alive.
const TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) struct Surveyor<'s> {
    pub(crate) state: &'s ClusterState,
    pub(crate) gossip: &'s watch::Receiver<Arc<GossipView>>,
    pub(crate) hosts: &'s QueryRouter,
}

impl Surveyor<'_> {
    pub(crate) async fn all_sites(&self) -> BTreeMap<AppName, SiteSurvey> {
        let surveys = join_all(self.state.apps.values().map(|app| self.site(app))).await;
        self.state.apps.keys().cloned().zip(surveys).collect()
    }

    async fn site(&self, app: &App) -> SiteSurvey {
        let mut survey = SiteSurvey::default();
        for (node, answer) in self.ask_all(app, &AppQuery::RecentResponses(Nothing {})).await {
            if let Ok(recent) = answer.and_then(|answer| decoded(&answer)) {
                survey.hosts.insert(node, recent);
            } else if self.gossip.borrow().is_alive(node) {
                survey.is_incomplete = true;
            }
        }
        survey
    }

    /// Asks every host whose proxy gets the app's requests, also if its instance is down or drained, or it has none.
    pub(crate) async fn ask_all(
        &self,
        app: &App,
        query: &AppQuery,
    ) -> Vec<(NodeId, Result<AppAnswer, String>)> {
        let mut queries = Vec::new();
        for node in site_hosts(self.state, app).map(|node| node.id) {
            queries.push(async move { (node, self.ask(node, app.name(), query.clone()).await) });
        }
        stream::iter(queries).buffered(AT_ONCE).collect().await
    }

    pub(crate) async fn ask(
        &self,
        node: NodeId,
        app: &AppName,
        query: AppQuery,
    ) -> Result<AppAnswer, String> {
        let answer = while_alive(self.gossip.clone(), node, self.hosts.ask(node, app, query)).await?;
        answer.map_err(|error| chain(&error))
    }
}

/// Stops waiting as soon as gossip loses the node, so that `status` can report that without delay.
async fn while_alive<T>(
    mut gossip: watch::Receiver<Arc<GossipView>>,
    node: NodeId,
    answer: impl Future<Output = T>,
) -> Result<T, String> {
    tokio::select! {
        biased;
        _ = gossip.wait_for(|view| !view.is_alive(node)) => Err("the node is unreachable".to_owned()),
        answer = timeout(TIMEOUT, answer) => {
            answer.map_err(|_| format!("the node did not respond within {TIMEOUT:?}"))
        }
    }
}

pub(crate) fn decoded<T: DeserializeOwned>(answer: &AppAnswer) -> Result<T, String> {
    serde_json::from_slice(&answer.data).map_err(|_| QueryError::Unreadable.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use relupd_core::samples::{admission, node};
    use relupd_net::membership::{GossipPeer, NodeFacts, PeerLiveness};
    use relupd_sys::clock::monotonic;
    use std::future::{pending, ready};

    fn view(liveness: PeerLiveness) -> Arc<GossipView> {
        let peer = GossipPeer { address: admission(1).address, liveness, facts: NodeFacts::default() };
        Arc::new(GossipView { members: [(node(1), peer)].into() })
    }

    #[tokio::test]
    async fn the_wait_for_a_host_ends_when_gossip_loses_it() {
        let (views, gossip) = watch::channel(view(PeerLiveness::Alive));
        assert_eq!(while_alive(gossip.clone(), node(1), ready(7)).await, Ok(7));

        let dies = async {
            views.send_replace(view(PeerLiveness::Dead { since: monotonic() }));
            pending::<()>().await;
        };
        assert_eq!(while_alive(gossip, node(1), dies).await, Err("the node is unreachable".to_owned()));
    }
}
