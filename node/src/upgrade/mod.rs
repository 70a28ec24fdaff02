//! Upgrades relupd itself on one host. The daemon accepts an install order, fetches the package and hands both to the
//! host's installer, `relupd install-package`, which runs as root in relupd-upgrade.service.
//!
//! Invariants:
//! - The daemon cannot make the installer install a package unless it is signed by a key that root pinned on this host.
//! - Only root can modify the files that the installer verifies.
//! - The host always has a package that is known to work. After a crash the installer rolls back to it.

pub mod host;
mod order;
pub mod peers;
mod trust;

pub use order::{InstallPhase, PackageOrder, Progress, StagedError};
pub use trust::{TrustedKeys, Untrusted};

use crate::cluster::Cluster;
use crate::config::{Installer, UpgradeSettings};
use crate::store::fetch::{FetchError, fetch_file};
use crate::store::{Store, StoreError, StorePeers};
use relupd_core::format::Format;
use relupd_core::ids::NodeId;
use relupd_host::service::systemd::ManagerProxy;
use relupd_raft::ReadError;
use relupd_release::package::{self, PackageError, Statement};
use relupd_sys::clock::wall;
use relupd_sys::program::program;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;
use tokio::process::Command;
use tokio::sync::Mutex;
use tokio::task::JoinError;
use zbus::Connection;

/// How long a report waits for the quorum. It must be returned promptly, even if unconfirmed.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);

/// Relative to the state directory.
const STAGED: &str = "upgrade";

/// A daemon's version and upgrade status.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DaemonReport {
    /// The version of the package, or of the program if it was not installed from a package.
    pub version: String,
    /// `None` if the program was not installed from a package.
    pub architecture: Option<String>,
    /// The newest format that it reads.
    pub reads: u16,
    /// Whether a quorum has just confirmed that the node is up to date.
    pub confirmed: bool,
    /// The digests of the keys that the host accepts packages from.
    pub trusted: Vec<String>,
    pub progress: Option<Progress>,
}

