//! The state that the endpoint shares with its tasks, and how it dials a peer.

use super::connection::{Connection, peer_certificate, read_message};
use super::credentials::Credentials;
use super::dial::{Outgoing, Target};
use super::error::{CloseCode, ConnectError, reports_removal};
use super::handlers::Handlers;
use super::protocol::Protocol;
use super::tls::node_server_name;
use crate::identity::{CertificateDigests, PeerIdentity, api_server_name};
use arc_swap::ArcSwapOption;
use prost::Message;
use quinn::{ConnectionError, Endpoint};
use relupd_core::ids::{Digest, NodeId};
use relupd_proto::peer::v1::Hello;
use relupd_sys::failure::LogFailure as _;
use relupd_sys::supervisor::Supervisor;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// Long enough for one or two lost packets, short enough that a dead node does not hold up its caller.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const HELLO_LIMIT: usize = 4096;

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

    /// Returns the node of this cluster that listens at an address, and the digest of its key. Uses a new connection and closes it immediately,
    /// because the same node may be dialed elsewhere at the same time.
    pub(super) async fn node_at(&self, address: SocketAddr) -> Option<(NodeId, Digest)> {
        const FAILED: &str = "cannot identify the node at an address";
        let endpoint = self.endpoint.load_full()?;
        let config = self.outgoing.configs.get(&Protocol::Gossip)?.clone();
        let any = api_server_name(self.credentials.cluster());
        let connecting = endpoint.connect_with(config, address, &any).ok_or_debug(FAILED)?;
        let quic = tokio::time::timeout(CONNECT_TIMEOUT, connecting)
            .await
            .ok_or_debug(FAILED)?
            .ok_or_debug(FAILED)?;
        let certificate = peer_certificate(&quic)?;
        let verified = self.credentials.verify_peer(&certificate);
        // The hello means that the peer has accepted us and recorded our address, even if it serves nothing yet.
        let _hello = tokio::time::timeout(CONNECT_TIMEOUT, await_hello(&quic)).await;
        CloseCode::Done.close(&quic);
        match verified.ok_or_debug(FAILED)? {
            (PeerIdentity::Node { node, .. }, _) => {
                Some((node, CertificateDigests::of(&certificate).ok_or_debug(FAILED)?.key))
            }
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
        let connection = Connection::new(quic.clone(), node, peer, Arc::clone(&self.credentials));
        self.tasks.spawn(connection.guard(validity));
        await_hello(&quic).await.map_err(|source| {
            // Trust this only from an authenticated node. Before the handshake, any host could claim it.
            if reports_removal(&source) {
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

pub(super) struct TransportInner {
    pub(super) endpoint: ArcSwapOption<Endpoint>,
    pub(super) credentials: Arc<Credentials>,
    pub(super) handlers: Handlers,
    pub(super) outgoing: Outgoing,
    pub(super) tasks: TaskTracker,
    /// The loops that accept connections and close unused ones.
    pub(super) loops: Supervisor,
    pub(super) stop: CancellationToken,
    pub(super) callers: watch::Sender<Callers>,
    pub(super) removed_by: watch::Sender<BTreeSet<NodeId>>,
    pub(super) address: SocketAddr,
}

/// The address from which each authenticated peer last connected. Nodes send from their listen address.
pub type Callers = BTreeMap<NodeId, SocketAddr>;
