//! The gossip data: what each node announces about itself, and this node's view of the cluster. Has no side effects.

use relupd_core::ids::{AppName, NodeId};
use relupd_core::instance::InstanceState;
use relupd_core::serving::ProxyState;
use relupd_core::stuck::BlockedProcess;
use relupd_sys::clock::Monotonic;
use relupd_sys::supervisor::RestartedTasks;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::SocketAddr;

const DAEMON_VERSION: &str = "daemon.version";
const GLIBC: &str = "glibc";
const APP_PREFIX: &str = "app.";
const DISK: &str = "disk";
const LOW_SPACE: &str = "disk.low";
const MEMORY: &str = "memory";
const LOAD: &str = "load";
const NEEDS_REBOOT: &str = "reboot";
const FULLEST_DISK: &str = "disk.fullest";
const PROXY: &str = "proxy";
const RESTARTED_TASKS: &str = "tasks.restarted";

/// The facts that a node publishes about itself.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeFacts {
    /// `None` if the node did not report it.
    pub daemon_version: Option<String>,
    pub apps: BTreeMap<AppName, AppGossip>,
    /// A human-readable warning about its disks.
    pub disk: Option<String>,
    pub is_low_on_space: bool,
    /// `None` if the node did not report it.
    pub fullest_disk: Option<DiskSpace>,
    pub glibc: Option<String>,
    /// In bytes.
    pub memory: Option<u64>,
    pub needs_reboot: bool,
    pub restarted_tasks: RestartedTasks,
    pub load: Option<HostLoad>,
    /// `None` if its proxy serves nothing.
    pub proxy: Option<ProxyGossip>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProxyGossip {
    /// The workers from before a reload that still have clients.
    pub old_workers: usize,
    /// Why it does not work, on a host that has no app of its own behind it.
    pub problem: Option<String>,
    /// The hosts to which it cannot forward the requests of apps that it does not run.
    pub unreachable: BTreeSet<NodeId>,
}

/// Rounded, so that it seldom changes on an idle host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostLoad {
    pub used_memory_percent: u32,
    /// The load average of the last minute, in tenths.
    pub average_tenths: u32,
    pub cpus: u32,
}

/// Sizes are in bytes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskSpace {
    /// A directory on the disk.
    pub path: String,
    pub free: u64,
    pub size: u64,
    /// Set only if it is low on them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub free_inodes: Option<u64>,
}

impl fmt::Display for DiskSpace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.free_inodes {
            Some(inodes) => write!(f, "{} has {inodes} inodes free", self.path),
            None => write!(f, "{} has {} MiB of {} MiB free", self.path, self.free >> 20, self.size >> 20),
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AppGossip {
    /// A human-readable description of its problem.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trouble: Option<String>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_crash_looping: bool,
    /// `None` if it is unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub libraries: Option<Libraries>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub state: Option<StateGossip>,
    #[serde(default, skip_serializing_if = "Forwarding::is_empty")]
    pub forwarding: Forwarding,
    /// Why `service.memory_max` is not in effect.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limit_problem: Option<String>,
    /// The members of the app's Erlang cluster that its VM has no connection to, whether or not they run.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub missing_peers: BTreeSet<NodeId>,
    /// Set while its VM runs Mnesia.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mnesia: Option<MnesiaGossip>,
    /// Set if the app is behind the proxy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub proxy: Option<ProxyState>,
    /// Why it fails, in one line that is the same on hosts with the same failure.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cause: Option<String>,
    /// It is being started, and nothing has gone wrong so far.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_starting: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stuck: Option<BlockedProcess>,
    /// Which of its VM's limits it has nearly reached, as the line of a message.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub near_limit: Option<String>,
}

/// The names are Erlang node names.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MnesiaGossip {
    pub name: String,
    /// The connected members of its database that do not run it together with this one.
    pub apart: BTreeSet<String>,
}

/// How a host's proxy uses its peers for one app.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Forwarding {
    /// The peers that get its requests now.
    pub to: BTreeSet<NodeId>,
    pub unreachable: BTreeSet<NodeId>,
}

impl Forwarding {
    fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// An `InstanceState`. Its name is text, so that a newer daemon can send one that this one does not know.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateGossip {
    pub name: String,
    pub since: jiff::Timestamp,
    /// Why the instance has exited. It stays until the next one has a verdict on its health.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cause: Option<String>,
}

