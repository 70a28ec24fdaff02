//! Requests between daemons: each question and its answer have a stream of their own.

use crate::membership::PeerList;
use crate::transport::{ConnectError, Connection, Exchange, Protocol, StreamError, Transport};
use bytes::Bytes;
use relupd_core::ids::NodeId;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;

/// Why another daemon did not answer.
#[derive(Debug, thiserror::Error)]
pub enum PeerError {
    /// The cluster has no such node, or no longer.
    #[error("it is no node of this cluster")]
    Stranger,
    #[error(transparent)]
    Connect(#[from] ConnectError),
    #[error(transparent)]
    Stream(#[from] StreamError),
}

/// The other daemons of the cluster. Cheap to clone.
#[derive(Clone)]
pub struct Peers {
    transport: Transport,
    peer_list: watch::Receiver<Arc<PeerList>>,
}

impl Peers {
    /// Connects through `transport` to the addresses in `roster`.
    #[must_use]
    pub const fn new(transport: Transport, peer_list: watch::Receiver<Arc<PeerList>>) -> Self {
        Self { transport, peer_list }
    }

    /// A connection to this node at its current address.
    ///
    /// # Errors
    /// When the cluster has no such node, or the host there does not prove to be it.
    pub async fn connect(&self, node: NodeId, protocol: Protocol) -> Result<Connection, PeerError> {
        let address = self.peer_list.borrow().get(&node).copied().ok_or(PeerError::Stranger)?;
        Ok(self.transport.connect(node, address, protocol).await?)
    }

    /// Asks one question. `limit` bounds the length of the answer, `patience` the time until it is complete.
    ///
    /// # Errors
    /// When there is no answer.
    pub async fn ask(
        &self,
        node: NodeId,
        protocol: Protocol,
        question: &[u8],
        limit: usize,
        patience: Duration,
    ) -> Result<Bytes, PeerError> {
        let connection = self.connect(node, protocol).await?;
        Ok(connection.request(question, limit, patience).await?)
    }
}

/// Answers all questions of a connection, concurrently, until it ends. Returns the answers that are
/// unfinished then; dropping them cancels them.
pub(crate) async fn answer_each<F>(connection: &Connection, answer: impl Fn(Exchange) -> F) -> JoinSet<()>
where
    F: Future<Output = ()> + Send + 'static,
{
    let mut answers = JoinSet::new();
    loop {
        tokio::select! {
            Some(_done) = answers.join_next() => {}
            exchange = connection.next_request() => match exchange {
                Ok(exchange) => {
                    answers.spawn(answer(exchange));
                }
                Err(error) => {
                    tracing::debug!(peer = %connection.node(), %error, "a connection has ended");
                    return answers;
                }
            },
        }
    }
}
