//! Manages the releases on this node: accepts pushed files, fetches missing ones from other nodes, and stages directory
//! trees for the drivers.

mod attachments;
pub(crate) mod availability;
pub(crate) mod compare;
mod cookie;
mod push;
pub(crate) mod relup;

use crate::cluster::Cluster;
use crate::config::Settings;
use crate::store::fetch::{FetchError, fetch, fetch_file, fetch_some};
use crate::store::{SharedFiles, Store, StoreError, StorePeers};
use bytes::Bytes;
use relupd_core::ids::{Digest, NodeId};
use relupd_core::spec::root_on;
use relupd_core::state::rejection::Rejection;
use relupd_core::state::release::{Attachments, ReleaseId, ReleaseRecord};
use relupd_core::{AnyError, Message, causes};
use relupd_host::driver::backend::StagedRelease;
use relupd_host::service::systemd::SystemBus;
use relupd_release::Contents;
use relupd_release::info::{ReleaseError, ReleaseInfo};
use relupd_release::manifest::{EntryKind, Manifest, ManifestEntry};
use relupd_sys::clock::{Monotonic, wall};
use relupd_sys::durable;
use relupd_sys::failure::LogFailure as _;
use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::sync::{Mutex, Semaphore};

/// Disk space reserved for the raft log, snapshots and app logs.
const LEFT_FREE: u64 = 64 << 20;

/// Reads the content of an entry's file.
type ReadEntry = dyn FnMut(&ManifestEntry) -> std::io::Result<Vec<u8>>;

