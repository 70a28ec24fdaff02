//! The rounds of gossip: how long they are, whom a node asks in one, and who counts as alive. Pure.
//!
//! Every node asks the same two others, the hubs: the first two by id that answer it. So it keeps two
//! connections however large the cluster is, and every heartbeat reaches everybody within two rounds. Both
//! hubs know the same, so the loss of one delays nothing.
//!
//! A dead hub's last heartbeat takes the longest: a round to the other hub, one from there to every node, and
//! one until that looks at it. With the silent rounds, a death is seen after 1750 ms at most in a small cluster,
//! and after 6.4 s in a large one. The search for new hubs adds up to three rounds if both are lost at once.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

const HUBS: usize = 2;

/// The round of a small cluster, and of every cluster with a node that needs it: relupd 0.1.0 takes a node for
/// dead after three and a half of these.
pub(super) const SHORTEST_ROUND: Duration = Duration::from_millis(250);

/// Shorter than the transport's keep-alive, which would cost as much as another exchange.
const LONGEST_ROUND: Duration = Duration::from_millis(800);

const SMALL_CLUSTER: u32 = 16;

/// A hub answers every node in each round. Up to fifty nodes that stays at some sixty answers a second.
const FURTHER_NODE: Duration = Duration::from_millis(17);

pub(super) fn round(nodes: usize) -> Duration {
    let further = u32::try_from(nodes).unwrap_or(u32::MAX).saturating_sub(SMALL_CLUSTER);
    SHORTEST_ROUND.saturating_add(FURTHER_NODE.saturating_mul(further)).min(LONGEST_ROUND)
}

/// The silence after which a node counts as dead. If both hubs are lost at once, the others are silent for two
/// rounds until they have met at new ones, and for three if the next six nodes are lost, too.
pub(super) fn horizon(nodes: usize) -> Duration {
    round(nodes) * if nodes <= SMALL_CLUSTER as usize { 4 } else { 5 }
}

/// Whom to ask in this round. `candidates` are the other nodes that are not dead, ordered by id; `asked` is
/// how many of them were asked in the last round.
pub(super) fn partners<'a>(
    candidates: &'a [SocketAddr],
    asked: usize,
    answered: &BTreeSet<SocketAddr>,
) -> &'a [SocketAddr] {
    let asked_ones = candidates.iter().take(asked).enumerate();
    let hubs: Vec<_> = asked_ones.filter(|(_, node)| answered.contains(node)).take(HUBS).collect();
    let count = match hubs.as_slice() {
        // Without news everybody will soon look dead, so the search is fast.
        [] => asked.saturating_mul(4),
        [_] => asked + 1,
        [.., (last, _)] => last + 1,
    };
    &candidates[..count.max(HUBS).min(candidates.len())]
}

/// The last heartbeat of each node, and for how long it has stood still. That time is added up round by round,
/// not read from a clock: a daemon that was stopped for a while must not take all others for dead.
pub(super) struct Heartbeats<K>(BTreeMap<K, (u64, Duration)>);

impl<K> Default for Heartbeats<K> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<K: Ord> Heartbeats<K> {
    /// Takes the heartbeats that are known after another round.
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

    /// Makes the nodes dead whose silence has reached the horizon. They stay so if it grows with the cluster.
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

    /// Nodes that play their rounds one after the other, as chitchat does an exchange.
    struct Cluster(Vec<Node>);

    #[derive(Default)]
    struct Node {
        known: BTreeMap<usize, u64>,
        heartbeats: Heartbeats<usize>,
        dead: BTreeSet<usize>,
        asked: usize,
        answered: BTreeSet<SocketAddr>,
    }

    impl Cluster {
        fn settled(size: usize) -> Self {
            let mut cluster = Self((0..size).map(|_| Node::default()).collect());
            for _ in 0..4 {
                cluster.play(&|_, _| true);
            }
            cluster
        }

