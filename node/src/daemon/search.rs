//! Finds nodes whose address has changed.
//!
//! If a node has no leader, either it or all the others may have moved. It connects to the voters at their known
//! addresses, so that they see its source address, and multicasts a hint on the cluster's link. The others probe for a
//! missing node at its source address, its address in the state, and the source of any hint. None of these is trusted:
//! a node is found only once it authenticates with its certificate.

use super::addresses::PeerAddresses;
use crate::cluster::Cluster;
use relupd_core::ids::{ClusterId, NodeId};
use relupd_net::membership::{Gossip, NodeAddresses};
use relupd_net::transport::{Binding, MulticastGroup, Protocol, Transport};
use relupd_raft::quic::AddressBook;
use relupd_sys::clock::{Monotonic, monotonic, sleep_until};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::UdpSocket;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

/// The initial delay before an address is probed again. It doubles with each attempt.
const FIRST_PAUSE: Duration = Duration::from_millis(500);

/// The maximum delay. A host that was briefly down must be found within 10 s.
const LONGEST_PAUSE: Duration = Duration::from_secs(5);

/// The delay for a node that connects through NAT but responds at its own address.
const TRANSLATED_PAUSE: Duration = Duration::from_secs(300);

/// The limit on hinted addresses, since anyone on the link can flood it with hints. Fewer nodes than this move at once.
const MAX_HINTED: usize = 256;

/// The queue size for hints about moved nodes. Further hints would only be repeats.
const HINTS: usize = 16;

/// An address where a node may be.
type Place = (NodeId, SocketAddr);

#[derive(Clone)]
pub(super) struct NodeFinder {
    pub(super) cluster: Cluster,
    pub(super) id: ClusterId,
    pub(super) transport: Transport,
    pub(super) addresses: PeerAddresses,
    pub(super) binding: Binding,
    pub(super) gossip: Arc<Gossip>,
    /// A removed node no longer announces itself.
    pub(super) removed: CancellationToken,
}

impl NodeFinder {
    /// Runs until dropped.
    pub(super) async fn run(self) {
        let Self { cluster, id, transport, addresses, binding, gossip, removed } = self;
        let (hints, received_hints) = mpsc::channel(HINTS);
        let hinting = futures::future::join(
            call_voters(cluster.clone(), transport.clone(), addresses.book()),
            exchange_hints(cluster.clone(), id, binding, gossip, hints),
        );
        let hinting = removed.run_until_cancelled(Box::pin(hinting));
        tokio::join!(search(cluster, transport, addresses, received_hints), hinting);
    }
}

/// Searches for nodes that are unreachable at their known address. Runs until dropped.
async fn search(
    cluster: Cluster,
    transport: Transport,
    addresses: PeerAddresses,
    mut hints: mpsc::Receiver<Place>,
) {
    let (mut callers, mut known) = (transport.callers(), addresses.peer_list());
    let (mut places, mut tries) = (Places::default(), JoinSet::new());
    loop {
        let now = monotonic();
        let stated: NodeAddresses =
            cluster.state().present_nodes().map(|node| (node.id, node.address)).collect();
        let called = callers.borrow_and_update().clone();
        let lasting = stated.iter().chain(&called).map(|(node, address)| (*node, *address));
        places.update(&known.borrow_and_update(), lasting.collect(), now);
        for (node, address) in places.due(now) {
            let (transport, stated) = (transport.clone(), stated.get(&node).copied());
            tries.spawn(async move {
                let answers = async |at: SocketAddr| transport.node_at(at).await == Some(node);
                // If the node also responds at its address in the state, that address wins.
                let is_stated =
                    async { matches!(stated, Some(stated) if stated != address && answers(stated).await) };
                let (is_there, is_stated) = tokio::join!(answers(address), is_stated);
                ((node, address), is_there, is_stated)
            });
        }
        tokio::select! {
            () = sleep_until(places.next_try()) => {}
            changed = callers.changed() => if changed.is_err() { return },
            changed = known.changed() => if changed.is_err() { return },
            Some(place) = hints.recv() => places.hint(place, now),
            Some(tried) = tries.join_next() => match tried {
                Ok((place, _, true)) => places.mark_translated(place),
                Ok(((node, address), true, false)) if known.borrow().get(&node) != Some(&address) => {
                    tracing::info!(%node, %address, "a node has moved; using its new address");
                    addresses.found(&cluster.state(), node, address);
                }
                Ok(_) | Err(_) => {}
            },
        }
    }
}

/// The addresses to probe, and when.
#[derive(Default)]
struct Places(BTreeMap<Place, NextTry>);

struct NextTry {
    at: Monotonic,
    /// The delay after that attempt.
    pause: Duration,
}

impl NextTry {
    fn new(now: Monotonic) -> Self {
        Self { at: now, pause: FIRST_PAUSE }
    }
}

