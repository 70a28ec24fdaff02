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
pub mod pem;
mod proxy_authority;
mod revocations;
mod token;

pub use app_authority::{AppAuthority, CredentialSecrets, identity_number};
pub use authority::{
    AuthorityError, CertificateAuthority, NODE_LIFETIME, OPERATOR_LIFETIME, api_server_name,
    certificate_digest, is_request_for,
};
pub use certificate::{
    CertificateDigests, InvalidOperatorName, InvalidPeer, InvalidSerial, OperatorName, PeerIdentity, Serial,
    Validity,
};
pub use directory::{DirectoryError, IdentityDirectory, Stored};
pub use key::{CaKey, KeyError, Keyring, PrivateKey, SealError, SealingPublic, SealingSecret, random};
pub use node::{Candidate, InvalidMembership, NextKeys, NodeIdentity};
pub use proxy_authority::ProxyAuthority;
pub use relupd_core::state::node::{InvalidRole, Role, TokenRecord};
pub use revocations::{Pins, Revocations};
pub use token::{JoinToken, PresentedToken, TokenError, TokenSecret, TokenTextError, check_token};
