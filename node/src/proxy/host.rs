//! This host's proxy, as the rest of the daemon sees it. Routes, configuration and counters each have their own lock,
//! so that a change of a route does not wait for certificates to be checked or written.

use super::admission::AdmissionRules;
use super::counters::{Counters, Counts};
use super::enrollment::Enrollment;
use super::files::Files;
use super::forwarding::PeerChecks;
use super::listed::ListedNames;
use super::listening::CurrentWorker;
use super::loader::Loader;
use super::master::Master;
use super::peer_plan::PeerPlan;
use super::process::{self, ChildProxy, ProxyService};
use super::relays::{self, Relays};
use super::removed_peers::RemovedPeers;
use super::routes::Routes;
use super::site::{Site, Sites};
use super::watchdog::Watchdog;
use super::{identity, request_log};
use crate::cluster::{Cluster, SecretKeeper};
use crate::config::Settings;
use crate::sites::meter::SharedMeter;
use relupd_core::failover::Tier;
use relupd_core::ids::{AppName, NodeId};
use relupd_core::replacement::Workload;
use relupd_core::serving::ProxyState;
use relupd_core::slots::Slot;
use relupd_core::state::app::App;
use relupd_core::{Message, message};
use relupd_host::service::logs::requests::RequestLogs;
use relupd_host::service::systemd::SystemBus;
use relupd_net::membership::{Forwarding, ProxyGossip};
use relupd_sys::clock::{Monotonic, monotonic};
use relupd_sys::failure::LogFailure as _;
use relupd_sys::supervisor::Supervisor;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, watch};
use tokio::time::{sleep, timeout};

/// These match relupd-proxy.service.
const UNIT_DIRECTORY: &str = "/var/lib/relupd-proxy";
pub(super) const UNIT_SOCKET: &str = "/run/relupd-proxy/master.sock";
const UNIT_ENABLED: &str = "/etc/systemd/system/multi-user.target.wants/relupd-proxy.service";

const CHECK_INTERVAL: Duration = Duration::from_secs(2);
const NAMES_TIMEOUT: Duration = Duration::from_secs(10);
const WATCHDOG_INTERVAL: Duration = Duration::from_secs(5);

/// A proxy that is running counts as down only if it has not responded for this long.
const SILENCE_LIMIT: Duration = Duration::from_secs(20);

/// Cheap to clone.
#[derive(Clone)]
pub(crate) struct HostProxy {
    service: ProxyService,
    files: Files,
    master: Arc<Master>,
    logs: RequestLogs,
    /// The proxy cannot read this file, which has the key of its CA.
    authority_file: PathBuf,
    /// The certificate and key for peers.
    identity: watch::Sender<Option<String>>,
    /// Of a proxy that the daemon has started.
    pid_file: PathBuf,
    /// Of the apps that have an instance on this host.
    sites: watch::Sender<Sites>,
    /// `None` until the daemon has caught up with the cluster.
    relays: watch::Sender<Option<Relays>>,
    enrollment: Enrollment,
    /// The host's own sites, and those that it relays.
    served: watch::Sender<Sites>,
    /// Those of them that have listed names. `None` until the first configuration.
    listing: watch::Sender<Option<BTreeSet<AppName>>>,
    /// The apps whose listed names are on disk.
    names_written: watch::Sender<BTreeSet<AppName>>,
    /// The one that accepts connections, as of the last check.
    worker: watch::Sender<Option<u32>>,
    routes: Arc<Mutex<Routes>>,
    loader: Arc<Mutex<Loader>>,
    counters: Arc<Mutex<BTreeMap<AppName, Counters>>>,
    status: watch::Sender<ProxyStatus>,
    /// For each app that has a site.
    states: watch::Sender<BTreeMap<AppName, ProxyState>>,
    /// `None` while the proxy serves nothing.
    gossip: watch::Sender<Option<ProxyGossip>>,
}

