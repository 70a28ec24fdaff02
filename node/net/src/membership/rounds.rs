//! Gossip rounds: how long they are, which peers a node contacts, and which are considered alive. Has no side effects.
//!
//! Every node contacts two peers, its hubs: the first two by id that respond. So it keeps two connections regardless of
//! cluster size, and every heartbeat reaches every node within two rounds. Both hubs have the same information, so
//! losing one delays nothing. A large cluster has two pairs of hubs, which adds a round.
//!
//! A dead hub's last heartbeat takes the longest to spread: one round to the other hub, one from there to every node,
//! and one until that node examines it. Including the silent rounds, a failure is detected within 1750 ms in a small
//! cluster and 7.2 s in a large one. If both hubs are lost at once, finding new ones adds up to three rounds.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

const HUBS: usize = 2;

/// The round length in a small cluster, and in any cluster with a node that needs it: relupd 0.1.0 considers a node
/// dead after three and a half of these.
pub(super) const SHORTEST_ROUND: Duration = Duration::from_millis(250);

/// Shorter than the transport's keep-alive, which would cost as much as another exchange.
const LONGEST_ROUND: Duration = Duration::from_millis(800);

const SMALL_CLUSTER: u32 = 16;

/// A hub replies to each of its nodes in each round. This keeps it at about thirty replies per second for up to fifty nodes.
const PER_EXTRA_NODE: Duration = Duration::from_millis(17);

pub(super) fn round(nodes: usize) -> Duration {
    let extra = u32::try_from(nodes).unwrap_or(u32::MAX).saturating_sub(SMALL_CLUSTER);
    SHORTEST_ROUND.saturating_add(PER_EXTRA_NODE.saturating_mul(extra)).min(LONGEST_ROUND)
}

/// The silence after which a node is considered dead. If both hubs are lost at once, the other nodes appear silent for
/// two rounds until they find new hubs, or for three if the next six nodes are lost too.
pub(super) fn horizon(nodes: usize) -> Duration {
    round(nodes) * if nodes <= SMALL_CLUSTER as usize { 4 } else { 5 }
}

/// The peers that `me` would contact, in order of preference. `live` are the nodes that are not dead, including `me`,
/// ordered by id; `place` is the position of `me` among all `nodes`.
///
/// In a large cluster, raft's leader is busy enough without being a hub, and half of the nodes prefer a second pair of
/// hubs. Each pair prefers the other, which connects the halves.
pub(super) fn candidates<T: PartialEq>(
    mut live: Vec<T>,
    me: &T,
    leader: Option<&T>,
    place: usize,
    nodes: usize,
) -> Vec<T> {
    if nodes > SMALL_CLUSTER as usize && live.len() > 2 * HUBS {
        if let Some(at) = live.iter().position(|node| Some(node) == leader) {
            live[at..].rotate_left(1);
        }
        let prefers_second = match live.iter().position(|node| node == me) {
            Some(hub) if hub < 2 * HUBS => hub < HUBS,
            Some(_) | None => place % 2 == 1,
        };
        if prefers_second {
            live[..2 * HUBS].rotate_left(HUBS);
        }
    }
    live.retain(|node| node != me);
    live
}

/// The peers to contact in this round. `asked` is how many of the [`candidates`] were contacted in the last round.
pub(super) fn partners<'a>(
    candidates: &'a [SocketAddr],
    asked: usize,
    answered: &BTreeSet<SocketAddr>,
) -> &'a [SocketAddr] {
    let asked_ones = candidates.iter().take(asked).enumerate();
    let hubs: Vec<_> = asked_ones.filter(|(_, node)| answered.contains(node)).take(HUBS).collect();
    let count = match hubs.as_slice() {
        // Without any reply, every node will soon look dead, so widen the search quickly.
        [] => asked.saturating_mul(4),
        [_] => asked + 1,
        [.., (last, _)] => last + 1,
    };
    &candidates[..count.max(HUBS).min(candidates.len())]
}

