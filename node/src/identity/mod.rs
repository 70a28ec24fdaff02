//! The cluster's CA, certificates, join tokens, revocations, and the node's identity on disk. Time and random numbers
//! are passed in; only [`IdentityDirectory`] accesses files.
//!
//! Invariants: a private key never leaves the host that generated it, except for the CA key, which leaves only sealed
//! to a voter; `Debug` never prints a secret.

mod app_authority;
mod authority;
mod certificate;
mod directory;
mod key;
mod node;
mod token;

pub(crate) use app_authority::{AppAuthority, CredentialSecrets, identity_number};
pub use authority::{
    AuthorityError, CertificateAuthority, NODE_LIFETIME, OPERATOR_LIFETIME, api_server_name,
    certificate_digest,
};
pub use certificate::{
    InvalidOperatorName, InvalidPeer, InvalidSerial, OperatorName, PeerIdentity, Revocations, Serial,
    Validity,
};
pub use directory::{DirectoryError, IdentityDirectory, Stored};
pub use key::{CaKey, KeyError, PrivateKey, SealError, SealedKey, SealingPublic, SealingSecret, random};
pub use node::{Candidate, InvalidMembership, NodeIdentity};
pub use relupd_core::state::node::TokenRecord;
pub use relupd_core::state::node::{InvalidRole, Role};
pub use token::{JoinToken, PresentedToken, TokenError, TokenSecret, TokenTextError, check_token};

/// Certificates in PEM (RFC 7468).
pub mod pem {
    use rustls::pki_types::CertificateDer;
    use rustls::pki_types::pem::PemObject;

    const LINE: usize = 64;

    #[must_use]
    pub fn encode(certificate: &CertificateDer<'_>) -> String {
        let base64 = data_encoding::BASE64.encode(certificate);
        let mut text = String::from("-----BEGIN CERTIFICATE-----\n");
        for start in (0..base64.len()).step_by(LINE) {
            text.push_str(&base64[start..base64.len().min(start + LINE)]);
            text.push('\n');
        }
        text.push_str("-----END CERTIFICATE-----\n");
        text
    }

    /// Returns the first certificate in the text.
    #[must_use]
    pub fn decode(text: &str) -> Option<CertificateDer<'static>> {
        CertificateDer::from_pem_slice(text.as_bytes()).ok()
    }
}
