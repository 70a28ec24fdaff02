//! Certificates and keys in PEM (RFC 7468).

use pem::{EncodeConfig, LineEnding, Pem};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;

#[must_use]
pub fn encode(certificate: &CertificateDer<'_>) -> String {
    encode_block("CERTIFICATE", certificate)
}

/// Writes one block, with 64 columns and Unix line endings.
#[must_use]
pub fn encode_block(label: &str, der: &[u8]) -> String {
    pem::encode_config(&Pem::new(label, der), EncodeConfig::new().set_line_ending(LineEnding::LF))
}

/// Returns the first certificate in the text.
#[must_use]
pub fn decode(text: &str) -> Option<CertificateDer<'static>> {
    CertificateDer::from_pem_slice(text.as_bytes()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_block_has_64_columns_and_unix_line_endings() {
        let expected =
            format!("-----BEGIN CERTIFICATE-----\n{}\nAA==\n-----END CERTIFICATE-----\n", "A".repeat(64));
        assert_eq!(encode(&CertificateDer::from(vec![0_u8; 49])), expected);
    }
}
