//! Keeps what the proxy knows about the rest of the cluster up to date: every app's site, and its peers.

use super::peer_plan::PeerPlan;
use super::routes::relay_entry;
use super::site::{Site, Sites};
use super::site_builder::{SiteBuilder, without_secrets};
use crate::cluster::{Cluster, SecretKeeper};
use relupd_core::ids::{AppName, NodeId};
use relupd_core::state::ClusterState;
use relupd_core::state::app::App;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

/// How long a starting daemon waits for the cluster's current state. Without a quorum, it goes by its own log.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);

/// A rollout changes the state far more often than this.
const PAUSE: Duration = Duration::from_millis(100);

/// Certificates also expire while the state stays the same.
const INTERVAL: Duration = Duration::from_secs(10);

#[derive(Clone, Default, PartialEq, Eq)]
pub(super) struct Relays {
    /// The site of each app, for as long as the app has none of its own on this host. Its boot route is its only route.
    pub(super) sites: Sites,
    pub(super) peers: PeerPlan,
    /// Whether the cluster lets this host serve them. Otherwise the proxy only keeps their names from its own apps.
    pub(super) is_allowed: bool,
    /// An app selects this host, but stays with its data on another, so its visitors may come here.
    pub(super) is_needed: bool,
}

/// Runs until the member stops. `relays` stays `None` until the daemon has caught up, so that the proxy keeps its
/// configuration meanwhile.
pub(super) async fn follow(
    cluster: &Cluster,
    secrets: &SecretKeeper,
    serves_https: bool,
    relays: &watch::Sender<Option<Relays>>,
) {
    cluster.has_quorum(CATCH_UP_TIMEOUT).await;
    let mut states = cluster.states();
    let mut builders = RelayBuilders { secrets, serves_https, of_app: BTreeMap::new() };
    loop {
        let state = states.borrow_and_update().clone();
        let next = builders.build(&state, cluster.me());
        drop(state);
        relays.send_if_modified(|known| {
            // A node that was removed from the cluster keeps serving what it has.
            let Some(next) = next.or_else(|| known.is_none().then(Relays::default)) else { return false };
            known.replace(next) != *known
        });
        sleep(PAUSE).await;
        if let Ok(Err(_)) = timeout(INTERVAL, states.changed()).await {
            return;
        }
    }
}

struct RelayBuilders<'s> {
    secrets: &'s SecretKeeper,
    serves_https: bool,
    of_app: BTreeMap<AppName, SiteBuilder>,
}

impl RelayBuilders<'_> {
    /// `None` if this node is not a member.
    fn build(&mut self, state: &ClusterState, me: NodeId) -> Option<Relays> {
        let own = state.present(me).ok()?;
        let peers = PeerPlan::of(state, me);
        self.of_app.retain(|app, _| own.runs_proxy && state.apps.contains_key(app));
        let mut sites = Sites::new();
        for (name, app) in &state.apps {
            let Some(proxy) = app.proxy().cloned() else { continue };
            let forwards = own.runs_proxy && peers.of_app.contains_key(name);
            let is_maintenance = app.maintenance.is_some();
            let is_ready = !own.stops_apps() && (app.running || is_maintenance);
            let route = relay_entry(forwards, is_maintenance, is_ready);
            let site = if own.runs_proxy {
                let new = || SiteBuilder::new(self.secrets.clone(), self.serves_https);
                self.of_app.entry(name.clone()).or_insert_with(new).build(app, proxy, route)
            } else {
                without_secrets(app, proxy, route)
            };
            sites.insert(name.clone(), Site { is_relayed: true, ..site });
        }
        let stays_away = |app: &App| own.carries(&app.spec.placement) && !app.instances.contains_key(&me);
        let is_needed =
            state.apps.values().any(|app| app.proxy().is_some() && app.removal.is_none() && stays_away(app));
        Some(Relays { sites, peers, is_allowed: own.runs_proxy, is_needed })
    }
}
