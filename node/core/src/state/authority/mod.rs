//! The cluster's certificate authority, and whom it admits.

mod credentials;
pub mod duties;
pub mod key_access;
mod limited_keys;
pub mod rotation;
mod rotation_progress;
pub mod sealed;

use super::node::{OperatorRecord, TokenRecord};
use crate::ids::{NodeId, TokenId};
use crate::state::authority::rotation::{Rotation, RotationStep};
use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// How far the clocks of two hosts may differ. Certificates are backdated by as much.
pub const CLOCK_SKEW: SignedDuration = SignedDuration::from_hours(1);

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Authority {
    /// The newest CA, in PEM.
    pub certificate: String,
    /// Its private key, sealed for each voter.
    pub sealed_keys: BTreeMap<NodeId, Vec<u8>>,
    /// Revoked certificates: serial number (lower-case hex) and end of validity. Expired ones are refused
    /// anyway, so they are dropped.
    pub revoked: BTreeMap<String, Timestamp>,
    /// Unexpired join tokens, including used ones.
    pub tokens: BTreeMap<TokenId, TokenRecord>,
    pub operators: BTreeMap<String, OperatorRecord>,
    /// Counts the commands that sign, seal or change keys.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub epoch: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rotation: Option<Rotation>,
    /// Nodes that have held the newest CA's key, and no longer do.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub former_holders: BTreeSet<NodeId>,
    /// Nodes whose sealing key predates the latest rotation.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub outdated: BTreeSet<NodeId>,
    /// Operators whose certificate is from a retired CA. They may only renew it.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub locked_out: BTreeSet<String>,
}

const fn is_zero(number: &u64) -> bool {
    *number == 0
}

impl Authority {
    /// In PEM, oldest first.
    pub fn trusted(&self) -> impl Iterator<Item = &str> {
        let previous = self.rotation.iter().flat_map(|rotation| &rotation.previous);
        previous.chain([&self.certificate]).map(String::as_str)
    }

    /// Whether no rotation is still short of this step.
    #[must_use]
    pub fn has_reached(&self, step: RotationStep) -> bool {
        self.rotation.as_ref().is_none_or(|rotation| rotation.step >= step)
    }

    /// The CA that signs a kind of certificate, given the step at which the new CA takes those over.
    #[must_use]
    pub fn signer(&self, from: RotationStep) -> &str {
        if self.has_reached(from) {
            return &self.certificate;
        }
        self.trusted().next().unwrap_or(&self.certificate)
    }

    /// Whether nothing may be signed, because the CA is compromised and its replacement is not in use yet.
    #[must_use]
    pub fn is_suspended(&self) -> bool {
        self.rotation.as_ref().is_some_and(Rotation::is_urgent) && !self.has_reached(RotationStep::Renewing)
    }

    /// Nothing of the new CA's time is sealed to an outdated key, because an old disk or backup would open it.
    #[must_use]
    pub fn may_seal_for(&self, node: NodeId) -> bool {
        let is_in_time =
            |rotation: &Rotation| rotation.step == RotationStep::Rekeying && !rotation.absent.contains(&node);
        !self.outdated.contains(&node) || self.rotation.as_ref().is_some_and(is_in_time)
    }

    /// The nodes that an urgent rotation has left behind.
    pub fn absent(&self) -> impl Iterator<Item = &NodeId> {
        self.outdated.iter().filter(|node| !self.may_seal_for(**node))
    }
}
