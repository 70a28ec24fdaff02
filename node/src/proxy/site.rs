//! What the proxy serves for one app.

use relupd_core::spec::Proxy;
use relupd_core::state::https::KeyId;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

/// It is stored, so that the configuration stays the same while a daemon starts. Not `Debug`, because it has keys.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Site {
    pub(super) proxy: Proxy,
    /// The route until the daemon has decided one.
    pub(super) boot_route: String,
    /// Of the ACME account, if the proxy answers its challenges.
    #[serde(default)]
    pub(super) thumbprint: Option<String>,
    /// By the name of the file. Each domain has its own, so that a certificate stays until another has taken its place.
    #[serde(default)]
    pub(super) certificates: BTreeMap<String, Served>,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Served {
    /// May be a wildcard.
    pub(super) domain: String,
    /// HTTP is redirected only to a valid certificate.
    pub(super) is_valid: bool,
    pub(super) key: KeyId,
    /// The chain and the key. Without it, the proxy keeps the file that it has.
    #[serde(skip)]
    pub(super) pem: Option<Arc<str>>,
}
