//! The certificates of an app's domains, and the progress of their orders.

use crate::ids::NodeId;
use crate::spec::wildcard_of;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Private keys are versions of a secret with this name, so that they are sealed, rotated and backed up like any other.
/// No spec or command can refer to it, because it is not a valid name.
pub const KEYS: &str = "[proxy]";

/// A version of [`KEYS`].
pub type KeyId = u64;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Https {
    pub account: Option<Account>,
    /// The certificate that an operator has set.
    pub own: Option<Arc<SiteCertificate>>,
    /// Each domain has its own certificate, so that one that fails does not affect the others.
    pub issued: BTreeMap<String, Arc<Issued>>,
    pub requests: BTreeMap<String, Request>,
}

/// The app's ACME account. A CA finds it by its key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Account {
    pub key: KeyId,
    /// All that a host needs to answer a challenge. It is not secret.
    pub thumbprint: String,
}

/// The public part of a certificate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Chain {
    /// The certificate, followed by its intermediates.
    pub pem: String,
    /// In lower case. May include wildcards.
    pub names: BTreeSet<String>,
    pub issuer: String,
    pub not_before: Timestamp,
    pub not_after: Timestamp,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SiteCertificate {
    pub chain: Chain,
    pub key: KeyId,
}

/// A certificate from an ACME CA.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Issued {
    pub certificate: SiteCertificate,
    pub directory: String,
    pub at: Timestamp,
    pub renewal: Renewal,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Renewal {
    pub at: Timestamp,
    /// When to ask the CA whether it prefers another time.
    pub ask_at: Timestamp,
}

/// A certificate that is still to be issued. It keeps its key through all attempts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Request {
    pub directory: String,
    pub key: KeyId,
    /// The URL of the open order. The next leader continues it.
    pub order: Option<String>,
    /// Where the domain points, if that may explain a failure.
    pub warning: Option<String>,
    pub failure: Option<OrderFailure>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OrderFailure {
    pub reason: String,
    pub attempts: u32,
    pub retry_at: Timestamp,
    /// The CA's `Retry-After`, which an operator cannot shorten for this account.
    pub not_before: Option<Timestamp>,
}

/// A private key, sealed like the value of a secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SealedKey {
    pub value: Vec<u8>,
    pub keys: BTreeMap<NodeId, Vec<u8>>,
}

/// A change that names a key or an order is rejected unless the domain still has it, so a former leader changes nothing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HttpsChange {
    CreateAccount {
        thumbprint: String,
        key: SealedKey,
    },
    Request {
        domain: String,
        directory: String,
        key: SealedKey,
    },
    Order {
        domain: String,
        key: KeyId,
        url: String,
        warning: Option<String>,
    },
    Issue {
        domain: String,
        key: KeyId,
        chain: Chain,
        renew_at: Timestamp,
    },
    Fail {
        domain: String,
        order: Option<String>,
        request: Request,
    },
    Schedule {
        domain: String,
        key: KeyId,
        renewal: Renewal,
    },
    SetOwn {
        chain: Chain,
        key: SealedKey,
    },
    RemoveOwn,
    /// Ends every back-off. With `replaces_keys`, also replaces the account and all issued certificates.
    Renew {
        replaces_keys: bool,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HttpsEvent {
    AccountCreated,
    Requested { domain: String },
    Issued { domain: String, not_after: Timestamp },
    Failed { domain: String, reason: String },
    OwnSet { not_after: Timestamp },
    OwnRemoved,
    RenewalRequested,
}

impl Https {
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// The keys that are in use.
    pub fn keys(&self) -> impl Iterator<Item = KeyId> {
        let issued = self.issued.values().map(|issued| issued.certificate.key);
        let single = self.account.iter().map(|account| account.key).chain(self.own.iter().map(|own| own.key));
        single.chain(issued).chain(self.requests.values().map(|request| request.key))
    }
}

impl Chain {
    /// A wildcard stands for exactly one label.
    #[must_use]
    pub fn covers(&self, domain: &str) -> bool {
        self.names.contains(domain)
            || wildcard_of(domain).is_some_and(|wildcard| self.names.contains(&wildcard))
    }
}

impl HttpsChange {
    #[must_use]
    pub const fn is_by_operator(&self) -> bool {
        matches!(self, Self::SetOwn { .. } | Self::RemoveOwn | Self::Renew { .. })
    }

    #[must_use]
    pub const fn has_sealed_key(&self) -> bool {
        matches!(self, Self::CreateAccount { .. } | Self::Request { .. } | Self::SetOwn { .. })
    }
}
