//! The credentials for `relupd check-tls`.

use jiff::SignedDuration;
use relupd_core::AnyError;
use relupd_core::ids::{ClusterId, NodeId};
use relupd_core::state::app::cluster::AppCredentials;
use relupd_net::identity::{AppAuthority, CertificateAuthority, Serial, identity_number, random};
use relupd_otp::launcher::tls_check::Member;
use relupd_sys::clock::wall;

const LIFETIME: SignedDuration = SignedDuration::from_hours(1);

/// Certifies two VMs as a cluster would, but with a new CA that nothing else trusts.
pub(crate) fn members() -> Result<[Member; 2], AnyError> {
    let now = wall();
    let root = CertificateAuthority::create(ClusterId::from_parts(0, 0), Serial::from_random(random()), now)?;
    let authority = AppAuthority::derive(&root.key(), &"check".parse()?, 0, now)?;
    let member = |number| -> Result<Member, AnyError> {
        let node = NodeId::from_parts(0, number);
        let (certificate, secrets) = authority.certify(node, now, LIFETIME)?;
        Ok(Member {
            authority: authority.certificate.clone(),
            credentials: AppCredentials { certificate, sealed: Vec::new(), until: now + LIFETIME },
            identity: identity_number(node),
            key: secrets.key(),
            cookie: secrets.cookie(),
        })
    };
    Ok([member(1)?, member(2)?])
}
