//! Errors between peers, and the codes that report why a connection was closed.

use super::protocol::Protocol;
use crate::identity::{InvalidPeer, PeerIdentity};
use quinn::{ConnectionError, TransportErrorCode, VarInt};
use relupd_core::ids::{ClusterId, NodeId};
use std::net::SocketAddr;
use std::time::Duration;

/// Why a certificate is refused even though the CA signed it.
#[derive(Debug, thiserror::Error, miette::Diagnostic)]
pub enum PeerRefusal {
    #[error("the peer's certificate names neither a node nor an operator")]
    Unreadable(#[source] InvalidPeer),
    #[error("{peer} belongs to cluster {theirs}, but this is cluster {ours}")]
    OtherCluster { peer: PeerIdentity, theirs: ClusterId, ours: ClusterId },
    /// The node was removed from the cluster, or the operator was revoked.
    #[error("the certificate of {0} is revoked")]
    Revoked(PeerIdentity),
    #[error("the certificate of {0} is from a CA that is no longer trusted")]
    Retired(PeerIdentity),
    #[error("expected node {expected}, but reached {found}")]
    OtherNode { expected: NodeId, found: PeerIdentity },
    /// The dialed name is in no certificate of this cluster.
    #[error("expected {expected:?}, but reached {found}")]
    OtherName { expected: String, found: PeerIdentity },
    #[error("{0} is not a node")]
    NotANode(PeerIdentity),
}

#[derive(Debug, thiserror::Error, miette::Diagnostic)]
pub enum ConnectError {
    #[error("node {node} at {address} did not respond within {after:?}")]
    Silent { node: NodeId, address: SocketAddr, after: Duration },
    #[error("the host at {address} is not node {node} of this cluster: {reason}")]
    NotTrusted { node: NodeId, address: SocketAddr, reason: String },
    /// The peer does not trust this node, or does not serve this protocol at the moment.
    #[error("node {node} at {address} refused {protocol}: {reason}")]
    Refused { node: NodeId, address: SocketAddr, protocol: Protocol, reason: String },
    /// The peer's certificate is expired or not yet valid, according to this host's clock.
    #[error("the certificate of node {node} at {address} is not valid according to this host's clock")]
    TheirsOutOfTime { node: NodeId, address: SocketAddr },
    /// This node's certificate is expired or not yet valid, according to the peer's clock.
    #[error("this host's certificate is not valid according to the clock of node {node} at {address}")]
    OursOutOfTime { node: NodeId, address: SocketAddr },
    #[error("cannot dial node {node} at {address}")]
    Dial {
        node: NodeId,
        address: SocketAddr,
        #[source]
        source: quinn::ConnectError,
    },
    #[error("the connection to node {node} at {address} was lost")]
    Broken {
        node: NodeId,
        address: SocketAddr,
        #[source]
        source: ConnectionError,
    },
    /// This side is shutting down.
    #[error("the transport is shut down")]
    ShutDown,
}

#[derive(Debug, thiserror::Error, miette::Diagnostic)]
pub enum StreamError {
    #[error("the connection to the peer was closed")]
    Connection(#[from] ConnectionError),
    #[error("the peer stopped reading")]
    Write(#[from] quinn::WriteError),
    #[error("the peer stopped writing")]
    Read(#[source] quinn::ReadError),
    #[error("the peer's message is longer than {limit} bytes")]
    TooLong { limit: usize },
    #[error("the peer's message is truncated")]
    Truncated,
    #[error("no response within {0:?}")]
    Timeout(Duration),
    /// The peer's certificate was revoked after the handshake.
    #[error("the peer's certificate was revoked")]
    Revoked,
}

/// Why one side closed a connection. Sent to the other side.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CloseCode {
    Done,
    ShuttingDown,
    NotServed,
    CertificateRequired,
    NotANode,
    Revoked,
    Expired,
    Busy,
    Retired,
}

impl CloseCode {
    pub(super) fn code(self) -> VarInt {
        VarInt::from_u32(match self {
            Self::Done => 0,
            Self::ShuttingDown => 1,
            Self::NotServed => 2,
            Self::CertificateRequired => 3,
            Self::NotANode => 4,
            Self::Revoked => 5,
            Self::Expired => 6,
            Self::Busy => 7,
            Self::Retired => 8,
        })
    }

    pub(super) const fn reason(self) -> &'static str {
        match self {
            Self::Done => "done",
            Self::ShuttingDown => "shutting down",
            Self::NotServed => "this protocol is not served yet",
            Self::CertificateRequired => "this protocol requires a node certificate",
            Self::NotANode => "this protocol is for nodes only",
            Self::Revoked => "the certificate is revoked",
            Self::Expired => "the certificate expired",
            Self::Retired => "the certificate is from a CA that is no longer trusted",
            Self::Busy => "too many hosts are joining, try again in a moment",
        }
    }

    pub(super) fn close(self, connection: &quinn::Connection) {
        connection.close(self.code(), self.reason().as_bytes());
    }
}

/// `certificate_revoked` and `certificate_expired` (RFC 8446, 6). TLS alerts are QUIC errors 0x100 to 0x1ff
/// (RFC 9001, 4.8).
const REVOKED: u64 = 0x100 + 44;
const OUT_OF_TIME: u64 = 0x100 + 45;

pub(super) fn is_alert(code: TransportErrorCode) -> bool {
    (0x100..0x200).contains(&u64::from(code))
}

/// This side refused the peer's certificate as expired or not yet valid.
pub(super) fn theirs_is_out_of_time(end: &ConnectionError) -> bool {
    matches!(end, ConnectionError::TransportError(error) if u64::from(error.code) == OUT_OF_TIME)
}

/// The peer refused our certificate as expired or not yet valid.
pub(super) fn ours_is_out_of_time(end: &ConnectionError) -> bool {
    matches!(end, ConnectionError::ConnectionClosed(frame) if u64::from(frame.error_code) == OUT_OF_TIME)
}

/// The peer refused our certificate because this node was removed.
pub(super) fn reports_removal(end: &ConnectionError) -> bool {
    match end {
        ConnectionError::ConnectionClosed(frame) => u64::from(frame.error_code) == REVOKED,
        ConnectionError::ApplicationClosed(frame) => frame.error_code == CloseCode::Revoked.code(),
        _ => false,
    }
}

/// Describes why a connection failed, in text that does not vary between attempts. The original text for an expired
/// certificate contains the current time.
pub(super) fn stable_reason(end: &ConnectionError) -> String {
    match end {
        end if theirs_is_out_of_time(end) => "its certificate is not valid by this host's clock".to_owned(),
        end if ours_is_out_of_time(end) => "our certificate is not valid by the peer's clock".to_owned(),
        end => end.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quinn::ConnectionClose;

    #[test]
    fn the_reason_for_an_expired_certificate_is_the_same_each_time() {
        let refused = |reason: &str| {
            let reason = reason.to_owned().into();
            let error_code = TransportErrorCode::crypto(45);
            stable_reason(&ConnectionError::ConnectionClosed(ConnectionClose {
                error_code,
                frame_type: None,
                reason,
            }))
        };
        assert_eq!(refused("expired 7 seconds ago"), refused("expired 8 seconds ago"));
        assert!(refused("").contains("clock"));
    }
}
