//! Decides when a host's proxy forwards an app's requests to a peer, and which hosts are its peers.
//!
//! A request goes to the first of these: a healthy local instance, a healthy peer, a running local instance, a planned
//! hold, a running peer, any other hold, and the 503 page. The daemon only ranks its own instance in that
//! order. Each proxy checks its peers itself, so failover needs neither the daemon nor a quorum.

use crate::ids::NodeId;
use crate::instance::InstanceState;
use crate::state::ClusterState;
use crate::state::app::{App, Instance};
use crate::state::node::NodeRecord;
use std::net::SocketAddr;
use std::time::Duration;

/// The time in which peers notice that a host has stopped offering its instance.
pub const NOTICE: Duration = Duration::from_secs(3);

/// Each peer costs a check a second, so a host has at most twice this many for an app.
const PEERS_ON_EACH_SIDE: usize = 3;

/// How far the ports for requests and for checks are above the daemon's.
const REQUEST_PORT: u16 = 1;
const CHECK_PORT: u16 = 2;

/// The two ports of the proxy whose daemon has this address.
#[must_use]
pub fn peer_ports(daemon: SocketAddr) -> [u16; 2] {
    [REQUEST_PORT, CHECK_PORT].map(|offset| daemon.port().saturating_add(offset))
}

/// How well an instance can serve, from worst to best.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Tier {
    /// It responds, but fails its health checks.
    Running,
    Healthy,
}

impl Tier {
    pub const BEST_FIRST: [Self; 2] = [Self::Healthy, Self::Running];

    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Running => "running",
            Self::Healthy => "healthy",
        }
    }
}

/// A host never offers a tier that it would itself forward to, so no two hosts pass requests to each other.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Failover {
    /// What the host tells its peers about its instance.
    pub offers: Option<Tier>,
    /// A peer of at least this tier gets the host's requests.
    pub forwards_to: Option<Tier>,
}

impl Failover {
    /// For a host that has no instance, or is about to stop it.
    pub const ABSENT: Self = Self { offers: None, forwards_to: Some(Tier::Running) };

    /// A restart soon brings a healthy instance, which is worth more than an unhealthy peer.
    pub const RESTARTING: Self = Self { offers: None, forwards_to: Some(Tier::Healthy) };

    pub const HEALTHY: Self = Self { offers: Some(Tier::Healthy), forwards_to: None };

    /// For an instance that gets requests, but is failing.
    #[must_use]
    pub fn of_failing(state: InstanceState) -> Self {
        if matches!(state, InstanceState::Hung { .. }) {
            return Self::ABSENT;
        }
        Self { offers: Some(Tier::Running), forwards_to: Some(Tier::Healthy) }
    }
}

/// The hosts of the app to which this node's proxy may forward. Drained and unreachable nodes are included, because
/// every change reloads the proxy.
///
/// A node that runs the app gets its neighbors among the app's hosts, and so is a peer of each of its peers. Any other
/// node gets the neighbors that it would have.
#[must_use]
pub fn peers<'s>(state: &'s ClusterState, app: &App, node: NodeId) -> Vec<&'s NodeRecord> {
    let is_in_ring = |host: &&NodeRecord| host.id == node || app.instances.contains_key(&host.id);
    let hosts = Vec::from_iter(state.present_nodes().filter(is_in_ring));
    let Some(own) = hosts.iter().position(|host| host.id == node) else { return Vec::new() };
    let neighbors = (0..hosts.len()).filter(|other| are_neighbors(own, *other, hosts.len()));
    neighbors.map(|other| hosts[other]).collect()
}

/// The nodes whose proxies get the app's visitors: its own hosts, and those that serve every app.
pub fn site_hosts<'s>(state: &'s ClusterState, app: &'s App) -> impl Iterator<Item = &'s NodeRecord> {
    let has_site = app.proxy().is_some();
    state
        .present_nodes()
        .filter(move |node| app.instances.contains_key(&node.id) || (has_site && node.runs_proxy))
}

/// The nodes whose proxies serve the app although they do not run it, or soon will not.
pub fn relays<'s>(state: &'s ClusterState, app: &'s App) -> impl Iterator<Item = &'s NodeRecord> {
    let selects = app.selection();
    let keeps_app = move |node: &NodeRecord| {
        let instance = app.instances.get(&node.id);
        // The nodes of a first deploy settle only after its commit is decided.
        let is_installed = |own: &Instance| own.settled.is_some() || own.must_revert_or_commit();
        selects(node) && instance.is_some_and(|own| !own.leaves && is_installed(own))
    };
    let is_served = app.proxy().is_some() && app.current.is_some() && app.removal.is_none();
    state.present_nodes().filter(move |node| is_served && node.runs_proxy && !keeps_app(node))
}

/// Whether the app's requests may pass between hosts. Otherwise its proxies need no ports for each other.
#[must_use]
pub fn is_forwarded(state: &ClusterState, app: &App) -> bool {
    app.has_failover() || relays(state, app).next().is_some()
}

/// For two positions in a ring of this size.
fn are_neighbors(one: usize, other: usize, size: usize) -> bool {
    let distance = one.abs_diff(other);
    (1..=PEERS_ON_EACH_SIDE).contains(&distance.min(size - distance))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn up_to_seven_hosts_are_all_peers_of_each_other() {
        for size in 1..20 {
            for one in 0..size {
                let peers = (0..size).filter(|other| are_neighbors(one, *other, size));
                assert_eq!(peers.count(), (size - 1).min(6));
            }
        }
    }
}