/// Each node's last heartbeat, and how long it has been unchanged. That time is accumulated per round rather than read
/// from a clock, so that a daemon that was suspended for a while does not consider all the others dead.
pub(super) struct Heartbeats<K>(BTreeMap<K, (u64, Duration)>);

impl<K> Default for Heartbeats<K> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<K: Ord> Heartbeats<K> {
    /// Records the heartbeats that are known at the end of a round.
    pub(super) fn observe(&mut self, known: impl Iterator<Item = (K, u64)>, round: Duration) {
        let next = known.map(|(node, heartbeat)| {
            let silence = match self.0.get(&node) {
                // The first heartbeat may be the last one of a node that died long ago.
                None => Duration::MAX,
                Some((before, _)) if heartbeat > *before => Duration::ZERO,
                Some((_, silence)) => silence.saturating_add(round),
            };
            (node, (heartbeat, silence))
        });
        self.0 = next.collect();
    }

    /// Marks nodes as dead once their silence reaches the horizon. They stay dead if the horizon grows with the
    /// cluster.
    pub(super) fn expire(&mut self, horizon: Duration) {
        for (_, silence) in self.0.values_mut().filter(|(_, silence)| *silence >= horizon) {
            *silence = Duration::MAX;
        }
    }

    pub(super) fn is_alive(&self, node: &K) -> bool {
        self.0.get(node).is_some_and(|(_, silence)| *silence < Duration::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(number: usize) -> SocketAddr {
        ([127, 0, 0, 1], u16::try_from(number).unwrap()).into()
    }

    const LEADER: usize = 0;

    /// Nodes that run their rounds one after the other, with the same exchange as chitchat.
    struct Cluster(Vec<Node>);

    #[derive(Default)]
    struct Node {
        known: BTreeMap<usize, u64>,
        heartbeats: Heartbeats<usize>,
        dead: BTreeSet<usize>,
        asked: usize,
        answered: BTreeSet<SocketAddr>,
        served: usize,
        is_released: bool,
    }

    impl Cluster {
        fn settled(size: usize) -> Self {
            let mut cluster = Self((0..size).map(|_| Node::default()).collect());
            for _ in 0..6 {
                cluster.play(&|_, _| true);
            }
            cluster
        }

        fn play(&mut self, reaches: &dyn Fn(usize, usize) -> bool) {
            let size = self.0.len();
            // The hubs go neither first nor last.
            for me in (0..size).map(|turn| (turn * 7 + 3) % size) {
                let node = &mut self.0[me];
                let was_alive: Vec<_> = (0..size).filter(|other| node.heartbeats.is_alive(other)).collect();
                node.heartbeats.observe(node.known.clone().into_iter(), round(size));
                node.heartbeats.expire(horizon(size));
                node.dead.extend(was_alive.into_iter().filter(|other| !node.heartbeats.is_alive(other)));
                node.dead.remove(&me);
                let live = (0..size).filter(|other| !node.dead.contains(other)).collect();
                // A node that runs 0.2.0 takes the others by id.
                let nodes = if node.is_released { 0 } else { size };
                let candidates =
                    Vec::from_iter(candidates(live, &me, Some(&LEADER), me, nodes).into_iter().map(address));
                let asked = partners(&candidates, node.asked, &std::mem::take(&mut node.answered));
                node.asked = asked.len();
                for other in asked.iter().map(|address| usize::from(address.port())) {
                    if reaches(me, other) {
                        self.0[other].served += 1;
                        self.send(me, other);
                        self.send(other, me);
                    }
                }
            }
        }

        fn send(&mut self, from: usize, to: usize) {
            *self.0[from].known.entry(from).or_default() += 1;
            for (node, heartbeat) in self.0[from].known.clone() {
                let known = self.0[to].known.entry(node).or_default();
                *known = heartbeat.max(*known);
            }
            self.0[to].answered.insert(address(from));
        }

        /// From `late` rounds after the horizon onwards, each node considers exactly the nodes on the other side dead.
        fn expect_split(mut self, late: u32, side: impl Fn(usize) -> usize) {
            let size = self.0.len();
            for played in 1..=20 {
                self.play(&|one, other| side(one) == side(other));
                for (me, node) in self.0.iter().enumerate() {
                    let beyond: BTreeSet<_> = (0..size).filter(|other| side(*other) != side(me)).collect();
                    assert!(node.dead.is_subset(&beyond), "{me} considers {:?} dead", node.dead);
                    let is_early = round(size) * played < horizon(size) + round(size) * late;
                    assert!(is_early || node.dead == beyond, "{me} misses some in round {played}");
                }
            }
        }
    }

    #[test]
    fn a_node_in_a_settled_cluster_contacts_two_peers_and_sees_all() {
        for node in Cluster::settled(50).0 {
            assert_eq!(node.asked, HUBS);
            assert!((0..50).all(|other| node.heartbeats.is_alive(&other)));
        }
    }

    #[test]
    fn four_hubs_share_a_large_cluster_and_spare_its_leader() {
        let mut cluster = Cluster::settled(50);
        cluster.0.iter_mut().for_each(|node| node.served = 0);
        cluster.play(&|_, _| true);
        assert_eq!(Vec::from_iter(cluster.0.iter().take(6).map(|node| node.served)), [0, 25, 25, 25, 25, 0]);
    }

    #[test]
    fn a_large_cluster_stays_connected_while_it_is_upgraded() {
        for upgraded in [0..1, 0..3, 0..25, 1..50, 3..5, 5..50] {
            let mut cluster = Cluster::settled(50);
            cluster
                .0
                .iter_mut()
                .enumerate()
                .for_each(|(at, node)| node.is_released = !upgraded.contains(&at));
            cluster.expect_split(4, |node| usize::from(node == 49));
        }
    }

    #[test]
    fn losing_the_second_pair_of_hubs_harms_no_other_node() {
        Cluster::settled(50).expect_split(6, |node| usize::from(node == 3 || node == 4));
    }

    #[test]
    fn any_dead_node_is_detected_without_false_positives() {
        for (size, dead) in [(3, 0), (3, 2), (5, 1), (50, 0), (50, 1), (50, 2), (50, 4), (50, 49)] {
            Cluster::settled(size).expect_split(3 + u32::from(size > 16), |node| usize::from(node == dead));
        }
    }

    #[test]
    fn nodes_that_lose_all_hubs_still_see_each_other() {
        for (size, lost) in [
            (5, 2),
            (5, 3),
            (16, 2),
            (16, 8),
            (16, 13),
            (50, 2),
            (50, 3),
            (50, 5),
            (50, 8),
            (50, 25),
            (50, 47),
        ] {
            Cluster::settled(size).expect_split(6, |node| usize::from(node < lost));
        }
    }

    #[test]
    fn two_halves_see_each_other_through_a_node_that_reaches_both() {
        for bridge in 0..5 {
            let mut cluster = Cluster::settled(5);
            for _ in 0..20 {
                cluster.play(&|one, other| one == bridge || other == bridge || (one < 2) == (other < 2));
            }
            assert!(cluster.0.iter().all(|node| node.dead.is_empty()), "through {bridge}");
        }
    }

    #[test]
    fn a_node_is_not_alive_until_its_heartbeat_advances() {
        let mut heartbeats = Heartbeats::default();
        for (heartbeat, is_alive) in [(7, false), (7, false), (8, true), (8, true)] {
            heartbeats.observe([("n1", heartbeat)].into_iter(), SHORTEST_ROUND);
            assert_eq!(heartbeats.is_alive(&"n1"), is_alive);
        }
    }

    #[test]
    fn a_dead_node_is_detected_within_two_seconds_up_to_sixteen_nodes() {
        assert!(horizon(16) + round(16) * 3 < Duration::from_secs(2));
        assert_eq!((round(50), round(usize::MAX)), (LONGEST_ROUND, LONGEST_ROUND));
    }
}
