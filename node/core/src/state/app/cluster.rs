//! An app's Erlang cluster: its node identities, port and certificates.

use crate::ids::NodeId;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The first app's port. It is close to relupd's own, to keep firewall rules simple.
pub const FIRST_PORT: u16 = 7410;

/// Created by the first spec that enables TLS, and kept afterwards for rollbacks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AppCluster {
    /// Distinguishes it from the cluster of an earlier app with the same name. The CA and the cookie depend on it.
    pub number: u64,
    /// The template for node names. May use node variables.
    pub naming: String,
    /// The port of slot a. Slot b uses the next one.
    pub port: u16,
    /// The CA certificate (DER); empty until the first node gets credentials.
    pub authority: Vec<u8>,
    #[serde(rename = "seats")]
    pub identities: BTreeMap<NodeId, Arc<AppIdentity>>,
    /// CAs that are also trusted during a rotation. Until it renews certificates, the last one is the new CA.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub other_authorities: Vec<Vec<u8>>,
    /// Nodes whose credentials are from an earlier CA.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub outdated: BTreeSet<NodeId>,
    /// Running VMs cannot change their cookie together, so it outlives the CA that it was derived from. It is sealed
    /// with a key that derives from the newest CA's, and empty before the first rotation.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub cookie: Vec<u8>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AppIdentity {
    /// `NAME@HOST`. It does not change with the host's name or address.
    pub name: String,
    #[serde(rename = "pass")]
    pub credentials: Option<AppCredentials>,
}

/// The credentials that admit a VM to the app's Erlang cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AppCredentials {
    /// DER.
    pub certificate: Vec<u8>,
    /// The private key and the cookie, sealed for the node.
    pub sealed: Vec<u8>,
    pub until: Timestamp,
}
