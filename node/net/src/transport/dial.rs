//! Outgoing connections: one per node and protocol, dialed only once even with concurrent callers. A connection is
//! established only after the peer's hello.

use super::connection::Connection;
use super::credentials::Credentials;
use super::error::{ConnectError, is_alert, ours_is_out_of_time, theirs_is_out_of_time};
use super::failure_log::FailureLog;
use super::protocol::Protocol;
use super::quic::client_config;
use super::tls::{self, OTHER_ERROR};
use quinn::{ClientConfig, ConnectionError};
use relupd_core::chain;
use relupd_core::ids::NodeId;
use relupd_sys::clock::monotonic;
use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;
/// A daemon restart takes a few seconds. Only nodes that are unreachable for longer are logged.
const LOG_UNREACHABLE_AFTER: Duration = Duration::from_secs(10);

/// The cached connection, if any. Locked while it is being dialed.
type Entry = Arc<Mutex<Option<Connection>>>;

pub(super) struct Outgoing {
    entries: Mutex<HashMap<(NodeId, Protocol), Entry>>,
    pub(crate) configs: HashMap<Protocol, ClientConfig>,
    failures: Mutex<FailureLog<(NodeId, Protocol)>>,
}

impl Outgoing {
    pub(super) fn new(credentials: &Arc<Credentials>) -> Self {
        let config = |protocol| (protocol, client_config(tls::peer_client_config(credentials, protocol)));
        Self {
            entries: Mutex::default(),
            configs: Protocol::ALL.into_iter().map(config).collect(),
            failures: Mutex::new(FailureLog::new(LOG_UNREACHABLE_AFTER)),
        }
    }

    pub(super) async fn clear(&self) {
        self.entries.lock().await.clear();
    }

    /// Closes unused connections and drops closed ones. Both hold on to their buffers, and an open connection costs
    /// each side two packets per second.
    pub(super) async fn sweep(&self) {
        self.entries.lock().await.retain(|_, entry| {
            // A caller that is dialing holds a reference to the entry.
            let is_dialed = Arc::strong_count(entry) > 1;
            is_dialed || entry.try_lock().is_ok_and(|entry| entry.as_ref().is_some_and(Connection::is_used))
        });
    }

    /// An incoming connection also shows that the node is reachable again.
    pub(super) async fn heard(&self, node: NodeId, protocol: Protocol) {
        if self.failures.lock().await.recovered(&(node, protocol)) {
            tracing::info!(%node, %protocol, "a node is reachable again");
        }
    }

    pub(super) async fn log(&self, target: Target, connected: &Result<Connection, ConnectError>) {
        let Target { node, address, protocol } = target;
        let mut failures = self.failures.lock().await;
        match connected {
            Ok(_) => {
                if failures.recovered(&(node, protocol)) {
                    tracing::info!(%node, %address, %protocol, "reconnected to a node");
                }
            }
            Err(ConnectError::ShutDown) => {}
            Err(error) => {
                let reason = chain(error);
                if failures.failed((node, protocol), &reason, monotonic()) {
                    tracing::warn!(%node, %address, %protocol, reason, "cannot connect to a node");
                }
            }
        }
    }

    pub(super) async fn entry(&self, node: NodeId, protocol: Protocol) -> Entry {
        Arc::clone(self.entries.lock().await.entry((node, protocol)).or_default())
    }
}

#[derive(Clone, Copy)]
pub(crate) struct Target {
    pub node: NodeId,
    pub address: SocketAddr,
    pub protocol: Protocol,
}

impl Target {
    /// Determines from the close reason which side refused the other.
    pub(super) fn failed(self, source: ConnectionError) -> ConnectError {
        let Self { node, address, protocol } = self;
        match source {
            source if theirs_is_out_of_time(&source) => ConnectError::TheirsOutOfTime { node, address },
            source if ours_is_out_of_time(&source) => ConnectError::OursOutOfTime { node, address },
            ConnectionError::TransportError(error) if is_alert(error.code) => {
                let reason = error.reason.strip_prefix(OTHER_ERROR).unwrap_or(&error.reason).to_owned();
                ConnectError::NotTrusted { node, address, reason }
            }
            ConnectionError::ConnectionClosed(frame) if is_alert(frame.error_code) => {
                let reason = format!("it does not accept this host's certificate ({})", lossy(&frame.reason));
                ConnectError::Refused { node, address, protocol, reason }
            }
            ConnectionError::ApplicationClosed(frame) => {
                ConnectError::Refused { node, address, protocol, reason: lossy(&frame.reason) }
            }
            ConnectionError::LocallyClosed => ConnectError::ShutDown,
            source => ConnectError::Broken { node, address, source },
        }
    }
}

pub(crate) fn lossy(reason: &[u8]) -> String {
    String::from_utf8_lossy(reason).into_owned()
}