impl Places {
    /// Keeps `lasting` addresses until the node is reached there, and hinted ones for a limited time.
    fn update(&mut self, known: &NodeAddresses, lasting: BTreeSet<Place>, now: Monotonic) {
        let is_elsewhere = |(node, address): &Place| known.get(node).is_some_and(|known| known != address);
        self.0.retain(|place, next| {
            is_elsewhere(place) && (next.pause < LONGEST_PAUSE || lasting.contains(place))
        });
        for place in lasting.into_iter().filter(is_elsewhere) {
            self.0.entry(place).or_insert_with(|| NextTry::new(now));
        }
    }

    /// A genuine hint is repeated, so a dropped address is added again.
    fn hint(&mut self, place: Place, now: Monotonic) {
        if self.0.len() < MAX_HINTED {
            self.0.entry(place).or_insert_with(|| NextTry::new(now));
        }
    }

    fn due(&mut self, now: Monotonic) -> Vec<Place> {
        let due = self.0.iter_mut().filter(|(_, next)| next.at <= now);
        let places = due.map(|(place, next)| {
            *next =
                NextTry { at: now + next.pause, pause: next.pause.max(LONGEST_PAUSE.min(next.pause * 2)) };
            *place
        });
        places.collect()
    }

    fn mark_translated(&mut self, place: Place) {
        let pause = TRANSLATED_PAUSE;
        self.0.entry(place).and_modify(|next| *next = NextTry { at: next.at + pause, pause });
    }

    fn next_try(&self) -> Option<Monotonic> {
        self.0.values().map(|next| next.at).min()
    }
}

/// The interval between announcements. It gives a failed election time to be retried.
const HINT_INTERVAL: Duration = Duration::from_secs(1);

/// Longer than any hint.
const MAX_DATAGRAM: usize = 256;

/// In a large cluster, learners back off until they send this many announcements per interval in total.
const LEARNERS_PER_INTERVAL: usize = 25;

/// Waits until this node has no leader and is due to announce itself. `round` counts the announcements so far.
async fn until_announcement(cluster: &Cluster, round: &mut u32) {
    let mut waited = 0;
    loop {
        sleep(HINT_INTERVAL).await;
        waited += 1;
        let status = cluster.raft_status();
        let learners = &status.membership.learners;
        let others = if learners.contains(&status.id) { learners.len() } else { 0 };
        if status.leader.is_some() {
            (*round, waited) = (0, 0);
        } else if waited >= intervals_before(*round, others) {
            *round = round.saturating_add(1);
            return;
        }
    }
}

/// When the quorum is lost, all learners announce themselves at once, so they back off to avoid flooding the voters.
fn intervals_before(round: u32, learners: usize) -> usize {
    2_usize.saturating_pow(round).min(learners.div_ceil(LEARNERS_PER_INTERVAL))
}

/// Connects to the voters while there is no leader. Runs until dropped.
async fn call_voters(cluster: Cluster, transport: Transport, book: Arc<AddressBook>) {
    let mut round = 0;
    loop {
        until_announcement(&cluster, &mut round).await;
        let status = cluster.raft_status();
        let voters = status.membership.voters.iter().filter_map(|voter| book.peer(*voter));
        let calls = voters.filter(|voter| voter.node != cluster.me());
        let calls = calls.map(|voter| transport.connect(voter.node, voter.address, Protocol::Gossip));
        // A voter that responds has learned this node's address. The others are retried.
        drop(futures::future::join_all(calls).await);
    }
}

/// Sends and receives multicast hints while a node is missing; otherwise no socket is open. Without multicast, nodes
/// are found only when they connect. Runs until dropped.
async fn exchange_hints(
    cluster: Cluster,
    id: ClusterId,
    binding: Binding,
    gossip: Arc<Gossip>,
    hints: mpsc::Sender<Place>,
) {
    let mut is_logged = false;
    loop {
        until(|| !is_complete(&cluster, &gossip)).await;
        let exchange = async {
            let MulticastGroup { receiver, sender } = MulticastGroup::join(binding.address.ip())?;
            let (receiver, sender) = (UdpSocket::from_std(receiver)?, UdpSocket::from_std(sender)?);
            let hint = AddressHint { cluster: id, node: cluster.me(), port: binding.address.port() };
            tokio::try_join!(
                send_hints(&cluster, hint, &sender),
                receive_hints(hint, &receiver, &gossip, &hints)
            )
        };
        tokio::select! {
            ended = exchange => if let Err::<((), ()), io::Error>(error) = ended {
                if !is_logged {
                    tracing::info!(%error, "multicast is unavailable on the cluster's link; nodes that move are found only when they connect");
                    is_logged = true;
                }
                sleep(HINT_INTERVAL).await;
            },
            () = until(|| is_complete(&cluster, &gossip)) => {}
        }
    }
}

async fn until(is_so: impl Fn() -> bool) {
    while !is_so() {
        sleep(HINT_INTERVAL).await;
    }
}

fn is_complete(cluster: &Cluster, gossip: &Gossip) -> bool {
    let (state, view) = (cluster.state(), gossip.views().borrow().clone());
    let mut others = state.present_nodes().map(|node| node.id).filter(|node| *node != cluster.me());
    cluster.raft_status().leader.is_some() && others.all(|node| view.is_alive(node))
}

