//! Which keys a node has, which it may keep, and what it was ever able to read.

use super::sealed::SealedItems;
use crate::ids::{AppName, NodeId, RaftId};
use crate::state::ClusterState;
use crate::state::app::https::KEYS;
use crate::state::node::NodeRecord;
use crate::state::secret::SecretVersion;
use std::collections::{BTreeMap, BTreeSet};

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
    /// gives up the CA's key and the secrets that it does not need, but only once every voter has them.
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
        let foreign = self
            .all_secrets()
            .filter(|found| !self.needs_secret(node, found.app, found.name) && is_safe(&found.secret.keys));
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
                && (found.name == KEYS
                    || self.secret_versions(found.app).get(found.name) == Some(&found.version))
        })
    }
}