impl StateGossip {
    #[must_use]
    pub fn is_hung(&self) -> bool {
        self.name == "hung"
    }
}

/// Whether a running app uses libraries that were replaced on its host.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Libraries {
    /// Their paths; empty if all are current.
    Replaced(Vec<String>),
    /// Why the host cannot check them.
    Unreadable(String),
}

impl NodeFacts {
    pub(super) fn to_key_values(&self) -> BTreeMap<String, String> {
        let restarted = Some(&self.restarted_tasks).filter(|tasks| !tasks.is_empty());
        let of_host = [
            (DAEMON_VERSION, self.daemon_version.clone()),
            (DISK, self.disk.clone()),
            (LOW_SPACE, self.is_low_on_space.then(String::new)),
            (FULLEST_DISK, self.fullest_disk.as_ref().map(to_json)),
            (GLIBC, self.glibc.clone()),
            (MEMORY, self.memory.map(|bytes| bytes.to_string())),
            (NEEDS_REBOOT, self.needs_reboot.then(String::new)),
            (RESTARTED_TASKS, restarted.map(to_json)),
            (LOAD, self.load.as_ref().map(to_json)),
            (PROXY, self.proxy.as_ref().map(to_json)),
        ];
        let of_host = of_host.into_iter().filter_map(|(key, value)| Some((key.to_owned(), value?)));
        let apps = self.apps.iter().map(|(name, app)| (format!("{APP_PREFIX}{name}"), to_json(app)));
        of_host.chain(apps).collect()
    }

    /// Skips facts that it cannot parse, because a newer relupd may have published them.
    pub(super) fn from_key_values<'a>(key_values: impl Iterator<Item = (&'a str, &'a str)>) -> Self {
        let mut facts = Self::default();
        for (key, value) in key_values {
            match key {
                DAEMON_VERSION => facts.daemon_version = Some(value.to_owned()),
                DISK => facts.disk = Some(value.to_owned()),
                LOW_SPACE => facts.is_low_on_space = true,
                FULLEST_DISK => facts.fullest_disk = serde_json::from_str(value).ok(),
                GLIBC => facts.glibc = Some(value.to_owned()),
                MEMORY => facts.memory = value.parse().ok(),
                NEEDS_REBOOT => facts.needs_reboot = true,
                // A newer daemon may report a kind of failure that this one does not know.
                RESTARTED_TASKS => facts.restarted_tasks = serde_json::from_str(value).unwrap_or_default(),
                PROXY => facts.proxy = serde_json::from_str(value).ok(),
                LOAD => facts.load = serde_json::from_str(value).ok(),
                _ => {
                    if let Some(name) = key.strip_prefix(APP_PREFIX)
                        && let Ok(name) = name.parse()
                        && let Ok(app) = serde_json::from_str(value)
                    {
                        facts.apps.insert(name, app);
                    }
                }
            }
        }
        facts
    }
}

fn to_json(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("plain values are always JSON")
}

/// The nodes of the cluster and where they listen, from the replicated state.
pub type NodeAddresses = BTreeMap<NodeId, SocketAddr>;

/// The gossip state of the nodes in the [`NodeAddresses`], including this one. Only a hint.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GossipView {
    pub members: BTreeMap<NodeId, GossipPeer>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GossipPeer {
    /// While the node is alive, the address that it announces; otherwise the one in the [`NodeAddresses`].
    pub address: SocketAddr,
    pub liveness: PeerLiveness,
    /// What it announced last; empty if it has announced nothing since this daemon started.
    pub facts: NodeFacts,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerLiveness {
    /// Its heartbeat is advancing.
    Alive,
    /// It was alive, and its heartbeat has stopped. `since` is when this daemon noticed it.
    Dead { since: Monotonic },
    /// No heartbeat has arrived since this daemon started.
    Unknown,
}

impl fmt::Display for PeerLiveness {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Alive => "alive",
            Self::Dead { .. } => "dead",
            Self::Unknown => "unknown",
        })
    }
}

/// The address and facts that a live node announces.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Announcement {
    pub(super) address: SocketAddr,
    pub(super) facts: NodeFacts,
}

impl GossipView {
    pub fn alive(&self) -> impl Iterator<Item = (&NodeId, &GossipPeer)> {
        self.members.iter().filter(|(_, peer)| peer.liveness == PeerLiveness::Alive)
    }

