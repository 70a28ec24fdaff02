//! The interface between gossip and a transport, and its adapter for chitchat. chitchat awaits both
//! directions in a single loop. So sending must never wait: it queues a message or drops it. And receiving
//! may be cancelled at any await without losing a message.

use super::rounds::SHORTEST_ROUND;
use crate::clock::{self, Monotonic};
use async_trait::async_trait;
use bytes::Bytes;
use chitchat::transport::{Socket, Transport};
use chitchat::{ChitchatMessage, Deserializable as _, Serializable as _};
use std::collections::{BTreeSet, HashMap};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, mpsc, watch};

/// A delta without content consists of its end mark only.
const EMPTY_DELTA: usize = 1;

pub trait GossipSender: Send + Sync + 'static {
    /// Queues a message to the peer at `to`, or drops it: gossip repeats itself. Never waits.
    fn send(&self, to: SocketAddr, message: Bytes);
}

pub struct GossipLink {
    pub sender: Arc<dyn GossipSender>,
    /// Messages from peers, each with the address at which the sender listens. The channel is closed only at
    /// shutdown.
    pub incoming: mpsc::Receiver<(SocketAddr, Bytes)>,
}

/// The peers of the present round.
#[derive(Debug, Default)]
pub(super) struct Contacts {
    /// Only these are asked. chitchat would add others at random, and each would cost a connection.
    pub(super) wanted: BTreeSet<SocketAddr>,
    /// A message has come from these.
    pub(super) answered: BTreeSet<SocketAddr>,
}

/// A [`GossipLink`] as chitchat's transport. It can be opened once.
pub(super) struct LinkTransport {
    link: Mutex<Option<GossipLink>>,
    contacts: watch::Sender<Contacts>,
}

impl LinkTransport {
    pub(super) fn new(link: GossipLink, contacts: watch::Sender<Contacts>) -> Self {
        Self { link: Mutex::new(Some(link)), contacts }
    }
}

#[async_trait]
impl Transport for LinkTransport {
    async fn open(&self, _listen: SocketAddr) -> anyhow::Result<Box<dyn Socket>> {
        let link = self.link.lock().await.take();
        let link = link.ok_or_else(|| anyhow::anyhow!("the gossip link is in use already"))?;
        let (contacts, exchanges) = (self.contacts.clone(), Exchanges::every(SHORTEST_ROUND));
        Ok(Box::new(LinkSocket { link, contacts, exchanges }))
    }
}

struct LinkSocket {
    link: GossipLink,
    contacts: watch::Sender<Contacts>,
    exchanges: Exchanges,
}

#[async_trait]
impl Socket for LinkSocket {
    async fn send(&mut self, to: SocketAddr, message: ChitchatMessage) -> anyhow::Result<()> {
        let counts = match &message {
            ChitchatMessage::Syn { .. } => {
                self.contacts.borrow().wanted.contains(&to) && self.exchanges.is_due(to, clock::monotonic())
            }
            // The digests have already carried the heartbeats. If both sides know the same, this saves a
            // third of the exchange.
            ChitchatMessage::Ack { delta } => delta.serialized_len() > EMPTY_DELTA,
            ChitchatMessage::SynAck { .. } | ChitchatMessage::BadCluster => true,
        };
        if counts {
            self.link.sender.send(to, message.serialize_to_vec().into());
        }
        Ok(())
    }

    async fn recv(&mut self) -> anyhow::Result<(SocketAddr, ChitchatMessage)> {
        // An error would end gossip for good, so a message that does not parse is skipped.
        loop {
            let next = self.link.incoming.recv().await;
            let (from, bytes) = next.ok_or_else(|| anyhow::anyhow!("the gossip link was shut down"))?;
            match ChitchatMessage::deserialize(&mut bytes.as_ref()) {
                Ok(message) => {
                    self.contacts.send_modify(|contacts| contacts.answered.extend([from]));
                    if matches!(message, ChitchatMessage::Syn { .. }) {
                        self.exchanges.opened_by(from, clock::monotonic());
                    }
                    return Ok((from, message));
                }
                Err(error) => tracing::debug!(%from, %error, "gossip message does not parse"),
            }
        }
    }
}

/// Remembers which peers have opened an exchange recently. One exchange tells both sides everything that
/// either knows, so a peer that has just asked need not be asked in the same round. Among three nodes, where
/// everybody asks everybody, that saves half of all gossip.
struct Exchanges {
    fresh_for: Duration,
    opened: HashMap<SocketAddr, Monotonic>,
}

impl Exchanges {
    /// Three quarters of the interval: of two peers the one that asked first keeps asking, and the other
    /// takes over as soon as a question fails to come.
    fn every(interval: Duration) -> Self {
        Self { fresh_for: interval * 3 / 4, opened: HashMap::new() }
    }

    fn opened_by(&mut self, peer: SocketAddr, now: Monotonic) {
        let fresh_for = self.fresh_for;
        self.opened.retain(|_, at| now.since(*at) < fresh_for);
        self.opened.insert(peer, now);
    }

    /// Whether to open an exchange with this peer.
    fn is_due(&self, peer: SocketAddr, now: Monotonic) -> bool {
        self.opened.get(&peer).is_none_or(|at| now.since(*at) >= self.fresh_for)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::monotonic;

    struct Kept(mpsc::UnboundedSender<Bytes>);

    impl GossipSender for Kept {
        fn send(&self, _to: SocketAddr, message: Bytes) {
            let _ = self.0.send(message);
        }
    }

    /// Magic number, protocol version, kind of message, and a delta without blocks.
    const ACK_OF_NOTHING: [u8; 5] = [0x53, 0xb0, 0, 2, 0];

    #[tokio::test]
    async fn an_acknowledgement_that_says_nothing_is_not_sent() {
        let (sent, mut outgoing) = mpsc::unbounded_channel();
        let (_arrived, incoming) = mpsc::channel(1);
        let link = GossipLink { sender: Arc::new(Kept(sent)), incoming };
        let mut socket = LinkSocket {
            link,
            contacts: watch::Sender::default(),
            exchanges: Exchanges::every(SHORTEST_ROUND),
        };
        let peer = SocketAddr::from(([127, 0, 0, 2], 1));
        let nothing = ChitchatMessage::deserialize(&mut ACK_OF_NOTHING.as_slice()).unwrap();
        assert!(matches!(nothing, ChitchatMessage::Ack { .. }));
        socket.send(peer, nothing).await.unwrap();
        assert!(outgoing.try_recv().is_err());
        socket.send(peer, ChitchatMessage::BadCluster).await.unwrap();
        assert!(outgoing.try_recv().is_ok());
    }

    #[test]
    fn a_peer_that_has_just_asked_is_not_asked_in_the_same_round() {
        let (peer, other) = (SocketAddr::from(([127, 0, 0, 2], 1)), SocketAddr::from(([127, 0, 0, 3], 1)));
        let now = monotonic();
        let mut exchanges = Exchanges::every(Duration::from_millis(200));
        assert!(exchanges.is_due(peer, now));
        exchanges.opened_by(peer, now);
        assert!(!exchanges.is_due(peer, now + Duration::from_millis(149)));
        assert!(exchanges.is_due(other, now));
    }

    #[test]
    fn a_peer_that_fell_silent_is_asked_in_the_next_round() {
        let peer = SocketAddr::from(([127, 0, 0, 2], 1));
        let now = monotonic();
        let mut exchanges = Exchanges::every(Duration::from_millis(200));
        exchanges.opened_by(peer, now);
        assert!(exchanges.is_due(peer, now + Duration::from_millis(150)));
    }
}
