//! Apps' secrets, which the cluster stores sealed. A node that has a version's key can unseal that version, and can
//! seal the key for another node.

mod access;

use crate::ids::NodeId;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The versions of each secret that are still needed, by name.
pub type Secrets = BTreeMap<String, BTreeMap<u64, Arc<SecretVersion>>>;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecretVersion {
    /// Sealed with this version's own key.
    pub value: Vec<u8>,
    /// That key, sealed for each voter and each node of the app.
    pub keys: BTreeMap<NodeId, Vec<u8>>,
    pub set_at: Timestamp,
    /// Nodes that once had a key.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub former_readers: BTreeSet<NodeId>,
    #[serde(default, skip_serializing_if = "SecretOrigin::is_operator")]
    pub origin: SecretOrigin,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum SecretOrigin {
    #[default]
    Operator,
    /// relupd made it for a first deploy.
    Generated,
    /// It was unused when the cluster was raised to format 16. Whoever set it did not expect it to reach the app.
    UnusedBeforeRaise,
}

impl SecretOrigin {
    #[must_use]
    pub const fn is_operator(&self) -> bool {
        matches!(self, Self::Operator)
    }
}

/// The key of a version, sealed for one more node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SealedFor {
    pub node: NodeId,
    pub name: String,
    pub version: u64,
    pub key: Vec<u8>,
}
