//! What is known about a value without running the code.

use std::hash::{DefaultHasher, Hash, Hasher as _};
use std::rc::Rc;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Origin {
    Parameter(u64),
    /// The result of the site at this position.
    Site(usize),
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum Known {
    #[default]
    Nothing,
    Atom(Rc<str>),
    /// The result of `self()`.
    OwnProcess,
    Parameter(u64),
    /// Nested tuples are left unknown.
    Tuple(Rc<[Self]>),
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Value {
    /// A hash of the operations that compute it.
    pub(crate) fingerprint: u64,
    pub(crate) origins: Rc<[Origin]>,
    pub(crate) known: Known,
}

impl Value {
    pub(super) fn constant(content: impl Hash) -> Self {
        Self::computed(content, [])
    }

    pub(super) fn parameter(number: u64) -> Self {
        let origin = Origin::Parameter(number);
        Self { origins: [origin].into(), known: Known::Parameter(number), ..Self::constant(origin) }
    }

    pub(super) fn computed<'v>(operation: impl Hash, inputs: impl IntoIterator<Item = &'v Self>) -> Self {
        let mut hasher = DefaultHasher::new();
        let mut origins = Vec::new();
        operation.hash(&mut hasher);
        for input in inputs {
            hasher.write_u64(input.fingerprint);
            origins.extend_from_slice(&input.origins);
        }
        origins.sort();
        origins.dedup();
        Self { fingerprint: hasher.finish(), origins: origins.into(), known: Known::Nothing }
    }

    pub(crate) fn sites(&self) -> impl Iterator<Item = usize> {
        self.origins.iter().filter_map(|origin| match origin {
            Origin::Site(index) => Some(*index),
            Origin::Parameter(_) => None,
        })
    }

    pub(crate) fn atom(&self) -> Option<&str> {
        self.known.atom()
    }
}

impl Known {
    pub(super) fn tuple(elements: impl Iterator<Item = Self>) -> Self {
        let flat = |element| if matches!(element, Self::Tuple(_)) { Self::Nothing } else { element };
        Self::Tuple(elements.map(flat).collect())
    }

    pub(crate) fn atom(&self) -> Option<&str> {
        if let Self::Atom(name) = self { Some(name) } else { None }
    }

    /// The elements of a tuple, or else the value itself.
    pub(crate) fn parts(&self) -> &[Self] {
        if let Self::Tuple(elements) = self { elements } else { std::slice::from_ref(self) }
    }
}
