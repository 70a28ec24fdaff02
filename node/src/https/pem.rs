//! Reads a certificate and its key, and checks that the proxy can serve them. No error quotes the input.

use data_encoding::BASE64;
use jiff::{SignedDuration, Timestamp};
use relupd_core::state::https::Chain;
use relupd_core::{Message, ensure, message};
use rustls::crypto::ring::sign::any_supported_type;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use x509_parser::oid_registry::{OID_PKCS1_MD5WITHRSAENC, OID_PKCS1_SHA1WITHRSA};
use x509_parser::prelude::{ASN1Time, FromDer as _, GeneralName, X509Certificate};

/// Every node keeps the chain in memory. Real ones have less than 10 kB.
const MAX_CHAIN_BYTES: usize = 32 << 10;

/// A CA's clock may be ahead of this host's.
const CLOCK_SKEW: SignedDuration = SignedDuration::from_mins(5);

/// Not `Debug`, because the key is secret. Both parts are PEM without any other text.
pub(crate) struct KeyedChain {
    pub(crate) chain: Chain,
    pub(crate) key: String,
}

pub(crate) fn read(certificates: &[u8], key: &[u8], now: Timestamp) -> Result<KeyedChain, Message> {
    let chain =
        Result::<Vec<_>, _>::from_iter(CertificateDer::pem_slice_iter(certificates)).unwrap_or_default();
    let parsed = chain.iter().map(|der| X509Certificate::from_der(der).ok().map(|(_, parsed)| parsed));
    let parsed = Option::<Vec<_>>::from_iter(parsed).unwrap_or_default();
    let leaf = parsed.first().ok_or_else(|| {
        message!(
            "the certificate is not in PEM format, or is damaged";
            hint: "use the file that contains `-----BEGIN CERTIFICATE-----`; `openssl x509 -inform der` converts a binary one"
        )
    })?;
    let key = PrivateKeyDer::from_pem_slice(key).map_err(|_| {
        message!(
            "there is no unencrypted private key in PEM format";
            hint: "pass its file with --key; to remove a passphrase, run `openssl pkey -in FILE -out NEW`"
        )
    })?;
    let signing = any_supported_type(&key).map_err(
        |_| message!("the key is not supported"; hint: "use RSA with 2048 to 4096 bits, P-256 or P-384"),
    )?;
    ensure!(
        signing.public_key().is_some_and(|public| public.as_ref() == leaf.public_key().raw),
        "the key does not match the certificate";
        hint: "check both files; the site's certificate must come before its intermediates"
    );
    ensure!(
        !parsed.iter().any(has_weak_signature),
        "a certificate in the chain is signed with SHA-1 or MD5, which the proxy rejects";
        hint: "ask your CA for a new chain"
    );
    let chain = describe(leaf, chain.iter().map(|der| encode("CERTIFICATE", der)).collect());
    ensure!(chain.pem.len() <= MAX_CHAIN_BYTES, "the chain is larger than 32 KiB"; hint: "leave out the root certificates");
    ensure!(now < chain.not_after, "the certificate expired at {}", chain.not_after; hint: "renew it");
    ensure!(chain.not_before <= now + CLOCK_SKEW, "the certificate is not valid until {}", chain.not_before);
    ensure!(
        !chain.names.is_empty(),
        "the certificate names no domain";
        hint: "use one that has the domains as subject alternative names; browsers ignore the common name"
    );
    let label = match key {
        PrivateKeyDer::Pkcs1(_) => "RSA PRIVATE KEY",
        PrivateKeyDer::Sec1(_) => "EC PRIVATE KEY",
        _ => "PRIVATE KEY",
    };
    Ok(KeyedChain { chain, key: encode(label, key.secret_der()) })
}

/// Nobody verifies the signature of a root.
fn has_weak_signature(certificate: &X509Certificate<'_>) -> bool {
    let is_weak =
        [OID_PKCS1_SHA1WITHRSA, OID_PKCS1_MD5WITHRSAENC].contains(&certificate.signature_algorithm.algorithm);
    is_weak && certificate.subject() != certificate.issuer()
}

fn describe(leaf: &X509Certificate<'_>, pem: String) -> Chain {
    let alternatives = leaf.subject_alternative_name().ok().flatten();
    let names =
        alternatives.iter().flat_map(|found| &found.value.general_names).filter_map(|name| match name {
            GeneralName::DNSName(name) => Some(name.to_ascii_lowercase()),
            _ => None,
        });
    let issuer = leaf.issuer().iter_organization().chain(leaf.issuer().iter_common_name());
    let time = |time: ASN1Time| Timestamp::from_second(time.timestamp()).unwrap_or(Timestamp::MAX);
    Chain {
        pem,
        names: names.filter(|name| is_domain(name)).collect(),
        issuer: Vec::from_iter(issuer.filter_map(|part| part.as_str().ok())).join(" "),
        not_before: time(leaf.validity().not_before),
        not_after: time(leaf.validity().not_after),
    }
}

fn is_domain(name: &str) -> bool {
    let name = name.strip_prefix("*.").unwrap_or(name);
    !name.is_empty() && name.bytes().all(|b| b.is_ascii_alphanumeric() || b".-".contains(&b))
}

fn encode(label: &str, der: &[u8]) -> String {
    let lines = Vec::from_iter(der.chunks(48).map(|line| BASE64.encode(line)));
    format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", lines.join("\n"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use rcgen::{CertificateParams, KeyPair, date_time_ymd};

    /// A certificate for 2030, and its key.
    fn pair(names: &[&str]) -> (String, String) {
        let mut params =
            CertificateParams::new(Vec::from_iter(names.iter().map(ToString::to_string))).unwrap();
        (params.not_before, params.not_after) = (date_time_ymd(2030, 1, 1), date_time_ymd(2031, 1, 1));
        let key = KeyPair::generate().unwrap();
        (params.self_signed(&key).unwrap().pem(), key.serialize_pem())
    }

    fn read_in(year: u16, certificate: &str, key: &str) -> Result<KeyedChain, Message> {
        read(certificate.as_bytes(), key.as_bytes(), format!("{year}-06-01T00:00:00Z").parse().unwrap())
    }

    #[test]
    fn a_file_with_both_parts_and_other_text_leaves_no_key_in_the_chain() {
        let (certificate, key) = pair(&["*.Example.com", "a b\nbind :22"]);
        let both = format!("Bag Attributes\n\n{key}\n{certificate}").replace('\n', "\r\n");
        let found = read_in(2030, &both, &both).unwrap();
        assert_eq!((&found.chain.pem, &found.key), (&certificate, &key));
        assert_eq!(found.chain.names, ["*.example.com".to_owned()].into());
    }

    #[test]
    fn what_the_proxy_could_not_serve_is_refused() {
        let ((certificate, key), (nameless, its_key)) = (pair(&["example.com"]), pair(&[]));
        for (year, certificate, key, expected) in [
            (2030, &certificate, &its_key, "does not match"),
            (2031, &certificate, &key, "expired"),
            (2029, &certificate, &key, "not valid until"),
            (2030, &nameless, &its_key, "names no domain"),
            (2030, &key, &key, "not in PEM format"),
            (2030, &certificate, &certificate, "no unencrypted private key"),
        ] {
            let refusal = read_in(year, certificate, key).err().unwrap().text;
            assert!(refusal.contains(expected), "{refusal}");
        }
    }
}
