//! The QUIC endpoint: one UDP socket with its accept loop, outgoing connections and settings.

use super::accept::{self, Handler, Handlers};
use super::bind::{BindError, Binding};
use super::credentials::Credentials;
use super::dial::Outgoing;
use super::error::CloseCode;
use super::join::JoinHandler;
use super::{ConnectError, Connection, Protocol, tls};
use crate::identity::{SealingSecret, random};
use arc_swap::ArcSwapOption;
use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use quinn::crypto::{CryptoError, HmacKey};
use quinn::{
    AsyncTimer, AsyncUdpSocket, ClientConfig, ConnectionId, ConnectionIdGenerator, Endpoint, EndpointConfig,
    IdleTimeout, Runtime, ServerConfig, TokioRuntime, TransportConfig, VarInt,
};
use relupd_core::ids::NodeId;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};
use tokio::sync::watch;
use tokio::time::{Sleep, sleep_until};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// A silent connection is closed after this time, which takes several lost keep-alives.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);
const KEEP_ALIVE: Duration = Duration::from_secs(1);
/// How often unused connections are closed. Dialing again takes a few milliseconds.
const SWEEP: Duration = Duration::from_secs(10);
/// Used until the first measurement. Peers share a network, so a lost first packet is resent after 100 ms instead of
/// the two thirds of a second that suit the internet.
const INITIAL_ROUND_TRIP: Duration = Duration::from_millis(50);
/// Raft and gossip use one stream per message, so many may be open at once. Each allowed stream costs about 12 bytes
/// per connection, used or not, and a daemon may be connected to a thousand peers.
const MESSAGES_IN_FLIGHT: u32 = 512;
const REQUESTS_IN_FLIGHT: u32 = 256;
/// The maximum amount of unread data that this node buffers per connection.
const RECEIVE_WINDOW: u32 = 16 << 20;
/// How long a shutdown waits for peers to be notified.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// This node's connections to the other daemons. Cheap to clone.
#[derive(Clone)]
pub struct Transport(pub(super) Arc<TransportInner>);

pub(super) struct TransportInner {
    pub(super) endpoint: ArcSwapOption<Endpoint>,
    pub(super) credentials: Arc<Credentials>,
    pub(super) handlers: Handlers,
    pub(super) outgoing: Outgoing,
    pub(super) tasks: TaskTracker,
    pub(super) stop: CancellationToken,
    pub(super) callers: watch::Sender<Callers>,
    pub(super) removed_by: watch::Sender<BTreeSet<NodeId>>,
    address: SocketAddr,
}

/// The address from which each authenticated peer last connected. Nodes send from their listen address.
pub type Callers = BTreeMap<NodeId, SocketAddr>;

impl Transport {
    /// Binds the socket and starts accepting. Clients of a protocol that has no handler are refused and can retry
    /// later. Requires a tokio runtime.
    pub fn bind(
        binding: &Binding,
        credentials: Arc<Credentials>,
        sealing: &SealingSecret,
    ) -> Result<Self, BindError> {
        let socket = binding.udp()?;
        let config = endpoint_config(sealing);
        let endpoint = endpoint(binding, socket, config, Some(server_config(&credentials)))?;
        let address = endpoint.local_addr().map_err(|source| binding.udp_error(source))?;
        let shared = Arc::new(TransportInner {
            endpoint: ArcSwapOption::from_pointee(endpoint.clone()),
            outgoing: Outgoing::new(&credentials),
            credentials,
            handlers: Handlers::new(),
            tasks: TaskTracker::new(),
            stop: CancellationToken::new(),
            callers: watch::Sender::default(),
            removed_by: watch::Sender::default(),
            address,
        });
        shared.tasks.spawn(accept::accept(endpoint, Arc::clone(&shared)));
        shared.tasks.spawn(sweep(Arc::clone(&shared)));
        Ok(Self(shared))
    }

    /// Starts serving a protocol. A second handler is ignored.
    pub fn register(&self, protocol: Protocol, handler: Arc<dyn Handler>) {
        self.0.handlers.register(protocol, handler);
    }

    /// Starts accepting join requests. A second handler is ignored.
    pub fn register_join_handler(&self, handler: Arc<dyn JoinHandler>) {
        self.0.handlers.register_join_handler(handler);
    }

    /// Returns the open connection to this node at this address, or dials a new one. Callers must back off before they
    /// retry.
    pub async fn connect(
        &self,
        node: NodeId,
        address: SocketAddr,
        protocol: Protocol,
    ) -> Result<Connection, ConnectError> {
        self.0.connect(node, address, protocol).await
    }

    /// Returns the node of this cluster that listens at an address.
    pub async fn node_at(&self, address: SocketAddr) -> Option<NodeId> {
        self.0.node_at(address).await
    }

    #[must_use]
    pub fn callers(&self) -> watch::Receiver<Callers> {
        self.0.callers.subscribe()
    }

    /// Nodes of the cluster that have refused this one because it was removed.
    #[must_use]
    pub fn removed_by(&self) -> watch::Receiver<BTreeSet<NodeId>> {
        self.0.removed_by.subscribe()
    }

    /// Clears [`Self::removed_by`], once a quorum confirms that this node is still a member.
    pub fn forget_removals(&self) {
        self.0.removed_by.send_modify(BTreeSet::clear);
    }

    #[must_use]
    pub fn local_address(&self) -> SocketAddr {
        self.0.address
    }

    #[must_use]
    pub fn credentials(&self) -> &Arc<Credentials> {
        &self.0.credentials
    }

    /// Notifies every peer, closes all connections and frees the port.
    pub async fn shutdown(&self) {
        self.0.stop.cancel();
        let Some(endpoint) = self.0.endpoint.swap(None) else { return };
        endpoint.close(CloseCode::ShuttingDown.code(), CloseCode::ShuttingDown.reason().as_bytes());
        self.0.outgoing.clear().await;
        self.0.tasks.close();
        let drained = async {
            endpoint.wait_idle().await;
            self.0.tasks.wait().await;
        };
        // An unresponsive peer or a stuck handler must not block the shutdown.
        let _ = tokio::time::timeout(CLOSE_TIMEOUT, drained).await;
    }
}

async fn sweep(shared: Arc<TransportInner>) {
    while shared.stop.run_until_cancelled(tokio::time::sleep(SWEEP)).await.is_some() {
        shared.outgoing.sweep().await;
    }
}

/// Creates an endpoint on a bound socket.
pub(super) fn endpoint(
    binding: &Binding,
    socket: UdpSocket,
    config: EndpointConfig,
    server: Option<ServerConfig>,
) -> Result<Endpoint, BindError> {
    Endpoint::new(config, server, socket, Arc::new(PunctualRuntime))
        .map_err(|source| binding.udp_error(source))
}

fn server_config(credentials: &Arc<Credentials>) -> ServerConfig {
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
fn endpoint_config(secret: &SealingSecret) -> EndpointConfig {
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
struct PunctualRuntime;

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

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::poll_fn;

    #[tokio::test]
    async fn a_timer_fires_at_its_latest_deadline() {
        let (now, hour) = (PunctualRuntime.now(), Duration::from_secs(3600));
        let mut timer = PunctualRuntime.new_timer(now);
        timer.as_mut().reset(now + hour);
        let fires = poll_fn(|context| Poll::Ready(timer.as_mut().poll(context).is_ready())).await;
        assert!(!fires);
        timer.as_mut().reset(now);
        poll_fn(|context| timer.as_mut().poll(context)).await;
    }
}
