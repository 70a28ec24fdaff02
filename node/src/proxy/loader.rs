//! Brings the proxy's configuration and certificates in line with the sites. That can take long, so routes do not wait
//! for it.

use super::admission::AdmissionRules;
use super::certificates::Certificates;
use super::config::{Config, render};
use super::files::Files;
use super::installation::Installation;
use super::master::{Master, Processes};
use super::peer_plan::PeerPlan;
use super::peers::Peering;
use super::process::{self, ChildProxy, ProxyService};
use super::site::{Site, Sites};
use relupd_core::ids::AppName;
use relupd_core::{Message, message};
use relupd_sys::clock::{Monotonic, monotonic};
use relupd_sys::durable::blocking;
use relupd_sys::fail_point;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

/// How long a new certificate waits for the others that are being ordered. Each reload leaves a worker behind until
/// its last websocket closes.
const BATCH_INTERVAL: Duration = Duration::from_secs(20);

/// A failed reload briefly pauses the proxy's listeners, so it is not repeated at every check.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// How long a proxy that the daemon has started may take to open its socket.
const START_POLLS: u32 = 40;
const START_POLL_INTERVAL: Duration = Duration::from_millis(50);

pub(super) struct Loader {
    service: ProxyService,
    files: Files,
    master: Arc<Master>,
    child: ChildProxy,
    certificates: Certificates,
    installation: Installation,
    /// The sites that are on disk.
    written: Option<Sites>,
    loaded: Option<LoadedConfig>,
    /// The configuration that failed last, when it did, and why.
    failed: Option<(String, Monotonic, Message)>,
}

/// What the current worker runs with.
struct LoadedConfig {
    worker: u32,
    id: String,
    sites: Sites,
    peers: PeerPlan,
    at: Monotonic,
}

impl Loader {
    pub(super) fn new(service: ProxyService, files: Files, master: Arc<Master>, child: ChildProxy) -> Self {
        Self {
            service,
            files,
            master,
            child,
            certificates: Certificates::default(),
            installation: Installation::default(),
            written: None,
            loaded: None,
            failed: None,
        }
    }

    /// Whether the proxy has its ports, which it takes only for its first app.
    pub(super) fn is_listening(&self) -> bool {
        self.failed.is_none() && self.loaded.as_ref().is_some_and(|loaded| !loaded.sites.is_empty())
    }

    /// The domains for which the current worker has a valid certificate.
    pub(super) fn secure_domains(&self) -> BTreeSet<String> {
        let sites = self.loaded.iter().flat_map(|loaded| loaded.sites.values());
        sites.flat_map(Site::secure_domains).cloned().collect()
    }

    /// Who the current worker admits to each site. Empty if its configuration is not known.
    pub(super) fn admission_rules(&self) -> BTreeMap<AppName, AdmissionRules> {
        let sites = self.loaded.iter().flat_map(|loaded| &loaded.sites);
        sites.map(|(app, site)| (app.clone(), AdmissionRules::of_site(site))).collect()
    }

    /// `identity` is the certificate and key for peers.
    pub(super) async fn configure(
        &mut self,
        sites: &Sites,
        peers: PeerPlan,
        identity: String,
    ) -> Result<(), Message> {
        if self.written.as_ref() != Some(sites) {
            self.files.write_sites(sites).await?;
            self.written = Some(sites.clone());
        }
        if !self.service.is_unit && sites.is_empty() {
            self.child.stop();
            self.loaded = None;
            return Ok(());
        }
        let service = self.service.clone();
        let (binding, program) = blocking(move || (service.binding(), process::installed())).await;
        let binding = binding?;
        let sites = self.certificates.write(&self.files, sites).await;
        let installation = self.installation.id(&program?, monotonic()).await.to_owned();
        let address = self.service.cluster_address;
        let retry_socket = self.service.retry_socket();
        // Rendering takes a while if there are many domains.
        let (config, sites, peers) = blocking(move || {
            let peering = Peering { plan: &peers, address, identity: &identity, retry_socket };
            // Without peers, the proxy opens no port for them.
            let peering = (!peers.admitted.is_empty()).then_some(&peering);
            (render(binding, &sites, peering, &installation), sites, peers)
        })
        .await;

        let processes = self.master.processes().await?;
        let worker = processes.as_ref().and_then(Processes::current);
        self.loaded.take_if(|loaded| Some(loaded.worker) != worker);
        // This comes first, so that a configuration that fails does not keep a renewal from the worker.
        let has_certificates = match worker {
            Some(worker) => self.certificates.send(&self.master, worker).await?,
            None => true,
        };
        if let Some((id, at, why)) = &self.failed
            && *id == config.id
            && monotonic().since(*at) < RETRY_INTERVAL
        {
            return Err(why.clone());
        }
        self.failed = None;

        let needs_nothing = self.loaded.as_ref().is_some_and(|loaded| {
            let is_current = loaded.id == config.id && has_certificates;
            is_current
                || (loaded.peers == peers && can_wait(&loaded.sites, &sites, monotonic().since(loaded.at)))
        });
        if !needs_nothing {
            match self.load(&config, processes, has_certificates).await {
                Ok(Some(worker)) => {
                    self.loaded = Some(LoadedConfig { worker, id: config.id, sites, peers, at: monotonic() })
                }
                Ok(None) => return Err(self.service.not_running()),
                Err(why) => {
                    self.failed = Some((config.id, monotonic(), why.clone()));
                    return Err(why);
                }
            }
        }
        self.certificates.problem().map_or(Ok(()), Err)
    }

