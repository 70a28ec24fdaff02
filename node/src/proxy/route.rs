//! Gathers the facts about one app, has its route decided, and passes that to the host's proxy.

use super::host::HostProxy;
use super::routes::{end_of_lease, route_entry};
use super::site_builder::SiteBuilder;
use crate::cluster::{Cluster, SecretKeeper, node_variables};
use crate::config::Settings;
use crate::health::RunningHealth;
use async_trait::async_trait;
use relupd_core::Message;
use relupd_core::driver::{DriverError, Liveness};
use relupd_core::failover::{self, Failover};
use relupd_core::health::Health;
use relupd_core::ids::{AppName, SettingsId};
use relupd_core::route::{Action, Facts, Instances, Route, Router, admits_unhealthy, hold_limit};
use relupd_core::slots::Slot;
use relupd_core::spec::Proxy;
use relupd_core::spec::{AppSpec, Listening, resolve};
use relupd_core::state::ClusterState;
use relupd_core::state::app::App;
use relupd_core::state::node::NodeRecord;
use relupd_host::traffic::AppProxy;
use relupd_net::membership::GossipView;
use relupd_sys::clock::{monotonic, wall};
use relupd_sys::durable::{self, blocking, if_found};
use relupd_sys::failure::LogFailure as _;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, fs};
use tokio::net::TcpStream;
use tokio::sync::{Mutex, watch};
use tokio::time::timeout;

/// The time limit for connecting to an instance. The app is on this host, and a change of its route waits for this.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(100);

pub(crate) struct AppRoute {
    pub(super) app: AppName,
    pub(super) cluster: Cluster,
    pub(super) proxy: HostProxy,
    pub(super) health: Arc<RunningHealth>,
    settings: Arc<Settings>,
    gossip: watch::Receiver<Arc<GossipView>>,
    /// In the run directory, so that it survives the daemon but not a reboot.
    record: PathBuf,
    router: Mutex<Router>,
    builder: Mutex<SiteBuilder>,
}

impl AppRoute {
    pub(crate) fn open(
        app: AppName,
        settings: Arc<Settings>,
        cluster: Cluster,
        proxy: HostProxy,
        health: Arc<RunningHealth>,
        secrets: SecretKeeper,
        gossip: watch::Receiver<Arc<GossipView>>,
    ) -> Self {
        let record = settings.run_dir.join(app.as_str()).join("admitted");
        let what = format!("cannot read {}; deciding the app's route anew", record.display());
        let stored = if_found(fs::read(&record)).ok_or_warn(&what).flatten();
        let router = stored.and_then(|text| serde_json::from_slice(&text).ok_or_warn(&what));
        let router = Mutex::new(router.unwrap_or_default());
        let builder = Mutex::new(SiteBuilder::new(secrets, proxy.serves_https()));
        Self { app, cluster, proxy, health, settings, gossip, record, router, builder }
    }

    /// Why the site accepts no password, although it has one.
    pub(super) async fn password_problem(&self) -> Option<Message> {
        self.builder.lock().await.password_problem()
    }

    /// Whether an unhealthy instance is waiting to be admitted. One that does not listen is worse than the 503 page.
    async fn has_last_resort(&self, instances: &Instances, health: &Health, listening: &Listening) -> bool {
        let router = self.router.lock().await.clone();
        let is_unhealthy = health.boot_nonce.is_some() && health.flag() == Some(false);
        if router.may_be_serving(instances) || !(is_unhealthy || router.has_rejected(instances)) {
            return false;
        }
        let connecting = TcpStream::connect(listening.of_slot(instances.serving));
        matches!(timeout(CONNECT_TIMEOUT, connecting).await, Ok(Ok(_)))
    }

    /// The app's spec and ports with these settings, if they put it behind the proxy.
    fn proxied(
        &self,
        state: &ClusterState,
        app: &App,
        settings: SettingsId,
    ) -> Result<Option<(AppSpec, Listening)>, Message> {
        let spec = app.spec_with(settings);
        if !spec.is_behind_proxy() {
            return Ok(None);
        }
        let node = node_variables(&self.settings, state, self.cluster.me());
        let resolved = self.settings.complete(&spec).and_then(|spec| resolve(&spec, &node));
        let listening = resolved.map_err(|error| Message::of(&error))?.network.listening;
        Ok(listening.map(|listening| (spec, listening)))
    }

    async fn decide(&self, facts: &Facts<'_>) -> Route {
        let mut router = self.router.lock().await;
        let stored = |router: &Router| serde_json::to_vec(router).expect("it contains only strings");
        let (before, route) = (stored(&router), router.route(facts));
        let (after, record) = (stored(&router), self.record.clone());
        // Without the record, the next daemon only holds requests until it has checked the app's health.
        if after != before
            && let Err(error) = blocking(move || durable::replace(&record, &after, 0o600)).await
        {
            tracing::warn!(app = %self.app, %error, "cannot record which instance gets requests");
        }
        route
    }

