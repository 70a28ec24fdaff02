//! The QUIC endpoint: one UDP socket with its accept loop, outgoing connections and settings.

use super::accept;
use super::bind::{BindError, Binding};
use super::connection::Connection;
use super::credentials::Credentials;
use super::dial::Outgoing;
use super::error::{CloseCode, ConnectError};
use super::handlers::{Handler, Handlers};
use super::join::JoinHandler;
use super::protocol::Protocol;
use super::quic::{endpoint, endpoint_config, server_config};
use super::shared::{Callers, TransportInner};
use crate::identity::SealingSecret;
use arc_swap::ArcSwapOption;
use relupd_core::ids::{Digest, NodeId};
use relupd_sys::supervisor::Supervisor;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
/// How often unused connections are closed. Dialing again takes a few milliseconds.
const SWEEP: Duration = Duration::from_secs(10);
/// How long a shutdown waits for peers to be notified.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// This node's connections to the other daemons. Cheap to clone.
#[derive(Clone)]
pub struct Transport(pub(super) Arc<TransportInner>);

impl Transport {
    /// Binds the socket and starts accepting. Clients of a protocol that has no handler are refused and can retry
    /// later. Requires a tokio runtime.
    pub fn bind(
        binding: &Binding,
        credentials: Arc<Credentials>,
        sealing: &SealingSecret,
    ) -> Result<Self, BindError> {
        let socket = binding.udp()?;
        let config = endpoint_config(sealing);
        let endpoint = endpoint(binding, socket, config, Some(server_config(&credentials)))?;
        let address = endpoint.local_addr().map_err(|source| binding.udp_error(source))?;
        let shared = Arc::new(TransportInner {
            endpoint: ArcSwapOption::from_pointee(endpoint.clone()),
            outgoing: Outgoing::new(&credentials),
            credentials,
            handlers: Handlers::new(),
            tasks: TaskTracker::new(),
            loops: Supervisor::default(),
            stop: CancellationToken::new(),
            callers: watch::Sender::default(),
            removed_by: watch::Sender::default(),
            address,
        });
        shared.loops.spawn_essential("peer listener", accept::accept(endpoint, Arc::clone(&shared)));
        shared.loops.spawn_restarting("connection cleanup", Arc::clone(&shared), sweep);
        Ok(Self(shared))
    }

    /// Starts serving a protocol. A second handler is ignored.
    pub fn register(&self, protocol: Protocol, handler: Arc<dyn Handler>) {
        self.0.handlers.register(protocol, handler);
    }

    /// Starts accepting join requests. A second handler is ignored.
    pub fn register_join_handler(&self, handler: Arc<dyn JoinHandler>) {
        self.0.handlers.register_join_handler(handler);
    }

    /// Returns the open connection to this node at this address, or dials a new one. Callers must back off before they
    /// retry.
    pub async fn connect(
        &self,
        node: NodeId,
        address: SocketAddr,
        protocol: Protocol,
    ) -> Result<Connection, ConnectError> {
        self.0.connect(node, address, protocol).await
    }

    /// Returns the node of this cluster that listens at an address.
    pub async fn node_at(&self, address: SocketAddr) -> Option<NodeId> {
        self.0.node_at(address).await.map(|(node, _)| node)
    }

    /// The digest of the key that this node presents at this address.
    pub async fn key_of(&self, node: NodeId, address: SocketAddr) -> Option<Digest> {
        self.0.node_at(address).await.filter(|(found, _)| *found == node).map(|(_, key)| key)
    }

    #[must_use]
    pub fn callers(&self) -> watch::Receiver<Callers> {
        self.0.callers.subscribe()
    }

    /// Nodes of the cluster that have refused this one because it was removed.
    #[must_use]
    pub fn removed_by(&self) -> watch::Receiver<BTreeSet<NodeId>> {
        self.0.removed_by.subscribe()
    }

    /// Clears [`Self::removed_by`], once a quorum confirms that this node is still a member.
    pub fn forget_removals(&self) {
        self.0.removed_by.send_modify(BTreeSet::clear);
    }

    #[must_use]
    pub fn local_address(&self) -> SocketAddr {
        self.0.address
    }

    #[must_use]
    pub fn credentials(&self) -> &Arc<Credentials> {
        &self.0.credentials
    }

    /// Notifies every peer, closes all connections and frees the port.
    pub async fn shutdown(&self) {
        self.0.stop.cancel();
        let Some(endpoint) = self.0.endpoint.swap(None) else { return };
        endpoint.close(CloseCode::ShuttingDown.code(), CloseCode::ShuttingDown.reason().as_bytes());
        self.0.loops.stop().await;
        self.0.outgoing.clear().await;
        self.0.tasks.close();
        let drained = async {
            endpoint.wait_idle().await;
            self.0.tasks.wait().await;
        };
        // An unresponsive peer or a stuck handler must not block the shutdown.
        let _ = tokio::time::timeout(CLOSE_TIMEOUT, drained).await;
    }
}

async fn sweep(shared: Arc<TransportInner>) {
    while shared.stop.run_until_cancelled(tokio::time::sleep(SWEEP)).await.is_some() {
        shared.outgoing.sweep().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transport::quic::PunctualRuntime;
    use quinn::Runtime as _;
    use std::future::poll_fn;
    use std::task::Poll;

    #[tokio::test]
    async fn a_timer_fires_at_its_latest_deadline() {
        let (now, hour) = (PunctualRuntime.now(), Duration::from_secs(3600));
        let mut timer = PunctualRuntime.new_timer(now);
        timer.as_mut().reset(now + hour);
        let fires = poll_fn(|context| Poll::Ready(timer.as_mut().poll(context).is_ready())).await;
        assert!(!fires);
        timer.as_mut().reset(now);
        poll_fn(|context| timer.as_mut().poll(context)).await;
    }
}
