//! Which nodes belong to an app's Erlang cluster, and which of them need new credentials.

use super::CLOCK_SKEW;
use crate::ids::{NodeId, SettingsId};
use crate::state::ClusterState;
use crate::state::app::App;
use crate::state::app::cluster::{AppCredentials, AppIdentity};
use jiff::{SignedDuration, Timestamp};
use std::net::IpAddr;
use std::sync::Arc;

impl App {
    /// Whether the node has the certificate, if any, that a VM with these settings needs.
    pub(crate) fn is_certified_on(&self, node: NodeId, settings: SettingsId) -> bool {
        let spec = self.settings.get(&settings).map_or(&self.spec, Arc::as_ref);
        let credentials =
            self.cluster.as_ref().and_then(|cluster| cluster.identities.get(&node)?.credentials.as_ref());
        !spec.distribution.mode.has_tls() || credentials.is_some()
    }

    /// Nodes whose certificate is missing, is from an earlier CA, has less than half of its lifetime left, or
    /// expires later than a new one would. That happens when it was signed by a clock that was ahead.
    pub fn to_certify(&self, now: Timestamp) -> impl Iterator<Item = NodeId> {
        let lifetime =
            SignedDuration::try_from(self.spec.distribution.certificate_lifetime).unwrap_or_default();
        let longest = lifetime + lifetime.min(CLOCK_SKEW);
        let is_due = move |credentials: &AppCredentials| {
            !(lifetime / 2..longest).contains(&now.duration_until(credentials.until))
        };
        let due = self.cluster.iter().flat_map(move |cluster| {
            cluster.identities.iter().filter(move |(node, identity)| {
                cluster.outdated.contains(node) || identity.credentials.as_ref().is_none_or(is_due)
            })
        });
        due.map(|(node, _)| *node).filter(|node| self.instances.contains_key(node))
    }
}

impl ClusterState {
    /// The current members of the app's Erlang cluster. No other VM is admitted.
    pub fn app_peers<'a>(&'a self, app: &'a App) -> impl Iterator<Item = (NodeId, IpAddr, &'a AppIdentity)> {
        let identities = app.cluster.iter().flat_map(|cluster| &cluster.identities);
        let identities = identities.filter(|(node, _)| app.instances.contains_key(node));
        identities
            .filter_map(|(node, identity)| Some((*node, self.present(*node).ok()?.address.ip(), &**identity)))
    }
}
