//! Upgrades relupd itself on one host. The daemon takes an order, fetches the package, and hands both to the
//! host's installer. That runs as root: `relupd install-package`, started as relupd-upgrade.service.
//!
//! Invariants:
//! - The daemon cannot make the installer install a package, unless a key has signed it that root has pinned
//!   on this host.
//! - Only root can still change what the installer verifies.
//! - At any time the host has a package that is known to work. After a crash the installer goes back to it.

pub mod host;
mod order;
mod peers;
mod trust;

pub use order::{InstallPhase, PackageOrder, Progress, StagedError};
pub use peers::{AskError, UpgradeClient, UpgradeHandler};
pub use trust::{TrustedKeys, Untrusted};

use crate::clock::wall;
use crate::cluster::Cluster;
use crate::config::{Installer, UpgradeSettings};
use crate::consensus::ReadError;
use crate::program::program;
use crate::service::systemd::ManagerProxy;
use crate::store::{FetchError, Store, StoreError, StorePeers, fetch_file};
use relupd_core::format::Format;
use relupd_core::ids::NodeId;
use relupd_release::package::{self, PackageError, Statement};
use std::io;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;
use tokio::process::Command;
use tokio::sync::Mutex;
use tokio::task::JoinError;
use zbus::Connection;

/// How long a report waits for the quorum. It has to arrive soon, even if it is not confirmed.
const CONFIRM_PATIENCE: Duration = Duration::from_secs(2);

/// Below the state directory.
const STAGED: &str = "upgrade";

/// What a daemon reports about itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DaemonReport {
    /// The version of the package, or of the program if it was not installed from a package.
    pub version: String,
    /// `None` if the program was not installed from a package.
    pub architecture: Option<String>,
    /// The newest format that it reads.
    pub reads: u16,
    /// Whether a quorum has just confirmed that the node has everything.
    pub confirmed: bool,
    /// The digests of the keys that the host accepts packages from.
    pub trusted: Vec<String>,
    pub progress: Option<Progress>,
}

/// Why this node does not take a package.
#[derive(Debug, thiserror::Error)]
pub enum TakeError {
    #[error("this node is already taking another order")]
    Busy,
    #[error("the installer is still upgrading from {from} to {to}")]
    AtWork { from: String, to: String },
    #[error(transparent)]
    Untrusted(#[from] Untrusted),
    #[error("it has no quorum: {0}")]
    NoQuorum(ReadError),
    #[error("cannot fetch the package")]
    Fetch(#[source] FetchError),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Package(#[from] PackageError),
    #[error(
        "the package reads format {reads}, but the cluster writes format {writes}, which cannot be lowered: choose a newer package"
    )]
    Format { reads: u16, writes: Format },
    #[error("the package is for {package}, and this host is {host}")]
    Architecture { package: String, host: String },
    #[error("cannot stage the package in {path}")]
    Stage {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error("staging the package was interrupted")]
    Ended(#[from] JoinError),
    #[error(transparent)]
    Installer(#[from] InstallerError),
}

/// Takes orders to upgrade this node's host.
pub struct Upgrades {
    settings: UpgradeSettings,
    staged: PathBuf,
    cluster: Cluster,
    store: Store,
    peers: Arc<dyn StorePeers>,
    /// Allows one order at a time.
    taking: Mutex<()>,
}

/// The directory in which the daemon leaves orders.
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
        let confirmed = tokio::time::timeout(CONFIRM_PATIENCE, self.cluster.read_barrier()).await;
        let program = program();
        DaemonReport {
            version: program.version.clone(),
            architecture: program.architecture.clone(),
            reads: Format::NEWEST.0,
            confirmed: matches!(confirmed, Ok(Ok(()))),
            // If the keys cannot be read, the host trusts nobody. The answer to an order tells why.
            trusted: self.trusted_keys().map(|keys| keys.fingerprints()).unwrap_or_default(),
            progress: Progress::read(&self.settings.directory),
        }
    }

