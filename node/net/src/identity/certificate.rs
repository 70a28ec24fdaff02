//! The contents of certificates: names, serial numbers and validity.

use jiff::Timestamp;
use relupd_core::ids::{ClusterId, Digest, InvalidId, NodeId};
use relupd_core::state::node::Role;
use std::fmt;
use std::str::FromStr;
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::X509Certificate;

const SCHEME: &str = "relupd://";

/// The name of an operator, as it appears in certificates and the command history.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct OperatorName(String);

/// The holder of a verified certificate. Its name is in one URI SAN: `relupd://CLUSTER/node/NODE` or
/// `relupd://CLUSTER/operator/NAME?role=ROLE`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerIdentity {
    Node {
        cluster: ClusterId,
        node: NodeId,
        serial: Serial,
    },
    /// A person or a program that uses `relupctl`.
    Operator {
        cluster: ClusterId,
        name: OperatorName,
        role: Role,
        serial: Serial,
    },
}

/// Why a certificate does not identify a valid holder.
#[derive(Debug, thiserror::Error, miette::Diagnostic)]
pub enum InvalidPeer {
    #[error("the certificate is not valid X.509")]
    NotX509,
    /// Several names would be ambiguous.
    #[error("the certificate has {0} relupd:// names but must have exactly one")]
    Names(usize),
    #[error(
        "the certificate's name {0:?} is neither relupd://CLUSTER/node/NODE nor relupd://CLUSTER/operator/NAME?role=ROLE"
    )]
    Name(String),
    #[error("the certificate's name {name:?} is malformed")]
    Part {
        name: String,
        #[source]
        source: InvalidId,
    },
    #[error(transparent)]
    Serial(#[from] InvalidSerial),
    #[error("the certificate's validity is out of range")]
    Validity,
}

impl PeerIdentity {
    /// Reads a certificate in DER. This does not verify its chain.
    pub fn from_certificate(der: &[u8]) -> Result<(Self, Validity), InvalidPeer> {
        let (_, certificate) = x509_parser::parse_x509_certificate(der).map_err(|_| InvalidPeer::NotX509)?;
        let name = sole_name(&certificate)?;
        let serial = Serial::from_der_integer(certificate.raw_serial())?;
        let timestamp = |seconds| Timestamp::from_second(seconds).map_err(|_| InvalidPeer::Validity);
        let validity = Validity {
            from: timestamp(certificate.validity().not_before.timestamp())?,
            until: timestamp(certificate.validity().not_after.timestamp())?,
        };
        Ok((Self::from_name(&name, serial)?, validity))
    }

    /// The name for the certificate's URI SAN.
    #[must_use]
    pub fn to_name(&self) -> String {
        match self {
            Self::Node { cluster, node, .. } => format!("{SCHEME}{cluster}/node/{node}"),
            Self::Operator { cluster, name, role, .. } => {
                format!("{SCHEME}{cluster}/operator/{name}?role={role}")
            }
        }
    }

    #[must_use]
    pub const fn cluster(&self) -> ClusterId {
        match self {
            Self::Node { cluster, .. } | Self::Operator { cluster, .. } => *cluster,
        }
    }

    #[must_use]
    pub const fn serial(&self) -> Serial {
        match self {
            Self::Node { serial, .. } | Self::Operator { serial, .. } => *serial,
        }
    }

    fn from_name(text: &str, serial: Serial) -> Result<Self, InvalidPeer> {
        let unknown = || InvalidPeer::Name(text.to_owned());
        let part = |source| InvalidPeer::Part { name: text.to_owned(), source };
        let mut parts = text.strip_prefix(SCHEME).ok_or_else(unknown)?.splitn(3, '/');
        let (Some(cluster), Some(kind), Some(rest)) = (parts.next(), parts.next(), parts.next()) else {
            return Err(unknown());
        };
        let cluster = cluster.parse().map_err(part)?;
        match kind {
            "node" => Ok(Self::Node { cluster, node: rest.parse().map_err(part)?, serial }),
            "operator" => {
                let (name, role) = rest.split_once("?role=").ok_or_else(unknown)?;
                let role = role.parse().map_err(|_| unknown())?;
                Ok(Self::Operator { cluster, name: name.parse().map_err(|_| unknown())?, role, serial })
            }
            _ => Err(unknown()),
        }
    }
}

impl fmt::Display for PeerIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Node { node, .. } => write!(f, "node {node}"),
            Self::Operator { name, role, .. } => write!(f, "operator {name} ({role})"),
        }
    }
}

fn sole_name(certificate: &X509Certificate<'_>) -> Result<String, InvalidPeer> {
    let extension = certificate.subject_alternative_name().map_err(|_| InvalidPeer::NotX509)?;
    let names: Vec<&str> = extension
        .into_iter()
        .flat_map(|extension| &extension.value.general_names)
        .filter_map(|name| match name {
            GeneralName::URI(uri) if uri.starts_with(SCHEME) => Some(*uri),
            _ => None,
        })
        .collect();
    match names[..] {
        [name] => Ok(name.to_owned()),
        _ => Err(InvalidPeer::Names(names.len())),
    }
}

