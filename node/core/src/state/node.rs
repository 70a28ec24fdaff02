//! Nodes, operators and join tokens.

use crate::format::Format;
use crate::ids::{AppName, Digest, NodeId, RaftId, TokenId};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::str::FromStr;

/// A node. The record is kept after removal, so that its raft id and certificates are never reused.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeRecord {
    pub id: NodeId,
    pub raft_id: RaftId,
    /// Unique among present nodes.
    pub name: String,
    pub address: SocketAddr,
    /// The labels in its configuration file, after `label_changes`.
    pub labels: BTreeMap<String, String>,
    /// Digest of the public key that it joined with.
    pub key: Digest,
    /// Seals secrets for this node, such as the CA's key.
    pub sealing_key: Vec<u8>,
    /// Certificates that have not expired, newest last. An older one may expire later, if its signer's clock was ahead.
    pub certificates: Vec<Certificate>,
    /// A pending certificate signing request (DER), for a voter to sign.
    pub renewal: Option<Vec<u8>>,
    /// The latest renewed certificate (DER), for the node to pick up.
    pub renewed: Option<Vec<u8>>,
    pub daemon_version: String,
    /// The newest format that its daemon reads.
    #[serde(default = "Format::first")]
    pub reads: Format,
    pub joined_at: Timestamp,
    pub membership: Membership,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub drain: Option<Drain>,
    /// The latest change that an operator made to each label.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub label_changes: LabelChanges,
    /// The CA (DER) that signs the certificates of its proxy, and nothing else.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub proxy_authority: Option<Vec<u8>>,
    /// Whether its proxy serves every app, also those that run elsewhere. It then gets the keys of all sites.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub runs_proxy: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host: Option<HostAddresses>,
}

/// How people reach a host. Daemons never connect to these addresses.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostAddresses {
    /// `USER@HOST` or `ssh://USER@HOST:PORT`.
    pub ssh: String,
    pub public: Vec<IpAddr>,
}

/// The new value of each label. `None` removes the label.
pub type LabelChanges = BTreeMap<String, Option<String>>;

/// Marks a host for maintenance: rollouts skip it, and other nodes vote instead.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Drain {
    /// When the leader ends the drain. If `None`, an operator has to.
    pub until: Option<Timestamp>,
    /// Apps keep running, and start when the host boots.
    pub keeps_apps: bool,
}

impl NodeRecord {
    #[must_use]
    pub const fn is_present(&self) -> bool {
        matches!(self.membership, Membership::Present)
    }

    /// Whether the node is drained with its apps stopped.
    #[must_use]
    pub fn stops_apps(&self) -> bool {
        self.drain.as_ref().is_some_and(|drain| !drain.keeps_apps)
    }

    /// The labels that it has if its configuration file sets these.
    #[must_use]
    pub fn labels_from(&self, configured: &BTreeMap<String, String>) -> BTreeMap<String, String> {
        let mut labels = configured.clone();
        for (key, value) in &self.label_changes {
            match value {
                Some(value) => labels.insert(key.clone(), value.clone()),
                None => labels.remove(key),
            };
        }
        labels
    }

    /// Whether it has all of these labels.
    #[must_use]
    pub fn carries(&self, labels: &BTreeMap<String, String>) -> bool {
        labels.iter().all(|(key, value)| self.labels.get(key) == Some(value))
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Membership {
    Present,
    Removed { at: Timestamp },
}

/// A certificate signed by the cluster's CA.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Certificate {
    /// Lower-case hex.
    pub serial: String,
    pub not_after: Timestamp,
}

/// A person with a client certificate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OperatorRecord {
    /// As in the certificate.
    pub name: String,
    pub role: Role,
    pub certificate: Certificate,
    pub added_at: Timestamp,
    /// May run code in the apps' VMs. No role implies this.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub console: bool,
    /// The digest of the public key, which all of the operator's certificates share.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<Digest>,
    #[serde(default, skip_serializing_if = "KeyLimits::is_empty")]
    pub limits: KeyLimits,
}

/// What an operator's key is limited to. Renewals keep the limits.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyLimits {
    /// If empty, the key is for all apps and for the cluster.
    pub apps: BTreeSet<AppName>,
    pub until: Option<Timestamp>,
}

impl KeyLimits {
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    #[must_use]
    pub fn has_expired(&self, now: Timestamp) -> bool {
        self.until.is_some_and(|until| until <= now)
    }
}

impl OperatorRecord {
    /// Whether the key expires before its certificate does, so that a renewal would not extend it.
    #[must_use]
    pub fn is_temporary(&self) -> bool {
        self.limits.until.is_some_and(|until| until <= self.certificate.not_after)
    }
}

/// An operator's permissions. Each role includes the ones before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// Read only.
    Viewer,
    /// Push releases; plan, start, pause and abort rollouts.
    Operator,
    /// Also manage nodes, operators and tokens.
    Admin,
}

#[derive(Debug, thiserror::Error, miette::Diagnostic, PartialEq, Eq)]
#[error("not a role: {0:?} (expected viewer, operator or admin)")]
pub struct InvalidRole(String);

impl FromStr for Role {
    type Err = InvalidRole;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "viewer" => Ok(Self::Viewer),
            "operator" => Ok(Self::Operator),
            "admin" => Ok(Self::Admin),
            other => Err(InvalidRole(other.to_owned())),
        }
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Viewer => "viewer",
            Self::Operator => "operator",
            Self::Admin => "admin",
        })
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenRecord {
    pub id: TokenId,
    /// The cluster stores only the hash of the secret.
    pub secret_hash: Digest,
    pub expires_at: Timestamp,
    pub created_by: String,
    /// The node that joined with it.
    pub used_by: Option<NodeId>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_role_reads_back_as_it_is_written() {
        for role in [Role::Viewer, Role::Operator, Role::Admin] {
            assert_eq!(role.to_string().parse::<Role>().ok(), Some(role));
        }
    }
}
