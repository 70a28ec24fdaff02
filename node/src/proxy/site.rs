//! What the proxy serves for one app.

use relupd_core::ids::AppName;
use relupd_core::spec::Proxy;
use relupd_core::state::app::https::KeyId;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

pub(super) type Sites = BTreeMap<AppName, Site>;

/// It is stored, so that the configuration stays the same while a daemon starts. Not `Debug`, because it has keys.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Site {
    pub(super) proxy: Proxy,
    /// The route until the daemon has decided one.
    pub(super) boot_route: String,
    /// Of the ACME account, if the proxy answers its challenges.
    #[serde(default)]
    pub(super) thumbprint: Option<String>,
    /// By the name of the file. That stays the same in a renewal, so that a certificate stays until another has taken its place.
    #[serde(default)]
    pub(super) certificates: BTreeMap<String, Served>,
    /// Whether more certificates are about to arrive.
    #[serde(skip)]
    pub(super) is_ordering: bool,
    /// Whether the app has no instance here, so that its requests go to other hosts.
    #[serde(skip)]
    pub(super) is_relayed: bool,
    /// The paths at which the app lists its domains.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) hidden_paths: BTreeSet<String>,
    /// Those names change without a reload, so they are not a part of the site.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) has_listed_names: bool,
    /// `None` without `proxy.password`, or if this host cannot read its secret. No password is accepted then.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) password: Option<HashedPassword>,
}

/// Both fields are in upper-case hexadecimal, as HAProxy writes it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct HashedPassword {
    pub(super) salt: String,
    /// The SHA-256 of the password followed by the text of the salt.
    pub(super) digest: String,
}

#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Served {
    /// May be a wildcard.
    pub(super) domain: String,
    /// The other domains with the same certificate. HAProxy takes milliseconds to load each file.
    #[serde(default)]
    pub(super) others: Vec<String>,
    /// Whether an operator has set it.
    #[serde(default)]
    pub(super) is_own: bool,
    /// HTTP is redirected only to a valid certificate.
    pub(super) is_valid: bool,
    pub(super) key: KeyId,
    /// The chain and the key. Without it, the proxy keeps the file that it has.
    #[serde(skip)]
    pub(super) pem: Option<Arc<str>>,
}

impl Site {
    /// The domains that have a valid certificate.
    pub(super) fn secure_domains(&self) -> impl Iterator<Item = &String> {
        self.certificates.values().filter(|served| served.is_valid).flat_map(Served::domains)
    }
}

impl Served {
    pub(super) fn domains(&self) -> impl Iterator<Item = &String> {
        std::iter::once(&self.domain).chain(&self.others)
    }
}
