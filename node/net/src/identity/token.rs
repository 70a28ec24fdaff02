//! Join tokens. Each expires and admits one node. The text contains everything that the joining host needs to find and
//! authenticate the cluster. The cluster stores only a hash of the secret.

use jiff::Timestamp;
use prost::Message;
use relupd_core::ids::{ClusterId, Digest, NodeId, TokenId};
use relupd_core::state::node::TokenRecord;
use relupd_proto::peer::v1 as wire;
use std::fmt;
use std::net::SocketAddr;
use std::str::FromStr;

const PREFIX: &str = "relupd-join-v1.";
const HASH_CONTEXT: &str = "relupd 2026-11 hash of a join token's secret";
const CHECKSUM_CONTEXT: &str = "relupd 2026-11 checksum of a join token's text";
const CHECKSUM_LENGTH: usize = 4;

/// A token that was split into more pieces than this when it was copied is not recognised.
const MAX_PARTS: usize = 100;

#[derive(Clone)]
pub struct TokenSecret([u8; 32]);

impl TokenSecret {
    #[must_use]
    pub const fn from_bytes(bytes: [u8; 32]) -> Self {
        Self(bytes)
    }

    #[must_use]
    pub fn from_slice(bytes: &[u8]) -> Option<Self> {
        bytes.try_into().ok().map(Self)
    }

    /// Only for the message that presents the token to the cluster.
    #[must_use]
    pub const fn as_bytes(&self) -> &[u8; 32] {
        &self.0
    }

    /// The hash that the cluster stores. The secret has 256 random bits, so a fast hash is enough.
    #[must_use]
    pub fn hash(&self) -> Digest {
        Digest::from_bytes(blake3::derive_key(HASH_CONTEXT, &self.0))
    }
}

impl fmt::Debug for TokenSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TokenSecret(secret)")
    }
}

/// A join token, which the operator copies to the joining host.
#[derive(Clone, Debug)]
pub struct JoinToken {
    pub cluster: ClusterId,
    pub id: TokenId,
    /// Proves that an operator of the cluster has invited the host.
    pub secret: TokenSecret,
    /// The digest of the CA certificate, with which the host authenticates the cluster.
    pub ca_digest: Digest,
    /// The nodes to contact, in order.
    pub seeds: Vec<SocketAddr>,
}

/// The text is not a complete join token. This does not mean that the token is forged.
#[derive(Debug, thiserror::Error, miette::Diagnostic, PartialEq, Eq)]
pub enum TokenTextError {
    #[error("not a join token: it must start with {PREFIX:?}")]
    #[diagnostic(help("create one with `relupctl cluster token` on a node of the cluster"))]
    Prefix,
    /// Characters are missing, added or changed.
    #[error("the join token is corrupt (checksum mismatch)")]
    #[diagnostic(help("copy the whole token again"))]
    Checksum,
    /// The token is complete, but was created by a newer version.
    #[error("cannot decode the join token")]
    #[diagnostic(help("check whether a newer version of relupd created it"))]
    Content,
}

impl JoinToken {
    /// The record that the cluster stores.
    #[must_use]
    pub fn record(&self, expires_at: Timestamp, created_by: String) -> TokenRecord {
        TokenRecord { id: self.id, secret_hash: self.secret.hash(), expires_at, created_by, used_by: None }
    }

    /// The part that the joining host sends to the cluster.
    #[must_use]
    pub fn presented(&self) -> PresentedToken {
        PresentedToken { cluster: self.cluster, id: self.id, secret: self.secret.clone() }
    }

    /// The text for the operator. It is secret until it is used or expires. The type has no `Display`, so that it is
    /// not printed by accident.
    #[must_use]
    pub fn to_text(&self) -> String {
        let message = wire::JoinToken {
            cluster_id: self.cluster.to_string(),
            token_id: self.id.to_string(),
            secret: self.secret.0.to_vec(),
            ca_digest: self.ca_digest.as_bytes().to_vec(),
            seeds: self.seeds.iter().map(ToString::to_string).collect(),
        };
        let mut bytes = message.encode_to_vec();
        bytes.extend(checksum(&bytes));
        format!("{PREFIX}{}", data_encoding::BASE64URL_NOPAD.encode(&bytes))
    }
}

