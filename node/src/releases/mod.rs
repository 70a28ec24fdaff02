//! Manages the releases on this node: accepts pushed files, fetches missing ones from other nodes, and stages directory
//! trees for the drivers.

mod attachments;
pub(crate) mod availability;
pub(crate) mod derive;
mod push;
pub(crate) mod relup;

use crate::agent::checks;
use crate::cluster::Cluster;
use crate::config::Settings;
use crate::store::fetch::{FetchError, fetch, fetch_file, fetch_some};
use crate::store::{Store, StoreError, StorePeers};
use bytes::Bytes;
use relupd_core::chain;
use relupd_core::driver::Check;
use relupd_core::format::Change;
use relupd_core::ids::{Digest, NodeId};
use relupd_core::state::rejection::Rejection;
use relupd_core::state::release::Attachments;
use relupd_core::state::release::{ReleaseId, ReleaseRecord};
use relupd_host::driver::backend::{Description, StagedRelease};
use relupd_host::service::systemd::SystemBus;
use relupd_release::Contents;
use relupd_release::diff::{Rebuilt, ReleaseDiff, Side};
use relupd_release::info::{ReleaseError, ReleaseInfo};
use relupd_release::manifest::{EntryKind, Manifest, ManifestEntry};
use relupd_sys::clock::{Monotonic, wall};
use std::collections::BTreeMap;
use std::error::Error;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::sync::{Mutex, Semaphore};
use tokio::task::JoinError;

/// Disk space reserved for the raft log, snapshots and app logs.
const LEFT_FREE: u64 = 64 << 20;

/// Reads the content of an entry's file.
type ReadEntry = dyn FnMut(&ManifestEntry) -> std::io::Result<Vec<u8>>;