    /// The nodes whose VM should be connected to the one on `node`, and is not. Both sides must say so, because only a
    /// running VM reports anything.
    #[must_use]
    pub fn unconnected(&self, app: &AppName, node: NodeId) -> BTreeSet<NodeId> {
        let missing_on = |node: NodeId| {
            let reported = self.members.get(&node)?.facts.apps.get(app)?;
            self.is_alive(node).then_some(&reported.missing_peers)
        };
        let agrees = |peer: &NodeId| missing_on(*peer).is_some_and(|missing| missing.contains(&node));
        missing_on(node).into_iter().flatten().copied().filter(agrees).collect()
    }

    /// The nodes whose Mnesia runs apart from the one on `node`, although their VMs are connected. A VM that started
    /// alone does not know of the others, so one side's word is enough.
    #[must_use]
    pub fn split_mnesia(&self, app: &AppName, node: NodeId) -> BTreeSet<NodeId> {
        let running =
            self.alive().filter_map(|(node, peer)| Some((*node, peer.facts.apps.get(app)?.mnesia.as_ref()?)));
        let running = BTreeMap::from_iter(running);
        let Some(own) = running.get(&node) else { return BTreeSet::new() };
        let is_apart =
            |other: &MnesiaGossip| own.apart.contains(&other.name) || other.apart.contains(&own.name);
        running.iter().filter(|(_, other)| is_apart(other)).map(|(node, _)| *node).collect()
    }

    /// The other nodes whose VM responds, healthy or not.
    #[must_use]
    pub fn running_peers(&self, app: &AppName, me: NodeId) -> BTreeSet<NodeId> {
        let names = [InstanceState::Checking, InstanceState::Healthy, InstanceState::Unhealthy]
            .map(InstanceState::name);
        let running = self.alive().filter(|(_, peer)| {
            let state = peer.facts.apps.get(app).and_then(|app| app.state.as_ref());
            state.is_some_and(|state| names.contains(&state.name.as_str()))
        });
        running.map(|(node, _)| *node).filter(|node| *node != me).collect()
    }

    /// The other nodes on which the app is healthy. The replicated state would still have the last report of a dead one.
    #[must_use]
    pub fn healthy_peers(&self, app: &AppName, me: NodeId) -> BTreeSet<NodeId> {
        let healthy = self.alive().filter(|(_, peer)| {
            let state = peer.facts.apps.get(app).and_then(|app| app.state.as_ref());
            state.is_some_and(|state| state.name == InstanceState::Healthy.name())
        });
        healthy.map(|(node, _)| *node).filter(|node| *node != me).collect()
    }

    #[must_use]
    pub fn is_alive(&self, node: NodeId) -> bool {
        self.members.get(&node).is_some_and(|peer| peer.liveness == PeerLiveness::Alive)
    }

    /// The next view, given that exactly the `live` nodes are alive. It contains only the nodes in `peer_list`.
    pub(super) fn next(
        &self,
        peer_list: &NodeAddresses,
        live: &BTreeMap<NodeId, Announcement>,
        now: Monotonic,
    ) -> Self {
        let peer = |(id, address): (&NodeId, &SocketAddr)| {
            let peer = match (live.get(id), self.members.get(id)) {
                (Some(announced), _) => GossipPeer::alive(announced),
                (None, Some(before)) => before.silent(*address, now),
                (None, None) => GossipPeer::unknown(*address),
            };
            (*id, peer)
        };
        Self { members: peer_list.iter().map(peer).collect() }
    }

    /// The same view with all nodes unknown.
    pub(super) fn with_all_unknown(&self) -> Self {
        let unknown = |(id, peer): (&NodeId, &GossipPeer)| {
            let liveness = PeerLiveness::Unknown;
            (*id, GossipPeer { liveness, ..peer.clone() })
        };
        Self { members: self.members.iter().map(unknown).collect() }
    }
}

impl GossipPeer {
    fn alive(announced: &Announcement) -> Self {
        Self { address: announced.address, liveness: PeerLiveness::Alive, facts: announced.facts.clone() }
    }

    fn unknown(address: SocketAddr) -> Self {
        Self { address, liveness: PeerLiveness::Unknown, facts: NodeFacts::default() }
    }

