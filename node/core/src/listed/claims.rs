//! The names that specs claim, which no other app can list.

use crate::ids::AppName;
use crate::spec::wildcard_of;
use crate::state::ClusterState;
use std::collections::BTreeMap;

pub struct SpecClaims<'s>(BTreeMap<&'s str, &'s AppName>);

impl<'s> SpecClaims<'s> {
    /// Includes the names that a running deploy is about to add.
    #[must_use]
    pub fn of(state: &'s ClusterState) -> Self {
        let mut claims = BTreeMap::new();
        for (name, app) in &state.apps {
            let proxies = app.proxy().into_iter().chain(app.spec.proxy.as_deref());
            for proxy in proxies.filter(|proxy| proxy.paths.is_empty()) {
                claims.extend(proxy.names().map(|claimed| (claimed.as_str(), name)));
            }
        }
        Self(claims)
    }

    /// The other app that gets the requests for this name, by the name itself or by a wildcard.
    #[must_use]
    pub fn against(&self, app: &AppName, name: &str) -> Option<&'s AppName> {
        let owner = self.0.get(name).or_else(|| self.0.get(wildcard_of(name)?.as_str()))?;
        Some(*owner).filter(|owner| *owner != app)
    }
}