        fn play(&mut self, reaches: &dyn Fn(usize, usize) -> bool) {
            let size = self.0.len();
            // Neither the hubs first nor last.
            for me in (0..size).map(|turn| (turn * 7 + 3) % size) {
                let node = &mut self.0[me];
                let was_alive: Vec<_> = (0..size).filter(|other| node.heartbeats.is_alive(other)).collect();
                node.heartbeats.observe(node.known.clone().into_iter(), round(size));
                node.heartbeats.expire(horizon(size));
                node.dead.extend(was_alive.into_iter().filter(|other| !node.heartbeats.is_alive(other)));
                node.dead.remove(&me);
                let candidates = (0..size).filter(|other| *other != me && !node.dead.contains(other));
                let candidates: Vec<_> = candidates.map(address).collect();
                let asked = partners(&candidates, node.asked, &std::mem::take(&mut node.answered));
                node.asked = asked.len();
                for other in asked.iter().map(|address| usize::from(address.port())) {
                    if reaches(me, other) {
                        self.tell(me, other);
                        self.tell(other, me);
                    }
                }
            }
        }

        fn tell(&mut self, from: usize, to: usize) {
            *self.0[from].known.entry(from).or_default() += 1;
            for (node, heartbeat) in self.0[from].known.clone() {
                let known = self.0[to].known.entry(node).or_default();
                *known = heartbeat.max(*known);
            }
            self.0[to].answered.insert(address(from));
        }

        /// `late` rounds after the horizon, and for good, each node takes exactly those for dead that are not on its side.
        fn expect_split(mut self, late: u32, side: impl Fn(usize) -> usize) {
            let size = self.0.len();
            for played in 1..=20 {
                self.play(&|one, other| side(one) == side(other));
                for (me, node) in self.0.iter().enumerate() {
                    let beyond: BTreeSet<_> = (0..size).filter(|other| side(*other) != side(me)).collect();
                    assert!(node.dead.is_subset(&beyond), "{me} takes {:?} for dead", node.dead);
                    let is_early = round(size) * played < horizon(size) + round(size) * late;
                    assert!(is_early || node.dead == beyond, "{me} misses some in round {played}");
                }
            }
        }
    }

    #[test]
    fn a_node_of_a_settled_cluster_asks_two_others_and_sees_all() {
        for node in Cluster::settled(50).0 {
            assert_eq!(node.asked, HUBS);
            assert!((0..50).all(|other| node.heartbeats.is_alive(&other)));
        }
    }

    #[test]
    fn the_death_of_any_node_is_seen_and_no_other() {
        for (size, dead) in [(3, 0), (3, 2), (5, 1), (50, 0), (50, 1), (50, 2), (50, 49)] {
            Cluster::settled(size).expect_split(3, |node| usize::from(node == dead));
        }
    }

    #[test]
    fn nodes_that_lose_all_hubs_go_on_seeing_each_other() {
        for (size, lost) in [(5, 2), (5, 3), (16, 2), (16, 8), (16, 13), (50, 2), (50, 8), (50, 25), (50, 47)]
        {
            Cluster::settled(size).expect_split(6, |node| usize::from(node < lost));
        }
    }

    #[test]
    fn two_halves_see_each_other_through_a_node_that_hears_both() {
        for bridge in 0..5 {
            let mut cluster = Cluster::settled(5);
            for _ in 0..20 {
                cluster.play(&|one, other| one == bridge || other == bridge || (one < 2) == (other < 2));
            }
            assert!(cluster.0.iter().all(|node| node.dead.is_empty()), "through {bridge}");
        }
    }

    #[test]
    fn a_heartbeat_that_never_moves_is_no_sign_of_life() {
        let mut heartbeats = Heartbeats::default();
        for (heartbeat, is_alive) in [(7, false), (7, false), (8, true), (8, true)] {
            heartbeats.observe([("n1", heartbeat)].into_iter(), SHORTEST_ROUND);
            assert_eq!(heartbeats.is_alive(&"n1"), is_alive);
        }
    }

    #[test]
    fn a_dead_node_is_seen_within_two_seconds_up_to_sixteen_nodes() {
        assert!(horizon(16) + round(16) * 3 < Duration::from_secs(2));
        assert_eq!((round(50), round(usize::MAX)), (LONGEST_ROUND, LONGEST_ROUND));
    }
}
