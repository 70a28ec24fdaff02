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

pub use order::{InstallPhase, PackageOrder, Progress};
pub use trust::{TrustedKeys, Untrusted};

use crate::cluster::Cluster;
use crate::config::{Installer, UpgradeSettings};
use crate::store::fetch::fetch_file;
use crate::store::{Store, StorePeers};
use relupd_core::format::Format;
use relupd_core::ids::NodeId;
use relupd_core::{AnyError, Message, bail, causes, ensure, message};
use relupd_host::service::systemd::ManagerProxy;
use relupd_release::package::{self, Statement};
use relupd_sys::clock::wall;
use relupd_sys::program::program;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;
use tokio::process::Command;
use tokio::sync::Mutex;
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
    pub async fn take(&self, sender: NodeId, order: PackageOrder) -> Result<(), Message> {
        let Ok(_one) = self.taking.try_lock() else {
            bail!("this node is already processing another upgrade request")
        };
        self.stage(sender, order).await.map_err(|error| Message::of(&*error))?;
        start(&self.settings.installer, &self.staged).await
    }

    /// Checks the order, and puts it and its package where the installer looks for them.
    async fn stage(&self, sender: NodeId, order: PackageOrder) -> Result<(), AnyError> {
        if let Some(progress) =
            Progress::read(&self.settings.directory).filter(|last| last.phase.is_unfinished())
        {
            bail!("the installer is still upgrading from {} to {}", progress.from, progress.to);
        }
        let keys = self.trusted_keys()?;
        let statement = keys.verify(&order.statement, &order.signature, wall().as_second())?;
        // The cluster may need this node for its quorum. The installer checks this again.
        let quorum = self.cluster.read_barrier().await;
        quorum.map_err(|error| message!("the node has no quorum: {error}").with_hints_of(&error))?;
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
        let staged =
            staging.await.map_err(|error| causes(&error).context("staging the package was interrupted"))?;
        staged.map_err(|error| {
            causes(&error).context(format!("cannot stage the package in {}", self.staged.display()))
        })?;
        tracing::info!(order = name, version = statement.version, giver = %sender, "handing a relupd package to the installer");
        Ok(())
    }

    fn trusted_keys(&self) -> Result<TrustedKeys, Untrusted> {
        TrustedKeys::read(&self.settings.keys, None)
    }

    async fn fetch(&self, sender: NodeId, statement: &Statement) -> Result<(), Message> {
        let state = self.cluster.state();
        let others = state.present_nodes().map(|node| node.id).filter(|id| *id != sender);
        let peers: Vec<NodeId> =
            std::iter::once(sender).chain(others).filter(|id| *id != self.cluster.me()).collect();
        let fetched = fetch_file(&self.store, &*self.peers, &peers, statement.digest, statement.size).await;
        fetched.map_err(|error| Message::of(&error).context("cannot fetch the package"))
    }

    /// Catches packages that the installer would refuse, or whose daemon would fail to start.
    async fn check(&self, statement: &Statement) -> Result<(), AnyError> {
        let content = self.store.read(statement.digest).await?;
        let facts = package::read(content.as_ref())?;
        let (reads, writes) = (facts.format, self.cluster.state().format);
        ensure!(
            Format(reads) >= writes,
            "the package reads format {reads}, but the cluster writes format {writes}, which cannot be lowered";
            hint: "choose a newer package"
        );
        if let Some(host) = program().architecture.as_ref().filter(|host| **host != facts.architecture) {
            bail!("the package is for {}, but this host is {host}", facts.architecture);
        }
        Ok(())
    }
}

/// The only unit that polkit lets the daemon's user start, apart from those of apps.
const UNIT: &str = "relupd-upgrade.service";

const START_TIMEOUT: Duration = Duration::from_secs(25);

/// Starts the installer, which looks for an order in `staged` and records the result.
async fn start(installer: &Installer, staged: &Path) -> Result<(), Message> {
    match installer {
        Installer::Unit => match tokio::time::timeout(START_TIMEOUT, start_unit()).await {
            Ok(started) => started.map_err(|error| message!("cannot start {UNIT}: {error}")),
            Err(_) => Err(message!("cannot start {UNIT}: systemd is not responding")),
        },
        Installer::Program(program) => {
            let mut command = Command::new(program);
            command.arg(staged).stdin(Stdio::null()).process_group(0);
            let mut child = command.spawn().map_err(|error| {
                causes(&error).context(format!("cannot run the installer {}", program.display()))
            })?;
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
