//! Recognizes a difference that ends in the log, or in a check whose result is discarded.

use super::code::Code;
use super::taint::{self, SiteFacts, Taint};
use crate::beam::{Site, Target, Trace, Value};
use crate::libraries::{Effect, LIBRARIES};
use crate::releases::Programs;
use relupd_release::function::FunctionId;
use rustc_hash::FxHashMap;
use std::cell::RefCell;
use std::collections::BTreeSet;

/// A function that needs a longer chain of calls to prove it does not count as pure.
const MAX_DEPTH: usize = 32;

/// Tells which functions of one release only compute a value or log.
pub(super) struct Purity<'c, 'a> {
    code: &'c Code<'a>,
    programs: Programs<'a>,
    /// The functions that have been reached since the question was asked. They are pure unless the answer is no.
    reached: RefCell<FxHashMap<FunctionId, bool>>,
}

impl<'c, 'a> Purity<'c, 'a> {
    fn of(code: &'c Code<'a>, programs: Programs<'a>) -> Self {
        Self { code, programs, reached: RefCell::default() }
    }

    fn of_function(&self, id: &FunctionId, depth: usize) -> bool {
        if let Some(known) = self.reached.borrow().get(id) {
            return *known;
        }
        self.reached.borrow_mut().insert(id.clone(), true);
        let module = self.programs.traces(&id.module);
        let program = self.programs.from;
        let symbol = program.symbol(id);
        let is_pure = depth < MAX_DEPTH
            && !program.calls_of(symbol).waits(symbol)
            && module.iter().find(|function| function.id == *id).is_some_and(|function| {
                function.sites.iter().all(|site| self.of_site(module, function, site, depth + 1))
            });
        self.reached.borrow_mut().insert(id.clone(), is_pure);
        is_pure
    }

    fn of_site(&self, module: &[Trace], function: &Trace, site: &Site, depth: usize) -> bool {
        let functions = &LIBRARIES.functions;
        match &site.target {
            Target::Module(_) => true,
            Target::Local(callee) => self.of_function(&module[*callee].id, depth),
            Target::Remote(callee)
                if self.programs.from.has_module(&callee.module) && !self.is_listed(callee) =>
            {
                self.of_function(callee, depth)
            }
            Target::Remote(callee) => {
                functions.pure.contains(callee)
                    && !functions.impure.contains(callee)
                    && self.code.effect_of(site) == Some(Effect::None)
                    && (!may_call_a_fun(callee) || self.passes_pure_fun(module, function, site, depth))
            }
            // Elixir compiles `map.key` to such a call, in case the map turns out to be a module.
            Target::Dynamic { module: None, name: Some(name), arity: Some(0) } => {
                self.code.exports_named(name).iter().all(|export| export.arity != 0)
            }
            Target::Dynamic { .. } | Target::Configured | Target::Fun => false,
        }
    }

    fn is_listed(&self, callee: &FunctionId) -> bool {
        let application = self.programs.from.application(&callee.module);
        LIBRARIES.effects.of_call(application, &callee.module, &callee.name).is_some()
    }

    /// A fun that the function has not made itself may do anything.
    fn passes_pure_fun(&self, module: &[Trace], function: &Trace, call: &Site, depth: usize) -> bool {
        let made = |argument: &Value| {
            let mut sites = argument.sites().map(|index| &function.sites[index]);
            sites.find(|site| !site.is_call && !matches!(site.target, Target::Module(_)))
        };
        let funs = Vec::from_iter(call.arguments.iter().filter_map(made));
        !funs.is_empty() && funs.into_iter().all(|fun| self.of_site(module, function, fun, depth))
    }
}

fn may_call_a_fun(callee: &FunctionId) -> bool {
    LIBRARIES.functions.eager.contains(callee) && !LIBRARIES.functions.without_funs.contains(callee)
}

/// Whether a function only computes a value or logs, in each release that has it.
pub(super) fn is_pure(code: &Code<'_>, function: &FunctionId) -> bool {
    let other = code.programs.reversed();
    let is_in_other = other.traces(&function.module).iter().any(|one| one.id == *function);
    Purity::of(code, code.programs).of_function(function, 0)
        && (!is_in_other || Purity::of(code, other).of_function(function, 0))
}

/// Whether a site of a function in `programs.from` only computes a value or logs.
pub(super) fn is_pure_site<'a>(
    code: &Code<'a>,
    programs: Programs<'a>,
    function: &Trace,
    site: &Site,
) -> bool {
    Purity::of(code, programs).of_site(programs.traces(&function.id.module), function, site, 0)
}

/// Whether the other release computes nothing new in a function that only logs differently, so that it cannot fail either.
pub(super) fn only_logs_other_text(code: &Code<'_>, id: &FunctionId) -> bool {
    let computations = |module: &[Trace]| {
        let sites = module.iter().filter(|function| function.id == *id).flat_map(|function| &function.sites);
        let calls = sites.filter(|site| site.is_call && !site.remote().is_some_and(is_log));
        BTreeSet::from_iter(calls.map(|call| (call.fingerprint, call.condition.fingerprint)))
    };
    only_logs_differently(code, id)
        && computations(code.traces_in_other_release(&id.module))
            .is_subset(&computations(code.traces(&id.module)))
}

