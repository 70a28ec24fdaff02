//! Join tokens.

use relupd_net::identity::{JoinToken, TokenTextError};

pub(crate) fn check(input: &[u8]) {
    if let Ok(token) = String::from_utf8_lossy(input).parse() {
        round_trip(&token);
    }
    // No fuzzer guesses a checksum, so the input also serves as the content of a token that has the right one.
    let sum = blake3::derive_key("relupd 2026-11 checksum of a join token's text", input);
    let encoded = data_encoding::BASE64URL_NOPAD.encode(&[input, &sum[..4]].concat());
    match format!("relupd-join-v1.{encoded}").parse() {
        Ok(token) => round_trip(&token),
        Err(error) => assert_eq!(error, TokenTextError::Content),
    }
}

fn round_trip(token: &JoinToken) {
    let text = token.to_text();
    let read: JoinToken = format!("> \"{text}\"\nRegards").parse().expect("a quoted token can be read");
    assert_eq!(
        (read.cluster, read.id, read.secret.as_bytes(), read.ca_digest, &read.seeds),
        (token.cluster, token.id, token.secret.as_bytes(), token.ca_digest, &token.seeds)
    );
}
