//! Brings the host's HAProxy in line with the routes and domains of its apps.

use super::certificates::Certificates;
use super::config::{Binding, Config, REMOVED, backends, render};
use super::files::Files;
use super::master::{Backend, Master, Processes};
use super::process::{self, ChildProxy};
use super::site::Site;
use crate::cluster::Cluster;
use crate::config::Settings;
use relupd_core::ids::AppName;
use relupd_core::slots::Slot;
use relupd_core::{Message, message};
use relupd_sys::clock::{Monotonic, monotonic};
use relupd_sys::fail_point;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, watch};
use tokio::time::sleep;

/// These match relupd-proxy.service.
const UNIT_DIRECTORY: &str = "/var/lib/relupd-proxy";
const UNIT_SOCKET: &str = "/run/relupd-proxy/master.sock";
const UNIT_ENABLED: &str = "/etc/systemd/system/multi-user.target.wants/relupd-proxy.service";

const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// A failed reload briefly pauses the proxy's listeners, so it is not repeated at every check.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// How long a proxy that the daemon has started may take to open its socket.
const START_POLLS: u32 = 40;
const START_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The responses that an app has sent through the proxy. The proxy's own pages do not count.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Counts {
    pub(crate) responses: u64,
    /// The responses with a status from 500, which include the requests that a crashed app did not answer.
    pub(crate) errors: u64,
}

/// This host's proxy. Cheap to clone.
#[derive(Clone)]
pub(crate) struct HostProxy {
    files: Files,
    master: Arc<Master>,
    listen: Option<SocketAddr>,
    is_unit: bool,
    state: Arc<Mutex<State>>,
    problem: watch::Sender<Option<Message>>,
}

struct State {
    sites: BTreeMap<AppName, Site>,
    routes: BTreeMap<AppName, String>,
    /// The routes that each worker is known to have.
    workers: BTreeMap<u32, BTreeMap<AppName, String>>,
    /// Whether the last attempt to apply the routes succeeded.
    is_routed: bool,
    /// The sites that are on disk.
    written: Option<BTreeMap<AppName, Site>>,
    /// The current worker and its configuration.
    loaded: Option<(u32, String)>,
    /// The configuration that failed last, when it did, and why.
    failed: Option<(String, Monotonic, Message)>,
    certificates: Certificates,
    /// The domains for which the current worker has a valid certificate.
    https_domains: BTreeSet<String>,
    child: ChildProxy,
    /// The last statistics of each worker. A new worker counts from zero.
    statistics: BTreeMap<u32, BTreeMap<String, Backend>>,
    totals: BTreeMap<String, Counts>,
}

impl HostProxy {
    /// With `is_unit`, systemd runs the proxy. Otherwise the daemon starts it when an app needs it.
    pub(crate) fn open(settings: &Settings, is_unit: bool) -> Self {
        let (directory, socket) = match is_unit {
            true => (UNIT_DIRECTORY.into(), UNIT_SOCKET.into()),
            false => (settings.state_dir.join("proxy"), settings.run_dir.join("proxy.sock")),
        };
        let files = Files { directory, routes: settings.run_dir.join("proxy.map") };
        let (sites, routes) = files.read();
        let state = State {
            sites,
            routes,
            workers: BTreeMap::new(),
            is_routed: false,
            written: None,
            loaded: None,
            failed: None,
            certificates: Certificates::default(),
            https_domains: BTreeSet::new(),
            child: ChildProxy::new(settings.run_dir.join("proxy.pid")),
            statistics: BTreeMap::new(),
            totals: BTreeMap::new(),
        };
        let (master, state) = (Arc::new(Master::new(socket)), Arc::new(Mutex::new(state)));
        Self {
            files,
            master,
            listen: settings.proxy_listen,
            is_unit,
            state,
            problem: watch::Sender::new(None),
        }
    }

