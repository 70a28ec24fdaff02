//! Gives the proxy the names that apps list, and their certificates. Both go to files for the next worker, and directly
//! to the running one, so that no change of them needs a reload.

mod wanted;
mod worker;

use super::files::Files;
use super::master::Master;
use super::names::{LISTED_CERTIFICATES, LISTED_MAP, LISTED_SUFFIX};
use crate::cluster::{Cluster, SecretKeeper};
use relupd_core::ids::AppName;
use relupd_core::state::ClusterState;
use relupd_core::{Message, message};
use relupd_sys::clock::{monotonic, sleep_until, wall};
use relupd_sys::durable::blocking;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::sleep;
use wanted::WantedNames;
use worker::LoadedNames;

/// A host that gets thousands of certificates at once serves the first ones, and every name, in the meantime.
const CERTIFICATES_PER_PASS: usize = 250;

/// Lets the changes of a busy second share a pass.
const PAUSE: Duration = Duration::from_millis(500);

/// The wait after a failed pass doubles, up to [`INTERVAL`]. Any change ends it.
const FIRST_RETRY: Duration = Duration::from_secs(2);

/// Certificates expire, and files can go missing.
const INTERVAL: Duration = Duration::from_mins(2);

#[derive(Clone)]
pub(super) struct ListedNames {
    pub(super) cluster: Cluster,
    pub(super) secrets: SecretKeeper,
    pub(super) files: Files,
    pub(super) master: Arc<Master>,
    pub(super) serves_https: bool,
    /// The apps whose names are in the files.
    pub(super) written: watch::Sender<BTreeSet<AppName>>,
}

/// What a pass depends on: the version of each list that is served, and the current worker.
type Inputs = (BTreeMap<AppName, u64>, Option<u32>);

impl ListedNames {
    /// Runs until the member stops. `served` has the apps with listed names, once they are known. `report` gets the reason
    /// why the proxy is not up to date, if any.
    pub(super) async fn keep(
        &self,
        mut served: watch::Receiver<Option<BTreeSet<AppName>>>,
        mut workers: watch::Receiver<Option<u32>>,
        report: impl Fn(Option<Message>),
    ) {
        let mut states = self.cluster.states();
        let mut loaded = LoadedNames::default();
        let mut done: Option<Inputs> = None;
        let mut retry: Option<Duration> = None;
        let mut due = None;
        loop {
            let state = states.borrow_and_update().clone();
            let worker = *workers.borrow_and_update();
            let inputs = served.borrow_and_update().as_ref().map(|apps| (versions(&state, apps), worker));
            let is_news = inputs != done || due <= Some(monotonic());
            if let Some(inputs) = inputs.filter(|_| is_news) {
                let passed = self.pass(state, &inputs, &mut loaded).await;
                retry = passed.is_err().then(|| retry.map_or(FIRST_RETRY, |last| INTERVAL.min(last * 2)));
                let wait = if passed == Ok(false) { Duration::ZERO } else { retry.unwrap_or(INTERVAL) };
                (done, due) = (Some(inputs), Some(monotonic() + wait));
                report(passed.err());
            } else {
                drop(state);
            }
            sleep(PAUSE).await;
            tokio::select! {
                changed = states.changed() => if changed.is_err() { return },
                Ok(()) = served.changed() => {}
                Ok(()) = workers.changed() => {}
                () = sleep_until(due) => {}
            }
        }
    }

    /// Returns whether the proxy has everything. A file is written before anything refers to it, and removed last.
    async fn pass(
        &self,
        state: Arc<ClusterState>,
        (apps, worker): &Inputs,
        loaded: &mut LoadedNames,
    ) -> Result<bool, Message> {
        // A host that has never had such names has no files for them.
        if apps.is_empty() && !self.files.directory.join(LISTED_MAP).exists() {
            return Ok(true);
        }
        let apps = BTreeSet::from_iter(apps.keys().cloned());
        // The configuration waits for the names of a new app, so those go first.
        let batch = if apps.is_subset(&self.written.borrow()) { CERTIFICATES_PER_PASS } else { 0 };
        let (served, serves_https) = (apps.clone(), self.serves_https);
        let wanted = blocking(move || WantedNames::of(state, &served, serves_https, wall())).await;
        let mut on_disk = self.files.with_suffix(LISTED_SUFFIX).await?;
        let mut problem = None;
        let mut keys = BTreeMap::new();
        let missing = Vec::from_iter(wanted.files().filter(|file| !on_disk.contains(*file)));
        for &file in missing.iter().take(batch) {
            match wanted.pem(file, &self.secrets, &mut keys) {
                Ok(pem) => {
                    self.files.write_certificate(file, &pem).await?;
                    on_disk.insert(file.to_owned());
                }
                Err(why) => problem = Some(why),
            }
        }
        let (usable, unused): (BTreeSet<_>, BTreeSet<_>) =
            on_disk.into_iter().partition(|file| wanted.has(file));
        let map = wanted.map(&usable);
        self.files
            .write(LISTED_CERTIFICATES, usable.iter().map(|file| format!("{file}\n")).collect())
            .await?;
        self.files.write(LISTED_MAP, map.clone()).await?;
        self.written.send_replace(apps);
        if let Some(worker) = worker.filter(|_| wanted.has_apps()) {
            let updated = loaded.update(&self.master, &self.files, worker, &usable, map).await;
            // A reload may have replaced the worker. Its successor gets a pass of its own.
            if updated.is_err()
                && self.master.processes().await?.and_then(|found| found.current()) == Some(worker)
            {
                updated?;
            }
        }
        self.files.remove(unused).await?;
        match problem {
            Some(why) => Err(message!("the proxy lacks the certificates of listed domains: {}", why.text)),
            None => Ok(missing.len() <= batch),
        }
    }
}

fn versions(state: &ClusterState, apps: &BTreeSet<AppName>) -> BTreeMap<AppName, u64> {
    let version = |app| state.apps.get(app).map_or(0, |app| app.listed.version);
    apps.iter().map(|app| (app.clone(), version(app))).collect()
}
