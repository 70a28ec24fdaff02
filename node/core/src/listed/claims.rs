//! The names that specs claim, which no other app can list.

use crate::ids::AppName;
use crate::spec::{Proxy, wildcard_of};
use crate::state::ClusterState;
use crate::state::app::App;
use std::collections::BTreeMap;

pub struct SpecClaims<'s>(BTreeMap<&'s str, &'s AppName>);

impl<'s> SpecClaims<'s> {
    /// Includes the names that a running deploy is about to add.
    #[must_use]
    pub fn of(state: &'s ClusterState) -> Self {
        Self::with(state, |app| [app.proxy(), app.spec.proxy.as_deref()])
    }

    /// Leaves out what a running deploy adds. If that rolls back, the listed names still need their certificates.
    #[must_use]
    pub fn settled(state: &'s ClusterState) -> Self {
        Self::with(state, |app| {
            [app.previous_spec().map_or_else(|| app.proxy(), |spec| spec.proxy.as_deref()), None]
        })
    }

    fn with(state: &'s ClusterState, proxies: impl Fn(&'s App) -> [Option<&'s Proxy>; 2]) -> Self {
        let mut claims = BTreeMap::new();
        for (name, app) in &state.apps {
            for proxy in proxies(app).into_iter().flatten().filter(|proxy| proxy.paths.is_empty()) {
                claims.extend(proxy.names().map(|claimed| (claimed.as_str(), name)));
                // The certificate is all that the cluster knows about the names of an app without `domains`.
                let certified = app.https.own.iter().filter(|_| proxy.domains.is_empty());
                for certified in certified.flat_map(|own| &own.chain.names) {
                    claims.entry(certified.as_str()).or_insert(name);
                }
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
