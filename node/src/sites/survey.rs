//! Asks the hosts of an app what they have counted.

use crate::query::{AT_ONCE, AppQuery, QueryError, QueryRouter};
use futures::future::join_all;
use futures::{StreamExt as _, stream};
use relupd_core::chain;
use relupd_core::ids::{AppName, NodeId};
use relupd_core::site::SiteSurvey;
use relupd_core::state::ClusterState;
use relupd_core::state::app::App;
use relupd_net::membership::GossipView;
use relupd_proto::peer::v1::{AppAnswer, Nothing};
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::timeout;

/// Hosts respond from memory, so this only ends the wait for one whose loss gossip has not noticed yet.
const TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) struct Surveyor<'s> {
    pub(crate) state: &'s ClusterState,
    pub(crate) gossip: &'s GossipView,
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
            } else if self.gossip.is_alive(node) {
                survey.is_incomplete = true;
            }
        }
        survey
    }

    /// Includes the hosts whose instance is down or drained, because their proxies still get requests.
    pub(crate) async fn ask_all(
        &self,
        app: &App,
        query: &AppQuery,
    ) -> Vec<(NodeId, Result<AppAnswer, String>)> {
        let mut queries = Vec::new();
        for &node in app.instances.keys().filter(|node| self.state.present(**node).is_ok()) {
            queries.push(async move { (node, self.ask(node, app.name(), query.clone()).await) });
        }
        stream::iter(queries).buffered(AT_ONCE).collect().await
    }

    async fn ask(&self, node: NodeId, app: &AppName, query: AppQuery) -> Result<AppAnswer, String> {
        if !self.gossip.is_alive(node) {
            return Err("the node is unreachable".to_owned());
        }
        ask_promptly(self.hosts, node, app, query).await
    }
}

pub(crate) async fn ask_promptly(
    hosts: &QueryRouter,
    node: NodeId,
    app: &AppName,
    query: AppQuery,
) -> Result<AppAnswer, String> {
    match timeout(TIMEOUT, hosts.ask(node, app, query)).await {
        Ok(answer) => answer.map_err(|error| chain(&error)),
        Err(_) => Err(format!("the node did not respond within {TIMEOUT:?}")),
    }
}

pub(crate) fn decoded<T: DeserializeOwned>(answer: &AppAnswer) -> Result<T, String> {
    serde_json::from_slice(&answer.data).map_err(|_| QueryError::Unreadable.to_string())
}