/// The results of the last attempts, for callers that must not wait for the next.
#[derive(Default)]
struct ProxyStatus {
    route_problem: Option<Message>,
    config_problem: Option<Message>,
    listed_problem: Option<Message>,
    is_listening: bool,
    secure_domains: BTreeSet<String>,
    admission_rules: BTreeMap<AppName, AdmissionRules>,
    /// Those of the current worker.
    checks: PeerChecks,
    old_workers: usize,
}

impl HostProxy {
    /// With `is_unit`, systemd runs the proxy. Otherwise the daemon starts it when an app needs it.
    pub(crate) fn open(settings: &Settings, is_unit: bool) -> Self {
        let mut files = Files {
            directory: settings.state_dir.join("proxy"),
            routes: settings.run_dir.join("proxy.map"),
            log_socket: settings.run_dir.join("log.sock"),
        };
        let mut socket = settings.run_dir.join("proxy.sock");
        let mut log = files.directory.join("haproxy.log").display().to_string();
        if is_unit {
            files.directory = UNIT_DIRECTORY.into();
            // In this directory, the socket gets the proxy's group.
            files.log_socket = files.directory.join("daemon.sock");
            socket = UNIT_SOCKET.into();
            log = "`journalctl -u relupd-proxy`".into();
        }
        let service =
            ProxyService { is_unit, listen: settings.proxy_listen, cluster_address: settings.listen, log };
        let master = Arc::new(Master::new(socket));
        let pid_file = settings.run_dir.join("proxy.pid");
        let child = ChildProxy::new(pid_file.clone());
        let loader = Loader::new(service.clone(), files.clone(), Arc::clone(&master), child);
        let (sites, mut routes) = files.read();
        routes.retain(|app, _| sites.contains_key(app));
        let authority_file = settings.state_dir.join("proxy-authority.json");
        let authority =
            identity::read(&authority_file).ok_or_warn("cannot load the proxy's certificate for failover");
        let identity = authority.flatten().map(|authority| authority.issued);
        Self {
            authority_file,
            identity: watch::Sender::new(identity),
            states: watch::Sender::new(sites.keys().map(|app| (app.clone(), ProxyState::Unknown)).collect()),
            enrollment: Enrollment::new(&files.directory),
            service,
            files,
            master,
            pid_file,
            logs: RequestLogs::new(&settings.state_dir),
            served: watch::Sender::new(sites.clone()),
            sites: watch::Sender::new(sites),
            relays: watch::Sender::new(None),
            listing: watch::Sender::new(None),
            names_written: watch::Sender::default(),
            worker: watch::Sender::new(None),
            gossip: watch::Sender::new(None),
            routes: Arc::new(Mutex::new(Routes::new(routes))),
            loader: Arc::new(Mutex::new(loader)),
            counters: Arc::default(),
            status: watch::Sender::default(),
        }
    }

