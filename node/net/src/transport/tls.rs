//! TLS 1.3 for peers and for the API: configurations and verifiers. webpki verifies the chain; the verifiers
//! here check the name: cluster, node and revocation.
//!
//! Intermediates are ignored: an old CA could otherwise sign one that has the name of the new CA.
//!
//! Resumption, tickets and early data are disabled, because every connection must be checked for revocation.

use super::credentials::{Credentials, provider};
use super::error::PeerRefusal;
use super::protocol::Protocol;
use crate::identity::{PeerIdentity, api_server_name};
use relupd_core::ids::NodeId;
use relupd_sys::clock;
use rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use rustls::client::{ResolvesClientCert, Resumption, verify_server_cert_signed_by_trust_anchor};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ClientHello, NoServerSessionStorage, ParsedCertificate, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::time_provider::TimeProvider;
use rustls::version::TLS13;
use rustls::{
    CertificateError, ClientConfig, ConfigBuilder, DistinguishedName, Error, OtherError, ServerConfig,
    SignatureScheme, WantsVerifier,
};
use std::sync::Arc;
use std::time::Duration;

/// Every key of the cluster is Ed25519.
pub(super) const SIGNATURES: [SignatureScheme; 1] = [SignatureScheme::ED25519];
const HTTP2: &[u8] = b"h2";
const NODE_PREFIX: &str = "node-";

/// TLS for the API server. Its clients are nodes and operators, which must present a certificate.
#[must_use]
pub fn api_server_config(credentials: &Arc<Credentials>) -> Arc<ServerConfig> {
    let mut config = server_config(credentials, true);
    config.alpn_protocols = vec![HTTP2.to_vec()];
    Arc::new(config)
}

/// The server name of one specific node. It is never sent, only checked by the verifier. The prefix keeps an all-digit
/// id a valid DNS name.
#[must_use]
pub fn node_server_name(node: NodeId) -> String {
    format!("{NODE_PREFIX}{node}").to_ascii_lowercase()
}

pub(super) fn node_of_server_name(name: &str) -> Option<NodeId> {
    name.strip_prefix(NODE_PREFIX)?.parse().ok()
}

pub(super) fn peer_server_config(credentials: &Arc<Credentials>) -> ServerConfig {
    let mut config = server_config(credentials, false);
    config.alpn_protocols = Protocol::ALL.map(|protocol| protocol.alpn().into()).to_vec();
    config
}

pub(super) fn peer_client_config(credentials: &Arc<Credentials>, protocol: Protocol) -> ClientConfig {
    let mut config = client_config(credentials);
    config.alpn_protocols = vec![protocol.alpn().into()];
    config
}

fn server_config(credentials: &Arc<Credentials>, mandatory: bool) -> ServerConfig {
    let mut config = versions(ServerConfig::builder_with_details(provider(), Arc::new(WallClock)))
        .with_client_cert_verifier(Arc::new(ClientVerifier {
            credentials: Arc::clone(credentials),
            mandatory,
        }))
        .with_cert_resolver(Arc::new(OwnCertificate(Arc::clone(credentials))));
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    config.max_early_data_size = 0;
    config
}

pub(super) fn client_config(credentials: &Arc<Credentials>) -> ClientConfig {
    harden(
        client_builder()
            .with_custom_certificate_verifier(Arc::new(ServerVerifier(Arc::clone(credentials))))
            .with_client_cert_resolver(Arc::new(OwnCertificate(Arc::clone(credentials)))),
    )
}

pub(super) fn client_builder() -> rustls::client::danger::DangerousClientConfigBuilder {
    versions(ClientConfig::builder_with_details(provider(), Arc::new(WallClock))).dangerous()
}

pub(super) fn harden(mut config: ClientConfig) -> ClientConfig {
    config.resumption = Resumption::disabled();
    config.enable_early_data = false;
    // The dialed name contains the node's id, which should not be sent in the clear.
    config.enable_sni = false;
    config
}

fn versions<S: rustls::ConfigSide>(
    builder: ConfigBuilder<S, rustls::WantsVersions>,
) -> ConfigBuilder<S, WantsVerifier> {
    builder.with_protocol_versions(&[&TLS13]).expect("ring's cipher suites serve TLS 1.3")
}

#[derive(Debug)]
struct WallClock;

impl TimeProvider for WallClock {
    fn current_time(&self) -> Option<UnixTime> {
        let seconds = u64::try_from(clock::wall().as_second()).ok()?;
        Some(UnixTime::since_unix_epoch(Duration::from_secs(seconds)))
    }
}

