//! Makes room on this host: deletes the releases that the cluster has removed, from release roots and from the store. All of
//! it follows from the state and the disk, so a host that was away or has crashed just goes on.

use super::open::OpenDrivers;
use crate::cluster::Cluster;
use crate::releases::NodeReleases;
use crate::store::StoreError;
use relupd_core::chain;
use relupd_core::driver::DriverError;
use relupd_core::format::Change;
use relupd_core::ids::{Digest, ReleaseVersion};
use relupd_core::spec::root_on;
use relupd_core::state::ClusterState;
use relupd_core::state::app::App;
use relupd_host::driver::Driver;
use relupd_host::driver::backend::Wanted;
use relupd_host::driver::removal::{Remains, Removal};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// The first pause before another round. It doubles while something stays.
const SOON: Duration = Duration::from_millis(250);
const SELDOM: Duration = Duration::from_secs(300);

/// Files without a manifest that are named, for each app.
const NAMED: usize = 3;

pub(crate) struct ReleaseCleaner {
    pub(crate) cluster: Cluster,
    pub(crate) releases: Arc<NodeReleases>,
    pub(crate) open: OpenDrivers,
    /// What operators should know of it, in words.
    pub(crate) told: watch::Sender<Option<String>>,
}

/// What is still there after a round.
#[derive(Default)]
struct Left {
    /// The manifests of what lies in release roots.
    placed: BTreeSet<Digest>,
    is_unfinished: bool,
    notes: Vec<String>,
}

#[derive(Debug, thiserror::Error)]
enum CleanupError {
    #[error("the app is not open")]
    Closed,
    #[error(transparent)]
    Driver(#[from] DriverError),
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl ReleaseCleaner {
    /// Runs until the member has stopped.
    pub(crate) async fn run(self) {
        let (mut states, mut pause) = (self.cluster.states(), SOON);
        loop {
            let before = self.cluster.state();
            let is_unfinished = self.round().await;
            // A rollout that has ended was in the way, or has restarted a VM.
            let ended = |state: &ClusterState| state.apps.values().map(|app| app.basis).sum::<u64>();
            let is_news = |now: &Arc<ClusterState>| {
                now.removed != before.removed || (is_unfinished && ended(now) != ended(&before))
            };
            tokio::select! {
                is_open = async { states.wait_for(is_news).await.is_ok() } => if is_open { pause = SOON } else { return },
                () = tokio::time::sleep(pause), if is_unfinished => pause = SELDOM.min(pause * 2),
            }
        }
    }

    /// Returns whether to come again.
    async fn round(&self) -> bool {
        if !self.cluster.state().format.has(Change::Removals) {
            return false;
        }
        // What an old state has removed may have been pushed again since.
        if self.cluster.read_barrier().await.is_err() {
            return true;
        }
        let (state, mut left, mut knows_all) = (self.cluster.state(), Left::default(), true);
        for app in state.apps.values().filter(|app| app.instances.contains_key(&self.cluster.me())) {
            let cleared = self.clear_root(&state, app, &mut left).await;
            knows_all &= cleared.is_ok();
            if let Err(error @ (CleanupError::Driver(_) | CleanupError::Store(_))) = cleared {
                left.notes.push(format!(
                    "removed releases of {} stay for now: {}",
                    app.name(),
                    chain(&error)
                ));
            }
        }
        if !state.removed.is_empty()
            && let Err(error) = self.releases.sweep(knows_all.then_some(left.placed)).await
        {
            left.notes.push(format!("removed releases stay in the store for now: {}", chain(&error)));
        }
        let has_notes = !left.notes.is_empty();
        self.told.send_replace(has_notes.then(|| left.notes.join("; ")));
        left.is_unfinished || has_notes || !knows_all
    }

    async fn delete(&self, remains: &Remains) -> Result<(), CleanupError> {
        for digest in remains.waiting().await? {
            let manifest = match self.releases.store().manifest(digest).await {
                Err(StoreError::Missing(_)) => None,
                manifest => Some(manifest?),
            };
            remains.clear(digest, manifest).await?;
        }
        Ok(())
    }

    async fn clear_root(&self, state: &ClusterState, app: &App, left: &mut Left) -> Result<(), CleanupError> {
        // The driver is held only briefly: a worker opens the app's next driver once this one is dropped.
        let driver = || self.open.get(app.name()).ok_or(CleanupError::Closed);
        let root = state.nodes.get(&self.cluster.me()).and_then(|me| root_on(&app.spec, me));
        let remains = Remains::of(&root.ok_or(CleanupError::Closed)?);
        let (cluster, name) = (self.cluster.clone(), app.name().clone());
        let is_wanted: Wanted = Arc::new(move |version| {
            let state = cluster.state();
            let app = state.apps.get(&name).filter(|app| !state.leaves_root_alone(app, cluster.me()));
            app.is_none_or(|app| {
                app.rollout.is_some() || state.removed_release(&app.spec.release, version).is_none()
            })
        });
        // What an interrupted round has left would be in the way.
        self.delete(&remains).await?;
        let placed = driver()?.files.placed_releases().await?;
        for (version, manifest) in placed {
            let is_removed = state.removed_release(&app.spec.release, &version).is_some();
            if is_removed && remove(&*driver()?, &version, manifest, &is_wanted).await? == Removal::Gone {
                tracing::info!(app = %app.name(), %version, "deleting a release that the cluster has removed");
            } else {
                left.placed.insert(manifest);
                left.is_unfinished |= is_removed;
            }
        }
        self.delete(&remains).await?;
        let strays = remains.strays(NAMED + 1).await?;
        if !strays.is_empty() {
            let named: Vec<_> = strays.iter().take(NAMED).map(|path| path.to_string_lossy()).collect();
            let more = if strays.len() > NAMED { " and more" } else { "" };
            left.notes.push(format!(
                "removed releases held files that were not theirs; move or delete {}{more}",
                named.join(", ")
            ));
        }
        Ok(())
    }
}

async fn remove(
    driver: &Driver,
    version: &ReleaseVersion,
    manifest: Digest,
    is_wanted: &Wanted,
) -> Result<Removal, DriverError> {
    // Checked under the lock, so that no rollout can start to use the release in between.
    match driver.try_store().filter(|_| !is_wanted(version)) {
        Some(store) => store.remove(version, manifest).await,
        None => Ok(Removal::Later),
    }
}