/// Why this node rejects an order.
#[derive(Debug, thiserror::Error, miette::Diagnostic)]
pub enum OrderError {
    #[error("this node is already processing another upgrade request")]
    Busy,
    #[error("the installer is still upgrading from {from} to {to}")]
    InProgress { from: String, to: String },
    #[error(transparent)]
    #[diagnostic(transparent)]
    Untrusted(#[from] Untrusted),
    #[error("the node has no quorum: {0}")]
    #[diagnostic(forward(0))]
    NoQuorum(ReadError),
    #[error("cannot fetch the package")]
    #[diagnostic(forward(0))]
    Fetch(#[source] FetchError),
    #[error(transparent)]
    #[diagnostic(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    #[diagnostic(transparent)]
    Package(#[from] PackageError),
    #[error(
        "the package reads format {reads}, but the cluster writes format {writes}, which cannot be lowered"
    )]
    #[diagnostic(help("choose a newer package"))]
    Format { reads: u16, writes: Format },
    #[error("the package is for {package}, but this host is {host}")]
    Architecture { package: String, host: String },
    #[error("cannot stage the package in {path}")]
    Stage {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error("staging the package was interrupted")]
    Interrupted(#[from] JoinError),
    #[error(transparent)]
    Installer(#[from] InstallerError),
}

/// Handles orders to upgrade relupd on this host.
pub struct Upgrades {
    settings: UpgradeSettings,
    staged: PathBuf,
    cluster: Cluster,
    store: Store,
    peers: Arc<dyn StorePeers>,
    /// Allows one order at a time.
    taking: Mutex<()>,
}

/// The directory in which the daemon stages orders.
#[must_use]
pub fn staged(state_dir: &Path) -> PathBuf {
    state_dir.join(STAGED)
}

impl Upgrades {
    #[must_use]
    pub fn new(
        settings: UpgradeSettings,
        state_dir: &Path,
        cluster: Cluster,
        store: Store,
        peers: Arc<dyn StorePeers>,
    ) -> Self {
        Self { settings, staged: staged(state_dir), cluster, store, peers, taking: Mutex::new(()) }
    }

    pub async fn report(&self) -> DaemonReport {
        let confirmed = self.cluster.has_quorum(CONFIRM_TIMEOUT).await;
        let program = program();
        DaemonReport {
            version: program.version.clone(),
            architecture: program.architecture.clone(),
            reads: Format::NEWEST.0,
            confirmed,
            // If the keys cannot be read, none is trusted. The reply to an order reports the reason.
            trusted: self.trusted_keys().map(|keys| keys.fingerprints()).unwrap_or_default(),
            progress: Progress::read(&self.settings.directory),
        }
    }

    /// Fetches the package, trying `sender` first, and hands it to the installer, which will stop this daemon. An error
    /// means that nothing was handed over.
    pub async fn take(&self, sender: NodeId, order: PackageOrder) -> Result<(), OrderError> {
        let _one = self.taking.try_lock().map_err(|_| OrderError::Busy)?;
        if let Some(progress) =
            Progress::read(&self.settings.directory).filter(|last| last.phase.is_unfinished())
        {
            return Err(OrderError::InProgress { from: progress.from, to: progress.to });
        }
        let keys = self.trusted_keys()?;
        let statement = keys.verify(&order.statement, &order.signature, wall().as_second())?;
        // The cluster may need this node for its quorum. The installer checks this again.
        self.cluster.read_barrier().await.map_err(OrderError::NoQuorum)?;
        self.fetch(sender, &statement).await?;
        self.check(&statement).await?;
        if let Err(error) = self.store.keep_only_package(statement.digest).await {
            tracing::warn!(error = relupd_core::chain(&error), "cannot delete old relupd packages");
        }
        let (store, digest) = (self.store.clone(), statement.digest);
        let staged = self.staged.clone();
        let name = order.order.clone();
        let staging = tokio::task::spawn_blocking(move || {
            order.stage(&staged, |path| store.link(digest, path).map_err(io::Error::other))
        });
        staging.await?.map_err(|source| OrderError::Stage { path: self.staged.clone(), source })?;
        tracing::info!(order = name, version = statement.version, giver = %sender, "handing a relupd package to the installer");
        Ok(start(&self.settings.installer, &self.staged).await?)
    }

    fn trusted_keys(&self) -> Result<TrustedKeys, Untrusted> {
        TrustedKeys::read(&self.settings.keys, None)
    }

    async fn fetch(&self, sender: NodeId, statement: &Statement) -> Result<(), OrderError> {
        let state = self.cluster.state();
        let others = state.present_nodes().map(|node| node.id).filter(|id| *id != sender);
        let peers: Vec<NodeId> =
            std::iter::once(sender).chain(others).filter(|id| *id != self.cluster.me()).collect();
        let fetched = fetch_file(&self.store, &*self.peers, &peers, statement.digest, statement.size).await;
        fetched.map_err(OrderError::Fetch)
    }

    /// Catches packages that the installer would refuse, or whose daemon would fail to start.
    async fn check(&self, statement: &Statement) -> Result<(), OrderError> {
        let content = self.store.read(statement.digest).await?;
        let facts = package::read(content.as_ref())?;
        let writes = self.cluster.state().format;
        if Format(facts.format) < writes {
            return Err(OrderError::Format { reads: facts.format, writes });
        }
        match &program().architecture {
            Some(own) if *own != facts.architecture => {
                Err(OrderError::Architecture { package: facts.architecture, host: own.clone() })
            }
            Some(_) | None => Ok(()),
        }
    }
}

/// The only unit that polkit lets the daemon's user start, apart from those of apps.
const UNIT: &str = "relupd-upgrade.service";

const START_TIMEOUT: Duration = Duration::from_secs(25);

#[derive(Debug, thiserror::Error, miette::Diagnostic)]
pub enum InstallerError {
    #[error("cannot start {UNIT}: {0}")]
    Unit(zbus::Error),
    #[error("cannot start {UNIT}: systemd is not responding")]
    Silent,
    #[error("cannot run the installer {path}")]
    Program {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
}

/// Starts the installer, which looks for an order in `staged` and records the result.
async fn start(installer: &Installer, staged: &Path) -> Result<(), InstallerError> {
    match installer {
        Installer::Unit => match tokio::time::timeout(START_TIMEOUT, start_unit()).await {
            Ok(started) => started.map_err(InstallerError::Unit),
            Err(_) => Err(InstallerError::Silent),
        },
        Installer::Program(program) => {
            let mut command = Command::new(program);
            command.arg(staged).stdin(Stdio::null()).process_group(0);
            let failed = |source| InstallerError::Program { path: program.clone(), source };
            let mut child = command.spawn().map_err(failed)?;
            // Reap the child when it exits.
            tokio::spawn(async move { child.wait().await });
            Ok(())
        }
    }
}

/// Queues the start and does not wait for it, because the installer will stop this daemon.
async fn start_unit() -> zbus::Result<()> {
    let manager = ManagerProxy::new(&Connection::system().await?).await?;
    manager.start_unit(UNIT, "fail").await.map(drop)
}
