//! The exceptions to "a trusted CA's signature admits a peer". Every handshake checks them, and open connections that
//! no longer pass are closed.

use super::certificate::{CertificateDigests, PeerIdentity, Serial};
use relupd_core::ids::{Digest, NodeId};
use relupd_core::state::ClusterState;
use relupd_core::state::authority::rotation::RotationStep;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Revocations {
    /// Individual certificates, such as an operator's.
    pub serials: BTreeSet<Serial>,
    /// Node ids are never reused, so this also covers a certificate that was being renewed at the time.
    pub nodes: BTreeSet<NodeId>,
    pub pins: Option<Pins>,
    /// The keys of operators whose CA was retired. The API lets them renew their certificates, and nothing else.
    pub locked_out: BTreeSet<Digest>,
}

/// While a compromised CA is being replaced, a node must have its pinned key or a certificate from the new CA.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pins {
    pub keys: BTreeMap<NodeId, Digest>,
    /// The new CA's subject, once it exists.
    pub new_authority: Option<Digest>,
}

impl Revocations {
    #[must_use]
    pub fn of(state: &ClusterState) -> Self {
        let authority = &state.authority;
        let pins = authority.rotation.as_ref().and_then(|rotation| rotation.pins.clone()).map(|keys| {
            if !authority.has_reached(RotationStep::Trusting) {
                return Pins { keys, new_authority: None };
            }
            // If the certificate is unreadable, only the pinned keys are admitted.
            let new_authority =
                CertificateDigests::of_pem(&authority.certificate).ok().map(|new| new.subject);
            Pins { keys, new_authority }
        });
        Self {
            // A serial that does not parse cannot belong to one of the cluster's certificates.
            serials: authority.revoked.keys().filter_map(|serial| serial.parse().ok()).collect(),
            nodes: state.nodes.values().filter(|node| !node.is_present()).map(|node| node.id).collect(),
            pins,
            locked_out: authority
                .locked_out
                .iter()
                .filter_map(|name| authority.operators.get(name)?.key)
                .collect(),
        }
    }

    #[must_use]
    pub fn covers(&self, peer: &PeerIdentity) -> bool {
        self.serials.contains(&peer.serial())
            || match peer {
                PeerIdentity::Node { node, .. } => self.nodes.contains(node),
                PeerIdentity::Operator { .. } => false,
            }
    }

    /// The API checks operators' keys itself.
    pub(crate) fn may_be_forged(&self, peer: &PeerIdentity, digests: &CertificateDigests) -> bool {
        let (Some(pins), PeerIdentity::Node { node, .. }) = (&self.pins, peer) else { return false };
        pins.new_authority != Some(digests.issuer) && pins.keys.get(node) != Some(&digests.key)
    }
}
