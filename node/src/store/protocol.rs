//! The store protocol between two nodes: one request and one reply per stream. Each `store.proto` message is prefixed
//! with its length as four big-endian bytes. The file's content follows the reply.

use super::{Store, StoreError, StoreKey};
use crate::peers::{PeerError, Peers, answer_each};
use crate::transport::{Connection, Handler, Protocol, RecvStream};
use async_trait::async_trait;
use prost::Message;
use relupd_core::chain;
use relupd_core::ids::{Digest, NodeId};
use relupd_proto::peer::v1::store_reply::{self, Outcome};
use relupd_proto::peer::v1::{Absent, Found, StoreReply, StoreRequest, store_request};
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufReader, ReadBuf};
use tokio::sync::Semaphore;
use tokio::time::timeout;

/// The stream to a peer.
pub type RequestStream = Box<dyn AsyncWrite + Send + Unpin>;
/// The stream from a peer.
pub type ReplyStream = Box<dyn AsyncRead + Send + Unpin>;

/// Opens streams to the stores of other nodes. The daemon uses the peer transport; tests use in-memory streams.
#[async_trait]
pub trait StorePeers: Send + Sync {
    /// Opens a stream for one request.
    async fn open(&self, peer: NodeId) -> Result<(RequestStream, ReplyStream), PeerError>;
}

#[async_trait]
impl StorePeers for Peers {
    async fn open(&self, peer: NodeId) -> Result<(RequestStream, ReplyStream), PeerError> {
        let connection = self.connect(peer, Protocol::Store).await?;
        let (question, answer) = connection.open_bi().await?;
        Ok((Box::new(question), Box::new(HeldReply { answer, _connection: connection })))
    }
}

/// A reply stream that holds on to its connection, which closes when its last handle is dropped.
struct HeldReply {
    answer: RecvStream,
    _connection: Connection,
}

impl AsyncRead for HeldReply {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        AsyncRead::poll_read(Pin::new(&mut self.answer), context, buffer)
    }
}

#[async_trait]
impl Handler for StoreServer {
    async fn handle(&self, peer: NodeId, connection: Connection) {
        let _cut_off = answer_each(&connection, |exchange| {
            let server = self.clone();
            async move {
                let (mut reply, mut request) = exchange.into_streams();
                match server.serve(&mut request, &mut reply).await {
                    Ok(()) => {}
                    Err(error @ StoreServeError::Store { .. }) => {
                        tracing::warn!(%peer, error = chain(&error), "cannot read a file requested by a peer");
                    }
                    Err(error) => {
                        tracing::debug!(%peer, error = chain(&error), "cannot send a requested file to a peer");
                    }
                }
            }
        })
        .await;
    }
}

/// The number of requests served concurrently, across all peers. Each holds a file and a buffer: 8 * 64 KiB is half a
/// megabyte, and eight readers saturate any disk.
const CONCURRENCY: usize = 8;
const BUFFER: usize = 64 * 1024;
/// A request is a few dozen bytes. A peer that takes longer to send it delays the others.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// A peer that reads nothing for this long is considered gone.
const STALL: Duration = Duration::from_secs(30);

/// Serves this node's store to peers. Any peer that gets this far has a cluster certificate and may read any release.
/// Cheap to clone: all clones share the concurrency limit.
#[derive(Clone)]
pub struct StoreServer {
    store: Store,
    permits: Arc<Semaphore>,
}

#[derive(Debug, thiserror::Error)]
pub enum StoreServeError {
    #[error("a peer's request for a file was interrupted")]
    Stream(#[from] io::Error),
    #[error("the transfer to a peer stalled for {0:?}")]
    Stalled(Duration),
    #[error("cannot send {wanted} to a peer")]
    Store {
        wanted: StoreKey,
        #[source]
        source: StoreError,
    },
}

impl StoreServer {
    #[must_use]
    pub fn new(store: Store) -> Self {
        Self { store, permits: Arc::new(Semaphore::new(CONCURRENCY)) }
    }

