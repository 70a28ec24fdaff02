//! The CA of one host's proxy. Peers trust it because the host has recorded it in the cluster's state. It is unrelated
//! to the cluster's CA, so a proxy's key is useless against a daemon, a rotation does not affect it, and a renewal needs
//! no quorum.

use super::authority::{AuthorityError, CA_LIFETIME, params, validity};
use super::certificate::Serial;
use super::key::random;
use super::pem;
use jiff::{SignedDuration, Timestamp};
use rcgen::{
    BasicConstraints, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256,
};
use serde::{Deserialize, Serialize};

/// Failover keeps working for the difference between these without the daemon.
const LIFETIME: SignedDuration = SignedDuration::from_hours(90 * 24);
const RENEW_AFTER: SignedDuration = SignedDuration::from_hours(30 * 24);

/// Not `Debug`, because it has keys.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProxyAuthority {
    /// DER.
    pub certificate: Vec<u8>,
    key: String,
    created_at: Timestamp,
    /// The proxy's own certificate and key, in PEM.
    pub issued: String,
    issued_at: Timestamp,
}

impl ProxyAuthority {
    pub fn create(now: Timestamp) -> Result<Self, AuthorityError> {
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(AuthorityError::Key)?;
        // OpenSSL finds a CA by its name, so no two hosts may share one.
        let name = format!("proxy CA {}", Serial::from_random(random()));
        let mut params = params(&name, Serial::from_random(random()), validity(now, CA_LIFETIME));
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        let certificate = params.self_signed(&key).map_err(AuthorityError::Create)?.der().to_vec();
        Self { certificate, key: key.serialize_pem(), created_at: now, issued: String::new(), issued_at: now }
            .issue(now)
    }

    /// Replaces whatever is due, including a certificate that was made while the clock was ahead.
    pub fn renewed(self, now: Timestamp) -> Result<Self, AuthorityError> {
        let is_within = |from, lifetime| {
            let validity = validity(from, lifetime);
            (validity.from..validity.until).contains(&now)
        };
        if !is_within(self.created_at, CA_LIFETIME - LIFETIME) {
            Self::create(now)
        } else if is_within(self.issued_at, RENEW_AFTER) {
            Ok(self)
        } else {
            self.issue(now)
        }
    }

    fn issue(self, now: Timestamp) -> Result<Self, AuthorityError> {
        let own_key = KeyPair::from_pem(&self.key).map_err(AuthorityError::Key)?;
        let issuer = Issuer::from_ca_cert_der(&self.certificate.as_slice().into(), own_key)
            .map_err(AuthorityError::Certificate)?;
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(AuthorityError::Key)?;
        let mut params = params("proxy", Serial::from_random(random()), validity(now, LIFETIME));
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        let signed = params.signed_by(&key, &issuer).map_err(AuthorityError::Sign)?;
        Ok(Self { issued: pem::encode(signed.der()) + &key.serialize_pem(), issued_at: now, ..self })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_renewal_keeps_the_ca_that_peers_know() {
        let now: Timestamp = "2027-01-01T00:00:00Z".parse().unwrap();
        let first = ProxyAuthority::create(now).unwrap();
        let at = |later: SignedDuration| first.clone().renewed(now + later).unwrap();
        assert!(at(RENEW_AFTER / 2) == first);
        assert_eq!(at(RENEW_AFTER).certificate, first.certificate);
        assert_ne!(at(RENEW_AFTER).issued, first.issued);
        assert_ne!(at(CA_LIFETIME).certificate, first.certificate);
        assert_ne!(at(-RENEW_AFTER).certificate, first.certificate);
    }
}
