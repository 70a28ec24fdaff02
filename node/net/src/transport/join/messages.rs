//! What a joining host and a node send each other.

use crate::identity::{PresentedToken, SealingPublic, TokenError};
use relupd_core::Message;
use relupd_core::format::Format;
use relupd_core::ids::{ClusterId, NodeId, RaftId};
use rustls::pki_types::CertificateDer;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

/// A request or a reply contains a few certificates and labels.
pub(crate) const MESSAGE_LIMIT: usize = 64 * 1024;
/// Admission takes a few commits, possibly with a leader change in between.
pub(crate) const JOIN_TIMEOUT: Duration = Duration::from_secs(20);

/// A host's request to become a node. Nothing in it is trusted yet.
#[derive(Clone, Debug)]
pub struct JoinRequest {
    pub token: PresentedToken,
    /// The id that the host has chosen for itself.
    pub node: NodeId,
    pub name: String,
    /// Its listen address.
    pub address: SocketAddr,
    pub labels: BTreeMap<String, String>,
    /// A certificate signing request in DER.
    pub signing_request: Vec<u8>,
    /// The CA key is sealed to this key if the node becomes a voter.
    pub sealing_key: SealingPublic,
    pub software_version: String,
    /// The newest log and snapshot format that it can read.
    pub reads: Format,
}

/// A node's request for a new certificate for the key that the cluster has on record. Nothing in it is trusted yet.
#[derive(Clone, Debug)]
pub struct RejoinRequest {
    pub node: NodeId,
    pub signing_request: Vec<u8>,
    /// Where the request came from.
    pub source: IpAddr,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Admitted {
    pub cluster: ClusterId,
    pub raft: RaftId,
    pub certificate: CertificateDer<'static>,
    pub ca_certificates: Vec<CertificateDer<'static>>,
    pub peers: Vec<KnownPeer>,
    /// The epoch of the state that `ca_certificates` are from.
    pub epoch: u64,
}

/// A node of the cluster, as the admitting node knows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KnownPeer {
    pub node: NodeId,
    pub raft: RaftId,
    pub address: SocketAddr,
}

/// Why a host is not admitted.
#[derive(Debug, thiserror::Error, miette::Diagnostic, PartialEq, Eq)]
pub enum JoinError {
    #[error(transparent)]
    #[diagnostic(transparent)]
    Token(#[from] TokenError),
    /// The request is invalid; the text explains what to change.
    #[error("{0}")]
    #[diagnostic(forward(0))]
    BadRequest(Message),
    /// No quorum or no leader. Another seed or a retry may succeed.
    #[error("{0}")]
    #[diagnostic(forward(0))]
    Unavailable(Message),
}
