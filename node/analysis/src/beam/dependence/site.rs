//! A function as a list of the places at which it refers to other code.

use super::value::{Known, Value};
use crate::beam::calls::reachable;
use crate::beam::noise::Noise;
use relupd_release::function::FunctionId;
use std::collections::BTreeSet;

/// One function. Funs and comprehensions are functions of their own here.
#[derive(Debug)]
pub(crate) struct Dependence {
    pub(crate) id: FunctionId,
    /// Its own position in the module, followed by those of its funs and comprehensions.
    pub(crate) parts: Vec<usize>,
    /// A site depends only on earlier ones.
    pub(crate) sites: Vec<Site>,
    pub(crate) result: Value,
}

/// A place at which a function refers to other code.
#[derive(Debug)]
pub(crate) struct Site {
    /// Otherwise it only creates a fun, or names a module.
    pub(crate) is_call: bool,
    pub(crate) target: Target,
    /// For a fun, the values that it captures. A fun, module or name that is called through a variable comes last.
    pub(crate) arguments: Vec<Value>,
    /// What decides whether the site is reached.
    pub(crate) control: Value,
    /// Equal in two versions of a function if the target and the arguments are computed alike.
    pub(crate) fingerprint: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Target {
    /// The function at this position in the module.
    Local(usize),
    Remote(FunctionId),
    /// `None` stands for a part that is computed.
    Dynamic {
        module: Option<String>,
        name: Option<String>,
        arity: Option<u64>,
    },
    Fun,
    Module(String),
}

#[derive(Clone, Copy)]
pub(crate) struct Context<'c> {
    /// Whether the release has a module of this name, apart from those of OTP and Elixir.
    pub(crate) is_module: &'c dyn Fn(&str) -> bool,
    /// Fingerprints can be compared between two builds only with this, which takes longer.
    pub(crate) noise: Option<Noise<'c>>,
}

impl Site {
    /// The atom in its first argument, which names the table or the key in a call to a store.
    pub(crate) fn store(&self) -> Option<&str> {
        self.arguments.first()?.known.parts().iter().find_map(Known::atom)
    }
}

impl Dependence {
    /// The sites that these values come from, directly or through the arguments of those that `passes_on` selects.
    pub(crate) fn sites_behind<'v>(
        &self,
        values: impl IntoIterator<Item = &'v Value>,
        passes_on: impl Fn(&Site) -> bool,
    ) -> BTreeSet<usize> {
        reachable(values.into_iter().flat_map(Value::sites), |index| {
            let site = &self.sites[index];
            let arguments = if passes_on(site) { site.arguments.as_slice() } else { &[] };
            arguments.iter().flat_map(Value::sites)
        })
    }
}
