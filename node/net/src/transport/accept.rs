//! Accepts connections. Each peer is checked as its protocol requires before any handler sees it.

use super::connection::{Connection, peer_certificate};
use super::credentials::Credentials;
use super::error::{CloseCode, PeerRefusal, stable_reason};
use super::failure_log::FailureLog;
use super::handlers::{Handler, Handlers};
use super::join::{self, JoinHandler};
use super::protocol::Protocol;
use super::shared::TransportInner;
use crate::identity::{PeerIdentity, Validity};
use prost::Message;
use quinn::crypto::rustls::HandshakeData;
use quinn::{ConnectionError, Endpoint, Incoming};
use relupd_core::ids::NodeId;
use relupd_proto::peer::v1::Hello;
use relupd_sys::clock::monotonic;
use relupd_sys::program::program;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, OwnedSemaphorePermit, Semaphore};

/// The limit on concurrent handshakes. A flood of them delays new peers, but not existing connections.
const HANDSHAKES: usize = 128;
/// Above this many concurrent handshakes, clients must first prove that they can receive packets at their address.
const RETRY_THRESHOLD: usize = 64;
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

async fn log_refusal(failures: &Mutex<FailureLog<IpAddr>>, address: SocketAddr, reason: &str) {
    if failures.lock().await.failed(address.ip(), reason, monotonic()) {
        tracing::warn!(%address, reason, "a peer cannot connect");
    } else {
        tracing::debug!(%address, reason, "a peer cannot connect");
    }
}

pub(super) async fn accept(endpoint: Endpoint, shared: Arc<TransportInner>) {
    let handshakes = Arc::new(Semaphore::new(HANDSHAKES));
    loop {
        let incoming = tokio::select! {
            () = shared.stop.cancelled() => return,
            incoming = endpoint.accept() => incoming,
        };
        let Some(incoming) = incoming else { return };
        let Ok(permit) = Arc::clone(&handshakes).try_acquire_owned() else {
            incoming.refuse();
            continue;
        };
        let crowded = handshakes.available_permits() < HANDSHAKES - RETRY_THRESHOLD;
        if crowded && incoming.may_retry() {
            // A legitimate client comes back with a retry token.
            let _ = incoming.retry();
            continue;
        }
        let address = incoming.remote_address();
        let task = Arc::clone(&shared);
        shared.tasks.spawn(async move {
            let accepted = tokio::time::timeout(HANDSHAKE_TIMEOUT, task.accept_peer(incoming)).await;
            drop(permit);
            match accepted {
                Ok(Ok(Some(service))) => service.run(&task.handlers).await,
                Ok(Ok(None)) => {}
                Ok(Err(error)) => {
                    let failures = match error {
                        // This side rejected the peer.
                        ConnectionError::TransportError(_) | ConnectionError::VersionMismatch => {
                            &task.handlers.refused
                        }
                        // The peer aborted the handshake, for example because it is stopping.
                        _ => &task.handlers.unserved,
                    };
                    log_refusal(failures, address, &stable_reason(&error)).await;
                }
                Err(_) => tracing::debug!(%address, "handshake with a peer timed out"),
            }
        });
    }
}

/// An accepted client and its handler.
enum Service {
    Peer { handler: Arc<dyn Handler>, connection: Connection },
    Joiner { handler: Arc<dyn JoinHandler>, quic: quinn::Connection, _permit: OwnedSemaphorePermit },
}

impl Service {
    async fn run(self, handlers: &Handlers) {
        match self {
            Self::Peer { handler, connection } => handler.handle(connection.node(), connection).await,
            Self::Joiner { handler, quic, _permit } => {
                join::serve(&*handler, quic, &handlers.not_joined).await;
            }
        }
    }
}

impl TransportInner {
    async fn accept_peer(&self, incoming: Incoming) -> Result<Option<Service>, ConnectionError> {
        let quic = incoming.accept()?.await?;
        let Some(protocol) = protocol_of(&quic) else { return Ok(None) };
        if protocol == Protocol::Join {
            return Ok(self.accept_joiner(quic).await);
        }
        let handler = self.handlers.get(protocol);
        let (peer, node, validity) = match self.require_node(&quic) {
            Ok(accepted) => accepted,
            Err(code) => return Ok(self.refuse(&quic, protocol, code).await),
        };
        let Some(handler) = handler.cloned() else {
            return Ok(self.refuse(&quic, protocol, CloseCode::NotServed).await);
        };
        let connection = Connection::new(quic.clone(), node, peer, Arc::clone(&self.credentials));
        self.tasks.spawn(connection.guard(validity));
        send_hello(&quic, &self.credentials).await?;
        let address = quic.remote_address();
        let was_refused = self.handlers.refused.lock().await.recovered(&address.ip());
        if self.handlers.unserved.lock().await.recovered(&address.ip()) || was_refused {
            tracing::info!(%node, %address, "a peer is no longer refused");
        }
        self.outgoing.heard(node, protocol).await;
        self.callers.send_if_modified(|callers| callers.insert(node, address) != Some(address));
        Ok(Some(Service::Peer { handler, connection }))
    }

    async fn accept_joiner(&self, quic: quinn::Connection) -> Option<Service> {
        let Some(handler) = self.handlers.join.get().cloned() else {
            return self.refuse(&quic, Protocol::Join, CloseCode::NotServed).await;
        };
        let Ok(permit) = Arc::clone(&self.handlers.joiners).try_acquire_owned() else {
            return self.refuse(&quic, Protocol::Join, CloseCode::Busy).await;
        };
        Some(Service::Joiner { handler, quic, _permit: permit })
    }

    /// Requires a certificate that belongs to a node. The handshake has already verified any that was presented.
    fn require_node(&self, quic: &quinn::Connection) -> Result<(PeerIdentity, NodeId, Validity), CloseCode> {
        let certificate = peer_certificate(quic).ok_or(CloseCode::CertificateRequired)?;
        let (peer, validity) =
            self.credentials.verify_peer(&certificate).map_err(|refusal| match refusal {
                PeerRefusal::Retired(_) => CloseCode::Retired,
                _ => CloseCode::Revoked,
            })?;
        let node = match &peer {
            PeerIdentity::Node { node, .. } => *node,
            PeerIdentity::Operator { .. } => return Err(CloseCode::NotANode),
        };
        Ok((peer, node, validity))
    }

    async fn refuse(&self, quic: &quinn::Connection, protocol: Protocol, code: CloseCode) -> Option<Service> {
        code.close(quic);
        let reason = format!("{protocol}: {}", code.reason());
        let failures = match code {
            CloseCode::NotServed | CloseCode::Busy => &self.handlers.unserved,
            _ => &self.handlers.refused,
        };
        log_refusal(failures, quic.remote_address(), &reason).await;
        None
    }
}

async fn send_hello(quic: &quinn::Connection, credentials: &Credentials) -> Result<(), ConnectionError> {
    let hello =
        Hello { node_id: credentials.node().to_string(), software_version: program().version.clone() };
    let mut stream = quic.open_uni().await?;
    let written = stream.write_all(&hello.encode_to_vec()).await.is_ok() && stream.finish().is_ok();
    if written { Ok(()) } else { Err(quic.close_reason().unwrap_or(ConnectionError::Reset)) }
}

fn protocol_of(quic: &quinn::Connection) -> Option<Protocol> {
    let data = quic.handshake_data()?.downcast::<HandshakeData>().ok()?;
    Protocol::from_alpn(&data.protocol?)
}
