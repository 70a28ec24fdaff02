//! How a member reaches the others.

use crate::error::ForwardError;
use async_trait::async_trait;
use bytes::Bytes;
use relupd_core::ids::RaftId;

/// Carries raft messages and forwarded requests between members. It also knows the members' addresses.
#[async_trait]
pub trait RaftNetwork: Send + Sync + 'static {
    /// Queues a message without blocking; called from a thread outside the runtime. Messages to one peer keep their
    /// order. Raft recovers from lost messages, and does so sooner if the network calls `Handle::report_unreachable`.
    fn send(&self, to: RaftId, message: Bytes);

    /// Sends a request to a peer's `Handle::serve_forward` and returns the reply.
    async fn forward(&self, to: RaftId, request: Bytes) -> Result<Bytes, ForwardError>;
}
