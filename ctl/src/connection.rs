//! Selects a daemon and connects to it, over the local socket or over TLS to any node of a cluster.

use crate::exit::ServerError;
use crate::files::{self, Credentials};
use crate::output::OutputFormat;
use anyhow::{Context as _, bail};
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use hyper_util::rt::TokioIo;
use relupd_proto::api::v1;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::env;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::net::UnixStream;
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Identity, Uri};
use tonic::{Response, Status};
use tower::service_fn;

/// The socket of the packaged daemon.
const DEFAULT_SOCKET: &str = "/run/relupd/relupd.sock";

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// A host that is down never responds, so the next address is tried in parallel after this delay.
const HEAD_START: Duration = Duration::from_millis(250);

/// A watch detects a dead node within this interval plus `CONNECT_TIMEOUT`.
const KEEPALIVE: Duration = Duration::from_secs(10);

/// The daemon to connect to.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Target {
    /// The local daemon.
    Socket(PathBuf),
    /// Any node of a cluster.
    Remote(Remote),
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Remote {
    /// The operator's identity directory.
    pub(crate) identity: PathBuf,
    pub(crate) addresses: Vec<String>,
}

#[derive(Clone, Debug, Default, clap::Args)]
#[command(next_help_heading = "Connection")]
pub(crate) struct TargetArgs {
    /// Socket of the local daemon [default: /run/relupd/relupd.sock]
    #[arg(long, global = true, value_name = "PATH", env = "RELUPCTL_SOCKET", hide_env_values = true)]
    socket: Option<PathBuf>,
    /// Use this context from ~/.config/relupctl/contexts.toml
    #[arg(long, global = true, value_name = "NAME", env = "RELUPCTL_CONTEXT", hide_env_values = true)]
    context: Option<String>,
    /// Connect to this node instead of those in the identity's operator.toml; requires --identity
    #[arg(long, global = true, value_name = "HOST:PORT")]
    address: Option<String>,
    /// Identity directory, as created by `relupctl operator add`
    #[arg(long, global = true, value_name = "DIR", env = "RELUPCTL_IDENTITY", hide_env_values = true)]
    identity: Option<PathBuf>,
    /// Use this environment from relupd.app.toml, and its context
    #[arg(long, global = true, value_name = "NAME")]
    pub(crate) env: Option<String>,
    /// Use the project's private cluster on this machine
    #[arg(long, global = true, conflicts_with = "env")]
    pub(crate) local: bool,
}

impl TargetArgs {
    /// How the user named the cluster, if by name.
    pub(crate) fn flag(&self) -> Option<String> {
        match self {
            Self { local: true, .. } => Some("--local".to_owned()),
            Self { env: Some(name), .. } => Some(format!("--env {name}")),
            Self { context: Some(name), identity: None, .. } => Some(format!("--context {name}")),
            Self { .. } => None,
        }
    }

    /// The cluster of an environment. An identity is used only if this machine has no such context, as in CI, so that
    /// a variable left in a shell cannot send one environment's spec to another's cluster.
    pub(crate) fn resolve_context(self, context: &str) -> anyhow::Result<Target> {
        if let Some(other) = self.context.as_deref().filter(|other| *other != context) {
            bail!("the environment uses context {context}, but --context or RELUPCTL_CONTEXT names {other}");
        }
        if self.identity.is_some() && !read_contexts(&contexts_path())?.contexts.contains_key(context) {
            return self.resolve();
        }
        Self { context: Some(context.to_owned()), ..Self::default() }.resolve()
    }

    /// In order of precedence: `--identity`, `--context`, `--socket`, the default context, the default socket.
    pub(crate) fn resolve(self) -> anyhow::Result<Target> {
        if let Some(identity) = self.identity {
            let addresses = match self.address {
                Some(address) => vec![address],
                None => files::read_profile(&identity)?.addresses,
            };
            return Ok(Target::Remote(Remote { identity, addresses }));
        }
        if self.address.is_some() {
            bail!("a remote node only accepts operators; hint: use --address with --identity DIR");
        }
        if self.context.is_none()
            && let Some(socket) = self.socket
        {
            return Ok(Target::Socket(socket));
        }
        let remote = find_context(self.context.as_deref())?;
        Ok(remote.map_or_else(|| Target::Socket(DEFAULT_SOCKET.into()), Target::Remote))
    }
}

