//! The digests, names and versions that identify releases and their parts. Names and versions end up in file names,
//! so they are validated once, here.

use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;

/// The only content hash in the project: BLAKE3, 32 bytes, written as 64 lower-case hex digits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct Digest([u8; 32]);

#[derive(Debug, thiserror::Error, miette::Diagnostic, PartialEq, Eq)]
#[error("not a digest: {0:?} (expected 64 lower-case hex digits)")]
pub struct InvalidDigest(String);

impl Digest {
    #[must_use]
    pub fn of(content: &[u8]) -> Self {
        Self(blake3::hash(content).into())
    }

    /// Reads the content in parts, so it may be larger than the memory.
    pub fn of_reader(content: impl std::io::Read) -> std::io::Result<Self> {
        Ok(Self(blake3::Hasher::new().update_reader(content)?.finalize().into()))
    }

    /// Wraps a hash that was computed elsewhere, e.g. by an incremental hasher.
    #[must_use]
    pub const fn from_bytes(bytes: [u8; 32]) -> Self {
        Self(bytes)
    }

    #[must_use]
    pub const fn as_bytes(&self) -> &[u8; 32] {
        &self.0
    }

    /// The first twelve hex digits, enough for people to tell digests apart.
    #[must_use]
    pub fn short(&self) -> String {
        let mut text = self.to_string();
        text.truncate(12);
        text
    }
}

impl From<blake3::Hash> for Digest {
    fn from(hash: blake3::Hash) -> Self {
        Self(hash.into())
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&data_encoding::HEXLOWER.encode(&self.0))
    }
}

impl fmt::Debug for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Digest({})", self.short())
    }
}

impl FromStr for Digest {
    type Err = InvalidDigest;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let invalid = || InvalidDigest(text.to_owned());
        let bytes = data_encoding::HEXLOWER.decode(text.as_bytes()).map_err(|_| invalid())?;
        bytes.try_into().map(Self).map_err(|_| invalid())
    }
}

impl From<Digest> for String {
    fn from(digest: Digest) -> Self {
        digest.to_string()
    }
}

impl TryFrom<String> for Digest {
    type Error = InvalidDigest;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse()
    }
}

/// The length limit for a name or version, in bytes. File names are limited to 255 bytes, and paths contain both
/// (`bin/NAME-VSN`, `releases/VSN/NAME.rel`).
const MAX_LEN: usize = 100;

#[derive(Debug, thiserror::Error, miette::Diagnostic, PartialEq, Eq)]
#[error(
    "not a valid {what}: {text:?} (expected 1 to {MAX_LEN} of A-Z a-z 0-9 . _ + ~ -, not starting with '.' or '-')"
)]
pub struct InvalidReleaseText {
    what: &'static str,
    text: String,
}

fn check(what: &'static str, text: &str) -> Result<(), InvalidReleaseText> {
    let ok = !text.is_empty()
        && text.len() <= MAX_LEN
        && !text.starts_with(['.', '-'])
        && text.bytes().all(|b| b.is_ascii_alphanumeric() || b"._+~-".contains(&b));
    if ok { Ok(()) } else { Err(InvalidReleaseText { what, text: text.to_owned() }) }
}

macro_rules! release_text {
    ($(#[$doc:meta])* $name:ident, $what:literal) => {
        $(#[$doc])*
        #[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[serde(into = "String", try_from = "String")]
        pub struct $name(String);

        impl $name {
            #[must_use]
            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&self.0)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&self.0)
            }
        }

        impl FromStr for $name {
            type Err = InvalidReleaseText;

            fn from_str(text: &str) -> Result<Self, Self::Err> {
                check($what, text)?;
                Ok(Self(text.to_owned()))
            }
        }

        impl From<$name> for String {
            fn from(value: $name) -> Self {
                value.0
            }
        }

        impl TryFrom<String> for $name {
            type Error = InvalidReleaseText;

            fn try_from(text: String) -> Result<Self, Self::Error> {
                check($what, &text)?;
                Ok(Self(text))
            }
        }
    };
}

release_text!(
    /// The release's name in its `.rel` file, e.g. `shop`. OTP compares it as a string, and so does relupd.
    ReleaseName,
    "release name"
);
release_text!(
    /// A release's version. OTP does not order versions, and neither does relupd.
    ReleaseVersion,
    "release version"
);
release_text!(
    /// An application's name, e.g. `kernel`: an atom in Erlang, and the first part of its directory name.
    ApplicationName,
    "application name"
);
release_text!(
    /// An application's version: the second part of its directory name.
    ApplicationVersion,
    "application version"
);
release_text!(
    /// The version of ERTS, e.g. `13.1.5`; its directory is `erts-13.1.5`.
    ErtsVersion,
    "ERTS version"
);

impl ErtsVersion {
    /// The OTP release that it belongs to. The two major versions have increased in step since OTP 23 (ERTS 11).
    /// `None` for older versions.
    #[must_use]
    pub fn otp(&self) -> Option<u32> {
        let major: u32 = self.0.split('.').next()?.parse().ok()?;
        (major >= 11).then_some(major.saturating_add(12))
    }
}