    /// Repairs what changed without the daemon: a proxy that has restarted, or an app that was removed meanwhile.
    pub(crate) async fn run(self, cluster: Cluster) {
        loop {
            let known = cluster.state();
            let is_here = |app: &AppName| {
                known.apps.get(app).is_some_and(|app| app.instances.contains_key(&cluster.me()))
            };
            // Only a state that is up to date can show that an app is gone.
            let gone =
                Vec::from_iter(self.state.lock().await.sites.keys().filter(|app| !is_here(app)).cloned());
            let is_current = !gone.is_empty()
                && tokio::time::timeout(CHECK_INTERVAL, cluster.read_barrier())
                    .await
                    .is_ok_and(|read| read.is_ok())
                && Arc::ptr_eq(&known, &cluster.state())
                && known.present(cluster.me()).is_ok();
            for app in gone.iter().filter(|_| is_current) {
                let _reported = self.set(app, None).await;
            }
            let mut state = self.state.lock().await;
            let is_enabled = self.is_unit && Path::new(UNIT_ENABLED).is_symlink();
            if is_enabled || !state.sites.is_empty() {
                let _reported = self.apply(&mut state).await;
            }
            drop(state);
            sleep(CHECK_INTERVAL).await;
        }
    }

    /// Sets an app's site and route, or removes the app. Returns once every worker follows the route.
    pub(super) async fn set(&self, app: &AppName, served: Option<(Site, String)>) -> Result<(), Message> {
        let mut state = self.state.lock().await;
        let (site, route) = served.unzip();
        let is_same = state.sites.get(app) == site.as_ref() && state.routes.get(app) == route.as_ref();
        if is_same && (state.is_routed || site.is_none()) {
            return Ok(());
        }
        if let Some((site, route)) = site.zip(route) {
            state.sites.insert(app.clone(), site);
            state.routes.insert(app.clone(), route);
        } else {
            state.sites.remove(app);
            state.routes.remove(app);
            let _unused = self.files.write_page(app, None).await;
        }
        self.apply(&mut state).await
    }

    pub(super) async fn set_page(&self, app: &AppName, page: Option<Vec<u8>>) -> Result<(), Message> {
        self.files.write_page(app, page).await
    }

    /// Why the proxy does not serve its apps as it should.
    pub(crate) fn problem(&self) -> Option<Message> {
        self.problem.borrow().clone()
    }

    /// `proxy.listen` has no port for HTTPS.
    pub(super) const fn serves_https(&self) -> bool {
        self.listen.is_none()
    }

    /// Whether the proxy has its ports, which it takes only for its first app.
    pub(crate) async fn is_listening(&self) -> bool {
        let state = self.state.lock().await;
        !state.sites.is_empty() && state.loaded.is_some() && state.failed.is_none()
    }

    /// Checks that an app could move behind the proxy on this host.
    pub(crate) async fn check_available(&self) -> Result<(), Message> {
        process::installed()?;
        self.binding()?;
        let _no_reload = self.state.lock().await;
        match self.master.processes().await? {
            None if self.is_unit => Err(self.not_running()),
            _ => Ok(()),
        }
    }

    /// Checks that the proxy serves these domains over HTTPS. With `proxy.listen`, that is another program's job.
    pub(crate) async fn check_certificates(&self, domains: &[String]) -> Result<(), Message> {
        let state = self.state.lock().await;
        let is_served = |domain: &String| state.is_routed && state.https_domains.contains(domain);
        match domains.iter().find(|domain| self.serves_https() && !is_served(domain)) {
            None => Ok(()),
            Some(domain) => Err(self.problem().unwrap_or_else(|| {
                message!("the proxy has not loaded the certificate of {domain:?}"; hint: "see `relupctl status`")
            })),
        }
    }

    pub(super) async fn open_requests(&self, app: &AppName, slot: Slot) -> Result<u64, Message> {
        let mut state = self.state.lock().await;
        self.count(&mut state).await?;
        let [requests, _endless] = backends(app, slot);
        Ok(state
            .statistics
            .values()
            .filter_map(|worker| worker.get(&requests))
            .map(|backend| backend.open)
            .sum())
    }

