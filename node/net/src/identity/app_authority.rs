//! The CA and cookie of an app's Erlang cluster. Both are derived from relupd's CA key with a one-way function, so
//! every voter can sign without storing another secret, and an app's credentials are useless against a daemon or
//! another app.

use super::authority::{AuthorityError, CA_LIFETIME, dns, params, validity};
use super::certificate::Serial;
use super::key::{CaKey, random};
use data_encoding::BASE32_NOPAD;
use jiff::{SignedDuration, Timestamp};
use rcgen::{
    BasicConstraints, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose, PKCS_ED25519,
};
use relupd_core::ids::{AppName, NodeId};
use rustls::pki_types::PrivatePkcs8KeyDer;

/// The prefix of a 32-byte Ed25519 key in PKCS #8 version 1 (RFC 8410). OTP 25 reads no other version.
const PKCS8: [u8; 16] = [0x30, 0x2e, 2, 1, 0, 0x30, 5, 6, 3, 0x2b, 0x65, 0x70, 4, 0x22, 4, 0x20];

pub struct AppAuthority {
    /// DER.
    pub certificate: Vec<u8>,
    issuer: Issuer<'static, KeyPair>,
    pub cookie: [u8; 32],
}

/// The secret part of a node's credentials: the certificate's key, followed by the cookie.
pub struct CredentialSecrets(pub [u8; 64]);

impl CredentialSecrets {
    /// DER.
    pub fn key(&self) -> Vec<u8> {
        [&PKCS8, &self.0[..32]].concat()
    }

    pub fn cookie(&self) -> String {
        BASE32_NOPAD.encode(&self.0[32..])
    }
}

/// The suffix of the serial number in all of a node's certificates. VMs accept only suffixes that they know.
pub fn identity_number(node: NodeId) -> u64 {
    let digest = blake3::hash(node.to_string().as_bytes());
    u64::from_be_bytes(std::array::from_fn(|at| digest.as_bytes()[at]))
}

impl AppAuthority {
    /// An app's first CA. `number` distinguishes apps with the same name.
    pub fn derive(root: &CaKey, app: &AppName, number: u64, now: Timestamp) -> Result<Self, AuthorityError> {
        Self::named(&format!("CA of {app}"), root, app, number, now)
    }

    /// The CA that replaces another one. It has its own name, because VMs trust both for a while.
    pub fn successor(
        root: &CaKey,
        app: &AppName,
        number: u64,
        now: Timestamp,
    ) -> Result<Self, AuthorityError> {
        Self::named(&format!("app CA {}", Serial::from_random(random())), root, app, number, now)
    }

    /// The CA whose certificate the cluster already has.
    pub fn open(
        root: &CaKey,
        app: &AppName,
        number: u64,
        certificate: &[u8],
    ) -> Result<Self, AuthorityError> {
        let (key, cookie) = derived(root, app, number)?;
        let issuer =
            Issuer::from_ca_cert_der(&certificate.into(), key).map_err(AuthorityError::Certificate)?;
        Ok(Self { certificate: certificate.to_vec(), issuer, cookie })
    }

    fn named(
        name: &str,
        root: &CaKey,
        app: &AppName,
        number: u64,
        now: Timestamp,
    ) -> Result<Self, AuthorityError> {
        let (key, cookie) = derived(root, app, number)?;
        let mut params = params(name, Serial::from_random(random()), validity(now, CA_LIFETIME));
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        let certificate = params.self_signed(&key).map_err(AuthorityError::Create)?.der().to_vec();
        Ok(Self { certificate, issuer: Issuer::new(params, key), cookie })
    }

    /// Issues a certificate (DER) and a new key. This needs no request, so a node that was offline has a valid
    /// certificate when it rejoins.
    pub fn certify(
        &self,
        node: NodeId,
        now: Timestamp,
        lifetime: SignedDuration,
    ) -> Result<(Vec<u8>, CredentialSecrets), AuthorityError> {
        let (mut serial, mut secrets) = (*Serial::from_random(random()).as_bytes(), random::<64>());
        let end = serial.len() - 8;
        serial[end..].copy_from_slice(&identity_number(node).to_be_bytes());
        secrets[32..].copy_from_slice(&self.cookie);
        let mut params =
            params(&format!("VM on {node}"), Serial::from_random(serial), validity(now, lifetime));
        // OTP requires a name to verify.
        params.subject_alt_names = vec![dns("vm.relupd.internal".to_owned())?];
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        let signed =
            params.signed_by(&key_pair(&secrets[..32])?, &self.issuer).map_err(AuthorityError::Sign)?;
        Ok((signed.der().to_vec(), CredentialSecrets(secrets)))
    }
}

fn derived(root: &CaKey, app: &AppName, number: u64) -> Result<(KeyPair, [u8; 32]), AuthorityError> {
    let material = [root.pkcs8(), &number.to_be_bytes(), app.as_str().as_bytes()].concat();
    let key = key_pair(&blake3::derive_key("relupd 2026-12 CA of an app", &material))?;
    Ok((key, blake3::derive_key("relupd 2026-12 cookie of an app", &material)))
}

fn key_pair(seed: &[u8]) -> Result<KeyPair, AuthorityError> {
    let key = PrivatePkcs8KeyDer::from([&PKCS8, seed].concat());
    KeyPair::from_pkcs8_der_and_sign_algo(&key, &PKCS_ED25519).map_err(AuthorityError::Key)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn derivation_is_deterministic_and_unique_per_app() {
        let derived = |root: &[u8], app: &str, number| {
            let root = CaKey::from_pkcs8(root.to_vec());
            let authority =
                AppAuthority::derive(&root, &app.parse().unwrap(), number, Timestamp::UNIX_EPOCH).unwrap();
            (authority.issuer.key().public_key_raw().to_vec(), authority.cookie)
        };
        let own = derived(b"root", "shop", 1);
        assert_eq!(own, derived(b"root", "shop", 1));
        for other in [derived(b"toor", "shop", 1), derived(b"root", "blog", 1), derived(b"root", "shop", 2)] {
            assert!(own.0 != other.0 && own.1 != other.1);
        }
    }
}