/// An error fetching, reading or staging a release on this node.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StageError {
    #[error(transparent)]
    Fetch(#[from] FetchError),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Read(#[from] std::io::Error),
    #[error("{release} has no {path}")]
    NoRel { release: ReleaseId, path: String },
    /// The comparison panicked. It parses files that operators supply, so the caller continues.
    #[error("cannot compare the releases")]
    Ended(#[from] JoinError),
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum RequestError {
    #[error(transparent)]
    Rejected(#[from] Rejection),
    #[error("{0}")]
    Invalid(String),
    /// A dependency is temporarily unreachable.
    #[error("{0}")]
    Unavailable(String),
    #[error(transparent)]
    Store(#[from] StoreError),
    /// A bug, or a broken host.
    #[error("cannot {what}")]
    Internal {
        what: String,
        #[source]
        source: Box<dyn Error + Send + Sync>,
    },
}

impl From<FetchError> for RequestError {
    fn from(error: FetchError) -> Self {
        Self::Unavailable(chain(&error))
    }
}

/// The releases that this node stores or can fetch from other nodes.
pub struct NodeReleases {
    store: Store,
    settings: Arc<Settings>,
    cluster: Cluster,
    bus: SystemBus,
    /// Whether the daemon runs under systemd. If so, it never executes a release's code itself.
    is_unit: bool,
    peers: Arc<dyn StorePeers>,
    staging: PathBuf,
    /// Only one relup is generated at a time, because each one stages a runtime system.
    relups: Semaphore,
    /// Counts the staged trees, to give each a unique name.
    staged: AtomicU64,
    pushes: Mutex<Pushes>,
}

impl NodeReleases {
    /// Opens the store in the state directory, and clears what a previous run left in the staging directory.
    pub async fn open(
        settings: &Arc<Settings>,
        cluster: Cluster,
        peers: Arc<dyn StorePeers>,
        bus: SystemBus,
        is_unit: bool,
    ) -> Result<Self, StoreError> {
        let store = Store::open(settings.state_dir.join("store")).await?;
        let staging = settings.state_dir.join("staging");
        match tokio::fs::remove_dir_all(&staging).await {
            Ok(()) => {}
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
            Err(source) => return Err(StoreError::Io { what: "clear", path: staging, source }),
        }
        Ok(Self {
            store,
            cluster,
            bus,
            is_unit,
            peers,
            staging,
            settings: Arc::clone(settings),
            relups: Semaphore::new(1),
            staged: AtomicU64::new(0),
            pushes: Mutex::default(),
        })
    }

    #[must_use]
    pub fn store(&self) -> &Store {
        &self.store
    }

    async fn info(&self, manifest: &Manifest) -> Result<ReleaseInfo, RequestError> {
        self.inspect(manifest.clone(), |manifest, read| ReleaseInfo::extract(manifest, read)).await
    }

    /// Whether the release has an executable file at this path.
    pub(crate) async fn has_program(&self, release: &ReleaseId, path: &str) -> Result<bool, RequestError> {
        let manifest = self.partly_fetched(release, |_| false).await?;
        Ok(manifest.entry(path).is_some_and(|entry| match &entry.kind {
            EntryKind::File { mode, .. } => mode.is_executable(),
            EntryKind::Symlink { .. } => true,
            EntryKind::Directory => false,
        }))
    }

    /// The contents of a release. Missing files are fetched from other nodes.
    pub(crate) async fn contents(&self, release: &ReleaseId) -> Result<Contents, RequestError> {
        let manifest = self.fetched(release).await?;
        self.inspect(manifest, |manifest, read| Contents::read(manifest, read)).await
    }

    /// Compares two releases, fetching the files that it needs from other nodes.
    pub(crate) async fn diff(&self, from: &ReleaseId, to: &ReleaseId) -> Result<ReleaseDiff, RequestError> {
        let (from, to) = self.read_to_compare(from, to).await?;
        let mut read = self.reader();
        self.inspect(to, move |to, read_to| {
            let mut from = Side::open(&from, &mut read)?;
            ReleaseDiff::between(&mut from, &mut Side::open(to, read_to)?)
        })
        .await
    }

    async fn read_to_compare(
        &self,
        from: &ReleaseId,
        to: &ReleaseId,
    ) -> Result<(Manifest, Manifest), FetchError> {
        let none = |_: &ManifestEntry| false;
        let before = self.partly_fetched(from, none).await?.contents();
        let after = self.partly_fetched(to, none).await?.contents();
        let from = self.partly_fetched(from, |entry| ReleaseDiff::needs_file(entry, &after)).await?;
        Ok((from, self.partly_fetched(to, |entry| ReleaseDiff::needs_file(entry, &before)).await?))
    }

    /// Returns a function that reads files, fetching missing ones. It must be called on a blocking thread.
    fn reader(&self) -> impl FnMut(&ManifestEntry) -> std::io::Result<Vec<u8>> + Send + 'static {
        let (store, peers, others) = (self.store.clone(), Arc::clone(&self.peers), self.others());
        let runtime = tokio::runtime::Handle::current();
        move |entry: &ManifestEntry| match entry.kind {
            EntryKind::File { digest, size, .. } => runtime.block_on(async {
                let fetched = fetch_file(&store, &*peers, &others, digest, size).await;
                fetched.map_err(std::io::Error::other)?;
                store.read(digest).await.map(Vec::from).map_err(std::io::Error::other)
            }),
            EntryKind::Symlink { .. } | EntryKind::Directory => Err(std::io::ErrorKind::InvalidInput.into()),
        }
    }

    /// Runs `work` on a blocking thread, with a function that reads the files of the manifest.
    async fn inspect<T: Send + 'static>(
        &self,
        manifest: Manifest,
        work: impl FnOnce(&Manifest, &mut ReadEntry) -> Result<T, ReleaseError> + Send + 'static,
    ) -> Result<T, RequestError> {
        let mut read = self.reader();
        let result = tokio::task::spawn_blocking(move || work(&manifest, &mut read)).await;
        result
            .map_err(|source| RequestError::Internal {
                what: "read the release".to_owned(),
                source: Box::new(source),
            })?
            .map_err(|error| RequestError::Invalid(chain(&error)))
    }

    async fn fetched(&self, release: &ReleaseId) -> Result<Manifest, FetchError> {
        fetch(&self.store, &*self.peers, &self.others(), release.manifest).await
    }

    /// A release's manifest. Of its files, only the `wanted` ones are fetched.
    async fn partly_fetched(
        &self,
        release: &ReleaseId,
        wanted: impl Fn(&ManifestEntry) -> bool + Sync,
    ) -> Result<Manifest, FetchError> {
        fetch_some(&self.store, &*self.peers, &self.others(), release.manifest, wanted).await
    }

    /// The `.rel` file and the relup of a release. Nothing else of it is fetched.
    pub(crate) async fn describe(&self, release: &ReleaseId) -> Result<Description, StageError> {
        let wanted = |entry: &ManifestEntry| {
            let path = &entry.path;
            path.as_str().starts_with("releases/")
                && (path.file_name() == "relup" || path.file_name().ends_with(".rel"))
        };
        let manifest = self.partly_fetched(release, wanted).await?;
        // A release with another version than it was built as has no usable relup.
        let (rel, relup) = (manifest.rel_path(), format!("releases/{}/relup", release.version));
        let described = self.content_of(&manifest, &rel).await?;
        let described = described.ok_or_else(|| StageError::NoRel { release: release.clone(), path: rel })?;
        let relup = self.content_of(&manifest, &relup).await?.map(Vec::from);
        Ok(Description { rel: described.into(), relup })
    }

    /// Libraries that have the same version in both releases and different content.
    async fn rebuilt(&self, from: &ReleaseId, to: &ReleaseId) -> Result<Rebuilt, StageError> {
        let none = |_: &ManifestEntry| false;
        let before = self.partly_fetched(from, none).await?;
        let after = self.partly_fetched(to, none).await?;
        self.partly_fetched(from, |entry| Rebuilt::needs_file(entry, &after)).await?;
        self.partly_fetched(to, |entry| Rebuilt::needs_file(entry, &before)).await?;
        let read = self.reader();
        Ok(tokio::task::spawn_blocking(move || Rebuilt::between(&before, &after, read)).await??)
    }

    /// The checks that find what the releases' own relup would not apply. A derived relup has a check of its own.
    pub(crate) async fn compared(&self, from: &ReleaseId, to: &ReleaseId) -> Vec<Check> {
        let state = self.cluster.state();
        if state.derived_relup(&to.name, &from.version, &to.version).is_some() {
            return Vec::new();
        }
        let (rebuilt, diff) = tokio::join!(self.rebuilt(from, to), self.diff(from, to));
        let mut checks = Vec::new();
        match rebuilt {
            Ok(rebuilt) => checks.push(checks::libraries_check(&rebuilt)),
            Err(error) => checks.push(checks::unknown_check(checks::LIBRARIES, &chain(&error))),
        }
        let diff = match diff {
            Ok(diff) => diff,
            Err(error) => {
                return [checks, vec![checks::unknown_check(checks::PROCESSES, &chain(&error))]].concat();
            }
        };
        checks.extend(checks::process_checks(&diff, state.format.has(Change::WholeUpgrades)));
        let Some(script) = diff.script else { return checks };
        match self.missed_until_boot(from, to, script.clone()).await {
            Ok(missed) => checks.extend(checks::startup_check(&missed)),
            Err(error) => checks.push(checks::unknown_check(checks::STARTUP, &chain(&error))),
        }
        match self.omissions(from, to, script).await {
            Ok(omissions) => {
                let may_refuse = state.format.has(Change::DerivedRelups);
                checks.extend(checks::omission_checks(&omissions, may_refuse, state.has_booted(to)));
            }
            Err(error) => checks.push(checks::unknown_check(checks::COMPLETE, &chain(&error))),
        }
        checks
    }

    /// Checks that a release fits on the disk before it is fetched for a plan, leaving a reserve for the daemon.
    /// `directory` is where its tree will be staged.
    pub(crate) async fn require_free_space(
        &self,
        release: &ReleaseId,
        directory: Option<&Path>,
    ) -> Result<(), StageError> {
        let manifest = self.partly_fetched(release, |_| false).await?;
        let contents = manifest.contents();
        let missing = self.store.missing(contents.keys().copied().collect()).await?;
        let coming: u64 = missing.iter().filter_map(|digest| contents.get(digest)).sum();
        let disk = |path: &Path| std::fs::metadata(path).ok().map(|found| found.dev());
        let shares_disk = directory.is_none_or(|directory| disk(directory) == disk(&self.settings.state_dir));
        let tree = if shares_disk { manifest.size() } else { 0 };
        Ok(self.store.require_free_space(coming + tree + LEFT_FREE).await?)
    }

    /// Stages a verified tree of the release, under `directory` if given. Missing files are fetched from other nodes.
    pub(crate) async fn stage(
        &self,
        release: &ReleaseId,
        directory: Option<PathBuf>,
    ) -> Result<StagedRelease, StageError> {
        let manifest = self.fetched(release).await?;
        let whole = directory.is_some();
        // Each call gets its own tree: two apps may stage the same release at the same time, an abandoned
        // attempt may still be writing, and the driver moves directories out of the tree.
        let number = self.staged.fetch_add(1, Ordering::Relaxed);
        let tree =
            directory.unwrap_or_else(|| self.staging.clone()).join(format!("{}-{number}", release.manifest));
        self.store.materialize(Arc::new(manifest), tree.clone()).await?;
        Ok(StagedRelease { version: release.version.clone(), manifest: release.manifest, tree, whole })
    }

    /// Reads one of a release's files; `None` if there is no such file.
    async fn content_of(&self, manifest: &Manifest, path: &str) -> Result<Option<Bytes>, StoreError> {
        match manifest.entry(path).map(|entry| &entry.kind) {
            Some(EntryKind::File { digest, .. }) => self.store.read(*digest).await.map(Some),
            Some(EntryKind::Symlink { .. } | EntryKind::Directory) | None => Ok(None),
        }
    }

    fn others(&self) -> Vec<NodeId> {
        let (state, me) = (self.cluster.state(), self.cluster.me());
        state.present_nodes().map(|node| node.id).filter(|node| *node != me).collect()
    }
}

fn parse(bytes: &[u8]) -> Result<Manifest, RequestError> {
    Manifest::parse(bytes).map_err(|error| RequestError::Invalid(chain(&error)))
}

fn record(manifest: &Manifest, info: ReleaseInfo, who: &str) -> ReleaseRecord {
    ReleaseRecord {
        id: ReleaseId { name: info.name, version: info.version, manifest: manifest.digest() },
        erts: info.includes_erts.then(|| info.erts.to_string()),
        applications: info.applications.iter().map(ToString::to_string).collect(),
        hot_up_from: info.hot_up_from,
        hot_down_to: info.hot_down_to,
        size: info.size,
        files: info.files,
        pushed_by: who.to_owned(),
        pushed_at: wall(),
        made_from: None,
        has_run: false,
        attachments: Attachments::default(),
        origin: None,
    }
}

/// Pushes in progress, by manifest: the time of their last activity, and their files.
pub(super) type Pushes = BTreeMap<Digest, (Monotonic, Vec<Digest>)>;