    /// The counts of slots a and b. They never fall while the daemon runs, but need not start at zero. `None` if the
    /// app is not behind the proxy, or the proxy does not respond.
    pub(crate) async fn counts(&self, app: &AppName) -> Option<[Counts; 2]> {
        let mut state = self.state.lock().await;
        state.sites.get(app)?;
        self.count(&mut state).await.ok().filter(|()| !state.statistics.is_empty())?;
        Some(Slot::BOTH.map(|slot| {
            let [requests, endless] =
                backends(app, slot).map(|name| state.totals.get(&name).copied().unwrap_or_default());
            Counts {
                responses: requests.responses + endless.responses,
                errors: requests.errors + endless.errors,
            }
        }))
    }

    async fn count(&self, state: &mut State) -> Result<(), Message> {
        let mut statistics = BTreeMap::new();
        for worker in self.master.processes().await?.unwrap_or_default().workers {
            statistics.insert(worker, self.master.backends(worker).await?);
        }
        for (worker, backends) in &statistics {
            for (name, now) in backends {
                let before = state
                    .statistics
                    .get(worker)
                    .and_then(|known| known.get(name))
                    .copied()
                    .unwrap_or_default();
                let total = state.totals.entry(name.clone()).or_default();
                total.responses += now.responses.saturating_sub(before.responses);
                total.errors += now.errors.saturating_sub(before.errors);
            }
        }
        state.statistics = statistics;
        Ok(())
    }

    /// Routes come first, because they are urgent and must not depend on a valid configuration or on free disk space.
    async fn apply(&self, state: &mut State) -> Result<(), Message> {
        // The caller may give up while this waits.
        state.is_routed = false;
        let routed = self.route(state).await;
        state.is_routed = routed.is_ok();
        let problem = routed.clone().and(self.configure(state).await).err();
        if self.problem.send_replace(problem.clone()) != problem {
            match problem {
                Some(problem) => {
                    tracing::warn!(error = problem.line(), "the proxy is not up to date; retrying")
                }
                None => tracing::info!("the proxy is up to date"),
            }
        }
        routed
    }

    /// The file is for the next worker. The running ones are told directly.
    async fn route(&self, state: &mut State) -> Result<(), Message> {
        let written = self.files.write_routes(&state.routes).await;
        let workers = self.master.processes().await?.unwrap_or_default().workers;
        state.workers.retain(|worker, _| workers.contains(worker));
        let mut told = Ok(());
        for worker in workers {
            // If this fails halfway, nothing is known about the worker's routes.
            let known = state.workers.remove(&worker).unwrap_or_default();
            match self.route_worker(worker, &known, &state.routes).await {
                Ok(()) => drop(state.workers.insert(worker, state.routes.clone())),
                failed => told = failed,
            }
        }
        written.and(told)
    }

    async fn route_worker(
        &self,
        worker: u32,
        known: &BTreeMap<AppName, String>,
        routes: &BTreeMap<AppName, String>,
    ) -> Result<(), Message> {
        let removed = known.keys().filter(|app| !routes.contains_key(*app));
        for app in routes.keys().filter(|app| known.get(*app) != routes.get(*app)).chain(removed) {
            fail_point::step("proxy", "route").await;
            self.master.set_route(worker, app, routes.get(app).map_or(REMOVED, String::as_str)).await?;
        }
        Ok(())
    }

