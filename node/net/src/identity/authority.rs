//! The cluster's CA. It takes only the public key from a signing request; the caller chooses the certificate's subject.

use super::certificate::{OperatorName, PeerIdentity, Serial, Validity};
use super::key::CaKey;
use jiff::{SignedDuration, Timestamp};
use rcgen::{
    BasicConstraints, CertificateParams, CertificateSigningRequestParams, DistinguishedName, DnType,
    ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose, PKCS_ED25519, PublicKey, PublicKeyData,
    SanType, SerialNumber, SubjectPublicKeyInfo, date_time_ymd,
};
use relupd_core::ids::{ClusterId, Digest, NodeId};
use relupd_core::state::authority::CLOCK_SKEW;
use relupd_core::state::node::Role;
use rustls::pki_types::{CertificateDer, CertificateSigningRequestDer, PrivatePkcs8KeyDer};
use std::time::Duration;

/// A node's certificate is renewed halfway through this period.
pub const NODE_LIFETIME: SignedDuration = SignedDuration::from_hours(30 * 24);
/// `relupctl operator revoke` invalidates a certificate earlier.
pub const OPERATOR_LIFETIME: SignedDuration = SignedDuration::from_hours(365 * 24);
pub(super) const CA_LIFETIME: SignedDuration = SignedDuration::from_hours(10 * 365 * 24);

/// The cluster's CA with its private key. Only voters have it.
pub struct CertificateAuthority {
    cluster: ClusterId,
    certificate: CertificateDer<'static>,
    issuer: Issuer<'static, KeyPair>,
}

#[derive(Debug, thiserror::Error, miette::Diagnostic)]
pub enum AuthorityError {
    /// Occurs only if the system cannot supply random numbers.
    #[error("cannot create the cluster's CA")]
    Create(#[source] rcgen::Error),
    #[error("the CA key is not an Ed25519 key")]
    #[diagnostic(help("restore it from another voter"))]
    Key(#[source] rcgen::Error),
    #[error("cannot parse the CA certificate")]
    #[diagnostic(help("restore the state from another voter"))]
    Certificate(#[source] rcgen::Error),
    #[error("the CA key does not match the CA certificate")]
    #[diagnostic(help("restore it from another voter"))]
    KeyMismatch,
    #[error("the certificate signing request is malformed or not signed by its own key")]
    #[diagnostic(help("create a new one"))]
    Request(#[source] rcgen::Error),
    #[error("the certificate signing request is not for an Ed25519 key")]
    #[diagnostic(help("generate an Ed25519 key"))]
    RequestKey,
    #[error("cannot sign the certificate")]
    Sign(#[source] rcgen::Error),
}

impl CertificateAuthority {
    /// The serial number is part of its name, which sets it apart from the cluster's earlier CAs.
    pub fn create(cluster: ClusterId, serial: Serial, now: Timestamp) -> Result<Self, AuthorityError> {
        let key = KeyPair::generate_for(&PKCS_ED25519).map_err(AuthorityError::Create)?;
        let mut params = params(&format!("relupd CA {serial}"), serial, validity(now, CA_LIFETIME));
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let certificate = params.self_signed(&key).map_err(AuthorityError::Create)?.der().clone();
        Ok(Self { cluster, certificate, issuer: Issuer::new(params, key) })
    }

    /// Opens the CA of a cluster with its unsealed key.
    pub fn open(cluster: ClusterId, certificate: &[u8], key: &CaKey) -> Result<Self, AuthorityError> {
        let certificate = CertificateDer::from(certificate.to_vec());
        let key =
            KeyPair::from_pkcs8_der_and_sign_algo(&PrivatePkcs8KeyDer::from(key.pkcs8()), &PKCS_ED25519)
                .map_err(AuthorityError::Key)?;
        let certified = x509_parser::parse_x509_certificate(&certificate)
            .map_err(|_| AuthorityError::Certificate(rcgen::Error::CouldNotParseCertificate))?
            .1;
        if certified.public_key().subject_public_key.data != key.public_key_raw() {
            return Err(AuthorityError::KeyMismatch);
        }
        let issuer = Issuer::from_ca_cert_der(&certificate, key).map_err(AuthorityError::Certificate)?;
        Ok(Self { cluster, certificate, issuer })
    }

    /// The private key, to be sealed to a voter.
    #[must_use]
    pub fn key(&self) -> CaKey {
        CaKey::from_pkcs8(self.issuer.key().serialize_der())
    }

    /// The certificate in DER. Every member of the cluster trusts it.
    #[must_use]
    pub const fn certificate(&self) -> &CertificateDer<'static> {
        &self.certificate
    }

    /// The digest that identifies this CA in join tokens.
    #[must_use]
    pub fn digest(&self) -> Digest {
        certificate_digest(&self.certificate)
    }

    /// Issues a node's certificate, valid as a server for peers and API clients, and as a client of its peers.
    pub fn sign_node(
        &self,
        request: &[u8],
        node: NodeId,
        serial: Serial,
        now: Timestamp,
    ) -> Result<CertificateDer<'static>, AuthorityError> {
        let identity = PeerIdentity::Node { cluster: self.cluster, node, serial };
        let mut params = params(&format!("node {node}"), serial, validity(now, NODE_LIFETIME));
        params.subject_alt_names = vec![uri(&identity)?, dns(api_server_name(self.cluster))?];
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        self.sign(params, &requested_key(request)?)
    }

    /// Issues an operator's certificate. It is client-only, so it cannot be used to impersonate a daemon.
    pub fn sign_operator(
        &self,
        request: &[u8],
        name: &OperatorName,
        role: Role,
        serial: Serial,
        now: Timestamp,
    ) -> Result<CertificateDer<'static>, AuthorityError> {
        self.sign(self.operator(name, role, serial, now)?, &requested_key(request)?)
    }

    /// Issues another certificate for the key of an operator's certificate.
    pub fn renew_operator(
        &self,
        certificate: &[u8],
        name: &OperatorName,
        role: Role,
        serial: Serial,
        now: Timestamp,
    ) -> Result<CertificateDer<'static>, AuthorityError> {
        let (_, old) =
            x509_parser::parse_x509_certificate(certificate).map_err(|_| AuthorityError::RequestKey)?;
        let key = SubjectPublicKeyInfo::from_der(old.public_key().raw).map_err(AuthorityError::Request)?;
        self.sign(self.operator(name, role, serial, now)?, &key)
    }

    fn operator(
        &self,
        name: &OperatorName,
        role: Role,
        serial: Serial,
        now: Timestamp,
    ) -> Result<CertificateParams, AuthorityError> {
        let identity = PeerIdentity::Operator { cluster: self.cluster, name: name.clone(), role, serial };
        let mut params = params(&format!("operator {name}"), serial, validity(now, OPERATOR_LIFETIME));
        params.subject_alt_names = vec![uri(&identity)?];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        Ok(params)
    }

    fn sign(
        &self,
        mut params: CertificateParams,
        key: &impl PublicKeyData,
    ) -> Result<CertificateDer<'static>, AuthorityError> {
        if key.algorithm() != &PKCS_ED25519 {
            return Err(AuthorityError::RequestKey);
        }
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.use_authority_key_identifier_extension = true;
        let certificate = params.signed_by(key, &self.issuer).map_err(AuthorityError::Sign)?;
        Ok(certificate.into())
    }
}