    /// Serves a stream's single request, waiting if the concurrency limit is reached. If the peer is gone or too slow,
    /// or the file cannot be read, the stream is aborted and the peer receives less than was announced.
    pub async fn serve(
        &self,
        request: &mut (impl AsyncRead + Unpin),
        reply: &mut (impl AsyncWrite + Unpin),
    ) -> Result<(), StoreServeError> {
        let _permit = self.permits.acquire().await.expect("the semaphore is never closed");
        let stalled = |_| StoreServeError::Stalled(REQUEST_TIMEOUT);
        let wanted = timeout(REQUEST_TIMEOUT, read_request(request)).await.map_err(stalled)??;
        let file = self.store.file(wanted).await;
        let Some((file, size)) = file.map_err(|source| StoreServeError::Store { wanted, source })? else {
            write_reply(reply, Outcome::Absent(Absent {})).await?;
            return Ok(reply.shutdown().await?);
        };
        write_reply(reply, Outcome::Found(Found { size })).await?;
        copy(file, reply).await?;
        Ok(reply.shutdown().await?)
    }
}

async fn copy(file: tokio::fs::File, reply: &mut (impl AsyncWrite + Unpin)) -> Result<(), StoreServeError> {
    use tokio::io::AsyncBufReadExt as _;
    let mut file = BufReader::with_capacity(BUFFER, file);
    loop {
        let chunk = file.fill_buf().await?;
        if chunk.is_empty() {
            return Ok(());
        }
        let length = chunk.len();
        timeout(STALL, reply.write_all(chunk)).await.map_err(|_| StoreServeError::Stalled(STALL))??;
        file.consume(length);
    }
}

/// The maximum message size in bytes. A request holds one digest, and a reply one number.
const MESSAGE_LIMIT: u32 = 256;

pub(super) async fn write_request(
    stream: &mut (impl AsyncWrite + Unpin),
    wanted: StoreKey,
) -> io::Result<()> {
    let wanted = match wanted {
        StoreKey::Manifest(digest) => store_request::Wanted::Manifest(digest.as_bytes().to_vec()),
        StoreKey::Blob(digest) => store_request::Wanted::Blob(digest.as_bytes().to_vec()),
    };
    write_message(stream, &StoreRequest { wanted: Some(wanted) }).await?;
    stream.shutdown().await
}

pub(super) async fn read_request(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<StoreKey> {
    let request: StoreRequest = read_message(stream).await?;
    match request.wanted {
        Some(store_request::Wanted::Manifest(bytes)) => digest(&bytes).map(StoreKey::Manifest),
        Some(store_request::Wanted::Blob(bytes)) => digest(&bytes).map(StoreKey::Blob),
        None => Err(invalid("empty request")),
    }
}

pub(super) async fn write_reply(
    stream: &mut (impl AsyncWrite + Unpin),
    outcome: store_reply::Outcome,
) -> io::Result<()> {
    write_message(stream, &StoreReply { outcome: Some(outcome) }).await
}

pub(super) async fn read_reply(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<store_reply::Outcome> {
    let reply: StoreReply = read_message(stream).await?;
    reply.outcome.ok_or_else(|| invalid("empty reply"))
}

async fn write_message(stream: &mut (impl AsyncWrite + Unpin), message: &impl Message) -> io::Result<()> {
    let content = message.encode_to_vec();
    let length = u32::try_from(content.len()).expect("a message of one field is short");
    stream.write_u32(length).await?;
    stream.write_all(&content).await
}

async fn read_message<M: Message + Default>(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<M> {
    let length = stream.read_u32().await?;
    if length > MESSAGE_LIMIT {
        return Err(invalid("message too long"));
    }
    let mut content = vec![0; length as usize];
    stream.read_exact(&mut content).await?;
    M::decode(content.as_slice()).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
}

fn digest(bytes: &[u8]) -> io::Result<Digest> {
    bytes.try_into().map(Digest::from_bytes).map_err(|_| invalid("digest is not 32 bytes long"))
}

fn invalid(what: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}
