//! Finds the certificates and the key in PEM files.
//!
//! PEM libraries skip what they do not recognize, such as a block that does not start on its own line. That would
//! silently drop an intermediate certificate, so this reader accounts for everything that could be one.

use data_encoding::BASE64;
use relupd_core::{Message, bail, ensure, message};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

const BEGIN: &str = "-----BEGIN ";

struct Block<'a> {
    label: &'a str,
    body: &'a str,
}

impl Block<'_> {
    fn decode(&self) -> Option<Vec<u8>> {
        let base64 = String::from_iter(self.body.split_whitespace());
        BASE64.decode(base64.as_bytes()).ok()
    }
}

pub(super) fn certificates(file: &[u8]) -> Result<Vec<CertificateDer<'static>>, Message> {
    let text = String::from_utf8_lossy(file);
    let (blocks, other_text) = split(&text);
    let mut certificates = Vec::new();
    for block in blocks {
        match block.label {
            "CERTIFICATE" | "X509 CERTIFICATE" => {
                let der = block.decode().ok_or_else(|| damaged(certificates.len()))?;
                certificates.push(der.into());
            }
            "PKCS7" | "CMS" | "PKCS #7 SIGNED DATA" => bail!(
                "the file contains a PKCS #7 bundle";
                hint: "convert it with `openssl pkcs7 -print_certs -in FILE`"
            ),
            "TRUSTED CERTIFICATE" => bail!(
                "the file contains a certificate with OpenSSL's trust settings";
                hint: "convert that one with `openssl x509 -in FILE`"
            ),
            "CERTIFICATE REQUEST" | "NEW CERTIFICATE REQUEST" => {}
            label => ensure!(
                label.ends_with(" KEY") || label.ends_with(" PARAMETERS"),
                "the file contains a PEM block that is neither a certificate nor a key";
                hint: "remove that block"
            ),
        }
    }
    ensure!(
        !certificates.is_empty(),
        "the certificate is not in PEM format, or is damaged";
        hint: "use the file that contains `-----BEGIN CERTIFICATE-----`; convert .der with `openssl x509 -inform der`, \
               .p7b with `openssl pkcs7 -inform der -print_certs`, and .pfx with `openssl pkcs12 -nodes`"
    );
    ensure!(
        !other_text.into_iter().any(may_be_certificate),
        "a part of the certificate's file is incomplete or not in PEM format";
        hint: "check that each certificate has its BEGIN and END line, and that you joined only PEM files"
    );
    Ok(certificates)
}

pub(super) fn damaged(index: usize) -> Message {
    message!("certificate {} in the file is damaged", index + 1; hint: "download it again from your CA")
}

/// The first private key without a passphrase.
pub(super) fn private_key(file: &[u8]) -> Option<PrivateKeyDer<'static>> {
    let text = String::from_utf8_lossy(file);
    let (blocks, _) = split(&text);
    blocks.iter().find_map(|block| match block.label {
        "PRIVATE KEY" => Some(PrivateKeyDer::Pkcs8(block.decode()?.into())),
        "RSA PRIVATE KEY" => Some(PrivateKeyDer::Pkcs1(block.decode()?.into())),
        "EC PRIVATE KEY" => Some(PrivateKeyDer::Sec1(block.decode()?.into())),
        _ => None,
    })
}

/// Returns the complete blocks, and the text around them.
fn split(text: &str) -> (Vec<Block<'_>>, Vec<&str>) {
    let mut parts = text.split(BEGIN);
    let mut other_text = Vec::from_iter(parts.next());
    let mut blocks = Vec::new();
    for part in parts {
        if let Some((label, rest)) = part.split_once("-----")
            && let Some((body, after)) = rest.split_once(&format!("-----END {label}-----"))
        {
            blocks.push(Block { label, body });
            other_text.push(after);
        } else {
            other_text.push(part);
        }
    }
    (blocks, other_text)
}

/// Comments and OpenSSL's descriptions are harmless. Binary data and the remains of a block are not.
fn may_be_certificate(text: &str) -> bool {
    let is_binary = text.chars().any(|c| c.is_ascii_control() && !c.is_ascii_whitespace());
    let has_marker = ["BEGIN CERT", "END CERT", "CERTIFICATE-"].iter().any(|marker| text.contains(marker));
    // In Base64, every certificate starts with these letters.
    let has_body = text.split_whitespace().any(|word| word.starts_with("MII") && word.len() >= 64);
    is_binary || has_marker || has_body
}
