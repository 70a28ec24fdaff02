//! The store protocol between two nodes: one request and one reply per stream. Each `store.proto` message is prefixed
//! with its length as four big-endian bytes. The file's content follows the reply.

use super::key::StoreKey;
use async_trait::async_trait;
use prost::Message;
use relupd_core::ids::{Digest, NodeId};
use relupd_net::peers::{PeerError, Peers};
use relupd_net::transport::{Connection, Protocol, RecvStream};
use relupd_proto::peer::v1::{StoreReply, StoreRequest, store_reply, store_request};
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, ReadBuf};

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

/// The number of requests served concurrently, across all peers. Each holds a file and a buffer: 8 * 64 KiB is half a
/// megabyte, and eight readers saturate any disk.
pub(crate) const CONCURRENCY: usize = 8;
/// A request is a few dozen bytes. A peer that takes longer to send it delays the others.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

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