    /// Fetches the package and hands it to the installer, which will stop this daemon. `giver` is the first
    /// node that is asked for the file.
    ///
    /// # Errors
    /// If nothing was handed over.
    pub async fn take(&self, giver: NodeId, order: PackageOrder) -> Result<(), TakeError> {
        let _one = self.taking.try_lock().map_err(|_| TakeError::Busy)?;
        if let Some(progress) =
            Progress::read(&self.settings.directory).filter(|last| last.phase.is_unfinished())
        {
            return Err(TakeError::AtWork { from: progress.from, to: progress.to });
        }
        let keys = self.trusted_keys()?;
        let statement = keys.verify(&order.statement, &order.signature, wall().as_second())?;
        // The cluster may need this node for its quorum. The installer checks this again.
        self.cluster.read_barrier().await.map_err(TakeError::NoQuorum)?;
        self.fetch(giver, &statement).await?;
        self.check(&statement).await?;
        if let Err(error) = self.store.keep_only_package(statement.digest).await {
            tracing::warn!(error = relupd_core::chain(&error), "older packages of relupd stay in the store");
        }
        let (store, digest) = (self.store.clone(), statement.digest);
        let staged = self.staged.clone();
        let name = order.order.clone();
        let staging = tokio::task::spawn_blocking(move || {
            order.stage(&staged, |path| store.link(digest, path).map_err(io::Error::other))
        });
        staging.await?.map_err(|source| TakeError::Stage { path: self.staged.clone(), source })?;
        tracing::info!(order = name, version = statement.version, %giver, "handing a package of relupd to the installer");
        Ok(start(&self.settings.installer, &self.staged).await?)
    }

    fn trusted_keys(&self) -> Result<TrustedKeys, Untrusted> {
        TrustedKeys::read(&self.settings.keys, None)
    }

    async fn fetch(&self, giver: NodeId, statement: &Statement) -> Result<(), TakeError> {
        let state = self.cluster.state();
        let others = state.present_nodes().map(|node| node.id).filter(|id| *id != giver);
        let peers: Vec<NodeId> =
            std::iter::once(giver).chain(others).filter(|id| *id != self.cluster.me()).collect();
        let fetched = fetch_file(&self.store, &*self.peers, &peers, statement.digest, statement.size).await;
        fetched.map_err(TakeError::Fetch)
    }

    /// Checks what the installer would refuse, and what would otherwise only show when the new daemon does
    /// not start.
    async fn check(&self, statement: &Statement) -> Result<(), TakeError> {
        let content = self.store.read(statement.digest).await?;
        let facts = package::read(content.as_ref())?;
        let writes = self.cluster.state().format;
        if Format(facts.format) < writes {
            return Err(TakeError::Format { reads: facts.format, writes });
        }
        match &program().architecture {
            Some(own) if *own != facts.architecture => {
                Err(TakeError::Architecture { package: facts.architecture, host: own.clone() })
            }
            Some(_) | None => Ok(()),
        }
    }
}

/// The only unit that polkit lets the daemon's user start, apart from those of apps.
const UNIT: &str = "relupd-upgrade.service";

const PATIENCE: Duration = Duration::from_secs(25);

#[derive(Debug, thiserror::Error)]
pub enum InstallerError {
    #[error("cannot start {UNIT}: {0}")]
    Unit(zbus::Error),
    #[error("cannot start {UNIT}: systemd does not answer")]
    Silent,
    #[error("cannot run the installer {path}")]
    Program {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
}

/// Tells the installer to look for an order in `staged`. The installer writes down the result.
///
/// # Errors
/// If it could not be started.
async fn start(installer: &Installer, staged: &Path) -> Result<(), InstallerError> {
    match installer {
        Installer::Unit => match tokio::time::timeout(PATIENCE, start_unit()).await {
            Ok(started) => started.map_err(InstallerError::Unit),
            Err(_) => Err(InstallerError::Silent),
        },
        Installer::Program(program) => {
            let mut command = Command::new(program);
            command.arg(staged).stdin(Stdio::null()).process_group(0);
            let failed = |source| InstallerError::Program { path: program.clone(), source };
            let mut child = command.spawn().map_err(failed)?;
            // Somebody has to reap it when it ends.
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
