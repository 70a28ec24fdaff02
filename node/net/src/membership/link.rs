//! The interface between gossip and a transport, and its chitchat adapter. chitchat awaits both directions in a single
//! loop, so sending must never block (a message is queued or dropped), and receiving must be cancel-safe.

use super::rounds::SHORTEST_ROUND;
use async_trait::async_trait;
use bytes::Bytes;
use chitchat::transport::{Socket, Transport};
use chitchat::{ChitchatMessage, Deserializable as _, Serializable as _};
use relupd_sys::clock::{self, Monotonic};
use std::collections::{BTreeSet, HashMap};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, mpsc, watch};

/// An empty delta consists of only its end marker.
const EMPTY_DELTA: usize = 1;

pub trait GossipSender: Send + Sync + 'static {
    /// Queues a message to the peer at `to`, or drops it, since the next round repeats it. Never blocks.
    fn send(&self, to: SocketAddr, message: Bytes);
}

pub struct GossipLink {
    pub sender: Arc<dyn GossipSender>,
    /// Messages from peers, each with the sender's listen address. The channel is closed only at shutdown.
    pub incoming: mpsc::Receiver<(SocketAddr, Bytes)>,
}

/// The peers of the current round.
#[derive(Debug, Default)]
pub(super) struct Contacts {
    /// Only these are contacted. chitchat would add others at random, and each would cost a connection.
    pub(super) wanted: BTreeSet<SocketAddr>,
    /// The peers from which a message has arrived.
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
        let link = link.ok_or_else(|| anyhow::anyhow!("the gossip link is already in use"))?;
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
        let should_send = match &message {
            ChitchatMessage::Syn { .. } => {
                self.contacts.borrow().wanted.contains(&to) && self.exchanges.is_due(to, clock::monotonic())
            }
            // The digests have already carried the heartbeats. If both sides are in sync, this saves a third of the
            // exchange.
            ChitchatMessage::Ack { delta } => delta.serialized_len() > EMPTY_DELTA,
            ChitchatMessage::SynAck { .. } | ChitchatMessage::BadCluster => true,
        };
        if should_send {
            self.link.sender.send(to, message.serialize_to_vec().into());
        }
        Ok(())
    }

    async fn recv(&mut self) -> anyhow::Result<(SocketAddr, ChitchatMessage)> {
        // An error would stop gossip permanently, so a message that does not parse is skipped.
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
                Err(error) => tracing::debug!(%from, %error, "cannot parse a gossip message"),
            }
        }
    }
}

/// Tracks which peers have recently opened an exchange. One exchange brings both sides up to date, so such a peer need
/// not be contacted in the same round. With three nodes, which all contact each other, this halves the gossip.
struct Exchanges {
    fresh_for: Duration,
    opened: HashMap<SocketAddr, Monotonic>,
}

impl Exchanges {
    /// Uses three quarters of the interval, so that the peer that initiated first keeps initiating, and the other takes
    /// over as soon as an exchange is missed.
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
    use relupd_sys::clock::monotonic;

    struct Kept(mpsc::UnboundedSender<Bytes>);

    impl GossipSender for Kept {
        fn send(&self, _to: SocketAddr, message: Bytes) {
            let _ = self.0.send(message);
        }
    }

    /// Magic number, protocol version, kind of message, and a delta without blocks.
    const EMPTY_ACK: [u8; 5] = [0x53, 0xb0, 0, 2, 0];

    #[tokio::test]
    async fn an_empty_acknowledgement_is_not_sent() {
        let (sent, mut outgoing) = mpsc::unbounded_channel();
        let (_arrived, incoming) = mpsc::channel(1);
        let link = GossipLink { sender: Arc::new(Kept(sent)), incoming };
        let mut socket = LinkSocket {
            link,
            contacts: watch::Sender::default(),
            exchanges: Exchanges::every(SHORTEST_ROUND),
        };
        let peer = SocketAddr::from(([127, 0, 0, 2], 1));
        let nothing = ChitchatMessage::deserialize(&mut EMPTY_ACK.as_slice()).unwrap();
        assert!(matches!(nothing, ChitchatMessage::Ack { .. }));
        socket.send(peer, nothing).await.unwrap();
        assert!(outgoing.try_recv().is_err());
        socket.send(peer, ChitchatMessage::BadCluster).await.unwrap();
        assert!(outgoing.try_recv().is_ok());
    }

    #[test]
    fn a_peer_that_just_opened_an_exchange_is_skipped_in_that_round() {
        let (peer, other) = (SocketAddr::from(([127, 0, 0, 2], 1)), SocketAddr::from(([127, 0, 0, 3], 1)));
        let now = monotonic();
        let mut exchanges = Exchanges::every(Duration::from_millis(200));
        assert!(exchanges.is_due(peer, now));
        exchanges.opened_by(peer, now);
        assert!(!exchanges.is_due(peer, now + Duration::from_millis(149)));
        assert!(exchanges.is_due(other, now));
    }

    #[test]
    fn a_peer_that_went_silent_is_contacted_in_the_next_round() {
        let peer = SocketAddr::from(([127, 0, 0, 2], 1));
        let now = monotonic();
        let mut exchanges = Exchanges::every(Duration::from_millis(200));
        exchanges.opened_by(peer, now);
        assert!(exchanges.is_due(peer, now + Duration::from_millis(150)));
    }
}