async fn send_hints(cluster: &Cluster, hint: AddressHint, sender: &UdpSocket) -> io::Result<()> {
    let (hint, mut round) = (hint.to_string(), 0);
    loop {
        until_announcement(cluster, &mut round).await;
        if cluster.state().present_nodes().count() != 1 {
            // The link may be down for a while.
            if let Err(error) = sender.send(hint.as_bytes()).await {
                tracing::debug!(%error, "cannot send a hint");
            }
        }
    }
}

/// Forwards hints about nodes that gossip does not report as alive.
async fn receive_hints(
    own: AddressHint,
    receiver: &UdpSocket,
    gossip: &Gossip,
    hints: &mpsc::Sender<Place>,
) -> io::Result<()> {
    let views = gossip.views();
    let mut datagram = [0; MAX_DATAGRAM];
    loop {
        let (length, from) = receiver.recv_from(&mut datagram).await?;
        let Some(hint) = datagram.get(..length).and_then(AddressHint::parse) else { continue };
        if hint.cluster == own.cluster && hint.node != own.node && !views.borrow().is_alive(hint.node) {
            let place = (hint.node, SocketAddr::new(from.ip(), hint.port));
            if hints.try_send(place).is_err() {
                tracing::debug!(node = %hint.node, "dropped a hint: the queue is full");
            }
        }
    }
}

/// The datagram: `relupd CLUSTER NODE PORT`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct AddressHint {
    cluster: ClusterId,
    node: NodeId,
    port: u16,
}

impl std::fmt::Display for AddressHint {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "relupd {} {} {}", self.cluster, self.node, self.port)
    }
}

impl AddressHint {
    fn parse(datagram: &[u8]) -> Option<Self> {
        let mut words = std::str::from_utf8(datagram).ok()?.strip_prefix("relupd ")?.split(' ');
        let hint = Self {
            cluster: words.next()?.parse().ok()?,
            node: words.next()?.parse().ok()?,
            port: words.next()?.parse().ok()?,
        };
        words.next().is_none().then_some(hint)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: NodeId = NodeId::from_parts(1, 1);

    fn at(last: u8) -> SocketAddr {
        SocketAddr::from(([10, 0, 0, last], 7400))
    }

    /// The number of probes in one minute.
    fn tries(places: &mut Places, mut update: impl FnMut(&mut Places, Monotonic)) -> usize {
        let began = monotonic();
        let seconds = (0..60).map(|second| began + Duration::from_secs(second));
        let tries = seconds.map(|now| {
            update(places, now);
            places.due(now).len()
        });
        tries.sum()
    }

    #[test]
    fn only_many_learners_slow_their_announcements_down() {
        let pauses = |learners| [0, 1, 3, 6, 500].map(|round| intervals_before(round, learners));
        assert_eq!(pauses(25), [1; 5]);
        assert_eq!(pauses(1000), [1, 2, 8, 40, 40]);
    }

    #[test]
    fn a_caller_is_searched_for_until_it_is_reached_there() {
        let (mut places, known) = (Places::default(), NodeAddresses::from([(NODE, at(1))]));
        let called = |places: &mut Places, now| places.update(&known, [(NODE, at(2))].into(), now);
        assert!((10..20).contains(&tries(&mut places, called)));
        places.mark_translated((NODE, at(2)));
        assert!(tries(&mut places, called) <= 1, "it responds at its address in the state");
        let found = NodeAddresses::from([(NODE, at(2))]);
        assert_eq!(tries(&mut places, |places, now| places.update(&found, [(NODE, at(2))].into(), now)), 0);
        assert_eq!(places.next_try(), None);
    }

    #[test]
    fn a_hint_that_is_not_repeated_is_forgotten() {
        let (mut places, known) = (Places::default(), NodeAddresses::from([(NODE, at(1))]));
        places.hint((NODE, at(3)), monotonic());
        assert!((2..6).contains(&tries(&mut places, |places, now| places.update(&known, [].into(), now))));
        assert_eq!(places.next_try(), None);
        for last in 0..=u8::MAX {
            places.hint((NODE, at(last)), monotonic());
            places.hint((NodeId::from_parts(2, 2), at(last)), monotonic());
        }
        assert_eq!(places.0.len(), MAX_HINTED);
    }

    #[test]
    fn a_hint_is_read_as_it_was_sent_and_nothing_else_is() {
        let hint =
            AddressHint { cluster: ClusterId::from_parts(1, 2), node: NodeId::from_parts(3, 4), port: 7400 };
        let sent = hint.to_string();
        assert!(sent.len() < MAX_DATAGRAM);
        assert_eq!(AddressHint::parse(sent.as_bytes()), Some(hint));
        for other in ["", "relupd", "relupd x y 1", &sent[1..], &format!("{sent} 1"), &format!("{sent}0")] {
            assert_eq!(AddressHint::parse(other.as_bytes()), None, "{other}");
        }
    }
}
