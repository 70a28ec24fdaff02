//! A spec that a running deploy has brought, and that commits only with that deploy.

use crate::spec::{AppSpec, Proxy};
use serde::{Deserialize, Serialize};

/// What an app needs to return to its previous spec, and what visitors get until then.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SpecTrial {
    /// The spec before the deploy.
    pub previous: AppSpec,
    /// `None` if the app was not behind the proxy.
    pub site: Option<SiteTrial>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SiteTrial {
    /// What the proxies serve during the deploy.
    pub meanwhile: Proxy,
    /// What they serve if it fails.
    pub fallback: Proxy,
    /// Whether the deploy has made the site private, which `fallback` keeps.
    pub adds_protection: bool,
}

impl SiteTrial {
    /// `new` is `None` if the deploy removes `[proxy]`.
    #[must_use]
    pub fn between(old: &Proxy, new: Option<&Proxy>) -> Self {
        let new = new.unwrap_or(old);
        let fallback = old.with_added_protection(new);
        Self { meanwhile: fallback.until_commit_of(new), adds_protection: fallback != *old, fallback }
    }
}

/// How a failed deploy has left the spec.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum SpecRestored {
    Whole,
    /// The protection that the deploy added to a public site stays.
    ExceptProtection,
}
