//! Descriptions of values that the VM can be searched for.

use crate::beam::Kind;
use crate::libraries::Store;
use relupd_release::ApplicationName;
use relupd_release::function::FunctionId;
use relupd_release::verdict::Accepted;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// Values that the new code cannot work with.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Shape {
    /// Structs of this module that do not have exactly these keys.
    Struct { module: String, keys: BTreeSet<String> },
    /// Tuples with this tag and size.
    Tuple { tag: String, size: u64 },
    /// Tuples of this size without a tag, and the rows of this size in tables with these names.
    Plain { size: u64, tables: BTreeSet<String> },
    /// Plain maps that have all of these keys, but not the one that is required now.
    Map { has: BTreeSet<String>, lacks: String },

    // The others are stored apart from those above, in `Changes::outdated`.
    /// This atom. As a key of a map it only counts if `counts_as_key`.
    Atom { name: String, counts_as_key: bool },
    /// Maps, or structs of the module `of`, whose value under this key is neither an atom nor of this kind.
    Field { of: Option<String>, key: String, kind: Kind },
    /// Keyword lists that have one of these keys, but not the one that is required now.
    Keywords { has: BTreeSet<String>, lacks: String },
    /// Maps with computed keys, whose values are not tuples of this size.
    Values { size: u64, fixed_keys: BTreeSet<String> },
    /// `fun M:F/A` and `{M, F, Arguments}`. If `is_scheduled`, any job of OTP's timer server may be one.
    Function { function: FunctionId, is_scheduled: bool },
    /// This module's name.
    Module(String),
    /// A path that leads to one of these files of an application, or to a directory above it.
    Path { application: ApplicationName, paths: BTreeSet<String> },
    /// An entry of this store whose key or table has one of these names.
    Stored { store: Store, names: BTreeSet<String> },
}

impl Shape {
    /// Whether the shape is only a name or a path. A place that could not be searched then counts only near the changed module.
    pub(crate) const fn is_reference(&self) -> bool {
        matches!(self, Self::Function { .. } | Self::Module(_) | Self::Path { .. })
    }

    /// The words that complete `3 processes hold ...` for this shape.
    pub(crate) const fn noun(&self) -> &'static str {
        match self {
            Self::Struct { .. }
            | Self::Tuple { .. }
            | Self::Plain { .. }
            | Self::Map { .. }
            | Self::Keywords { .. }
            | Self::Stored { .. } => "one",
            Self::Atom { .. } => "it",
            Self::Field { .. } | Self::Values { .. } => "something else",
            Self::Function { .. } | Self::Module(_) => "its name",
            Self::Path { .. } => "a path into the old release",
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShapeChange {
    pub shape: Shape,
    /// For example, `struct Shop.Cart gained :adds`.
    pub description: String,
    /// The changed modules that define, build or require the shape.
    pub modules: BTreeSet<String>,
    /// Whether the shape is so common that it only counts in the processes of these modules, and of those near them.
    pub is_local: bool,
    /// Whether a value that fits the new code can be told from one that does not.
    pub is_verifiable: bool,
}

impl ShapeChange {
    /// A change whose values count wherever the VM holds them.
    pub(crate) fn anywhere(module: &str, shape: Shape, description: String) -> Self {
        Self {
            shape,
            description,
            modules: [module.to_owned()].into(),
            is_local: false,
            is_verifiable: false,
        }
    }

    /// A change whose values are so common that they only count near this module.
    pub(crate) fn near(module: &str, shape: Shape, description: String) -> Self {
        Self { is_local: true, ..Self::anywhere(module, shape, description) }
    }

    /// Whether the spec lets the VM keep such values.
    #[must_use]
    pub fn is_accepted(&self, accepted: &Accepted) -> bool {
        match &self.shape {
            Shape::Path { paths, .. } => {
                paths.iter().all(|path| accepted.covers_file(path))
                    || self.modules.iter().any(|module| accepted.covers(module))
            }
            Shape::Stored { .. } => self.modules.iter().all(|module| accepted.covers(module)),
            _ => self.modules.iter().all(|module| accepted.is_safe(module)),
        }
    }
}
