//! The addresses of all nodes, in the forms that raft, gossip and the store need. They follow the replicated state.
//! Until a joining node has the state, it uses the addresses from the join response.
//!
//! A node whose address has changed cannot update the state while the leader cannot reach it. Until then, `search.rs`
//! supplies its address.

use relupd_core::ids::NodeId;
use relupd_core::state::ClusterState;
use relupd_core::state::node::NodeRecord;
use relupd_net::membership::NodeAddresses;
use relupd_net::transport::join::KnownPeer;
use relupd_raft::quic::{AddressBook, PeerAddress};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::sync::watch;

/// Shared between all clones.
#[derive(Clone)]
pub struct PeerAddresses {
    /// The addresses from the join response.
    initial: Arc<[PeerAddress]>,
    book: Arc<AddressBook>,
    peer_list: watch::Sender<Arc<NodeAddresses>>,
    moved: watch::Sender<BTreeMap<NodeId, NewAddress>>,
}

/// A node that responds at a different address from the one in the state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct NewAddress {
    from: SocketAddr,
    to: SocketAddr,
}

impl PeerAddresses {
    /// Starts with the peers from the join response.
    #[must_use]
    pub fn new(peers: &[KnownPeer]) -> Self {
        let entry =
            |peer: &KnownPeer| PeerAddress { raft: peer.raft, node: peer.node, address: peer.address };
        let initial: Arc<[PeerAddress]> = peers.iter().map(entry).collect();
        let book = Arc::new(AddressBook::default());
        book.replace(initial.iter().copied(), []);
        let peer_list: NodeAddresses = peers.iter().map(|peer| (peer.node, peer.address)).collect();
        Self {
            initial,
            book,
            peer_list: watch::Sender::new(Arc::new(peer_list)),
            moved: watch::Sender::default(),
        }
    }

    /// The addresses in the state. A state without nodes has not arrived yet.
    fn stated(&self, state: &ClusterState) -> BTreeMap<NodeId, PeerAddress> {
        if state.nodes.is_empty() {
            return self.initial.iter().map(|peer| (peer.node, *peer)).collect();
        }
        let peer =
            |node: &NodeRecord| PeerAddress { raft: node.raft_id, node: node.id, address: node.address };
        state.present_nodes().map(|node| (node.id, peer(node))).collect()
    }

    /// Adopts the addresses in the state, except for nodes that have since been found elsewhere.
    pub fn learn(&self, state: &ClusterState) {
        let mut peers = self.stated(state);
        // A newer address in the state replaces one that was found.
        self.moved.send_if_modified(|moved| {
            let before = moved.len();
            moved.retain(|node, found| peers.get(node).is_some_and(|peer| peer.address == found.from));
            moved.len() < before
        });
        for (node, found) in &*self.moved.borrow() {
            peers.entry(*node).and_modify(|peer| peer.address = found.to);
        }
        let removed = state.nodes.values().filter(|node| !node.is_present());
        self.book.replace(peers.values().copied(), removed.map(|node| (node.raft_id, node.id)));
        let peer_list: NodeAddresses = peers.values().map(|peer| (peer.node, peer.address)).collect();
        self.peer_list.send_if_modified(|known| {
            let changed = **known != peer_list;
            if changed {
                *known = Arc::new(peer_list);
            }
            changed
        });
    }

    /// Records that a node responds at this address. [`follow`] then publishes it.
    pub fn found(&self, state: &ClusterState, node: NodeId, address: SocketAddr) {
        let Some(stated) = self.stated(state).remove(&node) else { return };
        let found = NewAddress { from: stated.address, to: address };
        self.moved.send_modify(|moved| {
            moved.remove(&node);
            // The node may be back at the address that the state has.
            moved.extend((found.from != found.to).then_some((node, found)));
        });
    }

    /// By raft id.
    #[must_use]
    pub fn book(&self) -> Arc<AddressBook> {
        Arc::clone(&self.book)
    }

    pub(crate) fn peer_list(&self) -> watch::Receiver<Arc<NodeAddresses>> {
        self.peer_list.subscribe()
    }
}

/// Keeps the addresses up to date. Runs until the member has stopped.
pub(crate) async fn follow(mut states: watch::Receiver<Arc<ClusterState>>, addresses: PeerAddresses) {
    let mut moved = addresses.moved.subscribe();
    loop {
        moved.borrow_and_update();
        let nodes = {
            let state = states.borrow_and_update();
            addresses.learn(&state);
            state.nodes.clone()
        };
        tokio::select! {
            is_open = async { states.wait_for(|state| state.nodes != nodes).await.is_ok() } => if !is_open { return },
            changed = moved.changed() => if changed.is_err() { return },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use relupd_core::samples;

    #[test]
    fn a_found_address_applies_until_the_state_has_a_new_one() {
        let mut state = samples::genesis();
        let first = state.present_nodes().next().map(|record| (record.id, record.raft_id));
        let (node, raft) = first.expect("the first node");
        let at = |last: u8| SocketAddr::from(([10, 0, 0, last], 7400));
        let move_to = |state: &mut ClusterState, address| {
            state.nodes.entry(node).and_modify(|record| Arc::make_mut(record).address = address);
        };
        move_to(&mut state, at(1));
        let addresses = PeerAddresses::new(&[]);
        let resolved = |state: &ClusterState| {
            addresses.learn(state);
            let peer_list = addresses.peer_list().borrow().clone();
            assert_eq!(addresses.book().peer(raft).map(|peer| peer.address), peer_list.get(&node).copied());
            peer_list.get(&node).copied()
        };
        assert_eq!(resolved(&state), Some(at(1)));
        addresses.found(&state, node, at(2));
        assert_eq!(resolved(&state), Some(at(2)));
        addresses.found(&state, node, at(1));
        assert_eq!(resolved(&state), Some(at(1)), "the node moved back");
        addresses.found(&state, node, at(2));
        move_to(&mut state, at(3));
        assert_eq!(resolved(&state), Some(at(3)), "the node reported a newer address");
    }

    #[test]
    fn a_joiner_finds_nodes_that_have_moved_before_it_has_any_state() {
        let at = |last: u8| SocketAddr::from(([10, 0, 0, last], 7400));
        let mut state = samples::genesis();
        let first = state.present_nodes().next().map(|record| (record.id, record.raft_id));
        let (node, raft) = first.expect("the first node");
        state.nodes.entry(node).and_modify(|record| Arc::make_mut(record).address = at(1));
        let addresses = PeerAddresses::new(&[KnownPeer { node, raft, address: at(1) }]);
        let known = || addresses.book().peer(raft).map(|peer| peer.address);
        let mut empty = state.clone();
        empty.nodes.clear();
        for state in [empty, state] {
            addresses.learn(&state);
            assert_eq!(known(), Some(if state.nodes.is_empty() { at(1) } else { at(2) }));
            addresses.found(&state, node, at(2));
            addresses.learn(&state);
            assert_eq!(known(), Some(at(2)));
        }
    }
}
