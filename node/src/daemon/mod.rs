//! The daemon's lifecycle: it starts the services, serves the API, restarts when needed, and shuts down in order.

pub mod addresses;
mod bootstrap;
mod context;
mod control;
mod disk;
mod error;
mod host_address;
mod host_facts;
mod load;
mod member;
mod reboot;
mod recovery;
mod removal;
mod search;
mod systemd;
mod troubles;
mod upkeep;

use crate::api::{self, ServeError};
use crate::config::Settings;
use crate::telemetry::{Metrics, metrics};
use bootstrap::new_candidate;
use context::{DaemonContext, binding};
use control::{Control, Enrollment, join_with_unit_token};
pub use error::DaemonError;
use member::{RunningMember, StartError, keep_metrics};
use relupd_net::identity::{IdentityDirectory, Stored};
use relupd_net::transport::{Binding, api_server_config};
use relupd_otp::root::layout::CONSOLE_SOCKET;
use relupd_sys::supervisor::{Supervisor, fatal_failure, fatal_on_panic};
use sd_notify::NotifyState;
use std::net::IpAddr;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// The grace period for API calls when the daemon stops. Nothing important depends on their responses.
const CALLS_TIMEOUT: Duration = Duration::from_secs(5);

/// How long to wait for the previous run's port, which is released when the last task of that run exits.
const PORT_TIMEOUT: Duration = Duration::from_secs(5);

/// Why a run of the daemon ended without an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RunEnd {
    Stopped,
    /// The daemon restarts within this process, for work that only a starting daemon can do.
    Restart,
    /// The daemon restarts with a new address. Connected clients are unreachable from then on.
    AddressChanged(IpAddr),
}

/// Runs the daemon until `stop`, restarting it within this process when needed. Apps keep running even if it fails.
pub async fn run(settings: Settings, stop: CancellationToken) -> Result<(), DaemonError> {
    // This first call of `program` must come before a package can replace the program on disk.
    tracing::info!(version = relupd_sys::program::program().version, "relupd is starting");
    let mut settings = settings;
    // Lock once for all runs, because leftover tasks of one run may still hold the lock.
    let directory = Arc::new(IdentityDirectory::open(&settings.state_dir)?);
    loop {
        let Some(found) = stop.run_until_cancelled(host_address::find_address(&mut settings)).await else {
            return Ok(());
        };
        found?;
        let ended = run_once(Arc::new(settings.clone()), Arc::clone(&directory), stop.clone()).await?;
        if ended == RunEnd::Stopped {
            return Ok(());
        }
        binding(&settings).wait_until_free(PORT_TIMEOUT).await;
        if let RunEnd::AddressChanged(address) = ended {
            settings.listen.set_ip(address);
        }
        tracing::info!("restarting");
    }
}

async fn run_once(
    settings: Arc<Settings>,
    directory: Arc<IdentityDirectory>,
    stop: CancellationToken,
) -> Result<RunEnd, DaemonError> {
    make_directory(&settings.run_dir, 0o711)?;
    make_directory(&settings.state_dir.join("apps"), 0o700)?;
    let stored = directory.load(&settings.node_name)?;
    let (candidate, identity) = match stored {
        Stored::Empty => {
            let candidate = new_candidate(&settings.node_name)?;
            directory.store_candidate(&candidate)?;
            (candidate, None)
        }
        Stored::Candidate(candidate) => (candidate, None),
        Stored::Member(identity) => {
            recovery::carry_out(&settings, identity.cluster, identity.node)?;
            (identity.clone().into_candidate(), Some(identity))
        }
    };
    let daemon = DaemonContext {
        settings: Arc::clone(&settings),
        directory,
        candidate,
        failed: CancellationToken::new(),
        restart: CancellationToken::new(),
        metrics: Metrics::new(),
    };
    let member = match identity {
        Some(identity) => Some(Arc::new(daemon.resume(identity).await.map_err(boxed)?)),
        None => {
            // Nothing listens until there is a cluster, but report an unusable address right away.
            let binding = daemon.binding();
            binding.check()?;
            drop((binding.udp()?, binding.tcp()?));
            None
        }
    };
    serve(daemon, member, stop).await
}