/// Whether the two versions of a changed function differ only in what they log.
pub(super) fn only_logs_differently(code: &Code<'_>, id: &FunctionId) -> bool {
    let find = |programs: Programs<'_>| programs.traces(&id.module).iter().position(|one| one.id == *id);
    let [programs, reversed] = [code.programs, code.programs.reversed()];
    let symbol = code.symbol(id);
    // The time limit of a `receive` is in no site.
    let waits = programs.both().iter().any(|program| program.calls_of(symbol).waits(symbol));
    if waits || !programs.both().iter().any(|program| program.callees(symbol).any(|callee| is_log(&callee))) {
        return false;
    }
    let Some((own, other)) = find(programs).zip(find(reversed)) else { return false };
    let (own, other) = (&programs.traces(&id.module)[own], &reversed.traces(&id.module)[other]);
    let exits = |function: &Trace| {
        Vec::from_iter(function.returns.iter().chain(&function.exits).map(|value| value.fingerprint))
    };
    let edited_calls = |programs, function: &Trace, counterpart: &Trace| {
        let edits = taint::edits(&function.sites, &counterpart.sites);
        let facts = |edit| SiteFacts { edit, is_source: false, is_spawn: false };
        let taints = taint::of_sites(function, Taint::NONE, &Vec::from_iter(edits.into_iter().map(facts)));
        let calls = tainted(function, &taints).filter(|site| site.is_call).map(|site| site.target.clone());
        are_inert(&Purity::of(code, programs), function, &taints).then(|| Vec::from_iter(calls))
    };
    let Some((old, new)) = edited_calls(programs, own, other).zip(edited_calls(reversed, other, own)) else {
        return false;
    };
    let logs = |call: &Target| matches!(call, Target::Remote(callee) if is_log(callee));
    // A call that is gone may have raised, and so have kept the old code from doing the rest.
    let is_gone = |call: &Target| !logs(call) && !new.contains(call);
    old.iter().chain(&new).any(logs) && !old.iter().any(is_gone) && exits(own) == exits(other)
}

/// Whether a function may ignore the results of its callees. That is much faster to ask than whether it does.
pub(super) fn may_ignore_results(code: &Code<'_>, function: &FunctionId) -> bool {
    function.is("init", 1) || code.program.callees(code.symbol(function)).any(|callee| is_log(&callee))
}

/// Whether a function does the same, apart from its log, whatever the sites that `is_source` selects return. `init/1` may
/// also check such a result, because that leaves nothing in a process which has started.
pub(super) fn ignores_results(code: &Code<'_>, function: &Trace, is_source: impl Fn(&Site) -> bool) -> bool {
    let module = code.traces(&function.id.module);
    let is_pure_call = |site: &Site| {
        let callee =
            code.analyzed_callee(module, site).filter(|callee| site.is_call && !callee.is_generated());
        callee.is_some_and(|callee| is_pure(code, &callee))
    };
    if !function.sites.iter().filter(|site| is_source(site)).all(is_pure_call) {
        return false;
    }
    let (facts, taints) = taints_from(function, is_source);
    let is_tainted = |value| taint::is_tainted(value, Taint::NONE, &facts, &taints);
    let has_one_result =
        function.returns.iter().all(|value| value.fingerprint == function.returns[0].fingerprint);
    let only_checks = function.id.is("init", 1) && has_one_result;
    are_inert(&Purity::of(code, code.programs), function, &taints)
        && !function.returns.iter().any(is_tainted)
        && (only_checks || !function.exits.iter().any(is_tainted))
}

/// Whether the results of the sites that `is_source` selects decide if a function returns.
pub(super) fn checks_results(function: &Trace, is_source: impl Fn(&Site) -> bool) -> bool {
    let (facts, taints) = taints_from(function, is_source);
    function.exits.iter().any(|exit| taint::is_tainted(exit, Taint::NONE, &facts, &taints))
}

fn taints_from(function: &Trace, is_source: impl Fn(&Site) -> bool) -> (Vec<SiteFacts>, Vec<Taint>) {
    let facts = |site| SiteFacts { edit: Taint::NONE, is_source: is_source(site), is_spawn: false };
    let facts = Vec::from_iter(function.sites.iter().map(facts));
    let taints = taint::of_sites(function, Taint::NONE, &facts);
    (facts, taints)
}

fn is_log(callee: &FunctionId) -> bool {
    LIBRARIES.functions.writing_logs.contains(callee)
}

fn tainted<'t>(function: &'t Trace, taints: &[Taint]) -> impl Iterator<Item = &'t Site> {
    function.sites.iter().zip(taints).filter(|(_, taint)| **taint != Taint::NONE).map(|(site, _)| site)
}

fn are_inert(purity: &Purity<'_, '_>, function: &Trace, taints: &[Taint]) -> bool {
    let module = purity.programs.traces(&function.id.module);
    let raises =
        |site: &Site| site.remote().is_some_and(|callee| LIBRARIES.functions.raising.contains(callee));
    tainted(function, taints).all(|site| !raises(site) && purity.of_site(module, function, site, 0))
}
