//! The identity of a joining host and of a node. Only validating constructors create a [`NodeIdentity`], so its key,
//! certificate and ids always match.

use super::certificate::{InvalidPeer, PeerIdentity, Validity};
use super::key::{PrivateKey, SealingSecret};
use relupd_core::ids::{ClusterId, NodeId};
use rustls::pki_types::CertificateDer;

/// A host that is not a node yet. It is stored on disk, so that after a lost reply the host retries as the same node.
#[derive(Clone, Debug)]
pub struct Candidate {
    /// The id that it will have.
    pub node: NodeId,
    pub name: String,
    pub key: PrivateKey,
    /// Decrypts the CA key if this node becomes a voter.
    pub sealing: SealingSecret,
}

#[derive(Clone, Debug)]
pub struct NodeIdentity {
    pub cluster: ClusterId,
    pub node: NodeId,
    pub name: String,
    pub key: PrivateKey,
    pub certificate: CertificateDer<'static>,
    /// The CAs that it trusts.
    pub ca_certificates: Vec<CertificateDer<'static>>,
    /// Decrypts the CA key if this node is a voter.
    pub sealing: SealingSecret,
    /// The cluster's epoch when `ca_certificates` last changed. An earlier state must not undo that change.
    pub epoch: u64,
    pub next: NextKeys,
}

/// Keys that the cluster may already have on record. They are stored before they are proposed.
#[derive(Clone, Debug, Default)]
pub struct NextKeys {
    /// Oldest first.
    pub keys: Vec<PrivateKey>,
    pub sealing: Option<SealingSecret>,
}

impl Candidate {
    /// Returns the identity of the node that this candidate has become. Fails if the certificate is for
    /// another key, node or cluster.
    pub fn admitted(
        self,
        cluster: ClusterId,
        certificate: CertificateDer<'static>,
        ca_certificates: Vec<CertificateDer<'static>>,
    ) -> Result<NodeIdentity, InvalidMembership> {
        let Self { node, name, key, sealing } = self;
        let identity = NodeIdentity {
            cluster,
            node,
            name,
            key,
            certificate,
            ca_certificates,
            sealing,
            epoch: 0,
            next: NextKeys::default(),
        };
        identity.check().map(|_| identity)
    }
}

#[derive(Debug, thiserror::Error, miette::Diagnostic)]
pub enum InvalidMembership {
    #[error(transparent)]
    Certificate(#[from] InvalidPeer),
    #[error(
        "the certificate belongs to {found} of cluster {of}, not to node {expected} of cluster {cluster}"
    )]
    OtherName { found: PeerIdentity, of: ClusterId, expected: NodeId, cluster: ClusterId },
    #[error("the certificate is for a different private key")]
    OtherKey,
    #[error("there is no CA certificate")]
    NoAuthority,
}

impl NodeIdentity {
    #[must_use]
    pub fn into_candidate(self) -> Candidate {
        let Self { node, name, key, sealing, .. } = self;
        Candidate { node, name, key, sealing }
    }

    /// Checks that the key, certificate and ids match. Returns the certificate's holder and validity.
    pub fn check(&self) -> Result<(PeerIdentity, Validity), InvalidMembership> {
        let (found, validity) = PeerIdentity::from_certificate(&self.certificate)?;
        let (cluster, expected) = (self.cluster, self.node);
        let ours = PeerIdentity::Node { cluster, node: expected, serial: found.serial() };
        if found != ours {
            return Err(InvalidMembership::OtherName { of: found.cluster(), found, expected, cluster });
        }
        let (_, x509) =
            x509_parser::parse_x509_certificate(&self.certificate).map_err(|_| InvalidPeer::NotX509)?;
        if x509.public_key().subject_public_key.data != self.key.public_key() {
            return Err(InvalidMembership::OtherKey);
        }
        if self.ca_certificates.is_empty() {
            return Err(InvalidMembership::NoAuthority);
        }
        Ok((found, validity))
    }

    /// Returns the identity with a renewed certificate, possibly for a new key.
    pub fn renewed(
        &self,
        key: PrivateKey,
        certificate: CertificateDer<'static>,
    ) -> Result<Self, InvalidMembership> {
        let mut renewed = Self { key, certificate, ..self.clone() };
        let used = self.next.keys.iter().position(|next| next.public_key() == renewed.key.public_key());
        renewed.next.keys.drain(..used.map_or(0, |used| used + 1));
        renewed.check().map(|_| renewed)
    }
}