#[derive(Debug, thiserror::Error, miette::Diagnostic)]
pub(crate) enum RequestError {
    #[error(transparent)]
    #[diagnostic(transparent)]
    Rejected(#[from] Rejection),
    #[error("{0}")]
    #[diagnostic(forward(0))]
    Invalid(Message),
    /// A dependency is temporarily unreachable.
    #[error("{0}")]
    #[diagnostic(forward(0))]
    Unavailable(Message),
    #[error(transparent)]
    #[diagnostic(transparent)]
    Store(#[from] StoreError),
    /// A bug, or a broken host.
    #[error("cannot {what}")]
    #[diagnostic(forward(source))]
    Internal {
        what: String,
        #[source]
        source: AnyError,
    },
}

impl RequestError {
    fn invalid(error: impl miette::Diagnostic) -> Self {
        Self::Invalid(Message::of(&error))
    }

    fn internal(what: &str, source: &dyn std::error::Error) -> Self {
        Self::Internal { what: what.to_owned(), source: causes(source).into() }
    }
}

impl From<FetchError> for RequestError {
    fn from(error: FetchError) -> Self {
        Self::Unavailable(Message::of(&error))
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
    /// Removed releases whose files have been deleted from the store.
    swept: Mutex<Vec<ReleaseId>>,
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
        if let Err(source) = durable::if_found(tokio::fs::remove_dir_all(&staging).await) {
            return Err(StoreError::Io { what: "clear", path: staging, source });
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
            swept: Mutex::default(),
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

    pub(crate) async fn migrations(&self, release: &ReleaseId) -> Result<BTreeSet<String>, FetchError> {
        Ok(relupd_release::migrations::of(&self.partly_fetched(release, |_| false).await?))
    }

    /// The contents of a release. Missing files are fetched from other nodes.
    pub(crate) async fn contents(&self, release: &ReleaseId) -> Result<Contents, RequestError> {
        let manifest = self.fetched(release).await?;
        self.inspect(manifest, |manifest, read| Contents::read(manifest, read)).await
    }

    /// Returns a function that reads files, fetching missing ones. It must be called on a blocking thread.
    fn reader(&self) -> impl FnMut(&ManifestEntry) -> std::io::Result<Vec<u8>> + Send + 'static {
        let (store, peers, others) = (self.store.clone(), Arc::clone(&self.peers), self.others());
        let runtime = tokio::runtime::Handle::current();
        move |entry: &ManifestEntry| match entry.kind {
            EntryKind::File { digest, size, .. } => {
                store.read_blocking(digest).or_else(|_missing_or_corrupt| {
                    runtime
                        .block_on(fetch_file(&store, &*peers, &others, digest, size))
                        .map_err(std::io::Error::other)?;
                    store.read_blocking(digest).map_err(std::io::Error::other)
                })
            }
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
            .map_err(|source| RequestError::internal("read the release", &source))?
            .map_err(RequestError::invalid)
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

    /// Checks that a release fits on the disk before it is fetched for a plan, leaving a reserve for the daemon.
    /// `directory` is where its tree will be staged.
    pub(crate) async fn require_free_space(
        &self,
        release: &ReleaseId,
        directory: Option<&Path>,
    ) -> Result<(), AnyError> {
        let manifest = self.partly_fetched(release, |_| false).await?;
        let contents = manifest.contents();
        let missing = self.store.missing(contents.keys().copied().collect()).await?;
        let coming: u64 = missing.iter().filter_map(|digest| contents.get(digest)).sum();
        // A directory that does not exist yet counts as another disk. Staging the tree reports a lack of space.
        let disk = |path: &Path| std::fs::metadata(path).ok().map(|found| found.dev());
        let shares_disk = directory.is_none_or(|directory| disk(directory) == disk(&self.settings.state_dir));
        let tree = if shares_disk { manifest.size() } else { 0 };
        Ok(self.store.require_free_space(coming + tree + LEFT_FREE).await?)
    }

    /// Fetches a release into the store, if it fits.
    pub(crate) async fn keep_copy(&self, release: &ReleaseId) -> Result<(), AnyError> {
        self.require_free_space(release, None).await?;
        self.fetched(release).await?;
        Ok(())
    }

    /// Stages a verified tree of the release, under `directory` if given. Missing files are fetched from other nodes.
    pub(crate) async fn stage(
        &self,
        release: &ReleaseId,
        directory: Option<PathBuf>,
    ) -> Result<StagedRelease, AnyError> {
        let manifest = self.fetched(release).await?;
        let directory =
            directory.filter(|_| !relupd_sys::fail_point::shares_libraries(release.version.as_str()));
        let whole = directory.is_some();
        // Each call gets its own tree: two apps may stage the same release at the same time, an abandoned
        // attempt may still be writing, and the driver moves directories out of the tree.
        let number = self.staged.fetch_add(1, Ordering::Relaxed);
        let tree =
            directory.unwrap_or_else(|| self.staging.clone()).join(format!("{}-{number}", release.manifest));
        let shared = self.installed_beside(&tree).await.unwrap_or_default();
        self.store.materialize_sharing(Arc::new(manifest), tree.clone(), shared).await?;
        Ok(StagedRelease { version: release.version.clone(), manifest: release.manifest, tree, whole })
    }

    /// The files that this tree can share with the releases in the root in which it is staged.
    async fn installed_beside(&self, tree: &Path) -> Option<SharedFiles> {
        let state = self.cluster.state();
        let me = state.nodes.get(&self.cluster.me())?;
        let (app, spec, versions) = state.apps.values().find_map(|app| {
            let spec = self.settings.complete(&app.spec).ok()?;
            let versions = root_on(&spec, me)?.join("versions");
            tree.starts_with(&versions).then_some((app, spec, versions))
        })?;
        let installed = app.instances.get(&me.id)?.settled.as_ref()?;
        let manifest = self.store.manifest(installed.manifest).await;
        let manifest =
            manifest.ok_or_debug("cannot read the installed release's manifest, so no files are shared")?;
        // Only under systemd does the daemon have a user that no app has.
        let is_read_only =
            self.is_unit && spec.user.as_deref().is_some_and(|user| !["root", "relupd"].contains(&user));
        let mut shared = SharedFiles::of(&versions.join(installed.version.as_str()), &manifest, is_read_only);
        let earlier = app.history.iter().rfind(|entry| entry.revision.manifest != installed.manifest);
        if !is_read_only
            && let Some(earlier) = earlier.map(|entry| &entry.revision)
            && let Ok(manifest) = self.store.manifest(earlier.manifest).await
        {
            shared.add_static_assets(&versions.join(earlier.version.as_str()), &manifest);
        }
        Some(shared)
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
        only_for: BTreeSet::new(),
    }
}

/// Pushes in progress, by manifest: the time of their last activity, and their files.
pub(super) type Pushes = BTreeMap<Digest, (Monotonic, Vec<Digest>)>;
