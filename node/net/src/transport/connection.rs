//! A connection to an accepted peer. It closes when its last handle is dropped, the peer is revoked, or the peer's
//! certificate expires or loses its CA.

use super::credentials::Credentials;
use super::error::{CloseCode, StreamError};
use crate::identity::{CertificateDigests, PeerIdentity, Validity};
use bytes::Bytes;
use quinn::{ReadExactError, RecvStream, SendStream};
use relupd_core::ids::NodeId;
use relupd_sys::clock;
use rustls::pki_types::CertificateDer;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// A connection to one node for one protocol. Cheap to clone. It must outlive its streams.
#[derive(Clone)]
pub struct Connection(Arc<Inner>);

struct Inner {
    quic: quinn::Connection,
    node: NodeId,
    peer: PeerIdentity,
    digests: Option<CertificateDigests>,
    credentials: Arc<Credentials>,
}

impl Drop for Inner {
    fn drop(&mut self) {
        CloseCode::Done.close(&self.quic);
    }
}

impl Connection {
    pub(super) fn new(
        quic: quinn::Connection,
        node: NodeId,
        peer: PeerIdentity,
        credentials: Arc<Credentials>,
    ) -> Self {
        let digests = peer_certificate(&quic).and_then(|der| CertificateDigests::of(&der).ok());
        Self(Arc::new(Inner { quic, node, peer, digests, credentials }))
    }

    /// The remote node, according to its certificate. Check any sender that a message claims against this.
    #[must_use]
    pub fn node(&self) -> NodeId {
        self.0.node
    }

    /// The remote identity, including its certificate's serial.
    #[must_use]
    pub fn peer(&self) -> &PeerIdentity {
        &self.0.peer
    }

    #[must_use]
    pub fn remote_address(&self) -> SocketAddr {
        self.0.quic.remote_address()
    }

    #[must_use]
    pub fn is_open(&self) -> bool {
        self.0.quic.close_reason().is_none()
    }

    /// Whether it is open and another handle to it exists.
    pub(super) fn is_used(&self) -> bool {
        self.is_open() && Arc::strong_count(&self.0) > 1
    }

    /// Whether both are handles of the same connection.
    #[must_use]
    pub fn is_same(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    /// Waits until the connection is closed, and returns the reason.
    pub async fn closed(&self) -> quinn::ConnectionError {
        self.0.quic.closed().await
    }

    pub fn close(&self) {
        CloseCode::Done.close(&self.0.quic);
    }

    /// Sends one message on its own stream. `Ok` means sent, not received. Messages may arrive out of order.
    pub async fn send(&self, message: &[u8]) -> Result<(), StreamError> {
        let mut stream = self.open_uni().await?;
        stream.write_all(message).await?;
        finish(&mut stream);
        Ok(())
    }

    /// Receives the next message that the peer sent with [`Self::send`]. Not cancel-safe.
    pub async fn receive(&self, limit: usize) -> Result<Bytes, StreamError> {
        let mut stream = self.accept_uni().await?;
        let message = read_message(&mut stream, limit).await?;
        self.accept(message)
    }

    /// Sends a request and waits for the reply. After an error the peer may still have acted on it.
    pub async fn request(
        &self,
        message: &[u8],
        limit: usize,
        timeout: Duration,
    ) -> Result<Bytes, StreamError> {
        let exchange = async {
            let (mut send, mut receive) = self.open_bi().await?;
            send.write_all(message).await?;
            finish(&mut send);
            read_message(&mut receive, limit).await
        };
        let answer = tokio::time::timeout(timeout, exchange).await;
        self.accept(answer.map_err(|_| StreamError::Timeout(timeout))??)
    }

    /// Accepts the peer's next request. Cancel-safe. Read and answer it in a separate task.
    pub async fn next_request(&self) -> Result<Exchange, StreamError> {
        let (send, receive) = self.accept_bi().await?;
        Ok(Exchange { connection: self.clone(), send, receive })
    }

    /// Opens a bidirectional stream, for protocols with several messages per stream.
    pub async fn open_bi(&self) -> Result<(SendStream, RecvStream), StreamError> {
        Ok(self.0.quic.open_bi().await?)
    }

    /// Accepts the peer's next bidirectional stream. Cancel-safe.
    pub async fn accept_bi(&self) -> Result<(SendStream, RecvStream), StreamError> {
        let streams = self.0.quic.accept_bi().await?;
        self.accept(streams)
    }

    pub async fn open_uni(&self) -> Result<SendStream, StreamError> {
        Ok(self.0.quic.open_uni().await?)
    }

    /// Accepts the peer's next unidirectional stream. Cancel-safe.
    pub async fn accept_uni(&self) -> Result<RecvStream, StreamError> {
        let stream = self.0.quic.accept_uni().await?;
        self.accept(stream)
    }

    /// The next frame of a stream; `None` at its end. Not cancel-safe.
    pub async fn next_frame(
        &self,
        stream: &mut RecvStream,
        limit: usize,
    ) -> Result<Option<Bytes>, StreamError> {
        let frame = read_frame(stream, limit).await?;
        self.accept(frame)
    }

    /// Returns the data unless the peer is revoked: it may have been sent just before the revocation closed the
    /// connection.
    fn accept<T>(&self, arrived: T) -> Result<T, StreamError> {
        if let Some(code) = refusal(&self.0.credentials, &self.0.peer, self.0.digests) {
            code.close(&self.0.quic);
            return Err(StreamError::Revoked);
        }
        Ok(arrived)
    }

    /// Closes the connection when the peer's certificate is revoked or expires. Does not keep the connection alive.
    pub(super) fn guard(&self, validity: Validity) -> impl Future<Output = ()> + Send + 'static {
        let (quic, peer) = (self.0.quic.clone(), self.0.peer.clone());
        let (credentials, digests) = (Arc::clone(&self.0.credentials), self.0.digests);
        let mut revocations = credentials.revocations();
        async move {
            let left = validity.until.duration_since(clock::wall());
            let expiry = tokio::time::sleep(Duration::try_from(left).unwrap_or_default());
            tokio::pin!(expiry);
            loop {
                if let Some(code) = refusal(&credentials, &peer, digests) {
                    code.close(&quic);
                    return;
                }
                tokio::select! {
                    _ = quic.closed() => return,
                    () = &mut expiry => {
                        CloseCode::Expired.close(&quic);
                        return;
                    }
                    changed = revocations.changed() => if changed.is_err() { return },
                }
            }
        }
    }
}