    async fn configure(&self, state: &mut State) -> Result<(), Message> {
        if state.written.as_ref() != Some(&state.sites) {
            self.files.write_sites(&state.sites).await?;
            state.written = Some(state.sites.clone());
        }
        if !self.is_unit && state.sites.is_empty() {
            state.child.stop();
            return Ok(());
        }
        let (binding, sites) = (self.binding()?, state.certificates.write(&self.files, &state.sites).await);
        let config = render(binding, &sites);
        // This comes first, so that a configuration that fails does not keep a renewal from the worker.
        let processes = self.master.processes().await?;
        let has_certificates = match processes.as_ref().and_then(|processes| processes.workers.first()) {
            Some(worker) => state.certificates.send(&self.master, *worker).await?,
            None => true,
        };
        if let Some((id, at, why)) = &state.failed
            && *id == config.id
            && monotonic().since(*at) < RETRY_INTERVAL
        {
            return Err(why.clone());
        }
        let loaded = self.load(state, &config, processes, has_certificates).await;
        state.failed = loaded.as_ref().err().map(|why| (config.id, monotonic(), why.clone()));
        let is_running = loaded?;
        let served = sites.into_values().flat_map(|site| site.certificates.into_values());
        state.https_domains = served.filter(|one| is_running && one.is_valid).map(|one| one.domain).collect();
        is_running.then_some(()).ok_or_else(|| self.not_running())?;
        state.certificates.problem().map_or(Ok(()), Err)
    }

    /// Returns whether the proxy is running. A worker lacks a certificate that is new to it, or too long for a command.
    async fn load(
        &self,
        state: &mut State,
        config: &Config,
        processes: Option<Processes>,
        has_certificates: bool,
    ) -> Result<bool, Message> {
        let current = processes.as_ref().and_then(|processes| processes.workers.first());
        let is_loaded =
            state.loaded.as_ref().is_some_and(|(worker, id)| Some(worker) == current && *id == config.id);
        if is_loaded && has_certificates {
            return Ok(true);
        }
        self.files.install(config).await?;
        let mut processes = match processes {
            Some(processes) => processes,
            None if self.is_unit => return Ok(false),
            None => self.start_child(state).await?,
        };
        if !has_certificates || !self.has_loaded(&processes, config).await? {
            fail_point::step("proxy", "reload").await;
            let reloaded = self.master.reload(&processes).await;
            match reloaded {
                Ok(after)
                    if after.workers.first() != processes.workers.first()
                        && self.has_loaded(&after, config).await? =>
                {
                    after
                        .workers
                        .first()
                        .into_iter()
                        .for_each(|worker| state.certificates.assume_loaded(*worker));
                    processes = after;
                }
                failed => {
                    self.files.restore_good().await?;
                    failed?;
                    return Err(message!(
                        "the proxy cannot load its new configuration, and keeps the previous one";
                        hint: "check that no other program listens on its ports, and see {}", self.log()
                    ));
                }
            }
        }
        self.files.keep_as_good(config).await?;
        state.loaded = processes.workers.first().map(|worker| (*worker, config.id.clone()));
        Ok(true)
    }

    async fn has_loaded(&self, processes: &Processes, config: &Config) -> Result<bool, Message> {
        let Some(worker) = processes.workers.first() else { return Ok(false) };
        Ok(self.master.config_id(*worker).await?.is_some_and(|id| id == config.id))
    }

    async fn start_child(&self, state: &mut State) -> Result<Processes, Message> {
        state.child.start(&self.files.directory, &self.master.socket)?;
        for _ in 0..START_POLLS {
            sleep(START_POLL_INTERVAL).await;
            if let Ok(Some(processes)) = self.master.processes().await {
                return Ok(processes);
            }
        }
        Err(self.not_running())
    }

    fn binding(&self) -> Result<Binding, Message> {
        match self.listen {
            Some(address) => Ok(Binding::Only(address)),
            None if self.is_unit => {
                Ok(Binding::Public { has_ipv6: Path::new("/proc/net/if_inet6").exists() })
            }
            None => Err(message!(
                "this daemon is not a systemd unit, so its proxy has no address";
                hint: "set `proxy.listen` in its relupd.toml"
            )),
        }
    }

    fn not_running(&self) -> Message {
        match self.is_unit {
            true => message!(
                "the proxy is not running";
                hint: "run `relupctl setup` in the app's project, or see {}", self.log()
            ),
            false => message!("the proxy is not running"; hint: "see {}", self.log()),
        }
    }

    fn log(&self) -> String {
        match self.is_unit {
            true => "`journalctl -u relupd-proxy`".to_owned(),
            false => self.files.directory.join("haproxy.log").display().to_string(),
        }
    }
}
