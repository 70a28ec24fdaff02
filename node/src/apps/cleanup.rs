//! Frees disk space by deleting removed releases from the release roots and the store. The work is derived from the
//! state and the disk alone, so a host simply resumes it after downtime or a crash.

use super::open::OpenDrivers;
use crate::cluster::Cluster;
use crate::config::Settings;
use crate::releases::NodeReleases;
use crate::store::StoreError;
use relupd_core::driver::DriverError;
use relupd_core::ids::{AppName, Digest, ReleaseVersion};
use relupd_core::spec::root_on;
use relupd_core::state::ClusterState;
use relupd_core::state::app::App;
use relupd_core::{Message, message};
use relupd_host::driver::Driver;
use relupd_host::driver::backend::Wanted;
use relupd_host::driver::removal::{Remains, Removal};
use relupd_sys::clock::monotonic;
use relupd_sys::durable::blocking;
use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// The initial delay between rounds. It doubles while work remains.
const MIN_DELAY: Duration = Duration::from_millis(250);
const MAX_DELAY: Duration = Duration::from_secs(300);

/// The maximum number of stray files listed per app.
const MAX_LISTED: usize = 3;

/// The least disk space that is worth a note. Every hot deploy leaves a release that only a restart frees.
const MIN_NOTED_BYTES: u64 = 512 << 20;

#[derive(Clone)]
pub(crate) struct ReleaseCleaner {
    pub(crate) settings: Arc<Settings>,
    pub(crate) cluster: Cluster,
    pub(crate) releases: Arc<NodeReleases>,
    pub(crate) open: OpenDrivers,
    /// A note for operators about what could not be deleted.
    pub(crate) told: watch::Sender<Option<String>>,
}

/// The disk space of removed releases that are still in use, by manifest. Each is measured once.
type ReleaseSizes = BTreeMap<Digest, u64>;

/// What remains after a round.
#[derive(Default)]
struct Leftover {
    /// The manifests of the releases in release roots.
    placed: BTreeSet<Digest>,
    is_unfinished: bool,
    notes: Vec<Message>,
}

