//! Identifiers. Each has its own type, so that they cannot be mixed up.

use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;
use ulid::Ulid;

pub use relupd_release::{Digest, ReleaseName, ReleaseVersion};

#[derive(Debug, thiserror::Error, miette::Diagnostic, PartialEq, Eq)]
#[error("not {what}: {text:?} (expected {expected})")]
pub struct InvalidId {
    what: &'static str,
    text: String,
    expected: &'static str,
}

macro_rules! ulid_id {
    ($(#[$doc:meta])* $name:ident, $what:literal) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[serde(transparent)]
        pub struct $name(Ulid);

        impl $name {
            /// The caller supplies the time and the random bits, because this crate has no side effects.
            #[must_use]
            pub const fn from_parts(unix_ms: u64, random: u128) -> Self {
                Self(Ulid::from_parts(unix_ms, random))
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(&self.0, f)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(&self.0, f)
            }
        }

        impl FromStr for $name {
            type Err = InvalidId;

            fn from_str(text: &str) -> Result<Self, Self::Err> {
                Ulid::from_string(text).map(Self).map_err(|_| InvalidId {
                    what: $what,
                    text: text.to_owned(),
                    expected: "26 characters of Crockford base 32",
                })
            }
        }
    };
}

macro_rules! numbered_id {
    ($(#[$doc:meta])* $name:ident, $what:literal, $prefix:literal, $expected:literal) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[serde(transparent)]
        pub struct $name(pub u64);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, concat!($prefix, "{}"), self.0)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(self, f)
            }
        }

        impl FromStr for $name {
            type Err = InvalidId;

            fn from_str(text: &str) -> Result<Self, Self::Err> {
                text.strip_prefix($prefix)
                    .and_then(|number| number.parse().ok())
                    .map(Self)
                    .ok_or_else(|| InvalidId { what: $what, text: text.to_owned(), expected: $expected })
            }
        }
    };
}

ulid_id!(
    /// A host that runs relupd. Part of the node's certificate, never reused.
    NodeId,
    "a node id"
);
ulid_id!(
    /// A cluster. A daemon refuses a state directory, peer or token of another cluster.
    ClusterId,
    "a cluster id"
);
ulid_id!(
    /// A proposal. It is applied once, however often it is sent.
    CommandId,
    "a command id"
);
ulid_id!(TokenId, "a token id");
numbered_id!(
    /// A plan, numbered by the cluster: `p12`.
    PlanId,
    "a plan id",
    "p",
    "p and a number, e.g. p12"
);
numbered_id!(
    /// A rollout, numbered by the cluster: `r7`.
    RolloutId,
    "a rollout id",
    "r",
    "r and a number, e.g. r7"
);
numbered_id!(
    /// The number of an order (assignment), increasing across the cluster. A node follows only its newest order.
    Generation,
    "a generation",
    "g",
    "g and a number, e.g. g3"
);
numbered_id!(
    /// An app's settings, numbered after the plan that introduced them: p12 introduces s12. Those that 0.1.0 deployed
    /// are s0.
    #[derive(Default)]
    SettingsId,
    "a settings id",
    "s",
    "s and a number, e.g. s12"
);
numbered_id!(
    /// The node's raft id. Never reused, not even after `node remove`.
    RaftId,
    "a raft id",
    "",
    "a number"
);

impl SettingsId {
    /// The settings that an app was started with by 0.1.0, which did not number them.
    pub const UNNUMBERED: Self = Self(0);

    #[must_use]
    pub fn is_unnumbered(&self) -> bool {
        *self == Self::UNNUMBERED
    }
}

/// Identifies one boot of a VM. It changes with every start and with every `init:restart`, which keeps the OS
/// pid.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct BootNonce(pub String);

impl fmt::Display for BootNonce {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// An app's name, used in unit, socket and file names.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct AppName(String);

impl AppName {
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for AppName {
    type Err = InvalidId;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let ok = text.len() <= 40
            && text.starts_with(|c: char| c.is_ascii_lowercase())
            && text.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-' || b == b'_');
        if ok {
            Ok(Self(text.to_owned()))
        } else {
            Err(InvalidId {
                what: "an app name",
                text: text.to_owned(),
                expected: "a letter, then up to 39 of a-z 0-9 - _",
            })
        }
    }
}

impl From<AppName> for String {
    fn from(name: AppName) -> Self {
        name.0
    }
}

impl TryFrom<String> for AppName {
    type Error = InvalidId;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse()
    }
}

impl fmt::Display for AppName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for AppName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_app_name_starts_with_a_letter_and_has_at_most_forty_characters() {
        let (longest, too_long) = ("s".repeat(40), "s".repeat(41));
        for good in ["s", "shop", "shop-2_b", "z9", &longest] {
            assert_eq!(good.parse::<AppName>().map(|name| name.to_string()), Ok(good.to_owned()));
        }
        let bad = [
            "",
            "Shop",
            "2shop",
            "-shop",
            "_shop",
            "sHop",
            "shop.x",
            "sh op",
            "sh/op",
            "sh\u{f6}p",
            &too_long,
        ];
        for bad in bad {
            let refused = bad.parse::<AppName>().expect_err(bad).to_string();
            assert!(refused.starts_with(&format!("not an app name: {bad:?} (expected ")), "{refused}");
        }
    }

    #[test]
    fn ids_print_the_same_for_display_and_debug() {
        let name: AppName = "shop".parse().expect("a name");
        assert_eq!((name.to_string(), format!("{name:?}")), ("shop".to_owned(), "shop".to_owned()));
        assert_eq!(BootNonce("1-2".to_owned()).to_string(), "1-2");
        assert_eq!(format!("{} {:?}", PlanId(12), RolloutId(7)), "p12 r7");
        assert_eq!(format!("{} {:?}", Generation(3), RaftId(4)), "g3 4");
        let node = NodeId::from_parts(1, 2);
        assert_eq!(node.to_string(), format!("{node:?}"));
    }

    #[test]
    fn ids_parse_what_they_print_and_no_other_kind() {
        let node = NodeId::from_parts(1_700_000_000_000, 7);
        assert_eq!(node.to_string().parse(), Ok(node));
        assert_eq!("p12".parse(), Ok(PlanId(12)));
        for bad in ["", "12", "p", "r12", "p-1", "p1x"] {
            assert!(bad.parse::<PlanId>().is_err(), "{bad:?}");
        }
        assert!("r12".parse::<NodeId>().is_err());
    }
}
