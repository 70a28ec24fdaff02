//! What the proxy's own checks say about its peers, for `status`.

use super::master::Backend;
use super::peers::{LINKS, offers_backend};
use relupd_core::failover::Tier;
use relupd_core::ids::{AppName, NodeId};
use relupd_net::membership::Forwarding;
use std::collections::{BTreeMap, BTreeSet};

/// What the current worker knows about its peers.
#[derive(Default)]
pub(super) struct PeerChecks {
    pub(super) backends: BTreeMap<String, Backend>,
    /// The last response of each peer.
    pub(super) offers: BTreeMap<NodeId, String>,
}

impl PeerChecks {
    /// This mirrors `best_peers` in relupd.lua. A peer that the proxy does not know yet is neither used nor unreachable.
    pub(super) fn forwarding(
        &self,
        app: &AppName,
        peers: &BTreeSet<NodeId>,
        forwards_to: Option<Tier>,
    ) -> Forwarding {
        let with_checks =
            |are_up| peers.iter().copied().filter(move |node| self.is_up(*node) == Some(are_up));
        let offering = |tier: Tier| {
            let offer = format!("/{app}={}/", tier.name());
            let offers = |node: &NodeId| self.offers.get(node).is_some_and(|all| all.contains(&offer));
            BTreeSet::from_iter(with_checks(true).filter(offers))
        };
        let tiers =
            Tier::BEST_FIRST.into_iter().filter(|tier| forwards_to.is_some_and(|lowest| *tier >= lowest));
        Forwarding {
            to: tiers.map(offering).find(|nodes| !nodes.is_empty()).unwrap_or_default(),
            unreachable: with_checks(false).collect(),
        }
    }

    /// Whether both of the peer's ports respond.
    fn is_up(&self, node: NodeId) -> Option<bool> {
        let check = |backend: &str| self.backends.get(backend)?.peers.get(&node.to_string()).copied();
        Some(check(LINKS)? & check(&offers_backend(node))?)
    }
}