    /// Starts the loops that keep the proxy up to date and receive its reports. Stopping them leaves the proxy running.
    pub(crate) fn start(
        &self,
        tasks: &Supervisor,
        cluster: &Cluster,
        secrets: &SecretKeeper,
        bus: &SystemBus,
        meter: &SharedMeter,
    ) {
        tasks.spawn_restarting(
            "proxy relays",
            (self.clone(), cluster.clone(), secrets.clone()),
            |(proxy, cluster, secrets)| async move {
                let following = relays::follow(&cluster, &secrets, proxy.serves_https(), &proxy.relays);
                tokio::join!(following, proxy.enrollment.report(&cluster));
            },
        );
        let listed = ListedNames {
            cluster: cluster.clone(),
            secrets: secrets.clone(),
            files: self.files.clone(),
            master: Arc::clone(&self.master),
            serves_https: self.serves_https(),
            written: self.names_written.clone(),
        };
        tasks.spawn_restarting("proxy names", (self.clone(), listed), |(proxy, listed)| async move {
            let report = |problem| proxy.report(|status| status.listed_problem = problem);
            listed.keep(proxy.listing.subscribe(), proxy.worker.subscribe(), report).await;
        });
        let watchdog = Watchdog {
            master: Arc::clone(&self.master),
            service: self.service.clone(),
            bus: bus.clone(),
            pid_file: self.pid_file.clone(),
        };
        tasks.spawn_restarting("proxy watchdog", (self.clone(), watchdog), |(proxy, watchdog)| async move {
            let mut served = proxy.served.subscribe();
            while served.wait_for(|sites| !sites.is_empty()).await.is_ok() {
                let old_workers = watchdog.check().await;
                proxy.status.send_modify(|status| status.old_workers = old_workers);
                sleep(WATCHDOG_INTERVAL).await;
            }
        });
        tasks.spawn_restarting(
            "proxy configuration",
            (self.clone(), cluster.clone()),
            |(proxy, cluster)| async move {
                proxy.reconcile(&cluster).await;
            },
        );
        tasks.spawn_restarting(
            "proxy identity",
            (self.clone(), cluster.clone()),
            |(proxy, cluster)| async move {
                identity::keep(&proxy.authority_file, &cluster, &proxy.identity).await;
            },
        );
        tasks.spawn_restarting(
            "proxy reports",
            (self.clone(), cluster.clone(), meter.clone()),
            |(proxy, cluster, meter)| async move {
                let counter = request_log::RequestCounter::new(cluster.states(), meter);
                request_log::run(&proxy.files.log_socket, proxy.served.subscribe(), &proxy.logs, counter)
                    .await;
            },
        );
    }

    /// Loads changed sites, and repairs what changed without the daemon, such as a proxy that has restarted. All the
    /// changes that arrive during one reload share the next.
    async fn reconcile(&self, cluster: &Cluster) {
        let mut sites = self.sites.subscribe();
        let mut relays = self.relays.subscribe();
        let mut removed = RemovedPeers::default();
        let mut heard_at = monotonic();
        loop {
            self.remove_gone_apps(cluster).await;
            let has_sites = !sites.borrow_and_update().is_empty();
            let is_needed = relays.borrow_and_update().as_ref().is_some_and(|relays| relays.is_needed);
            let is_enrolled = self.enrollment.check(is_needed, self.may_run()).await;
            if has_sites || is_enrolled || (self.service.is_unit && self.may_run()) || self.is_listening() {
                let _reported = self.route(&mut *self.routes.lock().await).await;
                self.configure().await;
                let disconnected = removed.disconnect(&self.master, &cluster.state()).await;
                disconnected.ok_or_debug("cannot close the connections of a removed node");
            } else {
                self.served.send_if_modified(|served| !std::mem::take(served).is_empty());
            }
            self.inspect(&mut heard_at).await;
            tokio::select! {
                _ = sites.changed() => {}
                _ = relays.changed() => {}
                () = sleep(CHECK_INTERVAL) => {}
            }
        }
    }

    /// Whether the proxy's unit is enabled, if it has one.
    fn may_run(&self) -> bool {
        !self.service.is_unit || Path::new(UNIT_ENABLED).is_symlink()
    }

    async fn inspect(&self, heard_at: &mut Monotonic) {
        let apps = Vec::from_iter(self.sites.borrow().keys().cloned());
        let mut states = BTreeMap::new();
        let mut gossip = None;
        if self.served.borrow().is_empty() {
            *heard_at = monotonic();
        } else {
            let config_problem = self.status.borrow().config_problem.clone();
            let peers = Vec::from_iter(self.peer_plan().targets().map(|(node, _)| node));
            let worker = CurrentWorker::inspect(&self.master, &self.service, &peers, config_problem).await;
            if !worker.is_silent {
                *heard_at = monotonic();
            } else if monotonic().since(*heard_at) < SILENCE_LIMIT {
                return;
            }
            states.extend(apps.iter().map(|app| (app.clone(), worker.state_for(app))));
            // An app that runs here reports the proxy's problem as its own.
            let problem = worker.problem().cloned().or_else(|| self.problem()).filter(|_| apps.is_empty());
            self.worker.send_if_modified(|known| std::mem::replace(known, worker.pid) != worker.pid);
            self.status.send_modify(|status| status.checks = worker.checks);
            gossip = Some(self.gossip_with(problem));
        }
        self.states.send_if_modified(|known| std::mem::replace(known, states) != *known);
        self.gossip.send_if_modified(|known| std::mem::replace(known, gossip) != *known);
    }