#[derive(Debug, thiserror::Error, miette::Diagnostic)]
enum CleanupError {
    #[error("the app is not open")]
    Closed,
    #[error(transparent)]
    #[diagnostic(transparent)]
    Driver(#[from] DriverError),
    #[error(transparent)]
    #[diagnostic(transparent)]
    Store(#[from] StoreError),
}

impl ReleaseCleaner {
    /// Deletes removed releases in rounds, until the member has stopped.
    pub(crate) async fn run(self) {
        let (mut states, mut pause) = (self.cluster.states(), MIN_DELAY);
        let mut sizes = ReleaseSizes::new();
        loop {
            let before = self.cluster.state();
            let is_unfinished = self.round(&mut sizes).await;
            // A finished rollout may have blocked the deletion, or restarted a VM.
            let ended = |state: &ClusterState| state.apps.values().map(|app| app.basis).sum::<u64>();
            let is_news = |now: &Arc<ClusterState>| {
                now.removed != before.removed || (is_unfinished && ended(now) != ended(&before))
            };
            tokio::select! {
                is_open = async { states.wait_for(is_news).await.is_ok() } => if is_open { pause = MIN_DELAY } else { return },
                () = tokio::time::sleep(pause), if is_unfinished => pause = MAX_DELAY.min(pause * 2),
            }
        }
    }

    /// Deletes removed releases from the release roots and the store. Returns whether another round is needed.
    async fn round(&self, sizes: &mut ReleaseSizes) -> bool {
        // In a stale state, a release may appear removed although it has been pushed again.
        if self.cluster.read_barrier().await.is_err() {
            return true;
        }
        let (state, mut left, mut knows_all) = (self.cluster.state(), Leftover::default(), true);
        for app in state.apps.values().filter(|app| app.instances.contains_key(&self.cluster.me())) {
            let cleared = self.clear_root(&state, app, &mut left, sizes).await;
            knows_all &= cleared.is_ok();
            if let Err(error @ (CleanupError::Driver(_) | CleanupError::Store(_))) = cleared {
                left.notes.push(
                    Message::of(&error)
                        .context(format!("cannot delete removed releases of {} yet", app.name(),)),
                );
            }
        }
        sizes.retain(|manifest, _| left.placed.contains(manifest));
        if !state.removed.is_empty()
            && let Err(error) = self.releases.sweep(knows_all.then_some(left.placed)).await
        {
            left.notes.push(Message::of(&error).context("cannot delete removed releases from the store yet"));
        }
        let has_notes = !left.notes.is_empty();
        self.told.send_replace(has_notes.then(|| Message::join(left.notes, "; ").line()));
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

    async fn clear_root(
        &self,
        state: &ClusterState,
        app: &App,
        left: &mut Leftover,
        sizes: &mut ReleaseSizes,
    ) -> Result<(), CleanupError> {
        // Hold the driver only briefly: the worker cannot open the app's next driver until this one is dropped.
        let driver = || self.open.get(app.name()).ok_or(CleanupError::Closed);
        let root = state
            .nodes
            .get(&self.cluster.me())
            .and_then(|me| root_on(&*self.settings.complete(&app.spec).ok()?, me));
        let root = root.ok_or(CleanupError::Closed)?;
        let remains = Remains::of(&root);
        let (cluster, name) = (self.cluster.clone(), app.name().clone());
        let commands = self.open.commands.clone();
        let is_wanted: Wanted = Arc::new(move |version| {
            let state = cluster.state();
            let app = state.apps.get(&name).filter(|app| !state.leaves_root_alone(app, cluster.me()));
            app.is_none_or(|app| {
                app.rollout.is_some()
                    || commands.uses(&name, version, monotonic())
                    || state.removed_release(&app.spec.release, version).is_none()
            })
        });
        // Leftovers from an interrupted round would block the removal.
        self.delete(&remains).await?;
        let placed = driver()?.files.placed_releases().await?;
        let mut bytes_in_use = 0;
        for (version, manifest) in placed {
            if state.removed_release(&app.spec.release, &version).is_none() {
                left.placed.insert(manifest);
                continue;
            }
            let removal = remove(&*driver()?, &version, manifest, &is_wanted).await?;
            if removal == Removal::Gone {
                tracing::info!(app = %app.name(), %version, "deleting a release that the cluster has removed");
                continue;
            }
            left.placed.insert(manifest);
            left.is_unfinished = true;
            if removal == Removal::InUse {
                let known = sizes.get(&manifest).copied();
                let tree = root.join("versions").join(version.as_str());
                let size = blocking(move || known.unwrap_or_else(|| unshared_bytes(&tree))).await;
                sizes.insert(manifest, size);
                bytes_in_use += size;
            }
        }
        left.notes.extend(restart_note(app.name(), bytes_in_use));
        self.delete(&remains).await?;
        let strays = remains.strays(MAX_LISTED + 1).await?;
        if !strays.is_empty() {
            let named: Vec<_> = strays.iter().take(MAX_LISTED).map(|path| path.to_string_lossy()).collect();
            let more = if strays.len() > MAX_LISTED { " and more" } else { "" };
            left.notes.push(message!(
                "removed releases contained unknown files"; hint: "move or delete {}{more}", named.join(", ")
            ));
        }
        Ok(())
    }
}

/// The space that deleting this tree would free. It is only for a note, so what cannot be read counts as nothing.
fn unshared_bytes(path: &Path) -> u64 {
    let Ok(found) = path.symlink_metadata() else { return 0 };
    let own = found.blocks() * 512;
    if found.is_dir() {
        let entries = std::fs::read_dir(path).into_iter().flatten().flatten();
        return own + entries.map(|entry| unshared_bytes(&entry.path())).sum::<u64>();
    }
    if found.nlink() == 1 { own } else { 0 }
}

fn restart_note(app: &AppName, bytes_in_use: u64) -> Option<Message> {
    (bytes_in_use >= MIN_NOTED_BYTES).then(|| {
        message!(
            "a restart of app {app} would free {} MiB of removed releases that its VM may still use",
            bytes_in_use >> 20;
            hint: "run `relupctl app restart {app}`"
        )
    })
}

async fn remove(
    driver: &Driver,
    version: &ReleaseVersion,
    manifest: Digest,
    is_wanted: &Wanted,
) -> Result<Removal, DriverError> {
    // Checked under the lock, so that no rollout can start to use the release in between.
    match driver.try_store() {
        Some(store) if !is_wanted(version) => store.remove(version, manifest).await,
        Some(_) | None => Ok(Removal::Later),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use relupd_core::samples;

    #[test]
    fn the_space_that_a_restart_would_free_is_noted_once_it_is_large() {
        assert_eq!(restart_note(&samples::app(), MIN_NOTED_BYTES - 1), None);
        let note = restart_note(&samples::app(), 600 << 20).unwrap().line();
        assert!(note.starts_with("a restart of app shop would free 600 MiB"), "{note}");
        assert!(note.ends_with("`relupctl app restart shop`"), "{note}");
    }
}