#[derive(Debug, thiserror::Error, miette::Diagnostic, PartialEq, Eq)]
#[error("invalid operator name {0:?} (expected a letter, then up to 63 of a-z 0-9 . _ -)")]
pub struct InvalidOperatorName(String);

impl FromStr for OperatorName {
    type Err = InvalidOperatorName;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let ok = text.len() <= 64
            && text.starts_with(|c: char| c.is_ascii_lowercase())
            && text.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b"._-".contains(&b));
        if ok { Ok(Self(text.to_owned())) } else { Err(InvalidOperatorName(text.to_owned())) }
    }
}

impl fmt::Display for OperatorName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for OperatorName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

const SERIAL_LENGTH: usize = 16;

/// The serial number of a certificate: 126 random bits, so that two voters can issue certificates concurrently.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Serial([u8; SERIAL_LENGTH]);

#[derive(Debug, thiserror::Error, miette::Diagnostic, PartialEq, Eq)]
#[error("invalid certificate serial {0:?} (expected 32 lower-case hex digits)")]
pub struct InvalidSerial(String);

impl Serial {
    /// Sets the top bits so that the DER integer is positive and always 16 bytes long (RFC 5280, 4.1.2.2).
    #[must_use]
    pub const fn from_random(mut bytes: [u8; SERIAL_LENGTH]) -> Self {
        bytes[0] = bytes[0] & 0x7f | 0x40;
        Self(bytes)
    }

    /// The content of the DER integer.
    #[must_use]
    pub const fn as_bytes(&self) -> &[u8; SERIAL_LENGTH] {
        &self.0
    }

    /// Parses the content of a certificate's DER integer. Any other length means that relupd did not issue it.
    pub fn from_der_integer(bytes: &[u8]) -> Result<Self, InvalidSerial> {
        bytes.try_into().map(Self).map_err(|_| InvalidSerial(data_encoding::HEXLOWER.encode(bytes)))
    }
}

impl fmt::Display for Serial {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&data_encoding::HEXLOWER.encode(&self.0))
    }
}

impl fmt::Debug for Serial {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl FromStr for Serial {
    type Err = InvalidSerial;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        data_encoding::HEXLOWER
            .decode(text.as_bytes())
            .ok()
            .and_then(|bytes| bytes.try_into().ok())
            .map(Self)
            .ok_or_else(|| InvalidSerial(text.to_owned()))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Validity {
    pub from: Timestamp,
    pub until: Timestamp,
}

impl Validity {
    /// The midpoint of the period. For a 30-day certificate, that leaves 15 days to notice that renewal is failing.
    #[must_use]
    pub fn renew_at(&self) -> Timestamp {
        let (from, until) = (self.from.as_second(), self.until.as_second());
        let half = from + until.saturating_sub(from) / 2;
        Timestamp::from_second(half).unwrap_or(self.from)
    }

    #[must_use]
    pub fn renewal_due(&self, now: Timestamp) -> bool {
        now >= self.renew_at()
    }

    #[must_use]
    pub fn is_in_last_third(&self, now: Timestamp) -> bool {
        now.duration_until(self.until) < self.from.duration_until(self.until) / 3
    }
}

/// The digests by which a certificate is matched with a recorded key or with its CA.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CertificateDigests {
    pub key: Digest,
    pub subject: Digest,
    /// The `subject` of its CA. No two CAs have the same name.
    pub issuer: Digest,
}

impl CertificateDigests {
    pub fn of(der: &[u8]) -> Result<Self, InvalidPeer> {
        let (_, certificate) = x509_parser::parse_x509_certificate(der).map_err(|_| InvalidPeer::NotX509)?;
        Ok(Self {
            key: Digest::of(certificate.public_key().raw),
            subject: Digest::of(certificate.subject().as_raw()),
            issuer: Digest::of(certificate.issuer().as_raw()),
        })
    }

    pub fn of_pem(text: &str) -> Result<Self, InvalidPeer> {
        Self::of(&super::pem::decode(text).ok_or(InvalidPeer::NotX509)?)
    }

    /// Compares names only. The handshake verifies signatures.
    #[must_use]
    pub fn is_from(&self, authority_pem: &str) -> bool {
        Self::of_pem(authority_pem).is_ok_and(|authority| authority.subject == self.issuer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn renews_at_the_midpoint_and_not_before() {
        let day = |days: i64| Timestamp::from_second(days * 86_400).unwrap();
        let validity = Validity { from: day(100), until: day(130) };
        assert!(!validity.renewal_due(day(114)));
        assert!(validity.renewal_due(day(115)));
        assert!(validity.renewal_due(day(131)), "an expired certificate is due as well");
        assert!(!validity.is_in_last_third(day(120)) && validity.is_in_last_third(day(121)));
    }
}
