//! The handlers of incoming connections, one for each protocol.

use super::connection::Connection;
use super::failure_log::FailureLog;
use super::join::JoinHandler;
use super::protocol::Protocol;
use async_trait::async_trait;
use relupd_core::ids::NodeId;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::{Mutex, Semaphore};

/// The limit on concurrent joins. These hosts are untrusted until their token is checked.
const JOINERS: usize = 32;

/// Serves one protocol.
#[async_trait]
pub trait Handler: Send + Sync + 'static {
    /// Serves one connection until it closes. `peer` is authenticated by its certificate. On shutdown the connection
    /// closes, and this call must then return.
    async fn handle(&self, peer: NodeId, connection: Connection);
}

pub(super) struct Handlers {
    /// Has a place for every protocol but [`Protocol::Join`].
    peers: BTreeMap<Protocol, OnceLock<Arc<dyn Handler>>>,
    pub(super) join: OnceLock<Arc<dyn JoinHandler>>,
    pub(super) joiners: Arc<Semaphore>,
    /// Peers that were refused. Nodes connect from their listen address.
    pub refused: Mutex<FailureLog<IpAddr>>,
    /// Peers that aborted the handshake, or whose protocol is not currently served.
    pub(crate) unserved: Mutex<FailureLog<IpAddr>>,
    /// Hosts that could not join.
    pub(super) not_joined: Mutex<FailureLog<IpAddr>>,
}

impl Handlers {
    pub(super) fn new() -> Self {
        let of_peers = Protocol::ALL.into_iter().filter(|protocol| *protocol != Protocol::Join);
        Self {
            peers: of_peers.map(|protocol| (protocol, OnceLock::new())).collect(),
            join: OnceLock::new(),
            joiners: Arc::new(Semaphore::new(JOINERS)),
            refused: Mutex::new(FailureLog::new(Duration::ZERO)),
            unserved: Mutex::new(FailureLog::new(LOG_UNSERVED_AFTER)),
            not_joined: Mutex::new(FailureLog::new(Duration::ZERO)),
        }
    }

    pub(super) fn get(&self, protocol: Protocol) -> Option<&Arc<dyn Handler>> {
        self.peers.get(&protocol)?.get()
    }

    pub(super) fn register(&self, protocol: Protocol, handler: Arc<dyn Handler>) {
        let Some(place) = self.peers.get(&protocol) else {
            tracing::error!("the join protocol needs a join handler");
            return;
        };
        if place.set(handler).is_err() {
            tracing::error!(%protocol, "ignored a second handler");
        }
    }

    pub(super) fn register_join_handler(&self, handler: Arc<dyn JoinHandler>) {
        if self.join.set(handler).is_err() {
            tracing::error!("ignored a second join handler");
        }
    }
}

/// A node briefly stops serving its peers while it starts or stops. Only longer outages are logged.
pub(crate) const LOG_UNSERVED_AFTER: Duration = Duration::from_secs(10);