    /// Returns the current worker, if the proxy is running. A worker lacks a certificate that is new to it, or too long
    /// for a command.
    async fn load(
        &mut self,
        config: &Config,
        processes: Option<Processes>,
        has_certificates: bool,
    ) -> Result<Option<u32>, Message> {
        self.files.install(config).await?;
        let processes = match processes {
            Some(processes) => processes,
            None if self.service.is_unit => return Ok(None),
            None => self.start_child().await?,
        };
        let mut worker = processes.current();
        if !has_certificates || !self.has_loaded(worker, config).await? {
            let reloaded = self.reload(&processes, config).await;
            if reloaded.is_err() {
                self.files.restore_good().await?;
            }
            worker = Some(reloaded?);
        }
        self.files.keep_as_good(config).await?;
        Ok(worker)
    }

    /// Returns the new worker.
    async fn reload(&mut self, before: &Processes, config: &Config) -> Result<u32, Message> {
        fail_point::step("proxy", "reload").await;
        let current = self.master.reload(before).await?.current();
        if let Some(worker) = current
            && current != before.current()
            && self.has_loaded(current, config).await?
        {
            self.certificates.assume_loaded(worker);
            return Ok(worker);
        }
        Err(message!(
            "the proxy cannot load its new configuration, and keeps the previous one";
            hint: "check that no other program listens on its ports, and see {}", self.service.log
        ))
    }

    async fn has_loaded(&self, worker: Option<u32>, config: &Config) -> Result<bool, Message> {
        let Some(worker) = worker else { return Ok(false) };
        Ok(self.master.config_id(worker).await?.is_some_and(|id| id == config.id))
    }

    async fn start_child(&mut self) -> Result<Processes, Message> {
        self.child.start(&self.files.directory, &self.master.socket)?;
        for _ in 0..START_POLLS {
            sleep(START_POLL_INTERVAL).await;
            if let Ok(Some(processes)) = self.master.processes().await {
                return Ok(processes);
            }
        }
        Err(self.service.not_running())
    }
}

/// Whether a reload can wait for more certificates. Only the apps that are still ordering some may be left waiting, and
/// only for those. `age` is the time since the last reload.
fn can_wait(loaded: &Sites, wanted: &Sites, age: Duration) -> bool {
    let needs_no_reload_yet = |(before, now): (&Site, &Site)| {
        let has_certificates = before.certificates.keys().eq(now.certificates.keys());
        before.proxy == now.proxy
            && before.password == now.password
            && before.is_relayed == now.is_relayed
            && before.hidden_paths == now.hidden_paths
            && before.has_listed_names == now.has_listed_names
            && before.thumbprint == now.thumbprint
            && (has_certificates || now.is_ordering)
    };
    age < BATCH_INTERVAL
        && wanted.values().any(|site| site.is_ordering)
        && loaded.keys().eq(wanted.keys())
        && loaded.values().zip(wanted.values()).all(needs_no_reload_yet)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proxy::site::{HashedPassword, Served};

    fn sites(domains: usize, certificates: usize) -> Sites {
        let mut site = Site { is_ordering: certificates < domains, ..Site::default() };
        site.proxy.domains = (0..domains).map(|number| format!("{number}.example.com")).collect();
        site.certificates =
            (0..certificates).map(|number| (format!("{number}.pem"), Served::default())).collect();
        [("shop".parse().unwrap(), site)].into()
    }

    #[test]
    fn a_new_password_does_not_wait_for_certificates() {
        let mut wanted = sites(3, 2);
        for site in wanted.values_mut() {
            site.password = Some(HashedPassword { salt: "00".to_owned(), digest: "11".to_owned() });
        }
        assert!(!can_wait(&sites(3, 0), &wanted, Duration::ZERO));
    }

    #[test]
    fn only_certificates_wait_and_only_while_more_are_on_their_way() {
        let loaded = sites(3, 0);
        assert!(can_wait(&loaded, &sites(3, 2), Duration::ZERO));
        assert!(!can_wait(&loaded, &sites(3, 2), BATCH_INTERVAL));
        assert!(!can_wait(&loaded, &sites(3, 3), Duration::ZERO));
        assert!(!can_wait(&loaded, &sites(4, 2), Duration::ZERO));
        assert!(!can_wait(&Sites::new(), &sites(3, 2), Duration::ZERO));
    }
}
