//! Formats of the log and of snapshots.
//!
//! A cluster may run two daemon versions for a while. Each node reports the newest format it can read, and the state
//! records the format that all nodes write. `RaiseFormat` raises it permanently once every node can read the next one.

use serde::de::{Error, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::fmt;
use std::marker::PhantomData;

/// The version of log entries and snapshots, and of the rules that `apply` follows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Format(pub u16);

impl Format {
    /// The oldest format in which this daemon manages apps: that of the previous release. It still reads older ones, and
    /// raises them to this one (`state::migrate`).
    pub const OLDEST_LIVE: Self = Self(15);

    /// The format of 0.7.0.
    pub const OF_0_7: Self = Self(16);

    /// The newest format that this daemon reads; new clusters start with it. All changes share it until it is released.
    /// After that, the first change that an older daemon would misread needs a new format.
    pub const NEWEST: Self = Self::OF_0_7;
}

impl fmt::Display for Format {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A structured fact, or the text that 0.1.0 stored instead. Facts are rendered only for display, so rewording a
/// message does not change the state. Stored text is never rewritten.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FactOrText<F> {
    /// Stored as a string.
    Text(String),
    /// Stored as a one-element list, to distinguish it from a string.
    Fact(F),
}

impl<F> FactOrText<F> {
    /// The stored text, or the rendered fact.
    pub fn words(&self, words: impl FnOnce(&F) -> String) -> String {
        match self {
            Self::Text(text) => text.clone(),
            Self::Fact(fact) => words(fact),
        }
    }
}

impl<F: Serialize> Serialize for FactOrText<F> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Text(text) => serializer.serialize_str(text),
            Self::Fact(fact) => serializer.collect_seq([fact]),
        }
    }
}

impl<'de, F: Deserialize<'de>> Deserialize<'de> for FactOrText<F> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(Reader(PhantomData))
    }
}

struct Reader<F>(PhantomData<F>);

impl<'de, F: Deserialize<'de>> Visitor<'de> for Reader<F> {
    type Value = FactOrText<F>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string or a one-element list")
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Self::Value, E> {
        Ok(FactOrText::Text(text.to_owned()))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Self::Value, A::Error> {
        let fact = list.next_element()?;
        fact.map(FactOrText::Fact).ok_or_else(|| A::Error::invalid_length(0, &self))
    }
}

#[derive(Debug, thiserror::Error, miette::Diagnostic)]
pub enum DecodeError {
    /// Written by a newer daemon.
    #[error("{what} has format {found}, this daemon supports up to {reads}")]
    #[diagnostic(help("install the newer relupd"))]
    NewerFormat { what: &'static str, found: Format, reads: Format },
    #[error("{what} has format {found}, which only development builds of relupd 0.2.0 wrote")]
    #[diagnostic(help(
        "with relupd 0.2.0, run `relupctl cluster raise-format` and `relupctl cluster \
         backup FILE`, then restore that backup"
    ))]
    UnreleasedFormat { what: &'static str, found: Format },
    #[error("{what} is damaged")]
    Damaged {
        what: &'static str,
        #[source]
        source: ciborium::de::Error<std::io::Error>,
    },
    #[error("{what} is empty")]
    Empty { what: &'static str },
}
