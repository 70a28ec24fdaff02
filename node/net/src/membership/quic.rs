//! Gossip over the peer transport: one connection per peer, and one stream per message.
//!
//! chitchat identifies peers by address and the transport by node id; [`NodeAddresses`] maps between the two. Each peer has
//! its own task, so that a dead one does not delay the others.

use super::link::{GossipLink, GossipSender};
use super::view::NodeAddresses;
use crate::transport::{ConnectError, Connection, Handler, Protocol, Transport};
use async_trait::async_trait;
use bytes::Bytes;
use relupd_core::ids::NodeId;
use relupd_sys::supervisor::{Supervisor, fatal_on_panic};
use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, mpsc, watch};
use tokio::time::{sleep, timeout};

/// chitchat keeps its messages below a UDP datagram's 65,507 bytes.
const LONGEST_MESSAGE: usize = 64 * 1024;
/// A hub gets a message from every node in each round.
const INCOMING: usize = 256;
const OUTGOING: usize = 256;
/// Gossip older than a few rounds is useless.
const OUTGOING_TO_ONE: usize = 8;
/// Pause after a failed connection attempt. A peer that comes back dials this node itself, so this delays nothing.
const RETRY: Duration = Duration::from_millis(500);
/// A connection is closed after this long without a message, because keeping it alive costs more than redialing.
const UNUSED_FOR: Duration = Duration::from_secs(10);

type Message = (SocketAddr, Bytes);

/// Serves gossip on `transport`, and sends it to the nodes in `peer_list`.
#[must_use]
pub fn quic_link(transport: Transport, peer_list: watch::Receiver<Arc<NodeAddresses>>) -> GossipLink {
    let (arrived, incoming) = mpsc::channel(INCOMING);
    let (outgoing, queue) = mpsc::channel(OUTGOING);
    let receiver = Arc::new(Receiver {
        arrived,
        peer_list: peer_list.clone(),
        connections: GossipConnections::default(),
    });
    transport.register(Protocol::Gossip, Arc::clone(&receiver) as Arc<dyn Handler>);
    let tasks = Supervisor::default();
    tasks.spawn_essential("gossip dispatcher", dispatch(transport, receiver, peer_list, queue));
    GossipLink { sender: Arc::new(Sender { queue: outgoing, _tasks: tasks }), incoming }
}

struct Sender {
    queue: mpsc::Sender<Message>,
    _tasks: Supervisor,
}

impl GossipSender for Sender {
    fn send(&self, to: SocketAddr, message: Bytes) {
        if self.queue.try_send((to, message)).is_err() {
            tracing::debug!(%to, "dropped a gossip message: the queue is full");
        }
    }
}

/// Collects the messages from all connections.
struct Receiver {
    arrived: mpsc::Sender<Message>,
    peer_list: watch::Receiver<Arc<NodeAddresses>>,
    connections: GossipConnections,
}

#[async_trait]
impl Handler for Receiver {
    async fn handle(&self, _peer: NodeId, connection: Connection) {
        fatal_on_panic("gossip receiver", self.listen(connection)).await;
    }
}

impl Receiver {
    /// Runs until the connection ends or is no longer needed.
    async fn listen(&self, connection: Connection) {
        let peer = connection.node();
        if !self.connections.add(&connection).await {
            return;
        }
        loop {
            match timeout(UNUSED_FOR, connection.receive(LONGEST_MESSAGE)).await {
                Ok(Ok(message)) => {
                    self.connections.received_on(&connection).await;
                    // Replies go to the node's listen address, looked up by the node id in its certificate.
                    let listed = self.peer_list.borrow().get(&peer).copied();
                    let from = listed.unwrap_or_else(|| connection.remote_address());
                    if self.arrived.try_send((from, message)).is_err() {
                        tracing::debug!(%peer, "dropped a gossip message: the queue is full");
                    }
                }
                Ok(Err(error)) => {
                    tracing::debug!(%peer, %error, "a gossip connection ended");
                    break;
                }
                Err(_) => break,
            }
        }
        connection.close();
        self.connections.remove(&connection).await;
    }
}