impl FromStr for JoinToken {
    type Err = TokenTextError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        // Phones capitalise the first letter and word processors replace hyphens. The checksum catches anything else.
        let text: String =
            text.chars().map(|c| if ('\u{2010}'..='\u{2015}').contains(&c) { '-' } else { c }).collect();
        let start = text.to_ascii_lowercase().find(PREFIX).ok_or(TokenTextError::Prefix)?;
        let encoded = text.get(start + PREFIX.len()..).unwrap_or_default();
        let content = decode_copied(encoded).ok_or(TokenTextError::Checksum)?;
        let message = wire::JoinToken::decode(content.as_slice()).map_err(|_| TokenTextError::Content)?;
        Self::from_wire(&message).ok_or(TokenTextError::Content)
    }
}

impl JoinToken {
    fn from_wire(message: &wire::JoinToken) -> Option<Self> {
        Some(Self {
            cluster: message.cluster_id.parse().ok()?,
            id: message.token_id.parse().ok()?,
            secret: TokenSecret::from_slice(&message.secret)?,
            ca_digest: Digest::from_bytes(message.ca_digest.as_slice().try_into().ok()?),
            seeds: message.seeds.iter().map(|seed| seed.parse().ok()).collect::<Option<_>>()?,
        })
    }
}

/// Decodes a token that was pasted from a terminal, email or chat. It may span lines, be quoted, contain invisible
/// characters or be followed by other text. The token ends where the checksum matches.
fn decode_copied(text: &str) -> Option<Vec<u8>> {
    let mut encoded = String::new();
    text.split_whitespace().take(MAX_PARTS).find_map(|part| {
        encoded.extend(part.chars().filter(|c| c.is_ascii_alphanumeric() || matches!(c, '-' | '_')));
        let bytes = data_encoding::BASE64URL_NOPAD.decode(encoded.as_bytes()).ok()?;
        let (content, sum) = bytes.split_last_chunk()?;
        (checksum(content) == *sum).then(|| content.to_vec())
    })
}

fn checksum(content: &[u8]) -> [u8; CHECKSUM_LENGTH] {
    let hash = blake3::derive_key(CHECKSUM_CONTEXT, content);
    *hash.first_chunk().expect("a hash of 32 bytes is longer than a checksum")
}

/// The part of a token that a joining host sends to the cluster.
#[derive(Clone, Debug)]
pub struct PresentedToken {
    pub cluster: ClusterId,
    pub id: TokenId,
    pub secret: TokenSecret,
}

/// Why a token is rejected.
#[derive(Debug, thiserror::Error, miette::Diagnostic, PartialEq, Eq)]
pub enum TokenError {
    #[error("join token {id} belongs to cluster {theirs}, but this is cluster {ours}")]
    #[diagnostic(help("create one with `relupctl cluster token` on a node of the cluster"))]
    OtherCluster { id: TokenId, theirs: ClusterId, ours: ClusterId },
    /// The cluster never issued it, or issued it with a different secret.
    #[error("join token {id} was not issued by this cluster (forged, or its record was deleted)")]
    #[diagnostic(help("create one with `relupctl cluster token` on a node of the cluster"))]
    Forged { id: TokenId },
    #[error("join token {id} expired at {at}")]
    #[diagnostic(help("create a new one with `relupctl cluster token` on a node of the cluster"))]
    Expired { id: TokenId, at: Timestamp },
    #[error("join token {id} was already used by node {by}")]
    #[diagnostic(help("create one token per node with `relupctl cluster token` on a node of the cluster"))]
    Used { id: TokenId, by: NodeId },
}

