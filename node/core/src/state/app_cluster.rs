//! An app's own Erlang cluster: the name of each node, their port, and their certificates.

use super::ClusterState;
use super::app::App;
use crate::ids::{NodeId, SettingsId};
use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

/// It begins with the first spec that asks for TLS, and stays for the ways back.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AppCluster {
    /// Tells it from the cluster of an earlier app with this name. Its CA and its cookie depend on it.
    pub number: u64,
    /// What names are made from, with node variables.
    pub naming: String,
    /// A second life of the app on a host has the next one.
    pub port: u16,
    /// The certificate of its CA (DER); empty until the first node is certified.
    pub authority: Vec<u8>,
    #[serde(rename = "seats")]
    pub identities: BTreeMap<NodeId, Arc<AppIdentity>>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AppIdentity {
    /// `NAME@HOST`. It stays when the host gets another name or address.
    pub name: String,
    #[serde(rename = "pass")]
    pub credentials: Option<AppCredentials>,
}

/// What lets a VM in.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AppCredentials {
    /// DER.
    pub certificate: Vec<u8>,
    /// Its key and the cookie, sealed for the node.
    pub sealed: Vec<u8>,
    pub until: Timestamp,
}

impl App {
    /// Whether a VM with these settings could start on the node, as far as its certificate goes.
    pub(crate) fn is_certified_on(&self, node: NodeId, settings: SettingsId) -> bool {
        let spec = self.settings.get(&settings).map_or(&self.spec, Arc::as_ref);
        let credentials =
            self.cluster.as_ref().and_then(|cluster| cluster.identities.get(&node)?.credentials.as_ref());
        !spec.distribution.mode.has_tls() || credentials.is_some()
    }

    /// Nodes that have no certificate, or one with less than half of the lifetime left, or with far more than all of it.
    pub fn to_certify(&self, now: Timestamp) -> impl Iterator<Item = NodeId> {
        let lifetime =
            SignedDuration::try_from(self.spec.distribution.certificate_lifetime).unwrap_or_default();
        let is_due = move |credentials: &AppCredentials| {
            !(lifetime / 2..lifetime * 2).contains(&now.duration_until(credentials.until))
        };
        let identities = self.cluster.iter().flat_map(|cluster| &cluster.identities);
        let due = identities.filter(move |(_, identity)| identity.credentials.as_ref().is_none_or(is_due));
        due.map(|(node, _)| *node).filter(|node| self.instances.contains_key(node))
    }
}

impl ClusterState {
    /// Who belongs to the app's cluster now. Nobody else is let in.
    pub fn app_peers<'a>(&'a self, app: &'a App) -> impl Iterator<Item = (NodeId, IpAddr, &'a AppIdentity)> {
        let identities = app.cluster.iter().flat_map(|cluster| &cluster.identities);
        let identities = identities.filter(|(node, _)| app.instances.contains_key(node));
        identities
            .filter_map(|(node, identity)| Some((*node, self.present(*node).ok()?.address.ip(), &**identity)))
    }
}
