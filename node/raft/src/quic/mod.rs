//! Raft over the cluster's transport: one ordered stream per peer for messages, and one stream per forwarded request.
//!
//! Invariants: a message is accepted only under the raft id of the connection's authenticated node; a slow or dead peer
//! does not delay the others; lost messages are reported to raft and never queued for long.

use bytes::BufMut as _;
mod address_book;
mod inbound;

pub use address_book::{AddressBook, PeerAddress};

use crate::error::ForwardError;
use crate::handle::Handle;
use crate::machine::StateMachine;
use crate::network::RaftNetwork;
use async_trait::async_trait;
use bytes::{Bytes, BytesMut};
use inbound::{Inbound, MESSAGE_LIMIT};
use relupd_core::ids::RaftId;
use relupd_net::transport::{
    ConnectError, Connection, FailureLog, Protocol, SendStream, StreamError, Transport, write_frame,
};
use relupd_sys::clock::monotonic;
use relupd_sys::supervisor::{Supervisor, fatal_on_panic};
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::sync::mpsc::{self, Receiver, error::TrySendError};
use tokio::time::timeout;

/// Capacity of the queue shared by all peers: several rounds of heartbeats for a thousand peers.
const QUEUE: usize = 8192;

/// A leader replies to a forwarded request as soon as it has appended the entry. After two seconds without a reply, the
/// leader is gone and raft has elected another one.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(2);

pub struct QuicNetwork {
    link: Arc<Link>,
    /// One queue for all peers, so that a tick's messages wake the runtime thread only once.
    queue: mpsc::Sender<(RaftId, Bytes)>,
    tasks: Supervisor,
}

/// State shared by the per-peer tasks.
struct Link {
    transport: Transport,
    book: Arc<AddressBook>,
    /// Notifies the member that messages to a peer were lost. Set once the member is running.
    report: OnceLock<Box<dyn Fn(RaftId) + Send + Sync>>,
    /// Peers that need a snapshot larger than [`MESSAGE_LIMIT`].
    oversized: Mutex<FailureLog<RaftId>>,
}

impl Link {
    fn report_unreachable(&self, peer: RaftId) {
        if let Some(report) = self.report.get() {
            report(peer);
        }
    }
}

impl QuicNetwork {
    /// Creates a network that looks up peers in this address book. Requires a tokio runtime.
    #[must_use]
    pub fn new(transport: Transport, book: Arc<AddressBook>) -> Arc<Self> {
        let oversized = Mutex::new(FailureLog::new(Duration::ZERO));
        let link = Arc::new(Link { transport, book, report: OnceLock::new(), oversized });
        let (queue, messages) = mpsc::channel(QUEUE);
        let tasks = Supervisor::default();
        tasks.spawn_essential("raft dispatcher", dispatch(Arc::clone(&link), messages));
        Arc::new(Self { link, queue, tasks })
    }

    /// Stops sending. Call this once the member has stopped.
    pub async fn shutdown(&self) {
        self.tasks.stop().await;
    }

    /// Attaches the member that was started with this network, so that peers can reach it. Later calls are ignored.
    pub fn attach<S: StateMachine>(&self, handle: &Handle<S>) {
        let member = handle.clone();
        let is_first = self.link.report.set(Box::new(move |peer| member.report_unreachable(peer))).is_ok();
        if is_first {
            let inbound = Inbound::new(handle.clone(), Arc::clone(&self.link.book));
            self.link.transport.register(Protocol::Raft, Arc::new(inbound));
        }
    }
}

#[async_trait]
impl RaftNetwork for QuicNetwork {
    fn send(&self, to: RaftId, message: Bytes) {
        match self.queue.try_send((to, message)) {
            Ok(()) => {}
            Err(TrySendError::Full(_)) => self.link.report_unreachable(to),
            Err(TrySendError::Closed(_)) => {
                tracing::debug!(%to, "dropped a raft message: the daemon is shutting down")
            }
        }
    }

    async fn forward(&self, to: RaftId, request: Bytes) -> Result<Bytes, ForwardError> {
        let not_sent = |reason: String| ForwardError::NotSent { to, reason };
        let peer = self.link.book.peer(to).ok_or_else(|| not_sent("its address is unknown".into()))?;
        let connection = self
            .link
            .transport
            .connect(peer.node, peer.address, Protocol::Raft)
            .await
            .map_err(|error| not_sent(error.to_string()))?;
        connection
            .request(&request, MESSAGE_LIMIT, FORWARD_TIMEOUT)
            .await
            .map_err(|error| ForwardError::NoAnswer { to, reason: error.to_string() })
    }
}

/// Capacity of one peer's queue. Raft allows 256 appends in flight; anything beyond this would arrive too late.
const OUTBOX: usize = 1024;

/// Larger messages get their own stream, so that heartbeats can overtake them. Appends are smaller (1 MiB plus one
/// entry), but snapshots may be larger.
const OWN_STREAM: usize = 2 << 20;

/// Queued messages are written together up to this size.
const BATCH: usize = 256 << 10;

