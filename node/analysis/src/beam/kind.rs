//! The types of values, and the names of keys.

use crate::libraries::LIBRARIES;
use relupd_release::function::{FunctionId, source_name};
use relupd_release::terms::Term;
use serde::{Deserialize, Serialize};
use std::fmt;

/// The type of a value, as far as a pattern can tell it from another.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Kind {
    Number,
    Binary,
    List,
    Tuple(u64),
    Map,
    Struct(String),
}

impl Kind {
    /// An atom has no kind, because `nil` or `undefined` can replace a value of any type.
    pub(super) fn of(term: &Term) -> Option<Self> {
        Some(match term {
            Term::Integer(_) | Term::BigInteger(_) | Term::Float(_) => Self::Number,
            Term::Binary(_) | Term::Bits { .. } => Self::Binary,
            Term::String(_) | Term::List(_) | Term::ImproperList(..) => Self::List,
            Term::Tuple(elements) => Self::Tuple(elements.len() as u64),
            Term::Map(_) => match term.get("__struct__").and_then(Term::as_atom) {
                Some(module) => Self::Struct(module.to_owned()),
                None => Self::Map,
            },
            Term::Atom(_) | Term::Fun { .. } => return None,
        })
    }

    /// The kind that a constructor of the standard libraries returns.
    pub(super) fn returned_by(callee: &FunctionId) -> Option<Self> {
        let values = &LIBRARIES.values;
        if values.returning_structs.contains(callee) {
            Some(Self::Struct(callee.module.clone()))
        } else if values.returning_maps.contains(callee) {
            Some(Self::Map)
        } else if values.returning_pairs.contains(callee) {
            Some(Self::Tuple(2))
        } else {
            None
        }
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Number => f.write_str("a number"),
            Self::Binary => f.write_str("a binary"),
            Self::List => f.write_str("a list"),
            Self::Tuple(size) => write!(f, "a tuple of {size} elements"),
            Self::Map => f.write_str("a map"),
            Self::Struct(module) => write!(f, "a {}", source_name(module)),
        }
    }
}

/// The name of a map's key: an atom as it is, and a string in double quotes. Other keys have none.
pub(super) fn key_name(key: &Term) -> Option<String> {
    match key {
        Term::Atom(name) => Some(name.clone()),
        Term::Binary(text) => Some(format!("\"{}\"", str::from_utf8(text).ok()?)),
        _ => None,
    }
}

/// The key that a [`Shape`](crate::Shape) refers to by this name.
#[must_use]
pub fn key_term(name: &str) -> Term {
    match name.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')) {
        Some(text) => Term::Binary(text.into()),
        None => Term::atom(name),
    }
}