    fn gossip_with(&self, problem: Option<Message>) -> ProxyGossip {
        let relayed = Vec::from_iter(self.relayed_routes().into_keys());
        let unreachable = relayed.iter().flat_map(|app| self.forwarding(app, None).unreachable).collect();
        let old_workers = self.status.borrow().old_workers;
        ProxyGossip { old_workers, problem: problem.as_ref().map(Message::line), unreachable }
    }

    /// Whether the proxy listens, for each app that is behind it.
    pub(crate) fn states(&self) -> watch::Receiver<BTreeMap<AppName, ProxyState>> {
        self.states.subscribe()
    }

    /// What other nodes should know about the proxy itself.
    pub(crate) fn gossip(&self) -> watch::Receiver<Option<ProxyGossip>> {
        self.gossip.subscribe()
    }

    pub(super) fn forwarding(&self, app: &AppName, forwards_to: Option<Tier>) -> Forwarding {
        let peers = self.relays.borrow().as_ref().and_then(|relays| relays.peers.of_app.get(app).cloned());
        self.status.borrow().checks.forwarding(app, &peers.unwrap_or_default(), forwards_to)
    }

    fn peer_plan(&self) -> PeerPlan {
        self.relays.borrow().as_ref().map(|relays| relays.peers.clone()).unwrap_or_default()
    }

    /// The routes of the apps that have no site of their own on this host.
    fn relayed_routes(&self) -> BTreeMap<AppName, String> {
        let relays = self.relays.borrow();
        let sites = relays.iter().flat_map(|relays| &relays.sites).filter(|(app, _)| !self.has_site(app));
        sites.map(|(app, site)| (app.clone(), site.boot_route.clone())).collect()
    }

    /// Where the app's serving instance on this host listens.
    pub(crate) async fn address_of(&self, app: &AppName) -> Option<SocketAddr> {
        self.routes.lock().await.address(app)
    }

    async fn remove_gone_apps(&self, cluster: &Cluster) {
        let known = cluster.state();
        let is_here =
            |app: &AppName| known.apps.get(app).is_some_and(|app| app.instances.contains_key(&cluster.me()));
        let gone = Vec::from_iter(self.sites.borrow().keys().filter(|app| !is_here(app)).cloned());
        // Only a state that is up to date can show that an app is gone.
        let is_current = !gone.is_empty()
            && timeout(CHECK_INTERVAL, cluster.read_barrier()).await.is_ok_and(|read| read.is_ok())
            && Arc::ptr_eq(&known, &cluster.state())
            && known.present(cluster.me()).is_ok();
        if is_current {
            for app in &gone {
                let _reported = self.remove(app, false).await;
            }
        }
    }

    /// Returns once every worker follows the route. A change to a known site is loaded afterwards.
    pub(super) async fn set(&self, app: &AppName, mut site: Site, route: String) -> Result<(), Message> {
        // The proxy would forward to itself without end.
        site.proxy
            .services
            .retain(|_, service| self.service.listen.is_none_or(|own| own.port() != service.port()));

        let mut routes = self.routes.lock().await;
        routes.set(app, Some(route));
        let routed = if routes.is_applied() { Ok(()) } else { self.route(&mut routes).await };
        drop(routes);

        let is_new = !self.sites.borrow().contains_key(app);
        self.sites.send_if_modified(|sites| sites.insert(app.clone(), site).as_ref() != sites.get(app));
        // A route has no effect until the configuration has its app.
        if is_new {
            self.states.send_modify(|states| drop(states.insert(app.clone(), ProxyState::Unknown)));
            self.configure().await;
        }
        routed
    }