/// Backoff between attempts. The first pause is short enough for a peer that restarts within an election timeout.
const FIRST_PAUSE: Duration = Duration::from_millis(50);
const LONGEST_PAUSE: Duration = Duration::from_secs(1);

/// Followers send each other nothing between elections. Keeping an idle connection alive costs more than redialing.
const QUIET: Duration = Duration::from_secs(10);

#[derive(Debug, thiserror::Error, miette::Diagnostic)]
enum DeliveryError {
    #[error("its address is unknown")]
    NoAddress,
    #[error(transparent)]
    Connect(#[from] ConnectError),
    #[error(transparent)]
    #[diagnostic(transparent)]
    Stream(#[from] StreamError),
    #[error("the connection was closed: {0}")]
    Closed(String),
}

/// Passes each message to its peer's task, until the network is dropped.
async fn dispatch(link: Arc<Link>, mut queue: Receiver<(RaftId, Bytes)>) {
    let senders = Supervisor::default();
    let mut outboxes: BTreeMap<RaftId, mpsc::Sender<Bytes>> = BTreeMap::new();
    while let Some((to, message)) = queue.recv().await {
        let outbox = outboxes.entry(to).or_insert_with(|| {
            let (outbox, messages) = mpsc::channel(OUTBOX);
            senders.spawn_essential("raft sender", send_to_peer(Arc::clone(&link), to, messages));
            outbox
        });
        if outbox.try_send(message).is_err() {
            link.report_unreachable(to);
        }
    }
}

/// Sends one peer its messages, in order, until the network is dropped.
async fn send_to_peer(link: Arc<Link>, to: RaftId, mut messages: Receiver<Bytes>) {
    let mut pause = FIRST_PAUSE;
    while let Some(first) = messages.recv().await {
        let mut connected = false;
        let Err(error) = write_all(&link, to, first, &mut messages, &mut connected).await else {
            pause = FIRST_PAUSE;
            continue;
        };
        pause = if connected { FIRST_PAUSE } else { (2 * pause).min(LONGEST_PAUSE) };
        tracing::debug!(%to, %error, "raft messages were lost");
        link.report_unreachable(to);
        tokio::time::sleep(pause).await;
        // Discard the stale backlog. Raft resends whatever is still needed.
        while messages.try_recv().is_ok() {}
    }
}

/// Writes until the connection fails or no message has been queued for a while.
async fn write_all(
    link: &Arc<Link>,
    to: RaftId,
    first: Bytes,
    messages: &mut Receiver<Bytes>,
    connected: &mut bool,
) -> Result<(), DeliveryError> {
    let peer = link.book.peer(to).ok_or(DeliveryError::NoAddress)?;
    let connection = link.transport.connect(peer.node, peer.address, Protocol::Raft).await?;
    let mut stream = connection.open_uni().await?;
    *connected = true;
    let mut next = Some(first);
    while let Some(message) = next {
        write_batch(link, to, &connection, &mut stream, message, messages).await?;
        next = tokio::select! {
            biased;
            message = timeout(QUIET, messages.recv()) => message.unwrap_or(None),
            // Nothing is lost here: the next message uses a new connection.
            reason = connection.closed() => return Err(DeliveryError::Closed(reason.to_string())),
        };
    }
    Ok(())
}

async fn write_batch(
    link: &Arc<Link>,
    to: RaftId,
    connection: &Connection,
    stream: &mut SendStream,
    first: Bytes,
    messages: &mut Receiver<Bytes>,
) -> Result<(), DeliveryError> {
    let mut batch = BytesMut::new();
    let mut next = Some(first);
    while let Some(message) = next {
        if message.len() > OWN_STREAM {
            let writing = write_alone(Arc::clone(link), to, connection.clone(), message);
            tokio::spawn(fatal_on_panic("raft snapshot sender", writing));
        } else {
            batch.put_u32(u32::try_from(message.len()).expect("it is shorter than OWN_STREAM"));
            batch.put(message);
        }
        next = if batch.len() < BATCH { messages.try_recv().ok() } else { None };
    }
    stream.write_all(&batch).await.map_err(StreamError::from)?;
    Ok(())
}

async fn write_alone(link: Arc<Link>, to: RaftId, connection: Connection, message: Bytes) {
    if message.len() > MESSAGE_LIMIT {
        if link.oversized.lock().await.failed(to, "too large", monotonic()) {
            let bytes = message.len();
            tracing::error!(%to, bytes, "cannot send a snapshot: it exceeds the message size limit");
        }
        return;
    }
    let written = async {
        let mut stream = connection.open_uni().await?;
        write_frame(&mut stream, &message).await?;
        // This fails only if the stream was reset, and then the next message fails as well.
        let _ = stream.finish();
        Ok::<_, StreamError>(())
    };
    match written.await {
        Ok(()) => {
            if link.oversized.lock().await.recovered(&to) {
                tracing::info!(%to, "the snapshot is small enough again");
            }
        }
        Err(error) => {
            tracing::debug!(%to, %error, "cannot send a snapshot");
            link.report_unreachable(to);
        }
    }
}
