//! The raft id and the address of each node.

use arc_swap::ArcSwap;
use relupd_core::ids::{NodeId, RaftId};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerAddress {
    pub raft: RaftId,
    pub node: NodeId,
    pub address: SocketAddr,
}

/// The members that this node communicates with. The daemon updates it from the replicated state. A joining node has no
/// state yet, so it fills the book from the reply to its join request.
///
/// A node that was offline may be missing the very entry that admitted the current leader. An unknown peer is therefore
/// accepted under the raft id that it claims, until it appears in the state. This never applies to a removed node, or
/// to a raft id that another node has or had.
#[derive(Debug, Default)]
pub struct AddressBook {
    known: ArcSwap<Known>,
}

#[derive(Clone, Debug, Default)]
struct Known {
    peers: BTreeMap<RaftId, PeerAddress>,
    /// Peers that are here only because of their own claim.
    claimed: BTreeSet<RaftId>,
    removed: BTreeMap<RaftId, NodeId>,
}

impl Known {
    fn raft_id(&self, node: NodeId) -> Option<RaftId> {
        self.peers.values().find(|peer| peer.node == node).map(|peer| peer.raft)
    }

    fn is_free(&self, peer: &PeerAddress) -> bool {
        let is_removed = self.removed.values().any(|node| *node == peer.node);
        let is_taken = self.peers.contains_key(&peer.raft) || self.removed.contains_key(&peer.raft);
        !is_removed && !is_taken && self.raft_id(peer.node).is_none()
    }

    fn add_claimed(&mut self, peer: PeerAddress) {
        if self.is_free(&peer) {
            self.peers.insert(peer.raft, peer);
            self.claimed.insert(peer.raft);
        }
    }
}

impl AddressBook {
    /// Replaces the members. Removed nodes are no longer accepted.
    pub fn replace(
        &self,
        peers: impl IntoIterator<Item = PeerAddress>,
        removed: impl IntoIterator<Item = (RaftId, NodeId)>,
    ) {
        let peers: BTreeMap<_, _> = peers.into_iter().map(|peer| (peer.raft, peer)).collect();
        let removed: BTreeMap<_, _> = removed.into_iter().collect();
        self.known.rcu(|before| {
            let mut known =
                Known { peers: peers.clone(), claimed: BTreeSet::new(), removed: removed.clone() };
            before
                .claimed
                .iter()
                .filter_map(|raft| before.peers.get(raft))
                .for_each(|claimed| known.add_claimed(*claimed));
            known
        });
    }

    /// Returns the raft id of an authenticated peer. If the peer is not in the state yet, its claim is accepted.
    pub fn accept_claim(&self, peer: PeerAddress) -> Option<RaftId> {
        let known = self.known.load();
        if known.raft_id(peer.node).is_none() && known.is_free(&peer) {
            self.known.rcu(|before| {
                let mut known = Known::clone(before);
                known.add_claimed(peer);
                known
            });
        }
        self.raft_id(peer.node)
    }

    #[must_use]
    pub fn peer(&self, raft: RaftId) -> Option<PeerAddress> {
        self.known.load().peers.get(&raft).copied()
    }

    #[must_use]
    pub fn raft_id(&self, node: NodeId) -> Option<RaftId> {
        self.known.load().raft_id(node)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(number: u64) -> NodeId {
        NodeId::from_parts(number, 0)
    }

    fn peer(raft: u64, number: u64) -> PeerAddress {
        PeerAddress { raft: RaftId(raft), node: node(number), address: ([127, 0, 0, 1], 1).into() }
    }

    #[test]
    fn the_claim_of_an_unknown_node_is_accepted_until_it_is_in_the_state() {
        let book = AddressBook::default();
        book.replace([peer(1, 1)], []);
        assert_eq!(book.accept_claim(peer(4, 4)), Some(RaftId(4)));
        assert_eq!(book.peer(RaftId(4)), Some(peer(4, 4)), "it can be answered");
        assert_eq!(book.accept_claim(peer(5, 4)), Some(RaftId(4)), "it has one raft id");
        book.replace([peer(1, 1), peer(2, 2)], []);
        assert_eq!(book.raft_id(node(4)), Some(RaftId(4)), "it is still not in the state");
        book.replace([peer(1, 1), peer(6, 4)], []);
        assert_eq!(book.accept_claim(peer(4, 4)), Some(RaftId(6)), "the state takes precedence");
        assert_eq!(book.peer(RaftId(4)), None);
    }

    #[test]
    fn a_removed_node_or_a_taken_raft_id_is_never_accepted() {
        let book = AddressBook::default();
        book.replace([peer(1, 1)], [(RaftId(3), node(3))]);
        assert_eq!(book.accept_claim(peer(4, 3)), None, "it was removed");
        assert_eq!(book.accept_claim(peer(3, 5)), None, "the raft id of a removed node");
        assert_eq!(book.accept_claim(peer(1, 5)), None, "the raft id of another node");
        assert_eq!(book.accept_claim(peer(5, 5)), Some(RaftId(5)));
        book.replace([peer(1, 1)], [(RaftId(3), node(3)), (RaftId(5), node(5))]);
        assert_eq!(book.accept_claim(peer(5, 5)), None, "it has since been removed");
        assert_eq!(book.raft_id(node(5)), None);
    }
}