/// The key of a signing request, which proves that its sender has the private key.
fn requested_key(request: &[u8]) -> Result<PublicKey, AuthorityError> {
    let request = CertificateSigningRequestParams::from_der(&CertificateSigningRequestDer::from(request));
    Ok(request.map_err(AuthorityError::Request)?.public_key)
}

/// Whether a signing request is for the key with this digest. A cluster's first node is recorded with the digest of its
/// raw key, and all others with that of its DER form.
#[must_use]
pub fn is_request_for(request: &[u8], key: Digest) -> bool {
    requested_key(request).is_ok_and(|found| {
        [Digest::of(found.der_bytes()), Digest::of(&found.subject_public_key_info())].contains(&key)
    })
}

/// The DNS name in every node's certificate, for clients that accept any node of the cluster and use standard name
/// verification. It is never resolved (`.internal` is reserved for private use).
#[must_use]
pub fn api_server_name(cluster: ClusterId) -> String {
    format!("{cluster}.relupd.internal").to_ascii_lowercase()
}

#[must_use]
pub fn certificate_digest(certificate: &[u8]) -> Digest {
    Digest::of(certificate)
}

pub(super) fn validity(now: Timestamp, lifetime: SignedDuration) -> Validity {
    let shifted = |by| now.saturating_add(by).unwrap_or(now);
    Validity { from: shifted(-CLOCK_SKEW), until: shifted(lifetime) }
}

pub(super) fn params(common_name: &str, serial: Serial, validity: Validity) -> CertificateParams {
    let since_epoch = |at: Timestamp| Duration::from_secs(at.as_second().try_into().unwrap_or(0));
    let epoch = date_time_ymd(1970, 1, 1);
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, common_name);
    params.serial_number = Some(SerialNumber::from_slice(serial.as_bytes()));
    params.not_before = epoch + since_epoch(validity.from);
    params.not_after = epoch + since_epoch(validity.until);
    params
}

