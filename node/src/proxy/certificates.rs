//! Gives the proxy its certificates: in files for the next worker, and directly to the running one, so that a renewal
//! closes no connection.

use super::files::Files;
use super::master::Master;
use super::site::Site;
use relupd_core::ids::AppName;
use relupd_core::{Message, message};
use relupd_sys::clock::{Monotonic, monotonic};
use std::collections::{BTreeMap, BTreeSet};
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
        let names = BTreeSet::from_iter(wanted.keys().copied().cloned());
        let existing = files.existing(names).await;
        self.written.retain(|file, _| existing.contains(file));
        self.failed
            .retain(|file, (at, _)| wanted.contains_key(file) && monotonic().since(*at) < RETRY_INTERVAL);
        let mut new = Vec::new();
        for (file, served) in wanted {
            let Some(pem) = &served.pem else { continue };
            if self.written.get(file) == Some(pem) || self.failed.contains_key(file) {
                continue;
            }
            if files.has_content(file, pem).await {
                self.written.insert(file.clone(), Arc::clone(pem));
            } else {
                new.push((file, pem));
            }
        }
        self.write_new(files, &new).await;
        let mut sites = sites.clone();
        for site in sites.values_mut() {
            site.certificates.retain(|file, _| existing.contains(file) || self.written.contains_key(file));
            // Nothing is known about the certificate that stays in such a file.
            let stale = site.certificates.iter_mut().filter(|(file, _)| self.failed.contains_key(*file));
            stale.for_each(|(_, served)| served.is_valid = false);
        }
        sites
    }

    async fn write_new(&mut self, files: &Files, new: &[(&String, &Arc<str>)]) {
        let distinct = BTreeSet::from_iter(new.iter().map(|(_, pem)| Arc::clone(pem)));
        let rejected = rejected(files, &Vec::from_iter(distinct)).await;
        for &(file, pem) in new {
            let written = match rejected.get(pem) {
                Some(why) => {
                    Err(message!("the proxy cannot use the new certificate for {file}: {}", why.text))
                }
                None => files.write_certificate(file, pem).await,
            };
            match written {
                Ok(()) => drop(self.written.insert(file.clone(), Arc::clone(pem))),
                Err(why) => drop(self.failed.insert(file.clone(), (monotonic(), why))),
            }
        }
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

/// Each check runs haproxy, so certificates are checked one by one only if they fail together.
async fn rejected(files: &Files, pems: &[Arc<str>]) -> BTreeMap<Arc<str>, Message> {
    let mut rejected = BTreeMap::new();
    if pems.is_empty() || files.check_certificates(pems).await.is_ok() {
        return rejected;
    }
    for pem in pems {
        if let Err(why) = files.check_certificates(std::slice::from_ref(pem)).await {
            rejected.insert(Arc::clone(pem), why);
        }
    }
    rejected
}
