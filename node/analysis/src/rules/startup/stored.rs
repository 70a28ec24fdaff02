//! Finds the stores in which the app may have kept a result of changed code, to use it again.

use super::causes::Causes;
use super::roots::StartupCalls;
use crate::beam::{Body, Keys};
use crate::libraries::{CallSet, LIBRARIES, Store, StoreApi};
use crate::releases::Program;
use crate::rules::comparison::Comparison;
use crate::rules::shapes::{Shape, ShapeChange};
use relupd_release::function::FunctionId;
use std::collections::BTreeSet;

/// A table mostly holds data and not results, so only code that is this many calls below its writer counts.
const MAX_CALLS_TO_TABLE: usize = 2;

/// One shape for each changed function whose result a repeatedly called function may have stored.
pub(super) fn results(
    comparison: Comparison<'_>,
    calls: &StartupCalls<'_>,
    causes: &Causes,
) -> Vec<ShapeChange> {
    let program = comparison.from;
    // Few modules write to a store, while most functions of a large app are above some change.
    let mut searches =
        Vec::from_iter(LIBRARIES.storage.stores.iter().map(|api| StoreSearch::new(program, calls, api)));
    searches.retain(|search| !search.writing_modules.is_empty());
    let mut changes = Vec::new();
    if searches.is_empty() {
        return changes;
    }
    for symbol in calls.run_repeatedly() {
        let function = program.function(symbol);
        let callees = Vec::from_iter(program.callees(symbol));
        for search in &searches {
            let mut results = search.stored_by(&function);
            results.extend(callees.iter().flat_map(|callee| search.cached_for(&function, callee)));
            for StoredResult { changed, writer } in results {
                let Some(cause) = causes.get(&changed) else { continue };
                let names = &possible_keys(program, &writer) | &possible_keys(program, &function);
                let shape = Shape::Stored { store: search.api.store, names };
                let description = format!("{}, {writer} stores its result", cause.description);
                changes.push(ShapeChange::anywhere(&changed.module, shape, description));
            }
        }
    }
    changes
}

struct StoredResult {
    changed: FunctionId,
    writer: FunctionId,
}

/// The search for the results in one kind of store.
struct StoreSearch<'a> {
    program: &'a Program<'a>,
    calls: &'a StartupCalls<'a>,
    api: &'a StoreApi,
    writing_modules: BTreeSet<&'a str>,
}

impl<'a> StoreSearch<'a> {
    fn new(program: &'a Program<'a>, calls: &'a StartupCalls<'a>, api: &'a StoreApi) -> Self {
        let writers = program.interfaces().filter(|(_, interface)| interface.calls_one_of(&api.writes));
        Self { program, calls, api, writing_modules: writers.map(|(module, _)| module).collect() }
    }

    /// The results that a function stores itself.
    fn stored_by(&self, writer: &FunctionId) -> Vec<StoredResult> {
        if !self.writes(writer) {
            return Vec::new();
        }
        let store = self.api.store;
        // A callback may read in one clause and write in another, which makes it no cache.
        let is_cache = self.calls_nearby(writer, &self.api.reads) && !writer.name.starts_with("handle_");
        let mut results = Vec::new();
        for (changed, path) in self.calls.paths_from(writer) {
            let distance = path.len() - 1;
            let is_cached =
                is_cache && distance <= MAX_CALLS_TO_TABLE && (distance > 0 || store != Store::Table);
            // A persistent term is meant to be written once. Any other write may just be an update.
            if store == Store::PersistentTerm
                || is_cached
                || (distance == 1 && self.builds_keys(&changed, writer))
            {
                results.push(StoredResult { changed, writer: writer.clone() });
            }
        }
        results
    }

    /// The results that the funs of `caller` compute, if `cache` runs a fun to fill the store.
    fn cached_for(&self, caller: &FunctionId, cache: &FunctionId) -> Vec<StoredResult> {
        let is_cache = self.writes(cache)
            && self.calls_nearby(cache, &self.api.reads)
            && self.program.bodies(&cache.module).below(cache).any(|body| body.calls_a_fun);
        if !is_cache {
            return Vec::new();
        }
        let prefix = format!("-{}/{}-", caller.name, caller.arity);
        let all_funs = self.program.bodies(&caller.module).funs.iter();
        let funs =
            Vec::from_iter(all_funs.filter(|(name, _)| name.starts_with(&prefix)).map(|(_, body)| body));
        let mut results = Vec::new();
        for (changed, path) in self.calls.paths_from(caller) {
            // A path without a second function means that the caller has changed itself, perhaps within a fun.
            if funs.iter().any(|fun| path.get(1).is_none_or(|next| calls_directly(fun, next))) {
                results.push(StoredResult { changed, writer: cache.clone() });
            }
        }
        results
    }

    /// Whether a helper in the writer's module also serves a function that reads, as one that builds keys does.
    fn builds_keys(&self, helper: &FunctionId, writer: &FunctionId) -> bool {
        let readers = self.program.functions_calling(&writer.module, &self.api.reads);
        let users = self.program.callers_in(&writer.module, |callee| callee == helper);
        helper.module == writer.module && users.intersection(&readers).any(|reader| reader != writer)
    }

    fn writes(&self, function: &FunctionId) -> bool {
        self.writing_modules.contains(function.module.as_str())
            && self.calls_nearby(function, &self.api.writes)
    }

    /// Whether a function makes one of these calls, itself or through one other function of its module.
    fn calls_nearby(&self, function: &FunctionId, wanted: &CallSet) -> bool {
        let calls = self.program.calls(&function.module);
        let callees = calls.callees_of(self.program.symbol(function));
        let mut nearby = callees.flat_map(|callee| calls.callees_of(callee).chain([callee]));
        nearby.any(|callee| wanted.contains(&self.program.function(callee)))
    }
}

fn calls_directly(body: &Body, callee: &FunctionId) -> bool {
    let mut remote_callees = body.effects.calls.iter().map(|call| &call.callee);
    body.local_calls.contains(callee)
        || remote_callees.any(|remote| remote.module == callee.module && remote.name == callee.name)
}

/// The atoms that may name a table or a key in a function.
fn possible_keys(program: &Program<'_>, function: &FunctionId) -> Keys {
    let atoms = program.bodies(&function.module).below(function).flat_map(|body| &body.atoms);
    atoms
        .chain([&function.module])
        .filter(|atom| !LIBRARIES.values.common_atoms.contains(*atom))
        .cloned()
        .collect()
}
