//! Which proxies this host's proxy forwards to, and which ones it accepts requests from.

use relupd_core::failover;
use relupd_core::format::Format;
use relupd_core::ids::{AppName, NodeId};
use relupd_core::state::ClusterState;
use relupd_core::state::node::NodeRecord;
use relupd_net::identity::pem;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct PeerPlan {
    /// The apps whose requests pass between hosts, and the peers to which this host may forward them.
    pub(super) of_app: BTreeMap<AppName, BTreeSet<NodeId>>,
    /// Those peers, and the ones that only forward to this host.
    pub(super) admitted: BTreeMap<NodeId, Peer>,
    /// Set while a peer may run relupd 0.6, whose proxy answers a check for only one app.
    pub(super) is_checked_by_app: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Peer {
    /// Its daemon's.
    pub(super) address: SocketAddr,
    /// The CA of its proxy, in PEM.
    pub(super) authority: String,
}

impl PeerPlan {
    pub(super) fn of(state: &ClusterState, me: NodeId) -> Self {
        let mut plan = Self { is_checked_by_app: state.format < Format::OF_0_7, ..Self::default() };
        for (name, app) in &state.apps {
            if !failover::is_forwarded(state, app)
                || failover::site_hosts(state, app).all(|host| host.id != me)
            {
                continue;
            }
            let targets = failover::peers(state, app, me).into_iter().filter(|node| plan.admit(node));
            let targets = targets.map(|node| node.id).collect();
            plan.of_app.insert(name.clone(), targets);
            if app.instances.contains_key(&me) {
                for node in failover::relays(state, app).filter(|node| node.id != me) {
                    plan.admit(node);
                }
            }
        }
        plan
    }

    /// Returns whether it could, which needs the CA of the node's proxy.
    fn admit(&mut self, node: &NodeRecord) -> bool {
        let Some(certificate) = &node.proxy_authority else { return false };
        self.admitted.entry(node.id).or_insert_with(|| Peer {
            address: node.address,
            authority: pem::encode(&certificate.as_slice().into()),
        });
        true
    }

    /// The peers to which this host may forward.
    pub(super) fn targets(&self) -> impl Iterator<Item = (NodeId, &Peer)> {
        self.admitted.iter().map(|(node, peer)| (*node, peer)).filter(|(node, _)| self.is_target(*node))
    }

    pub(super) fn is_target(&self, node: NodeId) -> bool {
        self.apps_at(node).next().is_some()
    }

    /// The apps whose requests may go to this peer.
    pub(super) fn apps_at(&self, node: NodeId) -> impl Iterator<Item = &AppName> {
        self.of_app.iter().filter(move |(_, targets)| targets.contains(&node)).map(|(app, _)| app)
    }
}
