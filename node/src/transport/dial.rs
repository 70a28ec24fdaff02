//! Outgoing connections: one per node and protocol, dialed only once even with concurrent callers. A connection is
//! established only after the peer's hello.

use super::connection::read_message;
use super::credentials::Credentials;
use super::endpoint::{TransportInner, client_config};
use super::error::{CloseCode, is_alert, ours_is_out_of_time, says_removed, theirs_is_out_of_time};
use super::tls::{self, OTHER_ERROR};
use super::{ConnectError, Connection, FailureLog, Protocol, node_server_name};
use crate::clock::monotonic;
use crate::identity::{PeerIdentity, api_server_name};
use prost::Message;
use quinn::{ClientConfig, ConnectionError};
use relupd_core::chain;
use relupd_core::ids::NodeId;
use relupd_proto::peer::v1::Hello;
use rustls::pki_types::CertificateDer;
use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;

/// Long enough for one or two lost packets, short enough that a dead node does not hold up its caller.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// A daemon restart takes a few seconds. Only nodes that are unreachable for longer are logged.
const LOG_UNREACHABLE_AFTER: Duration = Duration::from_secs(10);
const HELLO_LIMIT: usize = 4096;

/// The cached connection, if any. Locked while it is being dialed.
type Entry = Arc<Mutex<Option<Connection>>>;

pub(super) struct Outgoing {
    entries: Mutex<HashMap<(NodeId, Protocol), Entry>>,
    configs: HashMap<Protocol, ClientConfig>,
    failures: Mutex<FailureLog<(NodeId, Protocol)>>,
}

impl Outgoing {
    pub(super) fn new(credentials: &Arc<Credentials>) -> Self {
        let config = |protocol| (protocol, client_config(tls::peer_client_config(credentials, protocol)));
        Self {
            entries: Mutex::default(),
            configs: Protocol::ALL.into_iter().map(config).collect(),
            failures: Mutex::new(FailureLog::new(LOG_UNREACHABLE_AFTER)),
        }
    }

    pub(super) async fn clear(&self) {
        self.entries.lock().await.clear();
    }

    /// Closes unused connections and drops closed ones. Both hold on to their buffers, and an open connection costs
    /// each side two packets per second.
    pub(super) async fn sweep(&self) {
        self.entries.lock().await.retain(|_, entry| {
            // A caller that is dialing holds a reference to the entry.
            let is_dialed = Arc::strong_count(entry) > 1;
            is_dialed || entry.try_lock().is_ok_and(|entry| entry.as_ref().is_some_and(Connection::is_used))
        });
    }

    /// An incoming connection also shows that the node is reachable again.
    pub(super) async fn heard(&self, node: NodeId, protocol: Protocol) {
        if self.failures.lock().await.recovered(&(node, protocol)) {
            tracing::info!(%node, %protocol, "a node is reachable again");
        }
    }

    async fn log(&self, target: Target, connected: &Result<Connection, ConnectError>) {
        let Target { node, address, protocol } = target;
        let mut failures = self.failures.lock().await;
        match connected {
            Ok(_) => {
                if failures.recovered(&(node, protocol)) {
                    tracing::info!(%node, %address, %protocol, "reconnected to a node");
                }
            }
            Err(ConnectError::ShutDown) => {}
            Err(error) => {
                let reason = chain(error);
                if failures.failed((node, protocol), &reason, monotonic()) {
                    tracing::warn!(%node, %address, %protocol, reason, "cannot connect to a node");
                }
            }
        }
    }

    async fn entry(&self, node: NodeId, protocol: Protocol) -> Entry {
        Arc::clone(self.entries.lock().await.entry((node, protocol)).or_default())
    }
}

#[derive(Clone, Copy)]
struct Target {
    node: NodeId,
    address: SocketAddr,
    protocol: Protocol,
}

impl TransportInner {
    pub(super) async fn connect(
        &self,
        node: NodeId,
        address: SocketAddr,
        protocol: Protocol,
    ) -> Result<Connection, ConnectError> {
        let target = Target { node, address, protocol };
        let attempt = async {
            let entry = self.outgoing.entry(node, protocol).await;
            let mut entry = entry.lock().await;
            if let Some(live) =
                entry.as_ref().filter(|live| live.is_open() && live.remote_address() == address)
            {
                return Ok(live.clone());
            }
            let connection = self.dial(target).await?;
            *entry = Some(connection.clone());
            Ok(connection)
        };
        // The timeout includes waiting for another caller's attempt, so that callers do not queue up behind a
        // dead node.
        let silent = ConnectError::Silent { node, address, after: CONNECT_TIMEOUT };
        let connected = tokio::time::timeout(CONNECT_TIMEOUT, attempt).await.unwrap_or(Err(silent));
        self.outgoing.log(target, &connected).await;
        connected
    }

