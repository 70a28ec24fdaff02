//! Connects to a daemon, over the local socket or over TLS to any node of a cluster.

pub(crate) mod contexts;
mod fingerprint;
pub(crate) mod membership;
mod remote;
mod renewal;
pub(crate) mod status;
pub(crate) mod stored_spec;
mod target;
mod tunnel;
pub(crate) mod version;

pub(crate) use remote::Remote;
pub(crate) use target::{DEFAULT_SOCKET, Target, TargetArgs, shell_word};

use crate::error::Context as _;
use crate::error::exit::ServerError;
use crate::identity::Identity;
use crate::output::OutputFormat;
use hyper_util::rt::TokioIo;
use relupd_core::{bail, message};
use relupd_proto::api::v1;
use relupd_proto::version::{is_too_old, user_agent};
use remote::Channels;
use std::io::ErrorKind;
use std::path::Path;
use std::time::Duration;
use tokio::net::UnixStream;
use tonic::codec::CompressionEncoding::Gzip;
use tonic::transport::{Channel, Endpoint, Uri};
use tonic::{Response, Status};
use tower::service_fn;
use v1::release_service_client::ReleaseServiceClient;

/// Up to this many bytes pass even a slow link before a ping times out.
const SMALL_TRANSFER: u64 = 32 << 10;

impl Target {
    async fn connect(&self) -> anyhow::Result<Channels> {
        match self {
            Self::Socket(path) => {
                let calls = connect_socket(path).await?;
                Ok(Channels { transfers: calls.clone(), calls })
            }
            Self::Remote(remote) => remote.connect(None).await,
        }
    }
}

async fn connect_socket(path: &Path) -> anyhow::Result<Channel> {
    // Connect directly first, because a channel's error does not include the cause.
    if let Err(error) = UnixStream::connect(path).await {
        let remedy = match error.kind() {
            ErrorKind::PermissionDenied => "run relupctl as root or as the daemon's user",
            ErrorKind::NotFound | ErrorKind::ConnectionRefused => {
                "start relupd, or pass --socket; in a project, pass --local or run `relupctl setup HOST`"
            }
            _ => "specify another socket with --socket",
        };
        bail!("cannot connect to relupd at {}: {error}", path.display(); hint: "{remedy}");
    }
    let path = path.to_owned();
    let connector = service_fn(move |_: Uri| {
        let path = path.clone();
        async move { UnixStream::connect(path).await.map(TokioIo::new) }
    });
    // HTTP/2 needs a name; it is never looked up.
    let endpoint = Endpoint::from_static("http://relupd.local").user_agent(user_agent())?;
    Ok(endpoint.connect_with_connector(connector).await?)
}

/// A connection to a daemon, and the output options.
#[derive(Clone)]
pub(crate) struct Session {
    target: Target,
    channels: Channels,
    /// The version that the daemon has last sent.
    daemon_version: Option<String>,
    pub(crate) format: OutputFormat,
    pub(crate) verbose: bool,
    /// As given with --timeout.
    pub(crate) timeout: Option<Duration>,
}

impl Session {
    /// Connects to a daemon of any version. Most commands go on with [`Self::require_supported`].
    pub(crate) async fn open(
        target: Target,
        format: OutputFormat,
        verbose: bool,
        timeout: Option<Duration>,
    ) -> anyhow::Result<Self> {
        let channels = target.connect().await?;
        let mut session = Self { target, channels, daemon_version: None, format, verbose, timeout };
        if let Some(warning) = session.refresh_identity().await? {
            format.note(warning);
        }
        Ok(session)
    }

    pub(crate) const fn target(&self) -> &Target {
        &self.target
    }

    /// The session for calls that send or receive this many bytes.
    pub(crate) fn for_transfer(&self, bytes: u64) -> Self {
        let mut session = self.clone();
        if bytes > SMALL_TRANSFER {
            session.channels.calls = self.channels.transfers.clone();
        }
        session
    }

    /// Returns a release client. Over a network, its requests and responses are compressed.
    pub(crate) fn compressed_releases(&self) -> ReleaseServiceClient<Channel> {
        match self.target {
            Target::Socket(_) => self.releases(),
            Target::Remote(_) => self.releases().accept_compressed(Gzip).send_compressed(Gzip),
        }
    }

    /// A session with a voter, if this one is with a remote learner and a voter can be reached.
    /// After a failure the caller sends its request to this session's node, which reports the problem.
    pub(crate) async fn with_voter(&self) -> Option<Self> {
        let Target::Remote(remote) = &self.target else { return None };
        let cluster =
            answer(self.cluster().get_status(v1::GetStatusRequest::default()).await).ok()?.cluster?;
        let voters: Vec<_> =
            cluster.nodes.into_iter().filter(|node| node.raft_role() == v1::RaftRole::Voter).collect();
        if voters.iter().any(|voter| voter.id == cluster.this_node) {
            return None;
        }
        // A daemon that is too old would ignore the limits of a new key.
        let supported = voters.into_iter().filter(|voter| !is_too_old(&voter.daemon_version));
        let addresses = supported.map(|voter| voter.address).collect();
        let target = Target::Remote(Box::new(Remote { addresses, context: None, ..(**remote).clone() }));
        Some(Self { channels: target.connect().await.ok()?, target, ..self.clone() })
    }

    /// Reconnects, possibly to another node.
    pub(crate) async fn reconnect(&mut self) -> anyhow::Result<()> {
        // Another relupctl may have renewed the identity since.
        if let Target::Remote(remote) = &mut self.target
            && let Some(Ok(identity)) = remote.identity.directory.as_deref().map(Identity::read)
        {
            remote.identity = identity;
        }
        self.channels = self.target.connect().await?;
        Ok(())
    }
}

macro_rules! clients {
    ($($name:ident: $module:ident :: $client:ident),* $(,)?) => {
        impl Session {
            $(pub(crate) fn $name(&self) -> v1::$module::$client<Channel> {
                v1::$module::$client::new(self.channels.calls.clone())
            })*
        }
    };
}

clients! {
    cluster: cluster_service_client::ClusterServiceClient,
    authority: authority_service_client::AuthorityServiceClient,
    nodes: node_service_client::NodeServiceClient,
    operators: operator_service_client::OperatorServiceClient,
    releases: release_service_client::ReleaseServiceClient,
    apps: app_service_client::AppServiceClient,
    plans: plan_service_client::PlanServiceClient,
    upgrades: upgrade_service_client::UpgradeServiceClient,
    rollouts: rollout_service_client::RolloutServiceClient,
    schedules: schedule_service_client::ScheduleServiceClient,
    quarantines: quarantine_service_client::QuarantineServiceClient,
    events: event_service_client::EventServiceClient,
    consoles: console_service_client::ConsoleServiceClient,
    audits: audit_service_client::AuditServiceClient,
    usage: usage_service_client::UsageServiceClient,
    webhooks: webhook_service_client::WebhookServiceClient,
}

/// Unwraps a response, or converts the daemon's error.
pub(crate) fn answer<T>(result: Result<Response<T>, Status>) -> Result<T, ServerError> {
    Ok(result.map_err(ServerError::from)?.into_inner())
}

/// Unwraps a response field that every daemon sets.
pub(crate) fn present<T>(part: Option<T>) -> anyhow::Result<T> {
    part.context(message!(
        "incomplete response from the daemon"; hint: "check that relupctl and relupd versions match"
    ))
}