    /// With `frees_ports`, returns once the proxy has released its ports, if this was its last app. Otherwise it keeps
    /// serving the apps of other hosts.
    pub(super) async fn remove(&self, app: &AppName, frees_ports: bool) -> Result<(), Message> {
        let mut routes = self.routes.lock().await;
        let had_site = self.sites.send_if_modified(|sites| sites.remove(app).is_some());
        if !had_site && !routes.has(app) {
            return Ok(());
        }
        routes.set(app, None);
        let routed = self.route(&mut routes).await;
        drop(routes);

        let _unused = self.files.write_page(app, None).await;
        if frees_ports {
            // A configuration that is being written would create the file again.
            let _loader = self.loader.lock().await;
            if self.sites.borrow().is_empty() {
                self.enrollment.end().await;
            }
        }
        self.configure().await;
        routed
    }

    pub(super) async fn set_page(&self, app: &AppName, page: Option<Vec<u8>>) -> Result<(), Message> {
        self.files.write_page(app, page).await
    }

    /// Why the proxy does not serve its apps as it should.
    pub(crate) fn problem(&self) -> Option<Message> {
        let status = self.status.borrow();
        [&status.route_problem, &status.config_problem, &status.listed_problem]
            .into_iter()
            .flatten()
            .next()
            .cloned()
    }

    /// Why the proxy does not serve this app as it should.
    pub(super) fn problem_of(&self, app: &AppName) -> Option<Message> {
        let down = self.states.borrow().get(app).and_then(ProxyState::problem);
        down.or_else(|| self.problem())
    }

    /// `proxy.listen` has no port for HTTPS.
    pub(super) const fn serves_https(&self) -> bool {
        self.service.listen.is_none()
    }

    pub(crate) fn has_site(&self, app: &AppName) -> bool {
        self.sites.borrow().contains_key(app)
    }

    /// Whether the proxy has its ports, which it takes only for its first app.
    pub(crate) fn is_listening(&self) -> bool {
        self.status.borrow().is_listening
    }

    /// Like [`Self::is_listening`], but waits for a configuration that is being loaded.
    pub(crate) async fn has_taken_ports(&self) -> bool {
        self.is_listening() || self.loader.lock().await.is_listening()
    }

    /// Checks that an app could move behind the proxy on this host.
    pub(crate) async fn check_available(&self) -> Result<(), Message> {
        process::installed()?;
        self.service.binding()?;
        match self.master.processes().await? {
            None if self.service.is_unit => Err(self.service.not_running()),
            _ => Ok(()),
        }
    }

    /// Checks that the proxy listens, and serves these domains over HTTPS. With `proxy.listen`, that is another program's job.
    pub(crate) fn check_certificates(&self, domains: &[String]) -> Result<(), Message> {
        if domains.is_empty() && !self.is_listening() {
            return Err(self.problem().unwrap_or_else(|| self.service.not_running()));
        }
        let is_served = |domain: &String| {
            let status = self.status.borrow();
            status.route_problem.is_none() && status.secure_domains.contains(domain)
        };
        match domains.iter().find(|domain| self.serves_https() && !is_served(domain)) {
            None => Ok(()),
            Some(domain) => Err(self.problem().unwrap_or_else(|| {
                message!("the proxy has not loaded the certificate of {domain:?}"; hint: "see `relupctl status`")
            })),
        }
    }

