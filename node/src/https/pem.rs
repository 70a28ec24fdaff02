//! Reads a certificate and its key, and checks that the proxy can serve them. No error quotes the key.

use super::blocks;
use super::chain::{self, timestamp};
use jiff::Timestamp;
use relupd_core::state::app::https::Chain;
use relupd_core::{Message, ensure, message};
use relupd_net::identity::pem::encode_block;
use rustls::RootCertStore;
use rustls::crypto::ring::sign::any_supported_type;
use rustls::pki_types::PrivateKeyDer;
use x509_parser::prelude::{FromDer as _, GeneralName, X509Certificate};

/// The size limit for a certificate chain, which every node keeps in memory. Real ones have less than 10 kB.
const MAX_CHAIN_BYTES: usize = 32 << 10;

/// A certificate chain and its key, both as PEM without any other text. Not `Debug`, because the key is secret.
pub(crate) struct KeyedChain {
    pub(crate) chain: Chain,
    pub(crate) key: String,
}

pub(crate) fn read(
    certificates: &[u8],
    key: &[u8],
    roots: &RootCertStore,
    now: Timestamp,
) -> Result<KeyedChain, Message> {
    let certificates = blocks::certificates(certificates)?;
    let mut parsed = Vec::new();
    for (index, der) in certificates.iter().enumerate() {
        let Ok(([], certificate)) = X509Certificate::from_der(der) else {
            return Err(blocks::damaged(index));
        };
        parsed.push(certificate);
    }
    let key = blocks::private_key(key).ok_or_else(|| {
        message!(
            "there is no unencrypted private key in PEM format";
            hint: "pass its file with --key; to remove a passphrase, run `openssl pkey -in FILE -out NEW`"
        )
    })?;
    let signing = any_supported_type(&key).map_err(
        |_| message!("the key is not supported"; hint: "use RSA with 2048 to 4096 bits, P-256 or P-384"),
    )?;
    let public_key = signing.public_key();
    // A renewed certificate can have the same key as its predecessor.
    let leaf = parsed
        .iter()
        .filter(|certificate| public_key.as_deref() == Some(certificate.public_key().raw))
        .max_by_key(|certificate| certificate.validity().not_after)
        .ok_or_else(|| message!("the key does not match the certificate"; hint: "check both files"))?;
    let chain = chain::build(leaf, &parsed, roots, now)?;
    let chain = describe(leaf, chain.iter().map(|der| encode_block("CERTIFICATE", der)).collect());
    ensure!(chain.pem.len() <= MAX_CHAIN_BYTES, "the chain is larger than 32 KiB"; hint: "leave out the root certificates");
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
    Ok(KeyedChain { chain, key: encode_block(label, key.secret_der()) })
}

fn describe(leaf: &X509Certificate<'_>, pem: String) -> Chain {
    let alternatives = leaf.subject_alternative_name().ok().flatten();
    let names =
        alternatives.iter().flat_map(|found| &found.value.general_names).filter_map(|name| match name {
            GeneralName::DNSName(name) => Some(name.to_ascii_lowercase()),
            _ => None,
        });
    let issuer = leaf.issuer().iter_organization().chain(leaf.issuer().iter_common_name());
    Chain {
        pem,
        names: names.filter(|name| is_domain(name)).collect(),
        issuer: Vec::from_iter(issuer.filter_map(|part| part.as_str().ok())).join(" "),
        not_before: timestamp(leaf.validity().not_before),
        not_after: timestamp(leaf.validity().not_after),
    }
}