    async fn update(&self, instances: &Instances) -> Result<Option<Route>, Message> {
        let (state, me) = (self.cluster.state(), self.cluster.me());
        let (Some(app), Some((settings, health))) = (state.apps.get(&self.app), self.health.now()) else {
            return Ok(None);
        };
        // A node that was removed from the cluster keeps serving, so its site stays as it is.
        if state.present(me).is_err() {
            return Ok(None);
        }
        let proxied = self.proxied(&state, app, settings)?;
        let proxied = if instances.is_direct { None } else { proxied };
        // Until a new daemon has observed the VM, its settings are only a guess.
        if proxied.is_none() && !instances.is_direct && self.router.lock().await.may_be_serving(instances) {
            return Ok(None);
        }
        // An app takes no port and no domain before its first start on this host.
        let is_up = instances.vms.iter().any(|vm| matches!(vm, Liveness::Up { .. }));
        let instance = app.instances.get(&me).filter(|instance| is_up || instance.settled.is_some());
        let Some(((spec, listening), instance)) = proxied.zip(instance) else {
            // An app that stays on this host without the proxy may serve its ports itself.
            let frees_ports = !app.ends_on(me) && instance.is_some_and(|instance| instance.settled.is_some());
            return self.proxy.remove(&self.app, frees_ports).await.map(|()| None);
        };
        let is_in_service = !app.ends_on(me) && !state.present(me).is_ok_and(NodeRecord::stops_apps);
        let (should_run, limit) = (app.running && is_in_service, hold_limit(&spec));
        let has_healthy_peer = !self.gossip.borrow().healthy_peers(&self.app, me).is_empty();
        let admits_unhealthy = admits_unhealthy(app, me, has_healthy_peer)
            && self.has_last_resort(instances, &health, &listening).await;
        let facts = Facts {
            instances,
            health: &health,
            listening: &listening,
            should_run,
            admits_unhealthy,
            limit,
            now: monotonic(),
        };
        let mut route = self.decide(&facts).await;
        // After a reboot the permanent revision starts in slot a, with or without the daemon.
        let permanent = instance.settled.as_ref().map_or(settings, |revision| revision.settings);
        let boots = self.proxied(&state, app, permanent)?.map_or(listening, |(_, listening)| listening);
        let action = if should_run { Action::Forward } else { Action::Refuse };
        let failover = if should_run { Failover::HEALTHY } else { Failover::ABSENT };
        let mut after_boot =
            Route { action, slot: Slot::A, address: boots.of_slot(Slot::A), is_ready: should_run, failover };
        let (is_maintenance, has_failover) = (app.maintenance.is_some(), app.has_failover());
        let is_offered =
            !is_maintenance && app.running && (has_failover || failover::is_forwarded(&state, app));
        // A host that the app leaves keeps serving its visitors, like any host without it.
        let forwards = is_offered && (has_failover || app.ends_on(me));
        for Failover { offers, forwards_to } in [&mut route.failover, &mut after_boot.failover] {
            offers.take_if(|_| !is_offered);
            forwards_to.take_if(|_| !forwards);
        }
        let lease = end_of_lease(wall().as_second().unsigned_abs(), instances.is_loading);
        // A load balancer must pass the maintenance page on, also while the app is stopped.
        let entry = |route: Route| {
            let is_ready = if is_maintenance { is_in_service } else { route.is_ready };
            route_entry(&Route { is_ready, ..route }, is_maintenance, lease)
        };
        let policy = Proxy { failover: has_failover, ..*spec.proxy.unwrap_or_default() };
        let site = self.builder.lock().await.build(app, policy, entry(after_boot));
        self.proxy.set(&self.app, site, entry(route)).await.map(|()| Some(route))
    }
}

#[async_trait]
impl AppProxy for AppRoute {
    async fn route(&self, instances: &Instances) -> Result<Option<Route>, DriverError> {
        self.update(instances).await.map_err(|reason| DriverError::Failed { what: "route requests", reason })
    }

    fn is_leaving_peers(&self) -> bool {
        let state = self.cluster.state();
        let me = self.cluster.me();
        state.apps.get(&self.app).is_some_and(|app| {
            failover::is_forwarded(&state, app)
                && (app.ends_on(me) || state.present(me).is_ok_and(NodeRecord::stops_apps))
        })
    }

    fn hold_drain(&self) -> Duration {
        self.cluster.state().apps.get(&self.app).map(|app| app.spec.upgrade.hold_drain()).unwrap_or_default()
    }

    fn serving_drain(&self) -> Duration {
        let state = self.cluster.state();
        // A peer takes the requests that would be held.
        let has_peer = |app: &&App| {
            app.has_failover() && !self.gossip.borrow().healthy_peers(&self.app, self.cluster.me()).is_empty()
        };
        state
            .apps
            .get(&self.app)
            .filter(|app| !has_peer(app))
            .map(|app| app.spec.upgrade.serving_drain())
            .unwrap_or_default()
    }

    async fn open_requests(&self, slot: Slot) -> Result<u64, DriverError> {
        let counted = self.proxy.open_requests(&self.app, slot).await;
        counted.map_err(|reason| DriverError::Failed { what: "count open requests", reason })
    }
}

impl fmt::Debug for AppRoute {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("AppRoute").field(&self.app).finish()
    }
}