/// The methods that all verifiers share. They accept only Ed25519 signatures in TLS 1.3.
macro_rules! signatures_of_tls13 {
    () => {
        fn verify_tls12_signature(
            &self,
            _: &[u8],
            _: &rustls::pki_types::CertificateDer<'_>,
            _: &rustls::DigitallySignedStruct,
        ) -> Result<rustls::client::danger::HandshakeSignatureValid, rustls::Error> {
            Err(rustls::Error::PeerIncompatible(rustls::PeerIncompatible::Tls13RequiredForQuic))
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &rustls::pki_types::CertificateDer<'_>,
            signature: &rustls::DigitallySignedStruct,
        ) -> Result<rustls::client::danger::HandshakeSignatureValid, rustls::Error> {
            let algorithms = $crate::transport::credentials::provider().signature_verification_algorithms;
            rustls::crypto::verify_tls13_signature(message, certificate, signature, &algorithms)
        }

        fn supported_verify_schemes(&self) -> Vec<rustls::SignatureScheme> {
            $crate::transport::tls::SIGNATURES.to_vec()
        }
    };
}
pub(super) use signatures_of_tls13;

#[derive(Debug)]
struct ClientVerifier {
    credentials: Arc<Credentials>,
    /// Whether the handshake fails without a certificate. The peer endpoint completes it, then checks the client as its
    /// protocol requires before a handler sees it.
    mandatory: bool,
}

/// Verifies that the server is the node that was dialed.
#[derive(Debug)]
pub(super) struct ServerVerifier(pub(super) Arc<Credentials>);

/// Presents this node's latest certificate in each handshake.
#[derive(Debug)]
struct OwnCertificate(Arc<Credentials>);

impl ClientCertVerifier for ClientVerifier {
    fn client_auth_mandatory(&self) -> bool {
        self.mandatory
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        // The handshake proves that the client has the key, which is all that identifies such an operator.
        if self.mandatory && self.credentials.is_locked_out(end_entity) {
            return Ok(ClientCertVerified::assertion());
        }
        let verified = self.credentials.current().clients.verify_client_cert(end_entity, &[], now)?;
        self.credentials.verify_peer(end_entity).map_err(refused)?;
        Ok(verified)
    }

    signatures_of_tls13!();
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let current = self.0.current();
        let algorithms = provider().signature_verification_algorithms.all;
        let certificate = ParsedCertificate::try_from(end_entity)?;
        verify_server_cert_signed_by_trust_anchor(&certificate, &current.roots, &[], now, algorithms)?;
        let (peer, _) = self.0.verify_peer(end_entity).map_err(refused)?;
        self.check_name(server_name, peer).map_err(refused)?;
        Ok(ServerCertVerified::assertion())
    }

    signatures_of_tls13!();
}

impl ServerVerifier {
    /// The dialed name is either that of one node or that of the cluster, if any node will do.
    fn check_name(&self, server_name: &ServerName<'_>, peer: PeerIdentity) -> Result<(), PeerRefusal> {
        let name = server_name.to_str();
        let found = match &peer {
            PeerIdentity::Node { node, .. } => *node,
            PeerIdentity::Operator { .. } => return Err(PeerRefusal::NotANode(peer)),
        };
        if name == api_server_name(self.0.cluster()) {
            return Ok(());
        }
        match node_of_server_name(&name) {
            Some(expected) if expected == found => Ok(()),
            Some(expected) => Err(PeerRefusal::OtherNode { expected, found: peer }),
            None => Err(PeerRefusal::OtherName { expected: name.into_owned(), found: peer }),
        }
    }
}

impl ResolvesServerCert for OwnCertificate {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(Arc::clone(&self.0.current().certified))
    }
}

impl ResolvesClientCert for OwnCertificate {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(Arc::clone(&self.0.current().certified))
    }

    fn has_certs(&self) -> bool {
        true
    }
}

/// The peer receives only an alert: revoked, or handshake failure. The full reason stays on this side, where rustls
/// prints it after [`OTHER_ERROR`].
fn refused(refusal: PeerRefusal) -> Error {
    match refusal {
        PeerRefusal::Revoked(_) => Error::InvalidCertificate(CertificateError::Revoked),
        PeerRefusal::Retired(_) => Error::InvalidCertificate(CertificateError::UnknownIssuer),
        PeerRefusal::Unreadable(_)
        | PeerRefusal::OtherCluster { .. }
        | PeerRefusal::OtherNode { .. }
        | PeerRefusal::OtherName { .. }
        | PeerRefusal::NotANode(_) => Error::Other(OtherError(Arc::new(refusal))),
    }
}

/// The prefix that rustls adds to the text of a custom error.
pub(super) const OTHER_ERROR: &str = "other error: ";