fn refusal(
    credentials: &Credentials,
    peer: &PeerIdentity,
    digests: Option<CertificateDigests>,
) -> Option<CloseCode> {
    digests.map_or(Some(CloseCode::CertificateRequired), |digests| credentials.refusal(peer, &digests))
}

/// An incoming request that has not been answered yet.
pub struct Exchange {
    connection: Connection,
    send: SendStream,
    receive: RecvStream,
}

impl Exchange {
    pub async fn read(&mut self, limit: usize) -> Result<Bytes, StreamError> {
        let message = read_message(&mut self.receive, limit).await?;
        self.connection.accept(message)
    }

    pub async fn reply(mut self, message: &[u8]) -> Result<(), StreamError> {
        self.send.write_all(message).await?;
        finish(&mut self.send);
        Ok(())
    }

    /// For replies that consist of several messages.
    #[must_use]
    pub fn into_streams(self) -> (SendStream, RecvStream) {
        (self.send, self.receive)
    }
}

/// The certificate that the handshake has verified.
pub(super) fn peer_certificate(quic: &quinn::Connection) -> Option<CertificateDer<'static>> {
    let chain = quic.peer_identity()?.downcast::<Vec<CertificateDer<'static>>>().ok()?;
    chain.into_iter().next()
}

fn finish(stream: &mut SendStream) {
    // Fails only if the stream was already finished or reset.
    let _ = stream.finish();
}

/// Writes one frame: its length as four big-endian bytes, then the content. Only streams with several messages need
/// frames; a single message is delimited by the end of the stream.
pub async fn write_frame(stream: &mut SendStream, content: &[u8]) -> Result<(), StreamError> {
    let length =
        u32::try_from(content.len()).map_err(|_| StreamError::TooLong { limit: u32::MAX as usize })?;
    stream.write_all(&length.to_be_bytes()).await?;
    stream.write_all(content).await?;
    Ok(())
}

/// Reads one frame of at most `limit` bytes; `None` if the stream has ended after the last frame. Not
/// cancel-safe: a dropped call loses the beginning of the frame.
pub async fn read_frame(stream: &mut RecvStream, limit: usize) -> Result<Option<Bytes>, StreamError> {
    let mut length = [0; 4];
    match stream.read_exact(&mut length).await {
        Ok(()) => {}
        Err(ReadExactError::FinishedEarly(0)) => return Ok(None),
        Err(error) => return Err(read_error(error)),
    }
    let length = u32::from_be_bytes(length) as usize;
    if length > limit {
        return Err(StreamError::TooLong { limit });
    }
    let mut content = vec![0; length];
    stream.read_exact(&mut content).await.map_err(read_error)?;
    Ok(Some(content.into()))
}

/// Reads a stream that consists of one message.
pub(super) async fn read_message(stream: &mut RecvStream, limit: usize) -> Result<Bytes, StreamError> {
    stream.read_to_end(limit).await.map(Bytes::from).map_err(|error| match error {
        quinn::ReadToEndError::TooLong => StreamError::TooLong { limit },
        quinn::ReadToEndError::Read(source) => StreamError::Read(source),
    })
}

fn read_error(error: ReadExactError) -> StreamError {
    match error {
        ReadExactError::FinishedEarly(_) => StreamError::Truncated,
        ReadExactError::ReadError(source) => StreamError::Read(source),
    }
}
