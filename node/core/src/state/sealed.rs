//! What is sealed for a node, what it may keep, and what it was ever able to read.

use super::ClusterState;
use super::node::NodeRecord;
use super::secret::SecretVersion;
use crate::ids::{AppName, Digest, NodeId, RaftId};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Everything that one node's sealing key opens.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SealedItems {
    pub authority_key: Option<Vec<u8>>,
    /// The keys of secrets, by version. No two secrets share a version.
    pub secrets: BTreeMap<u64, Vec<u8>>,
    /// The keys and cookies of its VMs.
    pub credentials: BTreeMap<AppName, Vec<u8>>,
}

impl SealedItems {
    #[must_use]
    pub fn digest(&self) -> Digest {
        let mut bytes = Vec::new();
        ciborium::into_writer(self, &mut bytes).expect("writing to a Vec cannot fail");
        Digest::of(&bytes)
    }

    /// Replaces each item, or drops it.
    #[must_use]
    pub fn filter_map(self, replace: impl Fn(&[u8]) -> Option<Vec<u8>>) -> Self {
        Self {
            authority_key: self.authority_key.and_then(|key| replace(&key)),
            secrets: self.secrets.into_iter().filter_map(|(id, key)| Some((id, replace(&key)?))).collect(),
            credentials: self
                .credentials
                .into_iter()
                .filter_map(|(app, key)| Some((app, replace(&key)?)))
                .collect(),
        }
    }
}

/// One version of a secret, and where it belongs.
#[derive(Clone, Copy, Debug)]
pub struct StoredSecret<'a> {
    pub app: &'a AppName,
    pub name: &'a str,
    pub version: u64,
    pub secret: &'a SecretVersion,
}

impl ClusterState {
    pub fn all_secrets(&self) -> impl Iterator<Item = StoredSecret<'_>> {
        let of_apps = self.apps.iter().map(|(name, app)| (name, &app.secrets)).chain(&self.early_secrets);
        of_apps.flat_map(|(app, secrets)| {
            secrets.iter().flat_map(move |(name, versions)| {
                versions.iter().map(move |(version, secret)| StoredSecret {
                    app,
                    name,
                    version: *version,
                    secret,
                })
            })
        })
    }

    /// The nodes that should hold the CA's key: the voters, so that a quorum can always sign. With a single voter,
    /// all nodes do, because one of the others may have to take over from it.
    #[must_use]
    pub fn signers(&self, voters: &BTreeSet<RaftId>) -> BTreeSet<NodeId> {
        let signs = |node: &&NodeRecord| voters.len() == 1 || voters.contains(&node.raft_id);
        let signers = self.present_nodes().filter(signs).map(|node| node.id);
        signers.filter(|node| self.authority.may_seal_for(*node)).collect()
    }

    #[must_use]
    pub fn sealed_for(&self, node: NodeId) -> SealedItems {
        let secrets = self
            .all_secrets()
            .filter_map(|found| Some((found.version, found.secret.keys.get(&node)?.clone())));
        let credentials = self.apps.iter().filter_map(|(name, app)| {
            let credentials = app.cluster.as_ref()?.identities.get(&node)?.credentials.as_ref()?;
            Some((name.clone(), credentials.sealed.clone()))
        });
        SealedItems {
            authority_key: self.authority.sealed_keys.get(&node).cloned(),
            secrets: secrets.collect(),
            credentials: credentials.collect(),
        }
    }

    /// What the node should keep under a new sealing key; `None` if it needs no new key. A node that does not vote
    /// gives up the CA's key and other apps' secrets, but only once every voter has them.
    #[must_use]
    pub fn to_rekey(&self, node: NodeId, voters: &BTreeSet<RaftId>) -> Option<SealedItems> {
        let is_outdated = self.authority.outdated.contains(&node);
        if voters.len() < 2 || voters.contains(&self.present(node).ok()?.raft_id) {
            return is_outdated.then(|| self.sealed_for(node));
        }
        let is_safe = |holders: &BTreeMap<NodeId, Vec<u8>>| {
            let holding = self.present_nodes().filter(|node| holders.contains_key(&node.id));
            holders.contains_key(&node)
                && holding.filter(|node| voters.contains(&node.raft_id)).count() == voters.len()
        };
        let runs = |app| self.apps.get(app).is_some_and(|app| app.instances.contains_key(&node));
        let foreign = self.all_secrets().filter(|found| !runs(found.app) && is_safe(&found.secret.keys));
        let foreign: BTreeSet<u64> = foreign.map(|found| found.version).collect();
        let drops_key = is_safe(&self.authority.sealed_keys);
        (is_outdated || drops_key || !foreign.is_empty()).then(|| {
            let mut kept = self.sealed_for(node);
            kept.authority_key.take_if(|_| drops_key);
            kept.secrets.retain(|version, _| !foreign.contains(version));
            kept
        })
    }

    /// Whether the node holds the newest CA's key, or once did.
    #[must_use]
    pub fn has_held_key(&self, node: NodeId) -> bool {
        self.authority.sealed_keys.contains_key(&node) || self.authority.former_holders.contains(&node)
    }

    /// The secrets whose current value the node could decrypt at some time.
    pub fn ever_readable_by(&self, node: NodeId) -> impl Iterator<Item = StoredSecret<'_>> {
        self.all_secrets().filter(move |found| {
            (found.secret.keys.contains_key(&node) || found.secret.former_readers.contains(&node))
                && self.secret_versions(found.app).get(found.name) == Some(&found.version)
        })
    }
}
