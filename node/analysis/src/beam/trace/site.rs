//! The result of tracking a function: the places at which it refers to other code.

use super::tags::Tags;
use super::value::{Known, Value};
use crate::beam::noise::Noise;
use crate::libraries::LIBRARIES;
use crate::reachable::reachable;
use relupd_release::function::FunctionId;
use relupd_release::terms::Term;
use rustc_hash::FxHashMap;
use std::collections::BTreeSet;

/// What the tracker has found in one function. Funs and comprehensions are functions of their own here.
#[derive(Debug)]
pub(crate) struct Trace {
    pub(crate) id: FunctionId,
    /// The function's own index in the module, followed by those of its funs and comprehensions.
    pub(crate) parts: Vec<usize>,
    /// The sites in the order of execution, so each depends only on earlier ones.
    pub(crate) sites: Vec<Site>,
    /// Any of the `returns`.
    pub(crate) result: Value,
    /// The value of each return and each tail call.
    pub(crate) returns: Vec<Value>,
    /// What decides whether each of the `returns` is reached.
    pub(crate) exits: Vec<Value>,
    pub(crate) tags_of_returns: Vec<Tags>,
    /// The arguments of each call and the operands of each map update, by the position of the instruction.
    pub(super) inputs: FxHashMap<usize, Vec<Known>>,
    /// The positions of the map updates.
    pub(super) map_updates: Vec<usize>,
}

/// A place at which a function refers to other code.
#[derive(Debug)]
pub(crate) struct Site {
    /// If this is false, the site only creates a fun or names a module.
    pub(crate) is_call: bool,
    pub(crate) target: Target,
    /// For a fun, the values that it captures. A fun, module or name that is called through a variable comes last.
    pub(crate) arguments: Vec<Value>,
    /// What decides whether the site is reached.
    pub(crate) condition: Value,
    pub(crate) tags: Tags,
    /// Two versions of a function agree in this if they compute the target and the arguments alike.
    pub(crate) fingerprint: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Target {
    /// The function at this index in the module.
    Local(usize),
    Remote(FunctionId),
    /// A function that is chosen at run time. `None` stands for a part that is computed.
    Dynamic {
        module: Option<String>,
        name: Option<String>,
        arity: Option<u64>,
    },
    /// A function whose module and name both come from the application environment.
    Configured,
    /// Whichever fun is in the last argument.
    Fun,
    /// A module whose name is used as a value.
    Module(String),
}

#[derive(Clone, Copy)]
pub(crate) struct Context<'c> {
    /// Whether the release has a module of this name, apart from those of OTP and Elixir.
    pub(crate) is_module: &'c dyn Fn(&str) -> bool,
    /// The noise to remove, so that the fingerprints of two builds can be compared. Removing it takes time.
    pub(crate) noise: Option<Noise<'c>>,
}

impl Context<'_> {
    /// For a caller that only wants to know the values in one module.
    pub(crate) const ONE_MODULE: Self = Self { is_module: &|_| false, noise: None };
}

impl Site {
    /// The function of another module that the site names.
    pub(crate) const fn remote(&self) -> Option<&FunctionId> {
        if let Target::Remote(callee) = &self.target { Some(callee) } else { None }
    }

    /// The name of the table or the key, if this is a call to a store.
    pub(crate) fn store_name(&self) -> Option<&str> {
        self.arguments.first()?.known.first_atom()
    }

    /// Whether an argument comes from the site at this index.
    pub(crate) fn uses(&self, site: usize) -> bool {
        self.arguments.iter().any(|argument| argument.comes_from(site))
    }
}

impl Trace {
    /// What is known about the arguments of the call, or the operands of the map update, at this position.
    pub(crate) fn inputs_at(&self, position: usize) -> &[Known] {
        self.inputs.get(&position).map_or(&[], Vec::as_slice)
    }

    /// The maps that the function builds at run time, each with only its constant entries.
    pub(crate) fn built_maps(&self) -> impl Iterator<Item = Term> {
        self.map_updates.iter().map(|position| {
            let [_, source, _, _, _, pairs @ ..] = self.inputs_at(*position) else {
                return Term::Map(Vec::new());
            };
            let constant =
                |pair: &[Known]| Some((pair.first()?.term()?.clone(), pair.get(1)?.term()?.clone()));
            let mut entries = Vec::from_iter(pairs.chunks(2).filter_map(constant));
            if let Some(Term::Map(earlier)) = source.term() {
                entries.extend(earlier.iter().cloned());
            }
            Term::Map(entries)
        })
    }

    /// The sites of this function and of its funs. `module` has the traces of all functions.
    pub(crate) fn sites_with_funs<'m>(&self, module: &'m [Self]) -> impl Iterator<Item = &'m Site> {
        self.parts.iter().flat_map(|part| &module[*part].sites)
    }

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

    /// Whether the fun that the site at this index creates may be kept. It is not if only the next call gets it, and that
    /// call is done with it when it returns, as `lists:map/2` is.
    pub(crate) fn may_keep_fun(&self, creation: usize) -> bool {
        let Some(next_call) = self.sites[creation..].iter().find(|site| site.is_call) else { return true };
        let is_the_fun = |argument: &Value| argument.fingerprint == self.sites[creation].fingerprint;
        let is_eager = next_call.remote().is_some_and(|callee| LIBRARIES.functions.eager.contains(callee));
        if !is_eager || !next_call.arguments.iter().any(is_the_fun) {
            return true;
        }
        let is_derived_from_it = |argument: &&Value| argument.comes_from(creation);
        let uses = self.sites.iter().flat_map(|site| &site.arguments).filter(is_derived_from_it).count();
        uses > 1 || self.result.comes_from(creation)
    }
}
