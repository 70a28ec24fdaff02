//! Asks apps for the names that they list at `proxy.domains_from`, and records what has changed.

use crate::cluster::Cluster;
use crate::https::listed::changes::command;
use crate::query::{AppQuery, QueryRouter};
use futures::future::join_all;
use relupd_core::ids::AppName;
use relupd_core::state::actor::Actor;
use relupd_core::state::app::App;
use relupd_core::state::app::listed::DomainChange;
use relupd_core::{Message, listed, message};
use relupd_net::membership::GossipView;
use relupd_proto::peer::v1::Nothing;
use relupd_sys::clock::wall;
use relupd_sys::failure::LogFailure as _;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

const INTERVAL: Duration = Duration::from_secs(30);

/// How long a poll waits for the first health check of an instance, as after a change of the spec.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(10);

/// How many instances are asked, one after the other, before a poll has failed.
const ATTEMPTS: usize = 2;

#[derive(Clone)]
pub(crate) struct ListPoller {
    pub(crate) cluster: Cluster,
    pub(crate) hosts: QueryRouter,
    pub(crate) gossip: watch::Receiver<Arc<GossipView>>,
}

/// Whether the app has a list to poll. Without the key, the names that it still has are absent.
pub(crate) fn has_list(app: &App) -> bool {
    let has_key = app.proxy().is_some_and(|proxy| proxy.domains_from.is_some());
    let has_remains =
        !app.listed.names.is_empty() || app.listed.refused.count > 0 || app.listed.failure.is_some();
    app.current.is_some() && app.removal.is_none() && (has_key || has_remains)
}

fn awaits_health(app: &App) -> bool {
    let health = Vec::from_iter(app.instances.values().map(|instance| instance.healthy));
    app.running && !health.contains(&Some(true)) && health.contains(&None)
}

impl ListPoller {
    /// Polls every list while this node leads. Runs until the member stops.
    pub(crate) async fn run(self) {
        let mut states = self.cluster.states();
        let mut leadership = self.cluster.leadership();
        while states.wait_for(|state| state.apps.values().any(has_list)).await.is_ok()
            && leadership.wait_for(|leadership| leadership.is_self).await.is_ok()
        {
            let apps = Vec::from_iter(
                self.cluster.state().apps.values().filter(|app| has_list(app)).map(App::name).cloned(),
            );
            for polled in join_all(apps.iter().map(|app| self.poll(app))).await {
                polled.ok_or_debug("cannot record an app's list of domains");
            }
            sleep(INTERVAL).await;
        }
    }

    /// Fails only if it could not record the result, which may be that the app has failed.
    pub(crate) async fn poll(&self, name: &AppName) -> Result<(), Message> {
        let mut states = self.cluster.states();
        let is_known = states.wait_for(|state| !state.apps.get(name).is_some_and(awaits_health));
        let _asked_anyway = timeout(HEALTH_TIMEOUT, is_known).await.is_ok();
        let Some(app) = self.cluster.state().apps.get(name).cloned() else { return Ok(()) };
        let reply = self.ask(&app).await;
        let state = self.cluster.state();
        let Some(app) = state.apps.get(name) else { return Ok(()) };
        let change = match reply {
            Ok(entries) => {
                let listing = listed::listing(&state, app, &entries);
                listed::is_news(&state, app, &listing, wall()).then_some(DomainChange::Listed(listing))
            }
            Err(error) => {
                let reason = error.line();
                let is_known = app.listed.failure.as_ref().is_some_and(|failure| failure.reason == reason);
                (!is_known).then_some(DomainChange::ListFailed { reason })
            }
        };
        let Some(change) = change else { return Ok(()) };
        let proposed =
            self.cluster.propose(Actor::Reconciler(self.cluster.me()), command(name, change)).await;
        proposed.map_err(|error| Message::of(&error))?.map(drop).map_err(|rejection| Message::of(&rejection))
    }

    /// A release on trial is asked last, because it may be the faulty one.
    async fn ask(&self, app: &App) -> Result<Vec<String>, Message> {
        if app.proxy().is_none_or(|proxy| proxy.domains_from.is_none()) {
            return Ok(Vec::new());
        }
        let mut healthy = Vec::from_iter(app.instances.iter().filter(|(node, instance)| {
            instance.healthy == Some(true) && self.gossip.borrow().is_alive(**node)
        }));
        healthy.sort_by_key(|(_, instance)| instance.may_be_on_trial());
        let mut failure = message!("it has no healthy instance");
        for (&node, _) in healthy.into_iter().take(ATTEMPTS) {
            match self.hosts.ask(node, app.name(), AppQuery::ListedDomains(Nothing {})).await {
                Ok(answer) => return Ok(answer.listed_domains),
                Err(error) => failure = Message::of(&error),
            }
        }
        Err(failure)
    }
}