    fn silent(&self, address: SocketAddr, now: Monotonic) -> Self {
        let liveness = match self.liveness {
            PeerLiveness::Alive => PeerLiveness::Dead { since: now },
            PeerLiveness::Dead { since } => PeerLiveness::Dead { since },
            PeerLiveness::Unknown => PeerLiveness::Unknown,
        };
        Self { address, liveness, ..self.clone() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use relupd_sys::supervisor::TaskFailure;
    use std::time::Duration;

    fn facts() -> NodeFacts {
        let app = AppGossip {
            is_crash_looping: true,
            proxy: Some(ProxyState::Down("nginx has its port".to_owned())),
            libraries: Some(Libraries::Replaced(vec!["/usr/lib/libc.so.6".to_owned()])),
            ..AppGossip::default()
        };
        NodeFacts {
            memory: Some(1),
            needs_reboot: true,
            proxy: Some(ProxyGossip { old_workers: 2, ..ProxyGossip::default() }),
            restarted_tasks: [("notifier".to_owned(), TaskFailure::Panicked)].into(),
            daemon_version: Some("0.1.0".to_owned()),
            apps: BTreeMap::from([("shop".parse().unwrap(), app)]),
            disk: Some("/opt has 9 MiB of 9000 MiB left".to_owned()),
            is_low_on_space: true,
            fullest_disk: Some(DiskSpace {
                path: "/opt".to_owned(),
                free: 9 << 20,
                size: 9000 << 20,
                free_inodes: Some(3),
            }),
            load: Some(HostLoad { used_memory_percent: 40, average_tenths: 12, cpus: 2 }),
            glibc: Some("2.36".to_owned()),
        }
    }

    #[test]
    fn facts_round_trip() {
        let values = facts().to_key_values();
        let parsed =
            NodeFacts::from_key_values(values.iter().map(|(key, value)| (key.as_str(), value.as_str())));
        assert_eq!(parsed, facts());
    }

    #[test]
    fn values_that_do_not_parse_are_left_out() {
        let values = [
            ("app.shop", "{"),
            ("app.NOT A NAME", "{}"),
            ("of a later version", "1"),
            ("daemon.version", "9"),
        ];
        let parsed = NodeFacts::from_key_values(values.into_iter());
        assert_eq!(parsed, NodeFacts { daemon_version: Some("9".to_owned()), ..NodeFacts::default() });
    }

    fn node(number: u64) -> NodeId {
        NodeId::from_parts(number, 0)
    }

    fn address(port: u16) -> SocketAddr {
        ([127, 0, 0, 1], port).into()
    }

    fn at(seconds: u64) -> Monotonic {
        Monotonic::from_start(Duration::from_secs(seconds))
    }

    fn announced(number: u64, port: u16) -> BTreeMap<NodeId, Announcement> {
        let facts = NodeFacts { daemon_version: Some("0.1.0".to_owned()), ..NodeFacts::default() };
        BTreeMap::from([(node(number), Announcement { address: address(port), facts })])
    }

    #[test]
    fn a_node_never_seen_is_unknown_and_not_dead() {
        let peer_list = NodeAddresses::from([(node(1), address(1))]);
        let view = GossipView::default().next(&peer_list, &BTreeMap::new(), at(1));
        let view = view.next(&peer_list, &BTreeMap::new(), at(100));
        assert_eq!(view.members[&node(1)].liveness, PeerLiveness::Unknown);
    }

    #[test]
    fn a_dead_node_keeps_its_time_of_death_and_last_facts_until_it_returns() {
        let peer_list = NodeAddresses::from([(node(1), address(1))]);
        let alive = GossipView::default().next(&peer_list, &announced(1, 7), at(1));
        let dead = alive.next(&peer_list, &BTreeMap::new(), at(2)).next(&peer_list, &BTreeMap::new(), at(3));
        let peer = &dead.members[&node(1)];
        assert_eq!(peer.liveness, PeerLiveness::Dead { since: at(2) });
        assert_eq!(peer.facts.daemon_version.as_deref(), Some("0.1.0"));
        assert_eq!(peer.address, address(1));
        assert_eq!(dead.next(&peer_list, &announced(1, 7), at(4)), alive);
    }

    #[test]
    fn only_listed_nodes_are_shown() {
        let peer_list = NodeAddresses::from([(node(1), address(1))]);
        let view = GossipView::default().next(&peer_list, &announced(2, 2), at(1));
        assert_eq!(view.members.keys().copied().collect::<Vec<_>>(), [node(1)]);
        assert_eq!(view.next(&NodeAddresses::new(), &announced(1, 1), at(2)), GossipView::default());
    }
}
