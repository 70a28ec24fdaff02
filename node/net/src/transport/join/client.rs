//! The client side of a join. It sends the token's secret only to a server whose certificate chains to the token's CA.

use super::messages::{Admitted, JOIN_TIMEOUT, JoinRequest, MESSAGE_LIMIT};
use super::wire;
use crate::identity::{
    Candidate, InvalidMembership, JoinToken, KeyError, NodeIdentity, PeerIdentity, certificate_digest,
};
use crate::transport::bind::{BindError, Binding};
use crate::transport::connection::read_message;
use crate::transport::credentials::provider;
use crate::transport::error::{StreamError, theirs_is_out_of_time};
use crate::transport::protocol::Protocol;
use crate::transport::quic::{client_config, endpoint};
use crate::transport::tls::{OTHER_ERROR, client_builder, harden, signatures_of_tls13};
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use prost::Message;
use quinn::{ConnectionError, Endpoint, EndpointConfig};
use relupd_core::chain;
use relupd_core::format::Format;
use relupd_core::ids::{ClusterId, Digest};
use relupd_proto::peer::v1::join_reply::Outcome;
use relupd_proto::peer::v1::{self as proto, JoinRefusal, JoinReply};
use relupd_sys::clock::wall;
use rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{Error, OtherError, RootCertStore};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const TCP_TIMEOUT: Duration = Duration::from_secs(1);
/// How long one seed is tried before the next one is dialed as well.
const HEAD_START: Duration = Duration::from_millis(300);

/// The details that the joining host reports about itself, apart from its key.
#[derive(Clone, Debug)]
pub struct JoinDetails {
    /// Its listen address.
    pub address: SocketAddr,
    pub labels: BTreeMap<String, String>,
    pub software_version: String,
    /// The newest log and snapshot format that it can read.
    pub reads: Format,
}

/// The nodes to ask, and how to authenticate them.
#[derive(Clone, Debug)]
pub struct Seeds {
    pub cluster: ClusterId,
    pub ca_digests: Vec<Digest>,
    pub addresses: Vec<SocketAddr>,
}

