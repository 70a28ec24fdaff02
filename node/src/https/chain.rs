//! Puts a site's certificate and its issuers in order, and refuses a chain that clients would reject.

use super::trust;
use jiff::{SignedDuration, Timestamp};
use relupd_core::{Message, bail, ensure};
use rustls::RootCertStore;
use rustls::pki_types::CertificateDer;
use x509_parser::error::X509Error;
use x509_parser::oid_registry::{OID_PKCS1_MD5WITHRSAENC, OID_PKCS1_SHA1WITHRSA};
use x509_parser::prelude::{ASN1Time, ParsedExtension, X509Certificate, X509Name};

/// A CA's clock may be ahead of this host's.
const CLOCK_SKEW: SignedDuration = SignedDuration::from_mins(5);

const GET_CHAIN: &str = "download the current chain for this certificate from your CA";

/// Returns `leaf`, followed by its issuers. Bundles often contain more certificates, which are left out.
pub(super) fn build<'a>(
    leaf: &X509Certificate<'a>,
    all: &[X509Certificate<'a>],
    roots: &RootCertStore,
    now: Timestamp,
) -> Result<Vec<CertificateDer<'a>>, Message> {
    check_leaf(leaf, now)?;
    let mut unused = Vec::from_iter(all.iter().filter(|other| other.public_key() != leaf.public_key()));
    // The cross-signed version of a root comes first, because it also works for clients that lack the root.
    unused.sort_by_key(|other| is_root(other));
    let mut chain = vec![leaf];
    let mut last = leaf;
    while !is_root(last)
        && let Some(&issuer) = unused.iter().find(|other| check_issuer(other, &chain, now).is_ok())
    {
        unused.retain(|other| other.as_raw() != issuer.as_raw());
        chain.push(issuer);
        last = issuer;
    }
    ensure!(
        !chain.iter().any(|certificate| has_weak_signature(certificate)),
        "a certificate in the chain is signed with SHA-1 or MD5, which the proxy rejects";
        hint: "ask your CA for a new chain"
    );
    let ordered = Vec::from_iter(chain.iter().map(|certificate| CertificateDer::from(certificate.as_raw())));
    if is_root(last) || trust::reaches_root(&ordered, roots, now) {
        return Ok(ordered);
    }
    if let Some(intended) = unused.iter().find(|other| other.subject() == last.issuer()) {
        check_issuer(intended, &chain, now).map_err(|error| error.with_hint(GET_CHAIN))?;
    }
    // An intermediate of the same CA is a spare. Any other certificate was meant to continue the chain.
    let is_spare = |other: &X509Certificate<'_>| {
        chain.iter().skip(1).any(|used| used.issuer() == other.issuer() || used.subject() == other.subject())
    };
    if let Some(wrong) = unused.iter().find(|other| !is_spare(other)) {
        bail!(
            "the chain is broken: it needs the certificate of {}, but has that of {}",
            name(last.issuer()), name(wrong.subject());
            hint: "{GET_CHAIN}"
        );
    }
    Ok(ordered)
}

fn check_leaf(leaf: &X509Certificate<'_>, now: Timestamp) -> Result<(), Message> {
    check_dates("the certificate", leaf, now)?;
    let may_handshake = leaf.key_usage().is_ok_and(|usage| {
        usage.is_none_or(|usage| usage.value.digital_signature() || usage.value.key_encipherment())
    });
    ensure!(
        is_for_servers(leaf) && may_handshake,
        "the certificate is not for TLS servers";
        hint: "ask your CA for one that allows server authentication"
    );
    Ok(())
}

