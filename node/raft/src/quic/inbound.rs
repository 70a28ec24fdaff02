//! Accepts raft messages and forwarded requests from peers.

use super::address_book::{AddressBook, PeerAddress};
use crate::error::ReceiveError;
use crate::handle::{Handle, claimed_sender};
use crate::machine::StateMachine;
use crate::request::{Reply, refusal};
use async_trait::async_trait;
use relupd_core::ids::{NodeId, RaftId};
use relupd_net::transport::{Connection, Exchange, FailureLog, Handler, RecvStream, StreamError};
use relupd_sys::clock::monotonic;
use relupd_sys::supervisor::fatal_on_panic;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::task::JoinSet;

pub(super) struct Inbound<S: StateMachine>(Arc<Shared<S>>);

struct Shared<S: StateMachine> {
    handle: Handle<S>,
    book: Arc<AddressBook>,
    /// Peers whose messages were refused. Repeated refusals are logged only once.
    refusals: Mutex<FailureLog<NodeId>>,
}

impl<S: StateMachine> Inbound<S> {
    pub(super) fn new(handle: Handle<S>, book: Arc<AddressBook>) -> Self {
        let refusals = Mutex::new(FailureLog::new(Duration::ZERO));
        Self(Arc::new(Shared { handle, book, refusals }))
    }
}

#[async_trait]
impl<S: StateMachine> Handler for Inbound<S> {
    async fn handle(&self, peer: NodeId, connection: Connection) {
        // A node that joined while this one was offline is unknown until its first message, and the state may still
        // assign it a different id.
        let from = self.0.book.raft_id(peer);
        // All tasks end with the connection.
        let mut tasks = JoinSet::new();
        loop {
            tokio::select! {
                stream = connection.accept_uni() => match stream {
                    Ok(stream) => {
                        let (shared, connection) = (Arc::clone(&self.0), connection.clone());
                        let reading = async move { shared.read_messages(from, connection, stream).await };
                        tasks.spawn(fatal_on_panic("raft receiver", reading));
                    }
                    Err(error) => return tracing::debug!(%peer, %error, "a raft connection ended"),
                },
                request = connection.next_request() => match request {
                    Ok(_) if self.0.book.raft_id(peer).is_none() => {
                        tracing::debug!(%peer, "ignored a request from an unknown node");
                    }
                    Ok(exchange) => {
                        let shared = Arc::clone(&self.0);
                        let answering = async move { shared.answer(peer, exchange).await };
                        tasks.spawn(fatal_on_panic("raft receiver", answering));
                    }
                    Err(error) => return tracing::debug!(%peer, %error, "a raft connection ended"),
                },
                Some(_) = tasks.join_next() => {}
            }
        }
    }
}

impl<S: StateMachine> Shared<S> {
    /// Reads until the stream ends. Closes the connection if the peer is unknown or violates the protocol.
    async fn read_messages(&self, known: Option<RaftId>, connection: Connection, mut stream: RecvStream) {
        let peer = connection.node();
        loop {
            let message = match connection.next_frame(&mut stream, MESSAGE_LIMIT).await {
                Ok(Some(message)) => message,
                Ok(None) => return,
                Err(error @ StreamError::TooLong { .. }) => {
                    self.log_refusal(peer, &error.to_string()).await;
                    return connection.close();
                }
                Err(error) => return tracing::debug!(%peer, %error, "a raft stream ended"),
            };
            let Some(from) = known.or_else(|| self.claimed_id(&connection, &message)) else {
                tracing::debug!(%peer, "closed a connection from an unknown node");
                return connection.close();
            };
            match self.handle.receive(from, &message) {
                Ok(()) => {}
                Err(error @ ReceiveError::WrongReceiver { .. }) => {
                    tracing::debug!(%from, %error, "ignored a raft message");
                }
                Err(ReceiveError::Stopped) => return connection.close(),
                Err(
                    error @ (ReceiveError::Malformed { .. }
                    | ReceiveError::WrongSender { .. }
                    | ReceiveError::LocalKind { .. }),
                ) => {
                    self.log_refusal(peer, &error.to_string()).await;
                    return connection.close();
                }
            }
        }
    }

    /// The raft id that an unknown node claims in its message, unless it belongs to another node. A node's source
    /// address is also its listen address.
    fn claimed_id(&self, connection: &Connection, message: &[u8]) -> Option<RaftId> {
        let raft = claimed_sender(message).filter(|raft| *raft != self.handle.id())?;
        let (node, address) = (connection.node(), connection.remote_address());
        self.book.accept_claim(PeerAddress { raft, node, address })
    }

    async fn answer(&self, peer: NodeId, mut exchange: Exchange) {
        let answered = async {
            let request = exchange.read(MESSAGE_LIMIT).await?;
            let reply = match refusal::<S>(peer, &request) {
                Some(reason) => {
                    self.log_refusal(peer, &reason).await;
                    Reply::Refused(reason).encode()
                }
                None => self.handle.serve_forward(request).await,
            };
            exchange.reply(&reply).await
        };
        if let Err(error) = answered.await {
            tracing::debug!(%peer, %error, "cannot reply to a forwarded request");
        }
    }

    async fn log_refusal(&self, peer: NodeId, reason: &str) {
        if self.refusals.lock().await.failed(peer, reason, monotonic()) {
            tracing::warn!(%peer, reason, "refused a peer's message; hint: check that it runs the same relupd version");
        }
    }
}

/// Larger than any snapshot of the state. A peer that sends more is disconnected.
pub(crate) const MESSAGE_LIMIT: usize = 64 << 20;
