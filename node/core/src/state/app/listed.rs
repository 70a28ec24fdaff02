//! The names that an app lists at `proxy.domains_from`, and their certificates.
//!
//! There may be thousands, so their certificates share keys and intermediates, and an order stores only its result.

use super::https::{Chain, KeyId, OrderFailure, SealedKey};
use crate::ids::Digest;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

const END_OF_CERTIFICATE: &str = "-----END CERTIFICATE-----\n";

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedDomains {
    /// Incremented by every change, so that readers need not compare the names.
    pub version: u64,
    pub names: BTreeMap<String, Arc<ListedName>>,
    /// From the last successful reply.
    pub refused: Refusals,
    /// When a successful reply was last recorded.
    pub replied_at: Timestamp,
    /// Set while the app does not reply with a list.
    pub failure: Option<ListFailure>,
    /// How often an operator has asked to check the names at once.
    pub refreshes: u64,
    /// The key of new certificates, and when it was created.
    pub key: Option<(KeyId, Timestamp)>,
    /// In PEM, by their digest.
    pub intermediates: BTreeMap<Digest, Arc<str>>,
    /// When the CA's limit on orders will have recovered from those that were placed.
    pub limit_recovers_at: Timestamp,
    /// No order is placed before this time, because the CA has failed.
    pub paused_until: Timestamp,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedName {
    /// Set while successful replies lack the name. The time in which the app did not reply is left out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub absent_since: Option<Timestamp>,
    pub dns: DnsState,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub certificate: Option<ListedCertificate>,
    /// Of the last order.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<Box<OrderFailure>>,
}

/// Whether a name leads to the cluster's proxies.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum DnsState {
    #[default]
    Unchecked,
    Ready,
    /// It has no address.
    Missing,
    /// A request for it does not reach a proxy. With the reason, as the line of a message.
    Elsewhere(String),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedCertificate {
    /// In PEM.
    pub leaf: Arc<str>,
    pub intermediates: Digest,
    pub key: KeyId,
    /// The digest of the CA's directory.
    pub ca: Digest,
    pub not_before: Timestamp,
    pub not_after: Timestamp,
    pub renew_at: Timestamp,
}

/// The entries of a reply that are not served.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Refusals {
    /// The first ones, each with its reason.
    pub entries: BTreeMap<String, String>,
    pub count: u64,
    /// How many of them are beyond the cluster's limit.
    pub beyond_limit: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListFailure {
    pub since: Timestamp,
    /// The line of a message.
    pub reason: String,
}

/// How a successful reply differs from the names that the cluster has.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Listing {
    pub added: BTreeSet<String>,
    pub absent: BTreeSet<String>,
    pub refused: Refusals,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DomainChange {
    Listed(Listing),
    ListFailed {
        reason: String,
    },
    /// Has the leader check every name that lacks a certificate.
    Refresh,
    Drop {
        names: BTreeSet<String>,
    },
    CreateKey {
        key: SealedKey,
    },
    Checked {
        names: BTreeMap<String, DnsState>,
    },
    Issued {
        name: String,
        certificate: ListedCertificate,
        intermediates: Arc<str>,
    },
    /// `pauses` is set if the cause is not the name, so that other orders would fail too.
    OrderFailed {
        name: String,
        failure: OrderFailure,
        pauses: bool,
    },
    Schedule {
        name: String,
        renew_at: Timestamp,
    },
}

impl DnsState {
    #[must_use]
    pub const fn is_ready(&self) -> bool {
        matches!(self, Self::Ready)
    }
}

impl DomainChange {
    #[must_use]
    pub const fn is_by_operator(&self) -> bool {
        matches!(self, Self::Refresh | Self::Drop { .. })
    }

    /// Records a certificate that the CA with this directory has issued.
    #[must_use]
    pub fn issued(name: &str, chain: &Chain, key: KeyId, directory: &str, renew_at: Timestamp) -> Self {
        let end = chain.pem.find(END_OF_CERTIFICATE).map(|start| start + END_OF_CERTIFICATE.len());
        let (leaf, intermediates) = chain.pem.split_at(end.unwrap_or(chain.pem.len()));
        let certificate = ListedCertificate {
            leaf: leaf.into(),
            intermediates: Digest::of(intermediates.as_bytes()),
            key,
            ca: Digest::of(directory.as_bytes()),
            not_before: chain.not_before,
            not_after: chain.not_after,
            renew_at,
        };
        Self::Issued { name: name.to_owned(), certificate, intermediates: intermediates.into() }
    }
}

impl ListedDomains {
    #[must_use]
    pub const fn is_unused(&self) -> bool {
        self.version == 0
    }

    pub fn certificates(&self) -> impl Iterator<Item = &ListedCertificate> {
        self.names.values().filter_map(|name| name.certificate.as_ref())
    }

    /// The keys that are in use.
    #[must_use]
    pub fn keys(&self) -> BTreeSet<KeyId> {
        self.certificates().map(|certificate| certificate.key).chain(self.key.map(|(key, _)| key)).collect()
    }

    /// The certificate of this name, followed by its intermediates.
    #[must_use]
    pub fn chain(&self, name: &str) -> Option<Chain> {
        let certificate = self.names.get(name)?.certificate.as_ref()?;
        let intermediates = self.intermediates.get(&certificate.intermediates)?;
        Some(Chain {
            pem: format!("{}{intermediates}", certificate.leaf),
            names: [name.to_owned()].into(),
            issuer: String::new(),
            not_before: certificate.not_before,
            not_after: certificate.not_after,
        })
    }
}

impl ListedName {
    #[must_use]
    pub fn valid_certificate(&self, now: Timestamp) -> Option<&ListedCertificate> {
        self.certificate.as_ref().filter(|certificate| now < certificate.not_after)
    }
}
