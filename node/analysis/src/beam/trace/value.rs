//! What the tracker keeps in a register.

use crate::beam::kind::Kind;
use relupd_release::terms::Term;
use std::hash::{DefaultHasher, Hash, Hasher as _};
use std::rc::Rc;

#[derive(Clone, Debug, Default)]
pub(crate) struct Value {
    /// A hash of the operations that compute the value.
    pub(crate) fingerprint: u64,
    /// The parameters and sites that the value is computed from, sorted and without duplicates.
    pub(crate) origins: Rc<[Origin]>,
    pub(crate) known: Known,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Origin {
    Parameter(u64),
    /// The parameter as a whole, which a tuple, a list or a map was built from. The value has the origin `Parameter` too.
    WholeParameter(u64),
    /// The result of the site at this index.
    Site(usize),
}

/// What is true of a value in every run of the function.
#[derive(Clone, Debug, Default)]
pub(crate) enum Known {
    #[default]
    Nothing,
    Constant(Rc<Term>),
    /// The function builds a tuple of these elements.
    Tuple(Rc<[Self]>),
    /// Only the type of the value is known.
    OfKind(Kind),
    /// The value is the function's parameter with this number, unchanged.
    Parameter(u64),
    /// The value is the first element of the parameter with this number.
    FirstElementOf(u64),
    /// The value is the result of `self()`.
    OwnProcess,
}

impl Value {
    /// A value that depends on nothing but `content`.
    pub(super) fn constant(content: impl Hash) -> Self {
        Self::computed(content, [])
    }

    pub(super) fn parameter(number: u64) -> Self {
        let origin = Origin::Parameter(number);
        Self { origins: [origin].into(), known: Known::Parameter(number), ..Self::constant(origin) }
    }

    /// The result of applying `operation` to `inputs`.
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

    pub(super) fn known_as(self, known: Known) -> Self {
        Self { known, ..self }
    }

    pub(super) fn is_same_as(&self, other: &Self) -> bool {
        self.fingerprint == other.fingerprint && self.origins == other.origins
    }

    /// The indexes of the sites that the value comes from.
    pub(crate) fn sites(&self) -> impl Iterator<Item = usize> {
        self.origins.iter().filter_map(|origin| match origin {
            Origin::Site(index) => Some(*index),
            Origin::Parameter(_) | Origin::WholeParameter(_) => None,
        })
    }

    /// Notes that the value becomes part of a larger term.
    pub(super) fn mark_as_element(&mut self) {
        if let Known::Parameter(number) = self.known {
            self.origins = [Origin::Parameter(number), Origin::WholeParameter(number)].into();
        }
    }

    /// Whether the value is this parameter, or contains all of it.
    pub(crate) fn has_whole_parameter(&self, number: u64) -> bool {
        matches!(self.known, Known::Parameter(own) if own == number)
            || self.origins.contains(&Origin::WholeParameter(number))
    }

    pub(crate) fn comes_from(&self, site: usize) -> bool {
        self.origins.contains(&Origin::Site(site))
    }

    pub(crate) fn atom(&self) -> Option<&str> {
        self.known.atom()
    }
}

impl Known {
    pub(super) fn constant(term: Term) -> Self {
        Self::Constant(Rc::new(term))
    }

    /// A tuple of these elements. One that is a built tuple itself becomes unknown, so that tuples cannot nest without a
    /// limit.
    pub(super) fn tuple(elements: &[Value]) -> Self {
        let flattened = |element: &Value| match &element.known {
            Self::Tuple(_) => Self::Nothing,
            other => other.clone(),
        };
        Self::Tuple(elements.iter().map(flattened).collect())
    }

    pub(crate) fn term(&self) -> Option<&Term> {
        if let Self::Constant(term) = self { Some(term) } else { None }
    }

    pub(crate) fn atom(&self) -> Option<&str> {
        self.term()?.as_atom()
    }

    pub(crate) fn kind(&self) -> Option<Kind> {
        match self {
            Self::Constant(term) => Kind::of(term),
            Self::Tuple(elements) => Some(Kind::Tuple(elements.len() as u64)),
            Self::OfKind(kind) => Some(kind.clone()),
            Self::Nothing | Self::Parameter(_) | Self::FirstElementOf(_) | Self::OwnProcess => None,
        }
    }

    /// The atom that the value is, or that it has as the first element of a tuple.
    pub(crate) fn tag(&self) -> Option<&str> {
        *self.atoms_of_elements().first()?
    }

    /// The atom that the value is, or the first one among the elements of a tuple.
    pub(crate) fn first_atom(&self) -> Option<&str> {
        self.atoms_of_elements().into_iter().flatten().next()
    }

    /// The parameter that the value is, or those among the elements of a tuple.
    pub(crate) fn parameters(&self) -> Vec<u64> {
        match self {
            Self::Parameter(number) => vec![*number],
            Self::Tuple(elements) => elements.iter().flat_map(Self::parameters).collect(),
            Self::Nothing
            | Self::Constant(_)
            | Self::OfKind(_)
            | Self::FirstElementOf(_)
            | Self::OwnProcess => Vec::new(),
        }
    }

    /// A value that is no tuple counts as its own only element.
    fn atoms_of_elements(&self) -> Vec<Option<&str>> {
        if let Self::Tuple(elements) = self {
            return elements.iter().map(Self::atom).collect();
        }
        match self.term().and_then(Term::as_tuple) {
            Some(elements) => elements.iter().map(Term::as_atom).collect(),
            None => vec![self.atom()],
        }
    }
}