    /// Returns the node of this cluster that listens at an address. Uses a new connection and closes it immediately,
    /// because the same node may be dialed elsewhere at the same time.
    pub(super) async fn node_at(&self, address: SocketAddr) -> Option<NodeId> {
        let endpoint = self.endpoint.load_full()?;
        let config = self.outgoing.configs.get(&Protocol::Gossip)?.clone();
        let any = api_server_name(self.credentials.cluster());
        let connecting = endpoint.connect_with(config, address, &any).ok()?;
        let quic = tokio::time::timeout(CONNECT_TIMEOUT, connecting).await.ok()?.ok()?;
        let verified = self.credentials.verify_peer(&peer_certificate(&quic)?);
        // The hello means that the peer has accepted us and recorded our address, even if it serves nothing yet.
        let _hello = tokio::time::timeout(CONNECT_TIMEOUT, await_hello(&quic)).await;
        CloseCode::Done.close(&quic);
        match verified.ok()? {
            (PeerIdentity::Node { node, .. }, _) => Some(node),
            (PeerIdentity::Operator { .. }, _) => None,
        }
    }

    async fn dial(&self, target: Target) -> Result<Connection, ConnectError> {
        let Target { node, address, protocol } = target;
        let endpoint = self.endpoint.load_full().ok_or(ConnectError::ShutDown)?;
        let config = self.outgoing.configs.get(&protocol).expect("there is one for each protocol").clone();
        let quic = endpoint
            .connect_with(config, address, &node_server_name(node))
            .map_err(|source| ConnectError::Dial { node, address, source })?
            .await
            .map_err(|source| target.failed(source))?;
        let certificate = peer_certificate(&quic).ok_or_else(|| target.failed(ConnectionError::Reset))?;
        let (peer, validity) = self
            .credentials
            .verify_peer(&certificate)
            .map_err(|refusal| ConnectError::NotTrusted { node, address, reason: refusal.to_string() })?;
        let connection = Connection::new(quic.clone(), node, peer, protocol, Arc::clone(&self.credentials));
        self.tasks.spawn(connection.guard(validity));
        await_hello(&quic).await.map_err(|source| {
            // Trust this only from an authenticated node. Before the handshake, any host could claim it.
            if says_removed(&source) {
                self.removed_by.send_modify(|by| by.extend([node]));
            }
            target.failed(source)
        })?;
        Ok(connection)
    }
}

/// The client's handshake completes before the peer has checked our certificate. Only the hello confirms that the peer
/// accepted it.
async fn await_hello(quic: &quinn::Connection) -> Result<(), ConnectionError> {
    let mut stream = quic.accept_uni().await?;
    let hello = read_message(&mut stream, HELLO_LIMIT).await;
    // The handshake has authenticated the peer, so the hello's content is only logged.
    match hello.ok().and_then(|content| Hello::decode(content).ok()) {
        Some(hello) => {
            tracing::debug!(node = hello.node_id, version = hello.software_version, "connected");
            Ok(())
        }
        None => Err(quic.close_reason().unwrap_or(ConnectionError::Reset)),
    }
}

impl Target {
    /// Determines from the close reason which side refused the other.
    fn failed(self, source: ConnectionError) -> ConnectError {
        let Self { node, address, protocol } = self;
        match source {
            source if theirs_is_out_of_time(&source) => ConnectError::TheirsOutOfTime { node, address },
            source if ours_is_out_of_time(&source) => ConnectError::OursOutOfTime { node, address },
            ConnectionError::TransportError(error) if is_alert(error.code) => {
                let reason = error.reason.strip_prefix(OTHER_ERROR).unwrap_or(&error.reason).to_owned();
                ConnectError::NotTrusted { node, address, reason }
            }
            ConnectionError::ConnectionClosed(frame) if is_alert(frame.error_code) => {
                let reason = format!("it does not accept this host's certificate ({})", lossy(&frame.reason));
                ConnectError::Refused { node, address, protocol, reason }
            }
            ConnectionError::ApplicationClosed(frame) => {
                ConnectError::Refused { node, address, protocol, reason: lossy(&frame.reason) }
            }
            ConnectionError::LocallyClosed => ConnectError::ShutDown,
            source => ConnectError::Broken { node, address, source },
        }
    }
}

fn lossy(reason: &[u8]) -> String {
    String::from_utf8_lossy(reason).into_owned()
}

/// The certificate that the handshake has verified.
pub(super) fn peer_certificate(quic: &quinn::Connection) -> Option<CertificateDer<'static>> {
    let chain = quic.peer_identity()?.downcast::<Vec<CertificateDer<'static>>>().ok()?;
    chain.into_iter().next()
}