    /// Checks that the proxy admits only the visitors that the app allows now. It admits none to an app that it does not serve.
    pub(crate) fn check_access(&self, app: &App, node: NodeId) -> Result<(), Message> {
        let loaded = self.status.borrow().admission_rules.get(app.name()).cloned();
        let is_served = loaded.is_some() || self.has_site(app.name());
        if !is_served || loaded == AdmissionRules::wanted(app, node) {
            return Ok(());
        }
        Err(self.problem_of(app.name()).unwrap_or_else(|| message!("its proxy has not loaded the change")))
    }

    pub(super) async fn open_requests(&self, app: &AppName, slot: Slot) -> Result<u64, Message> {
        let mut counters = self.counters.lock().await;
        let counters = counters.entry(app.clone()).or_default();
        counters.update(&self.master, app).await?;
        Ok(counters.open_requests(app, slot))
    }

    /// The counts of slots a and b. They never fall while the daemon runs, but need not start at zero. `None` if the
    /// app is not behind the proxy, or the proxy does not respond.
    pub(crate) async fn counts(&self, app: &AppName) -> Option<[Counts; 2]> {
        self.sites.borrow().get(app)?;
        let mut counters = self.counters.lock().await;
        let counters = counters.entry(app.clone()).or_default();
        counters.update(&self.master, app).await.ok_or_debug("cannot read the proxy's counters")?;
        counters.has_workers().then(|| Slot::BOTH.map(|slot| counters.totals(app, slot)))
    }

    /// What the app's instances on this host have been sent. `None` as for [`Self::counts`].
    pub(crate) async fn workload(&self, app: &AppName) -> Option<Workload> {
        self.counts(app).await?;
        Some(self.counters.lock().await.get(app)?.workload(app))
    }

    async fn route(&self, routes: &mut Routes) -> Result<(), Message> {
        let routed = routes.apply(self.relayed_routes(), &self.files, &self.master).await;
        self.report(|status| status.route_problem = routed.clone().err());
        routed
    }

    async fn configure(&self) {
        if self.relays.subscribe().wait_for(Option::is_some).await.is_err() {
            return;
        }
        let mut loader = self.loader.lock().await;
        let own = self.sites.borrow().clone();
        let Relays { mut sites, mut peers, is_allowed, .. } =
            self.relays.borrow().clone().unwrap_or_default();
        let is_enrolled = self.enrollment.check(!own.is_empty(), self.may_run()).await;
        if own.is_empty() && !(is_enrolled && is_allowed) {
            sites.clear();
        }
        sites.extend(own);
        self.served.send_if_modified(|served| std::mem::replace(served, sites.clone()) != sites);
        self.write_names(&sites).await;
        let identity = self.identity.borrow().clone();
        if identity.is_none() {
            peers = PeerPlan::default();
        }
        let configured = loader.configure(&sites, peers, identity.unwrap_or_default()).await;
        self.report(|status| {
            status.config_problem = configured.err();
            status.is_listening = loader.is_listening();
            status.secure_domains = loader.secure_domains();
            status.admission_rules = loader.admission_rules();
        });
    }

    /// Waits until the listed names are on disk. A worker that started without them would send their requests to the app
    /// without `domains`. If they cannot be written, the loop that writes them reports why.
    async fn write_names(&self, sites: &Sites) {
        let listing = sites.iter().filter(|(_, site)| site.has_listed_names);
        let apps = BTreeSet::from_iter(listing.map(|(app, _)| app.clone()));
        self.listing.send_if_modified(|known| known.replace(apps.clone()) != *known);
        let mut written = self.names_written.subscribe();
        let _reported = timeout(NAMES_TIMEOUT, written.wait_for(|written| apps.is_subset(written))).await;
    }

    fn report(&self, update: impl FnOnce(&mut ProxyStatus)) {
        let before = self.problem();
        self.status.send_modify(update);
        match self.problem() {
            same if same == before => {}
            Some(problem) => tracing::warn!(error = problem.line(), "the proxy is not up to date; retrying"),
            None => tracing::info!("the proxy is up to date"),
        }
    }
}