/// Checks that `issuer` can be the next certificate of `chain`.
fn check_issuer(
    issuer: &X509Certificate<'_>,
    chain: &[&X509Certificate<'_>],
    now: Timestamp,
) -> Result<(), Message> {
    let subject = format!("the certificate of {}", name(issuer.subject()));
    ensure!(
        chain.last().is_some_and(|last| has_signed(issuer, last)),
        "the chain is broken: {subject} does not match the signature of the one that it should have issued"
    );
    check_dates(&subject, issuer, now)?;
    let is_ca = match issuer.basic_constraints() {
        Ok(Some(constraints)) => {
            let depth = constraints.value.path_len_constraint;
            constraints.value.ca && depth.is_none_or(|depth| chain.len() - 1 <= depth as usize)
        }
        // Old roots have no extensions.
        Ok(None) => is_root(issuer),
        Err(_) => false,
    };
    let may_sign =
        issuer.key_usage().is_ok_and(|usage| usage.is_none_or(|usage| usage.value.key_cert_sign()));
    ensure!(is_ca && may_sign, "{subject} is not allowed to issue the others");
    ensure!(is_for_servers(issuer), "{subject} is not for TLS servers");
    Ok(())
}

fn check_dates(subject: &str, certificate: &X509Certificate<'_>, now: Timestamp) -> Result<(), Message> {
    let not_after = timestamp(certificate.validity().not_after);
    ensure!(now < not_after, "{subject} expired at {not_after}"; hint: "replace it");
    let not_before = timestamp(certificate.validity().not_before);
    ensure!(not_before <= now + CLOCK_SKEW, "{subject} is not valid until {not_before}");
    Ok(())
}

fn has_signed(issuer: &X509Certificate<'_>, certificate: &X509Certificate<'_>) -> bool {
    if issuer.subject() != certificate.issuer() {
        return false;
    }
    match certificate.verify_signature(Some(issuer.public_key())) {
        Ok(()) => true,
        // A private CA may use another curve, such as P-521. Its chain is then reported as untrusted. This error also
        // occurs if the key is of the wrong type altogether.
        Err(X509Error::SignatureUnsupportedAlgorithm) => {
            !matches!(issuer.public_key().parsed(), Ok(x509_parser::public_key::PublicKey::RSA(_)))
                && !names_another_key(certificate, issuer)
        }
        Err(_) => false,
    }
}

/// Where the signature cannot be checked, the key identifiers still reveal the wrong issuer.
fn names_another_key(certificate: &X509Certificate<'_>, issuer: &X509Certificate<'_>) -> bool {
    let named = certificate.extensions().iter().find_map(|extension| match extension.parsed_extension() {
        ParsedExtension::AuthorityKeyIdentifier(authority) => authority.key_identifier.as_ref(),
        _ => None,
    });
    let own = issuer.extensions().iter().find_map(|extension| match extension.parsed_extension() {
        ParsedExtension::SubjectKeyIdentifier(identifier) => Some(identifier),
        _ => None,
    });
    named.zip(own).is_some_and(|(named, own)| named.0 != own.0)
}

fn is_for_servers(certificate: &X509Certificate<'_>) -> bool {
    let usage = certificate.extended_key_usage();
    usage.is_ok_and(|usage| usage.is_none_or(|usage| usage.value.server_auth || usage.value.any))
}

fn is_root(certificate: &X509Certificate<'_>) -> bool {
    has_signed(certificate, certificate)
}

/// Nobody verifies the signature of a root.
fn has_weak_signature(certificate: &X509Certificate<'_>) -> bool {
    let is_weak =
        [OID_PKCS1_SHA1WITHRSA, OID_PKCS1_MD5WITHRSAENC].contains(&certificate.signature_algorithm.algorithm);
    is_weak && certificate.subject() != certificate.issuer()
}

fn name(name: &X509Name<'_>) -> String {
    format!("{:?}", name.to_string())
}

pub(super) fn timestamp(time: ASN1Time) -> Timestamp {
    Timestamp::from_second(time.timestamp()).unwrap_or(Timestamp::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_malformed_key_usage_does_not_pass_as_an_absent_one() {
        const KEY_USAGE: &[u64] = &[2, 5, 29, 15];
        const DER_NULL: [u8; 2] = [5, 0];
        let key = rcgen::KeyPair::generate().unwrap();
        for is_malformed in [false, true] {
            let mut params = rcgen::CertificateParams::new(vec!["shop.example".to_owned()]).unwrap();
            if is_malformed {
                params
                    .custom_extensions
                    .push(rcgen::CustomExtension::from_oid_content(KEY_USAGE, DER_NULL.to_vec()));
            }
            let signed = params.self_signed(&key).unwrap();
            let (_, leaf) = x509_parser::parse_x509_certificate(signed.der()).unwrap();
            assert_eq!(check_leaf(&leaf, relupd_sys::clock::wall()).is_err(), is_malformed);
        }
    }
}
