//! The configuration of quinn: timeouts, windows, connection ids and timers.

use super::bind::{BindError, Binding};
use super::credentials::Credentials;
use super::tls;
use crate::identity::{SealingSecret, random};
use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use quinn::crypto::{CryptoError, HmacKey};
use quinn::{
    AsyncTimer, AsyncUdpSocket, ClientConfig, ConnectionId, ConnectionIdGenerator, Endpoint, EndpointConfig,
    IdleTimeout, Runtime, ServerConfig, TokioRuntime, TransportConfig, VarInt,
};
use std::io;
use std::net::UdpSocket;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};
use tokio::time::{Sleep, sleep_until};

/// A silent connection is closed after this time, which takes several lost keep-alives.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);
const KEEP_ALIVE: Duration = Duration::from_secs(1);
/// Used until the first measurement. Peers share a network, so a lost first packet is resent after 100 ms instead of
/// the two thirds of a second that suit the internet.
const INITIAL_ROUND_TRIP: Duration = Duration::from_millis(50);
/// Raft and gossip use one stream per message, so many may be open at once. Each allowed stream costs about 12 bytes
/// per connection, used or not, and a daemon may be connected to a thousand peers.
const MESSAGES_IN_FLIGHT: u32 = 512;
const REQUESTS_IN_FLIGHT: u32 = 256;
/// The maximum amount of unread data that this node buffers per connection.
const RECEIVE_WINDOW: u32 = 16 << 20;

/// Creates an endpoint on a bound socket.
pub(crate) fn endpoint(
    binding: &Binding,
    socket: UdpSocket,
    config: EndpointConfig,
    server: Option<ServerConfig>,
) -> Result<Endpoint, BindError> {
    Endpoint::new(config, server, socket, Arc::new(PunctualRuntime))
        .map_err(|source| binding.udp_error(source))
}

pub(crate) fn server_config(credentials: &Arc<Credentials>) -> ServerConfig {
    let tls = QuicServerConfig::try_from(tls::peer_server_config(credentials))
        .expect("TLS 1.3 with ring has QUIC's initial cipher suite");
    let mut config = ServerConfig::with_crypto(Arc::new(tls));
    config.transport_config(Arc::new(transport_config())).migration(false);
    config
}

pub(super) fn client_config(tls: rustls::ClientConfig) -> ClientConfig {
    let tls = QuicClientConfig::try_from(tls).expect("TLS 1.3 with ring has QUIC's initial cipher suite");
    let mut config = ClientConfig::new(Arc::new(tls));
    config.transport_config(Arc::new(transport_config()));
    config
}

/// Acknowledgements stay delayed. Sending them at once would save a fifth of the idle CPU time, but make commits a
/// seventh slower.
fn transport_config() -> TransportConfig {
    let mut config = TransportConfig::default();
    let idle = IdleTimeout::try_from(IDLE_TIMEOUT).expect("five seconds are in QUIC's range");
    config
        .max_idle_timeout(Some(idle))
        .keep_alive_interval(Some(KEEP_ALIVE))
        .initial_rtt(INITIAL_ROUND_TRIP)
        .max_concurrent_uni_streams(VarInt::from_u32(MESSAGES_IN_FLIGHT))
        .max_concurrent_bidi_streams(VarInt::from_u32(REQUESTS_IN_FLIGHT))
        .receive_window(VarInt::from_u32(RECEIVE_WINDOW))
        .datagram_receive_buffer_size(None);
    config
}

const KEY_CONTEXT: &str = "relupd 2026-11 QUIC stateless reset key";

/// Configures the endpoint so that stateless resets (RFC 9000, 10.3) work across restarts: a restarted daemon
/// recognises packets from its old connections and resets them immediately. Otherwise the peers would wait for their
/// idle timeout.
pub(crate) fn endpoint_config(secret: &SealingSecret) -> EndpointConfig {
    let key = blake3::derive_key(KEY_CONTEXT, &secret.to_bytes());
    let mut config = EndpointConfig::new(Arc::new(ResetKey(key)));
    config.cid_generator(|| Box::new(RandomIds));
    config
}

struct ResetKey([u8; blake3::KEY_LEN]);

impl HmacKey for ResetKey {
    fn sign(&self, data: &[u8], signature: &mut [u8]) {
        signature.copy_from_slice(blake3::keyed_hash(&self.0, data).as_bytes());
    }

    fn signature_len(&self) -> usize {
        blake3::OUT_LEN
    }

    fn verify(&self, data: &[u8], signature: &[u8]) -> Result<(), CryptoError> {
        // blake3::Hash compares in constant time.
        if blake3::keyed_hash(&self.0, data) == *signature { Ok(()) } else { Err(CryptoError) }
    }
}

/// Connection ids that the daemon still accepts after a restart. quinn's default generator tags them with a per-process
/// key and ignores packets with older ids.
struct RandomIds;

impl RandomIds {
    const LENGTH: usize = 8;
}

impl ConnectionIdGenerator for RandomIds {
    fn generate_cid(&mut self) -> ConnectionId {
        ConnectionId::new(&random::<{ Self::LENGTH }>())
    }

    fn cid_len(&self) -> usize {
        Self::LENGTH
    }

    fn cid_lifetime(&self) -> Option<Duration> {
        None
    }
}

/// quinn's tokio runtime, except that resetting a timer replaces it.
///
/// A connection resets its timer with each packet, usually to a later time. tokio leaves such a timer in place and
/// wakes up at the old deadline, which would account for a fifth of an idle leader's wake-ups.
#[derive(Debug)]
pub(crate) struct PunctualRuntime;

impl Runtime for PunctualRuntime {
    fn new_timer(&self, deadline: Instant) -> Pin<Box<dyn AsyncTimer>> {
        Box::pin(Timer(Box::pin(sleep_until(deadline.into()))))
    }

    fn spawn(&self, task: Pin<Box<dyn Future<Output = ()> + Send>>) {
        TokioRuntime.spawn(task);
    }

    fn wrap_udp_socket(&self, socket: UdpSocket) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        TokioRuntime.wrap_udp_socket(socket)
    }

    fn now(&self) -> Instant {
        TokioRuntime.now()
    }
}

#[derive(Debug)]
struct Timer(Pin<Box<Sleep>>);

impl AsyncTimer for Timer {
    fn reset(mut self: Pin<&mut Self>, deadline: Instant) {
        self.0.set(sleep_until(deadline.into()));
    }

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        Future::poll(self.0.as_mut(), context)
    }
}