/// Passes messages to their peer's task, until the sender is dropped.
async fn dispatch(
    transport: Transport,
    receiver: Arc<Receiver>,
    peer_list: watch::Receiver<Arc<NodeAddresses>>,
    mut queue: mpsc::Receiver<Message>,
) {
    let senders = Supervisor::default();
    let mut peers: HashMap<(NodeId, SocketAddr), mpsc::Sender<Bytes>> = HashMap::new();
    while let Some((to, message)) = queue.recv().await {
        let peer_list = peer_list.borrow();
        // The tasks of nodes that have left or moved end with their queue.
        peers.retain(|(node, address), _| peer_list.get(node) == Some(address));
        // Another node may have taken over the address of one that is down. Only the node that is really there accepts
        // the connection.
        for node in peer_list.iter().filter(|(_, address)| **address == to).map(|(node, _)| *node) {
            let peer = peers.entry((node, to)).or_insert_with(|| {
                let (sender, messages) = mpsc::channel(OUTGOING_TO_ONE);
                let peer = Peer { node, address: to };
                let sending = send_to_peer(transport.clone(), Arc::clone(&receiver), peer, messages);
                senders.spawn_finite("gossip sender", sending);
                sender
            });
            if peer.try_send(message.clone()).is_err() {
                tracing::debug!(%node, "dropped a gossip message: the peer's queue is full");
            }
        }
    }
}

#[derive(Clone, Copy)]
struct Peer {
    node: NodeId,
    address: SocketAddr,
}

/// Sends one peer its messages.
async fn send_to_peer(
    transport: Transport,
    receiver: Arc<Receiver>,
    peer: Peer,
    mut messages: mpsc::Receiver<Bytes>,
) {
    let Peer { node, address } = peer;
    while let Some(message) = messages.recv().await {
        let connection = match connection_to(&transport, &receiver, peer).await {
            Ok(connection) => connection,
            Err(error) => {
                tracing::debug!(%node, %address, error = &error as &dyn std::error::Error, "cannot send gossip");
                sleep(RETRY).await;
                while messages.try_recv().is_ok() {}
                continue;
            }
        };
        if let Err(error) = connection.send(&message).await {
            tracing::debug!(%node, %error, "a gossip message was lost");
        }
    }
}

/// Returns an open connection, inbound or outbound, or dials a new one.
async fn connection_to(
    transport: &Transport,
    receiver: &Arc<Receiver>,
    peer: Peer,
) -> Result<Connection, ConnectError> {
    if let Some(open) = receiver.connections.get(peer.node).await {
        return Ok(open);
    }
    let connection = transport.connect(peer.node, peer.address, Protocol::Gossip).await?;
    let (receiver, dialed) = (Arc::clone(receiver), connection.clone());
    tokio::spawn(fatal_on_panic("gossip receiver", async move { receiver.listen(dialed).await }));
    Ok(connection)
}

/// The open connections to each peer, inbound or outbound; the last one is used for sending. One connection per peer is
/// enough and saves packets, because a reply can carry the request's acknowledgement only on the same connection.
///
/// Messages to a peer use the connection on which its last message arrived. So two nodes that dial each other at the
/// same time converge on one connection within an exchange, and a restarted peer gets replies on its new connection.
#[derive(Default)]
struct GossipConnections(Mutex<HashMap<NodeId, Vec<Connection>>>);

impl GossipConnections {
    /// The connection to send on.
    async fn get(&self, node: NodeId) -> Option<Connection> {
        let connections = self.0.lock().await;
        connections.get(&node)?.iter().rev().find(|open| open.is_open()).cloned()
    }

    /// Adds a connection, which is used for sending if there is no other. Returns false if it was already known.
    async fn add(&self, connection: &Connection) -> bool {
        let mut connections = self.0.lock().await;
        let connections = connections.entry(connection.node()).or_default();
        let is_new = !connections.iter().any(|open| open.is_same(connection));
        if is_new {
            connections.insert(0, connection.clone());
        }
        is_new
    }

    /// Records that a message has arrived on this connection.
    async fn received_on(&self, connection: &Connection) {
        let mut connections = self.0.lock().await;
        let Some(connections) = connections.get_mut(&connection.node()) else { return };
        if let Some(place) = connections.iter().position(|open| open.is_same(connection)) {
            connections[place..].rotate_left(1);
        }
    }

    async fn remove(&self, connection: &Connection) {
        let mut connections = self.0.lock().await;
        let node = connection.node();
        let Some(left) = connections.get_mut(&node) else { return };
        left.retain(|open| !open.is_same(connection));
        if left.is_empty() {
            connections.remove(&node);
        }
    }
}
