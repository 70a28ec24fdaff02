//! Requests between daemons. Each request and its reply use their own stream.

use crate::membership::NodeAddresses;
use crate::transport::{ConnectError, Connection, Exchange, Protocol, StreamError, Transport};
use bytes::Bytes;
use relupd_core::ids::NodeId;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;

/// Why another daemon did not reply.
#[derive(Debug, thiserror::Error, miette::Diagnostic)]
pub enum PeerError {
    /// The node never joined the cluster, or was removed.
    #[error("it is not a node of this cluster")]
    UnknownNode,
    #[error(transparent)]
    Connect(#[from] ConnectError),
    #[error(transparent)]
    #[diagnostic(transparent)]
    Stream(#[from] StreamError),
}

/// The other daemons of the cluster. Cheap to clone.
#[derive(Clone)]
pub struct Peers {
    transport: Transport,
    peer_list: watch::Receiver<Arc<NodeAddresses>>,
}

impl Peers {
    /// Connects through `transport` to the addresses in `peer_list`.
    #[must_use]
    pub const fn new(transport: Transport, peer_list: watch::Receiver<Arc<NodeAddresses>>) -> Self {
        Self { transport, peer_list }
    }

    /// Connects to a node at its current address. Fails if the node is unknown, or the host cannot authenticate as it.
    pub async fn connect(&self, node: NodeId, protocol: Protocol) -> Result<Connection, PeerError> {
        let address = self.peer_list.borrow().get(&node).copied().ok_or(PeerError::UnknownNode)?;
        Ok(self.transport.connect(node, address, protocol).await?)
    }

    /// Sends one request. `limit` bounds the size of the reply, and `timeout` the time until it is complete.
    pub async fn ask(
        &self,
        node: NodeId,
        protocol: Protocol,
        request: &[u8],
        limit: usize,
        timeout: Duration,
    ) -> Result<Bytes, PeerError> {
        let connection = self.connect(node, protocol).await?;
        Ok(connection.request(request, limit, timeout).await?)
    }
}

/// A handler that panics drops its stream, which the peer would read as an empty reply. Closing the connection before
/// that is sent makes the request fail.
struct CloseOnPanic(Connection);

impl Drop for CloseOnPanic {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.0.close();
        }
    }
}

/// Serves a connection's requests concurrently until it closes. Returns the unfinished handlers; dropping them cancels
/// them.
pub async fn answer_each<F>(connection: &Connection, answer: impl Fn(Exchange) -> F) -> JoinSet<()>
where
    F: Future<Output = ()> + Send + 'static,
{
    let mut answers = JoinSet::new();
    loop {
        tokio::select! {
            Some(_done) = answers.join_next() => {}
            exchange = connection.next_request() => match exchange {
                Ok(exchange) => {
                    let guard = CloseOnPanic(connection.clone());
                    let answering = answer(exchange);
                    answers.spawn(async move {
                        let _guard = guard;
                        answering.await;
                    });
                }
                Err(error) => {
                    tracing::debug!(peer = %connection.node(), %error, "a connection ended");
                    return answers;
                }
            },
        }
    }
}
