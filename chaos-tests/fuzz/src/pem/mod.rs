//! The certificates and keys that operators set. The parser is private, so its source is compiled again here.

#[path = "../../../../node/src/https/blocks.rs"]
mod blocks;

// Only the parser uses this, and the test for unused dependencies does not look there.
use rustls as _;

pub(crate) fn check(input: &[u8]) {
    let certificates = blocks::certificates(input).unwrap_or_default();
    assert!(certificates.iter().map(|certificate| certificate.len()).sum::<usize>() <= input.len());
    assert!(blocks::private_key(input).is_none_or(|key| key.secret_der().len() <= input.len()));
}