/// Checks whether a token admits `node` at `now`. `record` is the entry that cluster `ours` stores for the token's id.
/// The secret is checked first, so a caller without it cannot distinguish an expired token from a forged one.
///
/// The node that used the token may reuse it until it expires, because the reply may have been lost.
pub fn check_token(
    ours: ClusterId,
    record: Option<&TokenRecord>,
    presented: &PresentedToken,
    node: NodeId,
    now: Timestamp,
) -> Result<(), TokenError> {
    let id = presented.id;
    if presented.cluster != ours {
        return Err(TokenError::OtherCluster { id, theirs: presented.cluster, ours });
    }
    let record = record.filter(|record| record.id == id).ok_or(TokenError::Forged { id })?;
    // blake3::Hash compares in constant time.
    let hash = |digest: Digest| blake3::Hash::from_bytes(*digest.as_bytes());
    if hash(presented.secret.hash()) != hash(record.secret_hash) {
        return Err(TokenError::Forged { id });
    }
    if let Some(by) = record.used_by.filter(|by| *by != node) {
        return Err(TokenError::Used { id, by });
    }
    if now >= record.expires_at {
        return Err(TokenError::Expired { id, at: record.expires_at });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn token() -> JoinToken {
        JoinToken {
            cluster: ClusterId::from_parts(1, 1),
            id: TokenId::from_parts(2, 2),
            secret: TokenSecret::from_bytes([3; 32]),
            ca_digest: Digest::of(b"ca"),
            seeds: vec!["10.0.0.1:7400".parse().unwrap(), "[fd00::2]:7400".parse().unwrap()],
        }
    }

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    fn node(number: u128) -> NodeId {
        NodeId::from_parts(9, number)
    }

    fn check(
        record: Option<&TokenRecord>,
        presented: &PresentedToken,
        by: NodeId,
        now: i64,
    ) -> Result<(), TokenError> {
        check_token(token().cluster, record, presented, by, at(now))
    }

    #[test]
    fn text_carries_everything_the_joiner_needs() {
        let read: JoinToken = format!(" {}\n", token().to_text()).parse().unwrap();
        assert_eq!(read.cluster, token().cluster);
        assert_eq!(read.id, token().id);
        assert_eq!(read.secret.hash(), token().secret.hash());
        assert_eq!(read.ca_digest, token().ca_digest);
        assert_eq!(read.seeds, token().seeds);
        let corrected = token().to_text().replace('-', "\u{2011}").replacen('r', "R", 1);
        assert_eq!(corrected.parse::<JoinToken>().unwrap().id, token().id);
    }

    #[test]
    fn any_changed_letter_is_distinguished_from_a_forgery() {
        let text = token().to_text();
        for position in PREFIX.len()..text.len() {
            let mut damaged = text.clone().into_bytes();
            damaged[position] = if damaged[position] == b'A' { b'B' } else { b'A' };
            let damaged = String::from_utf8(damaged).unwrap();
            assert_eq!(damaged.parse::<JoinToken>().unwrap_err(), TokenTextError::Checksum, "{position}");
            assert_eq!(text[..position].parse::<JoinToken>().unwrap_err(), TokenTextError::Checksum);
        }
        assert_eq!("hello".parse::<JoinToken>().unwrap_err(), TokenTextError::Prefix);
    }

    #[test]
    fn admits_once_and_the_same_node_again() {
        let mut record = token().record(at(100), "anna".into());
        let presented = token().presented();
        assert_eq!(check(Some(&record), &presented, node(1), 50), Ok(()));
        record.used_by = Some(node(1));
        assert_eq!(check(Some(&record), &presented, node(1), 50), Ok(()), "its reply may have been lost");
        let used = TokenError::Used { id: token().id, by: node(1) };
        assert_eq!(check(Some(&record), &presented, node(2), 50), Err(used));
    }

    #[test]
    fn each_bad_token_is_refused_with_its_own_reason() {
        let record = token().record(at(100), "anna".into());
        let id = token().id;
        let presented = token().presented();
        assert_eq!(
            check(Some(&record), &presented, node(1), 100),
            Err(TokenError::Expired { id, at: at(100) })
        );

        let forged = PresentedToken { secret: TokenSecret::from_bytes([4; 32]), ..token().presented() };
        assert_eq!(check(Some(&record), &forged, node(1), 50), Err(TokenError::Forged { id }));
        assert_eq!(check(Some(&record), &forged, node(1), 200), Err(TokenError::Forged { id }));
        assert_eq!(check(None, &presented, node(1), 50), Err(TokenError::Forged { id }));

        let theirs = ClusterId::from_parts(1, 2);
        let foreign = PresentedToken { cluster: theirs, ..presented };
        let ours = token().cluster;
        assert_eq!(
            check(Some(&record), &foreign, node(1), 50),
            Err(TokenError::OtherCluster { id, theirs, ours })
        );
    }

    #[test]
    fn every_refusal_names_the_remedy() {
        let id = token().id;
        for error in [
            TokenError::Forged { id },
            TokenError::Expired { id, at: at(1) },
            TokenError::Used { id, by: node(1) },
            TokenError::OtherCluster { id, theirs: ClusterId::from_parts(1, 2), ours: token().cluster },
        ] {
            let text = relupd_core::chain(&error);
            assert!(text.contains(&id.to_string()) && text.contains("`relupctl cluster token`"), "{text}");
        }
    }

    #[test]
    fn the_secret_is_in_neither_debug_output_nor_record() {
        let token = token();
        assert!(format!("{token:?}").contains("TokenSecret(secret)"));
        let record = serde_json::to_string(&token.record(at(1), "anna".into())).unwrap();
        assert!(!record.contains(&data_encoding::HEXLOWER.encode(token.secret.as_bytes())));
    }
}