/// `~/.config/relupctl/contexts.toml`
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct Contexts {
    default: Option<String>,
    #[serde(default)]
    contexts: BTreeMap<String, ContextEntry>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct ContextEntry {
    /// The operator's identity directory.
    identity: PathBuf,
    /// IP:PORT. Defaults to the addresses in the identity directory.
    #[serde(default)]
    addresses: Vec<String>,
}

/// The named context, or the default one; `None` if no name is given and there is no default.
fn find_context(name: Option<&str>) -> anyhow::Result<Option<Remote>> {
    let path = contexts_path();
    let contexts = match read_contexts(&path) {
        // Under `sudo -u`, HOME may still belong to another user. Fall back to the socket.
        Err(error) if name.is_none() && files::is_kind(&error, ErrorKind::PermissionDenied) => {
            return Ok(None);
        }
        read => read?,
    };
    let Some(name) = name.or(contexts.default.as_deref()) else { return Ok(None) };
    let Some(entry) = contexts.contexts.get(name) else {
        let known: Vec<&str> = contexts.contexts.keys().map(String::as_str).collect();
        let known = if known.is_empty() { "none".to_owned() } else { known.join(", ") };
        bail!("context {name:?} not found in {} (available: {known})", path.display());
    };
    let identity = locate(&entry.identity, path.parent().unwrap_or(Path::new("/")));
    let addresses = if entry.addresses.is_empty() {
        files::read_profile(&identity)?.addresses
    } else {
        files::check_addresses(&entry.addresses, &path)?
    };
    Ok(Some(Remote { identity, addresses }))
}

/// Resolves `~`, and paths that are relative to the working directory or to the file that names them.
fn locate(identity: &Path, directory_of_file: &Path) -> PathBuf {
    if let (Ok(below), Some(home)) = (identity.strip_prefix("~"), env::var_os("HOME")) {
        return Path::new(&home).join(below);
    }
    if identity.exists() { identity.to_owned() } else { directory_of_file.join(identity) }
}

fn read_contexts(path: &Path) -> anyhow::Result<Contexts> {
    let Some(text) = files::read_optional_text(path)? else { return Ok(Contexts::default()) };
    toml::from_str(&text)
        .map_err(|error| files::explain_toml(&error, &text))
        .with_context(|| format!("cannot parse {}", path.display()))
}

fn contexts_path() -> PathBuf {
    let config = match env::var_os("XDG_CONFIG_HOME") {
        Some(config) => PathBuf::from(config),
        None => match env::var_os("HOME") {
            Some(home) => Path::new(&home).join(".config"),
            // Without a home directory there are no contexts, but the socket still works.
            None => PathBuf::from("/nonexistent"),
        },
    };
    config.join("relupctl").join("contexts.toml")
}

impl Target {
    async fn connect(&self) -> anyhow::Result<Channel> {
        match self {
            Self::Socket(path) => connect_socket(path).await,
            Self::Remote(remote) => connect_remote(remote).await,
        }
    }
}

async fn connect_socket(path: &Path) -> anyhow::Result<Channel> {
    // Connect directly first, because a channel's error does not include the cause.
    if let Err(error) = UnixStream::connect(path).await {
        let remedy = match error.kind() {
            ErrorKind::PermissionDenied => "run relupctl as root or as the daemon's user",
            ErrorKind::NotFound | ErrorKind::ConnectionRefused => {
                "start relupd, or specify its socket with --socket"
            }
            _ => "specify another socket with --socket",
        };
        bail!("cannot connect to relupd at {}: {error}; hint: {remedy}", path.display());
    }
    let path = path.to_owned();
    let connector = service_fn(move |_: Uri| {
        let path = path.clone();
        async move { UnixStream::connect(path).await.map(TokioIo::new) }
    });
    // HTTP/2 needs a name; it is never looked up.
    let endpoint = Endpoint::from_static("http://relupd.local");
    Ok(endpoint.connect_with_connector(connector).await?)
}

async fn connect_remote(remote: &Remote) -> anyhow::Result<Channel> {
    let credentials = files::read_credentials(&remote.identity)?;
    let mut later = remote.addresses.iter();
    let (mut attempts, mut failures) = (FuturesUnordered::new(), Vec::new());
    loop {
        let next = later.next();
        attempts.extend(next.map(async |address| (address, connect_address(address, &credentials).await)));
        let finished = match next {
            Some(_) => tokio::time::timeout(HEAD_START, attempts.next()).await.ok(),
            None => Some(attempts.next().await),
        };
        match finished {
            None => {}
            Some(None) => break,
            Some(Some((_, Ok(channel)))) => return Ok(channel),
            Some(Some((address, Err(error)))) => {
                failures.push(format!("{address}: {}", crate::exit::text(&error)));
            }
        }
    }
    if failures.is_empty() {
        bail!("no node addresses are configured; hint: specify one with --address HOST:PORT");
    }
    bail!("cannot connect to any node ({}); hint: try another --address HOST:PORT", failures.join("; "))
}

async fn connect_address(address: &str, credentials: &Credentials) -> anyhow::Result<Channel> {
    let tls = ClientTlsConfig::new()
        .ca_certificate(Certificate::from_pem(&credentials.authority))
        .identity(Identity::from_pem(&credentials.certificate, &credentials.key))
        .domain_name(&credentials.profile.server_name);
    let endpoint = Endpoint::from_shared(format!("https://{address}"))
        .ok()
        .filter(|endpoint| endpoint.uri().port().is_some())
        .context("invalid address: expected HOST:PORT")?
        .tls_config(tls)
        .context("the identity has an invalid certificate or key")?
        .connect_timeout(CONNECT_TIMEOUT)
        .http2_keep_alive_interval(KEEPALIVE)
        .keep_alive_timeout(CONNECT_TIMEOUT);
    Ok(endpoint.connect().await?)
}

/// A connection to a daemon, and the output options.
pub(crate) struct Session {
    target: Target,
    channel: Channel,
    pub(crate) format: OutputFormat,
    pub(crate) verbose: bool,
    /// As given with --timeout.
    pub(crate) timeout: Option<Duration>,
}

impl Session {
    pub(crate) async fn open(
        target: Target,
        format: OutputFormat,
        verbose: bool,
        timeout: Option<Duration>,
    ) -> anyhow::Result<Self> {
        let channel = target.connect().await?;
        Ok(Self { target, channel, format, verbose, timeout })
    }

    pub(crate) const fn target(&self) -> &Target {
        &self.target
    }

    /// Reconnects, possibly to another node.
    pub(crate) async fn reconnect(&mut self) -> anyhow::Result<()> {
        self.channel = self.target.connect().await?;
        Ok(())
    }
}

macro_rules! clients {
    ($($name:ident: $module:ident :: $client:ident),* $(,)?) => {
        impl Session {
            $(pub(crate) fn $name(&self) -> v1::$module::$client<Channel> {
                v1::$module::$client::new(self.channel.clone())
            })*
        }
    };
}

clients! {
    cluster: cluster_service_client::ClusterServiceClient,
    nodes: node_service_client::NodeServiceClient,
    operators: operator_service_client::OperatorServiceClient,
    releases: release_service_client::ReleaseServiceClient,
    apps: app_service_client::AppServiceClient,
    plans: plan_service_client::PlanServiceClient,
    upgrades: upgrade_service_client::UpgradeServiceClient,
    rollouts: rollout_service_client::RolloutServiceClient,
    quarantines: quarantine_service_client::QuarantineServiceClient,
    events: event_service_client::EventServiceClient,
    consoles: console_service_client::ConsoleServiceClient,
    audits: audit_service_client::AuditServiceClient,
}

/// Unwraps a response, or converts the daemon's error.
pub(crate) fn answer<T>(result: Result<Response<T>, Status>) -> Result<T, ServerError> {
    Ok(result.map_err(ServerError::from)?.into_inner())
}

/// Unwraps a response field that every daemon sets.
pub(crate) fn present<T>(part: Option<T>) -> anyhow::Result<T> {
    part.context("incomplete response from the daemon; hint: check that relupctl and relupd versions match")
}