fn is_domain(name: &str) -> bool {
    let name = name.strip_prefix("*.").unwrap_or(name);
    !name.is_empty() && name.bytes().all(|b| b.is_ascii_alphanumeric() || b".-".contains(&b))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::https::trust;
    use data_encoding::BASE64;
    use rcgen::{
        BasicConstraints, CertificateParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose, IsCa, KeyPair,
        date_time_ymd,
    };

    /// A certificate for 2030, and its key.
    fn pair(names: &[&str]) -> (String, String) {
        let mut params =
            CertificateParams::new(Vec::from_iter(names.iter().map(ToString::to_string))).unwrap();
        (params.not_before, params.not_after) = (date_time_ymd(2030, 1, 1), date_time_ymd(2031, 1, 1));
        let key = KeyPair::generate().unwrap();
        (params.self_signed(&key).unwrap().pem(), key.serialize_pem())
    }

    fn read_in(year: u16, certificate: &str, key: &str) -> Result<KeyedChain, Message> {
        read(certificate.as_bytes(), key.as_bytes(), &RootCertStore::empty(), june(year))
    }

    fn june(year: u16) -> Timestamp {
        format!("{year}-06-01T00:00:00Z").parse().unwrap()
    }

    type Issued = CertifiedIssuer<'static, KeyPair>;

    fn issue(name: &str, by: Option<&Issued>, change: fn(&mut CertificateParams)) -> Issued {
        let mut params = CertificateParams::new(vec![name.to_owned()]).unwrap();
        params.distinguished_name.push(DnType::CommonName, name);
        if name != "shop.test" {
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        }
        change(&mut params);
        let key = KeyPair::generate().unwrap();
        match by {
            Some(issuer) => CertifiedIssuer::signed_by(params, key, issuer).unwrap(),
            None => CertifiedIssuer::self_signed(params, key).unwrap(),
        }
    }

    /// A root, an intermediate with the change, and a site's certificate.
    fn hierarchy(change: fn(&mut CertificateParams)) -> [Issued; 3] {
        let root = issue("root", None, |_| {});
        let issuing = issue("issuing", Some(&root), change);
        let site = issue("shop.test", Some(&issuing), |_| {});
        [root, issuing, site]
    }

    fn assert_refused(file: &str, site: &Issued, expected: &str) {
        let refusal = read_in(2030, file, &site.key().serialize_pem()).err().expect(expected).text;
        assert!(refusal.contains(expected), "{expected}: {refusal}");
    }

    #[test]
    fn a_chain_is_complete_and_in_order_however_its_files_were_joined() {
        let issued = hierarchy(|_| {});
        let key = issued[2].key().serialize_pem();
        let spare = issue("spare", Some(&issued[0]), |_| {}).pem();
        let [root, issuing, site] = issued.map(|one| one.pem());
        for file in [
            format!("{}{issuing}", site.trim_end()),
            format!("{site}\u{feff}{issuing}"),
            format!("{site}  {}", issuing.replace('\n', "\n  ")),
            format!("{site}{}", issuing.replace('\n', " ")),
            format!("{issuing}{site}"),
            format!("{site}{site}{issuing}{issuing}"),
            format!("{site}{spare}{issuing}"),
        ] {
            assert_eq!(read_in(2030, &file, &key).unwrap().chain.pem, format!("{site}{issuing}"), "{file}");
        }
        let reversed = read_in(2030, &format!("{root}{issuing}{site}"), &key).unwrap();
        assert_eq!(reversed.chain.pem, format!("{site}{issuing}{root}"));
    }

    #[test]
    fn a_block_that_cannot_be_read_is_never_skipped() {
        let [_, issuing, site] = hierarchy(|_| {});
        let pem = issuing.pem();
        for (rest, expected) in [
            (pem[..200].to_owned(), "incomplete"),
            (pem[1..].to_owned(), "incomplete"),
            (pem.replace("-----", "\u{2014}"), "incomplete"),
            (BASE64.encode(issuing.der()), "incomplete"),
            (String::from_utf8_lossy(issuing.der()).into_owned(), "incomplete"),
            (pem.replacen("MII", "MI", 1), "certificate 2 in the file is damaged"),
            (pem.replace("CERTIFICATE", "PKCS7"), "PKCS #7"),
        ] {
            assert_refused(&(site.pem() + &rest), &site, expected);
        }
    }

    #[test]
    fn a_chain_that_clients_would_reject_is_refused() {
        let [root, issuing, site] = hierarchy(|_| {});
        let with_intermediate = |name| site.pem() + &issue(name, Some(&root), |_| {}).pem();
        assert_refused(&with_intermediate("earlier"), &site, "needs the certificate of \"CN=issuing\"");
        assert_refused(&with_intermediate("issuing"), &site, "does not match the signature");
        assert_refused(&(site.pem() + &root.pem()), &site, "the chain is broken");

        let for_clients: fn(&mut CertificateParams) =
            |params| params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        let client = issue("shop.test", Some(&issuing), for_clients);
        assert_refused(&(client.pem() + &issuing.pem()), &client, "not for TLS servers");
        for ([_, issuing, site], expected) in [
            (hierarchy(for_clients), "not for TLS servers"),
            (hierarchy(|params| params.not_after = date_time_ymd(2029, 1, 1)), "expired at 2029"),
            (hierarchy(|params| params.is_ca = IsCa::ExplicitNoCa), "not allowed to issue"),
        ] {
            assert_refused(&(site.pem() + &issuing.pem()), &site, expected);
        }
    }

    #[test]
    fn a_certificate_without_its_intermediate_is_accepted_but_untrusted() {
        let [root, issuing, site] = hierarchy(|_| {});
        let mut roots = RootCertStore::empty();
        roots.add(root.der().clone()).unwrap();
        let is_trusted = |file: String| {
            let found = read_in(2030, &file, &site.key().serialize_pem()).unwrap();
            trust::is_trusted(&found.chain, &roots, june(2030))
        };
        assert!(is_trusted(site.pem() + &issuing.pem()));
        assert!(!is_trusted(site.pem()));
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
