//! An app's Erlang cluster: its node identities, port and certificates.

use super::ClusterState;
use super::app::App;
use crate::ids::{NodeId, SettingsId};
use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

/// Created by the first spec that enables TLS, and kept afterwards for rollbacks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AppCluster {
    /// Distinguishes it from the cluster of an earlier app with the same name. The CA and the cookie depend on it.
    pub number: u64,
    /// The template for node names. May use node variables.
    pub naming: String,
    /// The port of slot a. Slot b uses the next one.
    pub port: u16,
    /// The CA certificate (DER); empty until the first node gets credentials.
    pub authority: Vec<u8>,
    #[serde(rename = "seats")]
    pub identities: BTreeMap<NodeId, Arc<AppIdentity>>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AppIdentity {
    /// `NAME@HOST`. It does not change with the host's name or address.
    pub name: String,
    #[serde(rename = "pass")]
    pub credentials: Option<AppCredentials>,
}

/// The credentials that admit a VM to the app's Erlang cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AppCredentials {
    /// DER.
    pub certificate: Vec<u8>,
    /// The private key and the cookie, sealed for the node.
    pub sealed: Vec<u8>,
    pub until: Timestamp,
}

impl App {
    /// Whether the node has the certificate, if any, that a VM with these settings needs.
    pub(crate) fn is_certified_on(&self, node: NodeId, settings: SettingsId) -> bool {
        let spec = self.settings.get(&settings).map_or(&self.spec, Arc::as_ref);
        let credentials =
            self.cluster.as_ref().and_then(|cluster| cluster.identities.get(&node)?.credentials.as_ref());
        !spec.distribution.mode.has_tls() || credentials.is_some()
    }

    /// Nodes whose certificate is missing, has less than half of its lifetime left, or is valid for far too long.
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
    /// The current members of the app's Erlang cluster. No other VM is admitted.
    pub fn app_peers<'a>(&'a self, app: &'a App) -> impl Iterator<Item = (NodeId, IpAddr, &'a AppIdentity)> {
        let identities = app.cluster.iter().flat_map(|cluster| &cluster.identities);
        let identities = identities.filter(|(node, _)| app.instances.contains_key(node));
        identities
            .filter_map(|(node, identity)| Some((*node, self.present(*node).ok()?.address.ip(), &**identity)))
    }
}