/// The host did not join. Nothing has changed on it.
#[derive(Debug, thiserror::Error, miette::Diagnostic)]
pub enum JoinFailure {
    #[error("the cluster refused the request: {0}")]
    #[diagnostic(forward(0))]
    Refused(relupd_core::Message),
    /// The reasons, one per seed.
    #[error("cannot join through any of the token's seeds: {0}")]
    #[diagnostic(help(
        "check the network and the daemons on those hosts, then join again. If the CA was \
         rotated since, create a new token"
    ))]
    NoSeed(String),
    #[error("the join token lists no seeds")]
    #[diagnostic(help("create a new one with `relupctl cluster token` on a node of the cluster"))]
    NoSeeds,
    #[error("cannot use this host's configured address")]
    #[diagnostic(forward(0))]
    Bind(#[from] BindError),
    #[error("cannot sign with this host's key")]
    #[diagnostic(forward(0))]
    Key(#[from] KeyError),
    #[error("the cluster's reply does not match this host")]
    Membership(#[from] InvalidMembership),
    #[error("the cluster's reply does not contain the token's CA")]
    #[diagnostic(help("create a new token"))]
    OtherAuthority,
}

enum SeedError {
    /// Other seeds would return the same error.
    Final(JoinFailure),
    /// Another seed may succeed.
    Next(String),
}

/// Joins through one of the token's seeds. After an error, retry with the same candidate: the cluster recognises it by
/// its node id.
pub async fn join(
    token: &JoinToken,
    candidate: &Candidate,
    details: &JoinDetails,
    binding: &Binding,
) -> Result<(NodeIdentity, Admitted), JoinFailure> {
    let request = JoinRequest {
        token: token.presented(),
        node: candidate.node,
        name: candidate.name.clone(),
        address: details.address,
        labels: details.labels.clone(),
        signing_request: candidate.key.signing_request()?,
        sealing_key: candidate.sealing.public(),
        software_version: details.software_version.clone(),
        reads: details.reads,
    };
    if token.seeds.is_empty() {
        return Err(JoinFailure::NoSeeds);
    }
    let seeds =
        Seeds { cluster: token.cluster, ca_digests: vec![token.ca_digest], addresses: token.seeds.clone() };
    let mismatch = format!(
        "the seed is in another cluster, or the token is outdated: the token belongs to cluster {}",
        token.cluster
    );
    let admitted = ask_seeds(binding, &seeds, &mismatch, &wire::encode_request(request)).await?;
    if !admitted.ca_certificates.iter().any(|ca| certificate_digest(ca) == token.ca_digest) {
        return Err(JoinFailure::OtherAuthority);
    }
    let identity = candidate.clone().admitted(
        token.cluster,
        admitted.certificate.clone(),
        admitted.ca_certificates.clone(),
    )?;
    Ok((NodeIdentity { epoch: admitted.epoch, ..identity }, admitted))
}

/// Gets a new certificate for a node, and the CAs that the cluster trusts now.
pub async fn rejoin(
    identity: &NodeIdentity,
    seeds: &Seeds,
    binding: &Binding,
) -> Result<NodeIdentity, JoinFailure> {
    let mut refusal = None;
    // If the node went down during a renewal, the cluster has one of its next keys on record.
    for key in [&identity.key].into_iter().chain(&identity.next.keys) {
        let request = proto::JoinRequest {
            node_id: identity.node.to_string(),
            certificate_request: key.signing_request()?,
            is_member: true,
            ..Default::default()
        };
        match ask_seeds(binding, seeds, "its CA has another fingerprint", &request).await {
            Ok(Admitted { certificate, ca_certificates, epoch, .. }) => {
                return Ok(NodeIdentity {
                    ca_certificates,
                    epoch,
                    ..identity.renewed(key.clone(), certificate)?
                });
            }
            Err(refused @ JoinFailure::Refused(_)) => refusal = refusal.or(Some(refused)),
            Err(failure) => return Err(failure),
        }
    }
    Err(refusal.unwrap_or(JoinFailure::NoSeeds))
}

/// `mismatch` describes a seed whose CA is not among the expected ones.
async fn ask_seeds(
    binding: &Binding,
    seeds: &Seeds,
    mismatch: &str,
    request: &proto::JoinRequest,
) -> Result<Admitted, JoinFailure> {
    // The daemon's own port may already be bound, so use any free port.
    let binding = Binding { address: SocketAddr::new(binding.address.ip(), 0), ..binding.clone() };
    let endpoint = &endpoint(&binding, binding.udp()?, EndpointConfig::default(), None)?;
    let config = &config(CaDigestVerifier { seeds: seeds.clone(), mismatch: mismatch.to_owned() });
    let mut later = seeds.addresses.iter().copied();
    let (mut attempts, mut failures) = (FuturesUnordered::new(), Vec::new());
    loop {
        let next = later.next();
        attempts.extend(next.map(async |seed| (seed, connect(endpoint, config, seed).await)));
        // If a seed is slow to respond, dial the next one in parallel.
        let called = match next {
            Some(_) => tokio::time::timeout(HEAD_START, attempts.next()).await.ok(),
            None => Some(attempts.next().await),
        };
        let (seed, connected) = match called {
            None => continue,
            Some(None) => return Err(JoinFailure::NoSeed(failures.join("; "))),
            Some(Some(called)) => called,
        };
        // Send the request to one seed at a time, because any of them may admit this host.
        let answer = match connected {
            Ok(quic) => ask(&quic, request).await,
            Err(error) => Err(error),
        };
        match answer {
            Ok(admitted) => return Ok(admitted),
            Err(SeedError::Final(failure)) => return Err(failure),
            Err(SeedError::Next(reason)) => failures.push(format!("{seed}: {reason}")),
        }
    }
}

async fn connect(
    endpoint: &Endpoint,
    config: &quinn::ClientConfig,
    seed: SocketAddr,
) -> Result<quinn::Connection, SeedError> {
    let connecting = endpoint.connect_with(config.clone(), seed, SERVER_NAME);
    let connecting = connecting.map_err(|error| SeedError::Next(error.to_string()))?;
    match tokio::time::timeout(CONNECT_TIMEOUT, connecting).await {
        Ok(connected) => connected.map_err(|error| SeedError::Next(explain(&error))),
        Err(_) => Err(SeedError::Next(why_silent(seed).await)),
    }
}

async fn ask(quic: &quinn::Connection, request: &proto::JoinRequest) -> Result<Admitted, SeedError> {
    let exchange = tokio::time::timeout(JOIN_TIMEOUT + CONNECT_TIMEOUT, exchange(quic, request)).await;
    let answer = match exchange {
        Ok(Ok(reply)) => read_reply(reply),
        Ok(Err(error)) => Err(SeedError::Next(failure_reason(quic, &error))),
        Err(_) => Err(SeedError::Next("timed out waiting for a reply".to_owned())),
    };
    quic.close(0_u32.into(), b"done");
    answer
}

/// Probes the API, which listens on the same port over TCP, to detect blocked UDP.
async fn why_silent(seed: SocketAddr) -> String {
    match tokio::time::timeout(TCP_TIMEOUT, TcpStream::connect(seed)).await {
        Ok(Ok(_)) => {
            format!("reachable over TCP but not UDP (open UDP port {} in both directions)", seed.port())
        }
        Ok(Err(_)) | Err(_) => format!("no response within {CONNECT_TIMEOUT:?}"),
    }
}

async fn exchange(quic: &quinn::Connection, request: &proto::JoinRequest) -> Result<JoinReply, StreamError> {
    let (mut send, mut receive) = quic.open_bi().await?;
    send.write_all(&request.encode_to_vec()).await?;
    let _ = send.finish();
    let content = read_message(&mut receive, MESSAGE_LIMIT).await?;
    JoinReply::decode(content).map_err(|_| StreamError::Truncated)
}

fn read_reply(reply: JoinReply) -> Result<Admitted, SeedError> {
    match reply.outcome {
        Some(Outcome::Admitted(admitted)) => {
            wire::decode_admitted(admitted).map_err(|error| SeedError::Next(chain(&error)))
        }
        Some(Outcome::Refused(refused)) => match refused.reason() {
            JoinRefusal::Unavailable | JoinRefusal::Unspecified => Err(SeedError::Next(refused.message)),
            JoinRefusal::TokenForged
            | JoinRefusal::TokenExpired
            | JoinRefusal::TokenUsed
            | JoinRefusal::OtherCluster
            | JoinRefusal::BadRequest => {
                Err(SeedError::Final(JoinFailure::Refused(relupd_core::Message::from_line(&refused.message))))
            }
        },
        None => Err(SeedError::Next("empty reply".to_owned())),
    }
}

fn explain(end: &ConnectionError) -> String {
    match end {
        end if theirs_is_out_of_time(end) => {
            format!(
                "its certificate is not valid at this host's time, {:.0} (compare `date` on both)",
                wall()
            )
        }
        ConnectionError::TransportError(error) => {
            error.reason.strip_prefix(OTHER_ERROR).unwrap_or(&error.reason).to_owned()
        }
        end => end.to_string(),
    }
}

/// The server's close reason is more informative than the stream error.
fn failure_reason(quic: &quinn::Connection, error: &StreamError) -> String {
    match quic.close_reason() {
        Some(reason) => explain(&reason),
        None => error.to_string(),
    }
}

/// Any name will do: it is not sent, and the verifier checks the CA instead.
const SERVER_NAME: &str = "relupd.internal";

fn config(verifier: CaDigestVerifier) -> quinn::ClientConfig {
    let verifier = Arc::new(verifier);
    let mut config =
        harden(client_builder().with_custom_certificate_verifier(verifier).with_no_client_auth());
    config.alpn_protocols = vec![Protocol::Join.alpn().into()];
    client_config(config)
}

/// Accepts a node of the cluster whose certificate is from a CA with one of the digests.
#[derive(Debug)]
struct CaDigestVerifier {
    seeds: Seeds,
    mismatch: String,
}

impl ServerCertVerifier for CaDigestVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let foreign = || Error::Other(OtherError(Arc::new(std::io::Error::other(self.mismatch.clone()))));
        let mut roots = RootCertStore::empty();
        for ca in intermediates.iter().filter(|ca| self.seeds.ca_digests.contains(&certificate_digest(ca))) {
            roots.add(ca.clone().into_owned())?;
        }
        if roots.is_empty() {
            return Err(foreign());
        }
        let algorithms = provider().signature_verification_algorithms.all;
        let certificate = ParsedCertificate::try_from(end_entity)?;
        verify_server_cert_signed_by_trust_anchor(&certificate, &roots, &[], now, algorithms)?;
        match PeerIdentity::from_certificate(end_entity) {
            Ok((PeerIdentity::Node { cluster, .. }, _)) if cluster == self.seeds.cluster => {
                Ok(ServerCertVerified::assertion())
            }
            Ok(_) | Err(_) => Err(foreign()),
        }
    }

    signatures_of_tls13!();
}
