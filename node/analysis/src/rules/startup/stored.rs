//! Finds the stores in which the app may have kept a result of changed code, to use it again.

use crate::beam::{FunctionId, Interface, Keys, Symbol};
use crate::releases::program::Program;
use crate::rules::shapes::declared::{Shape, ShapeChange, Store};
use crate::rules::shapes::outdated::{COMMON_ATOMS, change};
use crate::rules::startup::roots::{Ancestors, Graph};
use relupd_release::info::ReleaseError;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

type Library = (&'static str, &'static [&'static str], &'static [&'static str], Store);

/// Modules that keep a result, each with the functions that read one, and those that write one.
const STORES: [Library; 6] = [
    ("persistent_term", &["get"], &["put"], Store::PersistentTerm),
    ("application", &["get_env"], &["set_env"], Store::Environment),
    ("Elixir.Application", &["get_env", "fetch_env"], &["put_env"], Store::Environment),
    ("ets", &["lookup", "lookup_element"], &["insert", "insert_new"], Store::Table),
    ("Elixir.Cachex", &["fetch", "fetch!"], &["fetch", "fetch!"], Store::Table),
    (
        "Elixir.ConCache",
        &["get_or_store", "fetch_or_store"],
        &["get_or_store", "fetch_or_store"],
        Store::Table,
    ),
];

/// A table mostly holds data and not results, so only code that is this many calls below its writer counts.
const MAX_CALLS_TO_TABLE: usize = 2;

/// One shape for each changed function whose result a repeatedly called function may have stored.
pub(crate) fn results(
    program: &Program<'_, '_>,
    graph: &Graph<'_, '_, '_>,
    ancestors: &Ancestors<'_>,
    describe: impl Fn(&FunctionId) -> String,
) -> Result<Vec<ShapeChange>, ReleaseError> {
    // Few modules write to a store, while most functions of a large app are above some change.
    let writers = STORES.map(|(module, _, writes, _)| {
        let writing =
            graph.interfaces.iter().filter(|(_, one)| writes.iter().any(|name| one.calls(module, name)));
        BTreeSet::from_iter(writing.map(|(name, _)| *name))
    });
    let mut found = Vec::new();
    if writers.iter().all(BTreeSet::is_empty) {
        return Ok(found);
    }
    for symbol in ancestors.below(ancestors.entries.iter().copied()) {
        let function = program.files.symbols.borrow().id(symbol);
        if !graph.interfaces.contains_key(function.module.as_str()) {
            continue;
        }
        let candidate =
            Candidate { program, interfaces: &graph.interfaces, ancestors, symbol, function: &function };
        let callees = callees(program, &function, symbol, false)?;
        for (library @ (.., store), writers) in STORES.into_iter().zip(&writers) {
            let caches = callees.iter().filter(|callee| writers.contains(callee.module.as_str()));
            let own = match writers.contains(function.module.as_str()) {
                true => candidate.stores(library)?,
                false => Vec::new(),
            };
            for (cause, writer) in [own, candidate.passes_to_a_cache(library, caches)?].concat() {
                let mut names = names_in(program, &writer)?;
                names.extend(names_in(program, &function)?);
                let description = format!("{}, {writer} stores its result", describe(&cause));
                found.push(change(&cause.module, Shape::Stored { store, names }, description, false));
            }
        }
    }
    Ok(found)
}

/// A function above a changed one. Its methods return changed functions, each with the function that stores its result.
struct Candidate<'c, 'p, 'r> {
    program: &'c Program<'p, 'r>,
    interfaces: &'c BTreeMap<&'c str, Rc<Interface>>,
    ancestors: &'c Ancestors<'c>,
    symbol: Symbol,
    function: &'c FunctionId,
}

impl Candidate<'_, '_, '_> {
    fn stores(
        &self,
        (module, reads, writes, store): Library,
    ) -> Result<Vec<(FunctionId, FunctionId)>, ReleaseError> {
        if !self.calls(self.function, module, writes)? {
            return Ok(Vec::new());
        }
        // A persistent term is meant to be written once. Any other write may just be an update, and a callback may read
        // in one clause and write in another.
        let is_cache =
            self.calls(self.function, module, reads)? && !self.function.name.starts_with("handle_");
        let mut found = Vec::new();
        for (cause, path) in self.ancestors.paths_from(self.symbol) {
            let calls = path.len() - 1;
            let counts = store == Store::PersistentTerm
                || (is_cache && calls <= MAX_CALLS_TO_TABLE && (calls > 0 || store != Store::Table))
                || (calls == 1 && self.builds_keys(cause, module, reads)?);
            found.extend(counts.then(|| (cause.clone(), self.function.clone())));
        }
        Ok(found)
    }

    /// Whether a helper of the writer's module also serves a function that only reads, as one that builds keys does.
    fn builds_keys(&self, helper: &FunctionId, module: &str, reads: &[&str]) -> Result<bool, ReleaseError> {
        let own = &self.function.module;
        let readers =
            self.program.callers_in(own, |one| one.module == module && reads.contains(&&*one.name))?;
        let users = self.program.callers_in(own, |one| one == helper)?;
        Ok(helper.module == *own && users.iter().any(|user| user != self.function && readers.contains(user)))
    }

    /// What this function's funs reach, if it calls a function that runs a fun to fill a store.
    fn passes_to_a_cache<'f>(
        &self,
        (module, reads, writes, _): Library,
        callees: impl Iterator<Item = &'f FunctionId>,
    ) -> Result<Vec<(FunctionId, FunctionId)>, ReleaseError> {
        let mut found = Vec::new();
        for cache in callees {
            let runs_a_fun = || {
                Ok::<_, ReleaseError>(
                    self.program.bodies(&cache.module)?.below(cache).any(|body| body.calls_a_fun),
                )
            };
            if !self.calls(cache, module, writes)? || !self.calls(cache, module, reads)? || !runs_a_fun()? {
                continue;
            }
            let (bodies, prefix) = (
                self.program.bodies(&self.function.module)?,
                format!("-{}/{}-", self.function.name, self.function.arity),
            );
            let funs = Vec::from_iter(bodies.funs.iter().filter(|(name, _)| name.starts_with(&prefix)));
            for (cause, path) in self.ancestors.paths_from(self.symbol) {
                let first = path.get(1).map(|one| self.program.files.symbols.borrow().id(*one));
                let is_in_a_fun = funs.iter().any(|(_, fun)| {
                    first.as_ref().is_none_or(|first| {
                        let mut remote = fun.effects.calls.iter();
                        fun.local_calls.contains(first)
                            || remote.any(|(module, name, _)| (module, name) == (&first.module, &first.name))
                    })
                });
                found.extend(is_in_a_fun.then(|| (cause.clone(), cache.clone())));
            }
        }
        Ok(found)
    }

    /// Whether a function calls one of these, itself or through one other function of its module.
    fn calls(&self, function: &FunctionId, module: &str, names: &[&str]) -> Result<bool, ReleaseError> {
        let interface = self.interfaces.get(function.module.as_str());
        if !interface.is_some_and(|one| names.iter().any(|name| one.calls(module, name))) {
            return Ok(false);
        }
        let symbol = self.program.files.symbols.borrow_mut().of_id(function);
        let near = callees(self.program, function, symbol, true)?;
        Ok(near.iter().any(|one| one.module == module && names.contains(&&*one.name)))
    }
}

fn callees(
    program: &Program<'_, '_>,
    function: &FunctionId,
    symbol: Symbol,
    with_theirs: bool,
) -> Result<Vec<FunctionId>, ReleaseError> {
    let (calls, symbols) = (program.calls(&function.module)?, program.files.symbols.borrow());
    let theirs = |callee| calls.of_function(callee).filter(|_| with_theirs).chain([callee]);
    Ok(calls.of_function(symbol).flat_map(theirs).map(|callee| symbols.id(callee)).collect())
}

/// The atoms that may name a table or a key in a function.
fn names_in(program: &Program<'_, '_>, function: &FunctionId) -> Result<Keys, ReleaseError> {
    let bodies = program.bodies(&function.module)?;
    let atoms = bodies.below(function).flat_map(|body| &body.atoms).chain([&function.module]);
    Ok(atoms.filter(|atom| !COMMON_ATOMS.contains(&atom.as_str())).cloned().collect())
}
