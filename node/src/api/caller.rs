//! Who is calling, and what they may do.

use super::error::Denied;
use relupd_core::ids::NodeId;
use relupd_core::state::ClusterState;
use relupd_core::state::actor::Actor;
use relupd_core::state::node::{OperatorRecord, Role};
use relupd_net::identity::{CertificateDigests, InvalidPeer, PeerIdentity, Validity};
use relupd_sys::clock::wall;
use std::sync::Arc;

/// The other end of a connection, as authenticated by the listener.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Peer {
    /// The local socket. The kernel supplies the uid.
    Local { uid: u32 },
    /// Mutual TLS. The certificate is from a trusted CA, or has the key of a locked-out operator.
    Certificate(Arc<ClientCertificate>),
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ClientCertificate {
    pub(crate) der: Vec<u8>,
    pub(crate) validity: Validity,
    pub(crate) digests: CertificateDigests,
    holder: PeerIdentity,
}

impl ClientCertificate {
    pub(super) fn parse(der: &[u8]) -> Result<Self, InvalidPeer> {
        let (holder, validity) = PeerIdentity::from_certificate(der)?;
        Ok(Self { der: der.to_vec(), validity, digests: CertificateDigests::of(der)?, holder })
    }

    /// An operator is known by their key, which survives renewals and which a stolen CA key cannot forge. Records from
    /// before 0.3.0 have only a serial number.
    pub(crate) fn operator<'a>(&self, state: &'a ClusterState) -> Result<&'a OperatorRecord, Denied> {
        let serial = self.holder.serial().to_string();
        if state.authority.revoked.contains_key(&serial) {
            return Err(Denied::Revoked);
        }
        let is_own = |record: &&OperatorRecord| {
            record.key.map_or(record.certificate.serial == serial, |key| key == self.digests.key)
        };
        let name = match &self.holder {
            PeerIdentity::Node { node, .. } => return Err(Denied::Node(*node)),
            PeerIdentity::Operator { name, .. } => name.to_string(),
        };
        let record = state.authority.operators.get(&name).filter(is_own).ok_or(Denied::UnknownCertificate)?;
        if let Some(at) = record.limits.until.filter(|_| record.limits.has_expired(wall())) {
            return Err(Denied::Expired { name, at });
        }
        Ok(record)
    }
}

impl Peer {
    /// Returns the actor to record with the caller's command, if the caller has the required role. It uses the current
    /// state, so that a certificate revoked after the handshake is rejected.
    pub(super) fn authorize(
        &self,
        needed: Role,
        state: Option<&ClusterState>,
        me: NodeId,
        own_uid: u32,
    ) -> Result<Actor, Denied> {
        let (certificate, state) = match (self, state) {
            (Self::Local { uid }, _) if *uid == 0 || *uid == own_uid => {
                return Ok(Actor::Local { node: me, uid: *uid });
            }
            (Self::Local { uid }, _) => return Err(Denied::Uid(*uid)),
            (Self::Certificate(_), None) => return Err(Denied::UnknownCertificate),
            (Self::Certificate(certificate), Some(state)) => (certificate, state),
        };
        let OperatorRecord { name, role, .. } = certificate.operator(state)?;
        if state.authority.locked_out.contains(name) {
            return Err(Denied::LockedOut);
        }
        if *role < needed {
            return Err(Denied::Role { name: name.clone(), role: *role, needed });
        }
        Ok(Actor::Operator(name.clone()))
    }
}
