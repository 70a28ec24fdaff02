//! The join protocol. Before it sends anything, the joining host authenticates the cluster by the CA digest in the
//! token. The cluster authenticates the host by the token's secret. A node without a valid certificate rejoins
//! the same way, and is authenticated by its key.

mod client;
pub(crate) mod messages;
mod wire;

pub use client::{JoinDetails, JoinFailure, Seeds, join, rejoin};

use super::connection::read_message;
use super::error::StreamError;
use super::failure_log::FailureLog;
use async_trait::async_trait;
pub use messages::{Admitted, JoinError, JoinRequest, KnownPeer, RejoinRequest};
use messages::{JOIN_TIMEOUT, MESSAGE_LIMIT};
use prost::Message;
use quinn::{SendStream, VarInt};
use relupd_core::{chain, message};
use relupd_proto::peer::v1 as proto;
use relupd_sys::clock::monotonic;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;
use tokio::sync::Mutex;

/// Handles join requests: checks the token, commits the node and signs its certificate.
#[async_trait]
pub trait JoinHandler: Send + Sync + 'static {
    /// Admits a host. Must return the same result if the same node retries with the same token.
    async fn admit(&self, request: JoinRequest) -> Result<Admitted, JoinError>;

    async fn readmit(&self, request: RejoinRequest) -> Result<Admitted, JoinError>;
}

/// An unauthenticated client must send its request within this time.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// Serves one joining host. `not_joined` tracks the hosts that were not admitted.
pub(super) async fn serve(
    handler: &dyn JoinHandler,
    quic: quinn::Connection,
    not_joined: &Mutex<FailureLog<IpAddr>>,
) {
    let address = quic.remote_address();
    // An unauthenticated client may send only one request.
    quic.set_max_concurrent_uni_streams(VarInt::from_u32(0));
    quic.set_max_concurrent_bi_streams(VarInt::from_u32(1));
    let exchange = async {
        let (reply, request) = tokio::time::timeout(REQUEST_TIMEOUT, read(&quic))
            .await
            .map_err(|_| StreamError::Timeout(REQUEST_TIMEOUT))??;
        let outcome = admit(handler, request, address.ip()).await;
        match &outcome {
            Ok(admitted) => {
                not_joined.lock().await.recovered(&address.ip());
                tracing::info!(%address, raft = %admitted.raft, "a host has joined");
            }
            Err(error) => log_failure(not_joined, address, &chain(error)).await,
        }
        write(reply, &wire::encode_reply(outcome).encode_to_vec()).await
    };
    match exchange.await {
        // The joining host closes the connection once it has the reply. Closing it here could discard the reply.
        Ok(()) => drop(tokio::time::timeout(REQUEST_TIMEOUT, quic.closed()).await),
        Err(error) => log_failure(not_joined, address, &error.to_string()).await,
    }
}

async fn log_failure(not_joined: &Mutex<FailureLog<IpAddr>>, address: SocketAddr, reason: &str) {
    if not_joined.lock().await.failed(address.ip(), reason, monotonic()) {
        tracing::warn!(%address, reason, "a host was not admitted");
    }
}

async fn read(
    quic: &quinn::Connection,
) -> Result<(SendStream, Result<proto::JoinRequest, JoinError>), StreamError> {
    let (send, mut receive) = quic.accept_bi().await?;
    let content = read_message(&mut receive, MESSAGE_LIMIT).await?;
    let request = proto::JoinRequest::decode(content).map_err(|_| {
        JoinError::BadRequest(
            message!("cannot decode the request"; hint: "use the same relupd version on both hosts"),
        )
    });
    Ok((send, request))
}

async fn admit(
    handler: &dyn JoinHandler,
    request: Result<proto::JoinRequest, JoinError>,
    source: IpAddr,
) -> Result<Admitted, JoinError> {
    let admission = match request? {
        request if request.is_member => handler.readmit(wire::decode_rejoin(request, source)?),
        request => handler.admit(wire::decode_request(request)?),
    };
    tokio::time::timeout(JOIN_TIMEOUT, admission).await.unwrap_or_else(|_| {
        Err(JoinError::Unavailable(message!(
            "the cluster did not process the request within {JOIN_TIMEOUT:?} (see `relupctl cluster status`)"
        )))
    })
}

async fn write(mut stream: SendStream, content: &[u8]) -> Result<(), StreamError> {
    stream.write_all(content).await?;
    let _ = stream.finish();
    Ok(())
}
