//! Gives the proxy its certificates: in files for the next worker, and directly to the running one, so that a renewal
//! closes no connection.

use super::files::Files;
use super::master::Master;
use super::site::Site;
use relupd_core::Message;
use relupd_core::ids::AppName;
use relupd_sys::clock::{Monotonic, monotonic};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Each attempt runs haproxy.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// Each map is by the name of the file.
#[derive(Default)]
pub(super) struct Certificates {
    written: BTreeMap<String, Arc<str>>,
    failed: BTreeMap<String, (Monotonic, Message)>,
    /// A worker, and what it is known to serve.
    loaded: (u32, BTreeMap<String, Arc<str>>),
}

impl Certificates {
    /// Returns the sites without the certificates that have no file, so that they cannot break the configuration.
    pub(super) async fn write(
        &mut self,
        files: &Files,
        sites: &BTreeMap<AppName, Site>,
    ) -> BTreeMap<AppName, Site> {
        let wanted = BTreeMap::from_iter(sites.values().flat_map(|site| &site.certificates));
        self.written.retain(|file, _| wanted.contains_key(file) && files.has(file));
        self.failed
            .retain(|file, (at, _)| wanted.contains_key(file) && monotonic().since(*at) < RETRY_INTERVAL);
        for (file, pem) in wanted.into_iter().filter_map(|(file, served)| Some((file, served.pem.as_ref()?)))
        {
            if self.written.get(file) != Some(pem) && !self.failed.contains_key(file) {
                match files.write_certificate(file, pem).await {
                    Ok(()) => drop(self.written.insert(file.clone(), Arc::clone(pem))),
                    Err(why) => drop(self.failed.insert(file.clone(), (monotonic(), why))),
                }
            }
        }
        let mut sites = sites.clone();
        for site in sites.values_mut() {
            site.certificates.retain(|file, _| files.has(file));
            // Nothing is known about the certificate that stays in such a file.
            let stale = site.certificates.iter_mut().filter(|(file, _)| self.failed.contains_key(*file));
            stale.for_each(|(_, served)| served.is_valid = false);
        }
        sites
    }

    /// Call this when a worker has just started from the files.
    pub(super) fn assume_loaded(&mut self, worker: u32) {
        self.loaded = (worker, self.written.clone());
    }

    /// Sends the current worker what it lacks. Old workers accept no connections. Returns whether it has accepted all.
    pub(super) async fn send(&mut self, master: &Master, worker: u32) -> Result<bool, Message> {
        if self.loaded.0 != worker {
            self.loaded = (worker, BTreeMap::new());
        }
        let loaded = &mut self.loaded.1;
        loaded.retain(|file, pem| self.written.get(file) == Some(pem));
        for (file, pem) in &self.written {
            if !loaded.contains_key(file) && master.set_certificate(worker, file, pem).await? {
                loaded.insert(file.clone(), Arc::clone(pem));
            }
        }
        Ok(loaded.len() == self.written.len())
    }

    pub(super) fn problem(&self) -> Option<Message> {
        self.failed.values().next().map(|(_, why)| why.clone())
    }
}
