//! Decides which peers a daemon accepts, and at which addresses it reaches them. Uses the daemon's own address book and
//! revocations, derived from its applied state.

use relupd::daemon::addresses::PeerAddresses;
use relupd_core::ids::{NodeId, RaftId};
use relupd_core::state::ClusterState;
use relupd_net::identity::{PeerIdentity, Revocations};
use relupd_net::transport::check_peer;
use relupd_net::transport::join::KnownPeer;
use relupd_raft::quic::PeerAddress;
use std::net::SocketAddr;
use std::sync::Arc;

pub(super) struct PeerAccess {
    addresses: PeerAddresses,
    revocations: Revocations,
    /// The state that both were derived from.
    seen: Option<Arc<ClusterState>>,
}

impl PeerAccess {
    /// `peers`: the peers that the node received when it joined.
    pub(super) fn new(peers: &[KnownPeer]) -> Self {
        Self { addresses: PeerAddresses::new(peers), revocations: Revocations::default(), seen: None }
    }

    fn follow(&mut self, state: &Arc<ClusterState>) {
        if self.seen.as_ref().is_some_and(|seen| Arc::ptr_eq(seen, state)) {
            return;
        }
        let is_same =
            |seen: &Arc<ClusterState>| seen.authority == state.authority && seen.nodes == state.nodes;
        if !self.seen.as_ref().is_some_and(is_same) {
            self.addresses.learn(state);
            self.revocations = Revocations::of(state);
        }
        self.seen = Some(Arc::clone(state));
    }

    /// The raft id of this peer, if it is accepted.
    pub(super) fn accepts(&mut self, peer: &PeerIdentity, state: &Arc<ClusterState>) -> Option<RaftId> {
        self.follow(state);
        match check_peer(peer.clone(), state.cluster, &self.revocations).ok()? {
            PeerIdentity::Node { node, .. } => self.addresses.book().raft_id(node),
            PeerIdentity::Operator { .. } => None,
        }
    }

    /// Returns the raft id that the peer claims, if its certificate backs the claim.
    pub(super) fn accepts_claim(
        &mut self,
        peer: &PeerIdentity,
        raft: RaftId,
        address: SocketAddr,
        state: &Arc<ClusterState>,
    ) -> Option<RaftId> {
        self.follow(state);
        match check_peer(peer.clone(), state.cluster, &self.revocations).ok()? {
            PeerIdentity::Node { node, .. } => {
                self.learn_address(node, address, state);
                self.addresses.book().accept_claim(PeerAddress { raft, node, address })
            }
            PeerIdentity::Operator { .. } => None,
        }
    }

    pub(super) fn address_of(&mut self, member: RaftId, state: &Arc<ClusterState>) -> Option<SocketAddr> {
        self.follow(state);
        self.addresses.book().peer(member).map(|peer| peer.address)
    }

    /// Records the address of a node, if it differs from the one in the state.
    pub(super) fn learn_address(&mut self, node: NodeId, address: SocketAddr, state: &Arc<ClusterState>) {
        self.follow(state);
        let book = self.addresses.book();
        let known = book.raft_id(node).and_then(|raft| book.peer(raft));
        if known.is_some_and(|known| known.address != address) {
            self.addresses.found(state, node, address);
            self.addresses.learn(state);
        }
    }
}