async fn serve(
    daemon: DaemonContext,
    member: Option<Arc<RunningMember>>,
    stop: CancellationToken,
) -> Result<RunEnd, DaemonError> {
    let (settings, metrics) = (Arc::clone(&daemon.settings), daemon.metrics.clone());
    let (restart, failed) = (daemon.restart.clone(), daemon.failed.clone());
    let ending = CancellationToken::new();
    // The servers finish their calls when the daemon stops, so they are not dropped like the loops.
    let tasks = TaskTracker::new();
    let loops = Supervisor::default();
    let remote = daemon.binding();
    let bound = member.is_some().then(|| listen(&remote)).transpose()?;
    let (member, members) = watch::channel(member);
    let socket = api::bind_unix(&settings.api_socket)?;
    let enrollment = Arc::new(Enrollment::new(daemon, member));
    let control = Arc::new(Control::new(Arc::clone(&enrollment), members.clone()));
    if let Some(address) = settings.metrics {
        let listener = metrics::bind(address).await?;
        tasks.spawn(fatal_on_panic(
            "metrics server",
            metrics::serve(listener, metrics.clone(), ending.clone()),
        ));
    }
    let (ends, mut ended) = mpsc::channel(1);
    let consoles =
        api::serve_consoles(&settings.run_dir.join(CONSOLE_SOCKET), control.clone(), ending.clone())?;
    tasks.spawn(fatal_on_panic("console server", report(consoles, ends.clone())));
    let local = api::serve_unix(socket, control.clone(), ending.clone());
    tasks.spawn(fatal_on_panic("local API server", report(local, ends.clone())));
    loops.spawn_finite("systemd watchdog", systemd::feed_watchdog(members.clone()));
    systemd::notify(NotifyState::Ready);
    tracing::info!(node = %settings.node_name, socket = %settings.api_socket.display(), "relupd is ready");

    if bound.is_none()
        && let Some(token) = systemd::join_token()
    {
        let joining = join_with_unit_token(Arc::clone(&control), token, ending.clone());
        tasks.spawn(fatal_on_panic("joining", joining));
    }
    let (mut members, entered) = (members.clone(), members);
    let joined = async {
        // Only a member opens the API's TCP port, because a candidate has no certificate.
        let Ok(member) = members.wait_for(Option::is_some).await.map(|member| member.clone()) else {
            return Ok(());
        };
        let Some(member) = member else { return Ok(()) };
        let listener = match bound {
            Some(listener) => listener,
            None => listen(&remote)?,
        };
        // Each handshake reads the current certificate from the credentials, so this configuration never changes.
        let tls = api_server_config(member.transport.credentials());
        let closing = ending.child_token();
        let serving = api::serve_tls(listener, tls, control.clone(), closing.clone());
        tasks.spawn(fatal_on_panic("remote API server", report(serving, ends.clone())));
        loops.spawn_restarting("metrics", (Arc::clone(&member), metrics), |(member, metrics)| {
            keep_metrics(member, metrics)
        });
        // A removed node closes the port, so that remote clients try another node.
        let _ending = ending.run_until_cancelled(member.removed.cancelled()).await;
        closing.cancel();
        ending.cancelled().await;
        Ok::<(), DaemonError>(())
    };
    let outcome = tokio::select! {
        () = stop.cancelled() => Ok(RunEnd::Stopped),
        () = restart.cancelled() => Ok(RunEnd::Restart),
        address = host_address::address_changed(&settings, entered) => Ok(RunEnd::AddressChanged(address)),
        () = failed.cancelled() => Err(DaemonError::Failed),
        (task, failure) = fatal_failure() => Err(DaemonError::Task { task, failure }),
        Err(error) = joined => Err(error),
        Some(error) = ended.recv() => Err(DaemonError::Api(error)),
    };
    let restarts = matches!(outcome, Ok(RunEnd::Restart | RunEnd::AddressChanged(_)));
    if !restarts {
        systemd::notify(NotifyState::Stopping);
    }
    tracing::info!("relupd is stopping; apps keep running");
    ending.cancel();
    tasks.close();
    loops.stop().await;
    if restarts {
        let _entered = stop.run_until_cancelled(enrollment.turn()).await;
    }
    let member = members.borrow_and_update().clone();
    if let Some(member) = member {
        member.shutdown().await;
    }
    let timeout =
        if matches!(outcome, Ok(RunEnd::AddressChanged(_))) { CALLS_TIMEOUT / 10 } else { CALLS_TIMEOUT };
    if tokio::time::timeout(timeout, tasks.wait()).await.is_err() {
        tracing::debug!("some API calls were interrupted");
    }
    outcome
}

/// Opens the API's port on the cluster's network.
fn listen(remote: &Binding) -> Result<TcpListener, DaemonError> {
    TcpListener::from_std(remote.tcp()?).map_err(DaemonError::Listener)
}

/// Reports a failed server, which stops the daemon: it must not appear alive while it is unreachable.
async fn report(serving: impl Future<Output = Result<(), ServeError>>, failures: mpsc::Sender<ServeError>) {
    if let Err(error) = serving.await {
        drop(failures.try_send(error));
    }
}

fn make_directory(path: &Path, mode: u32) -> Result<(), DaemonError> {
    let made = std::fs::DirBuilder::new().recursive(true).mode(mode).create(path);
    made.map_err(|source| DaemonError::Directory { path: path.to_owned(), source })
}

fn boxed(error: StartError) -> DaemonError {
    DaemonError::Member(Box::new(error))
}