fn uri(identity: &PeerIdentity) -> Result<SanType, AuthorityError> {
    identity.to_name().try_into().map(SanType::URI).map_err(AuthorityError::Sign)
}

pub(super) fn dns(name: String) -> Result<SanType, AuthorityError> {
    name.try_into().map(SanType::DnsName).map_err(AuthorityError::Sign)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::key::{PrivateKey, SealingSecret};

    fn now() -> Timestamp {
        Timestamp::from_second(1_800_000_000).unwrap()
    }

    fn serial(byte: u8) -> Serial {
        Serial::from_random([byte; 16])
    }

    fn authority(number: u128) -> CertificateAuthority {
        CertificateAuthority::create(ClusterId::from_parts(1, number), serial(1), now()).unwrap()
    }

    #[test]
    fn a_node_certificate_names_cluster_node_and_serial_for_thirty_days() {
        let (ca, node, key) = (authority(1), NodeId::from_parts(5, 5), PrivateKey::generate().unwrap());
        let certificate = ca.sign_node(&key.signing_request().unwrap(), node, serial(0xff), now()).unwrap();
        let (peer, validity) = PeerIdentity::from_certificate(&certificate).unwrap();
        let expected = PeerIdentity::Node { cluster: ca.cluster, node, serial: serial(0xff) };
        assert_eq!(peer, expected);
        assert_eq!(validity.until, now() + NODE_LIFETIME);
        assert!(!validity.renewal_due(now()));
    }

    #[test]
    fn an_operator_certificate_names_operator_and_role() {
        let (ca, key) = (authority(1), PrivateKey::generate().unwrap());
        let name: OperatorName = "anna.b".parse().unwrap();
        let request = key.signing_request().unwrap();
        let certificate = ca.sign_operator(&request, &name, Role::Admin, serial(2), now()).unwrap();
        let (peer, _) = PeerIdentity::from_certificate(&certificate).unwrap();
        let expected =
            PeerIdentity::Operator { cluster: ca.cluster, name, role: Role::Admin, serial: serial(2) };
        assert_eq!(peer, expected);
    }

    #[test]
    fn the_ca_opens_from_its_sealed_key_and_signs_as_before() {
        let (ca, voter) = (authority(1), SealingSecret::from_bytes([4; 32]));
        let sealed = voter.public().seal(&ca.key()).unwrap();
        let opened = voter.open(&sealed).unwrap();
        let again = CertificateAuthority::open(ca.cluster, ca.certificate(), &opened).unwrap();
        assert_eq!(again.digest(), ca.digest());

        let request = PrivateKey::generate().unwrap().signing_request().unwrap();
        let certificate = again.sign_node(&request, NodeId::from_parts(5, 5), serial(2), now()).unwrap();
        let (_, issued) = x509_parser::parse_x509_certificate(&certificate).unwrap();
        let (_, issuer) = x509_parser::parse_x509_certificate(ca.certificate()).unwrap();
        assert_eq!(issued.issuer(), issuer.subject());
    }

    #[test]
    fn a_key_of_another_ca_is_refused() {
        let (ca, other) = (authority(1), authority(2));
        let error = CertificateAuthority::open(ca.cluster, ca.certificate(), &other.key()).err().unwrap();
        assert!(matches!(error, AuthorityError::KeyMismatch), "{error}");
    }

    #[test]
    fn only_the_key_is_taken_from_a_signing_request() {
        let (ca, node) = (authority(1), NodeId::from_parts(5, 5));
        let key = KeyPair::generate_for(&PKCS_ED25519).unwrap();
        let mut requested = CertificateParams::new(vec!["evil.example".to_owned()]).unwrap();
        requested.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let request = requested.serialize_request(&key).unwrap();
        let certificate = ca.sign_node(request.der(), node, serial(2), now()).unwrap();
        let (_, issued) = x509_parser::parse_x509_certificate(&certificate).unwrap();
        assert!(!issued.is_ca());
        let names = format!("{:?}", issued.subject_alternative_name().unwrap().unwrap().value);
        assert!(!names.contains("evil"), "{names}");
    }

    #[test]
    fn a_damaged_or_foreign_signing_request_is_refused() {
        let (ca, node) = (authority(1), NodeId::from_parts(5, 5));
        let mut request = PrivateKey::generate().unwrap().signing_request().unwrap();
        *request.last_mut().unwrap() ^= 1;
        let error = ca.sign_node(&request, node, serial(2), now()).unwrap_err();
        assert!(matches!(error, AuthorityError::Request(_)), "{error}");

        let ecdsa = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let request = CertificateParams::default().serialize_request(&ecdsa).unwrap();
        let error = ca.sign_node(request.der(), node, serial(2), now()).unwrap_err();
        assert!(matches!(error, AuthorityError::RequestKey), "{error}");
    }
}
