//! Recognizes a write that is meant to run only once, because what the VM has stored decides whether it runs.
//!
//! A hot upgrade does not make up for such a write, so it counts even if it is new or has never run.

use super::code::Code;
use crate::beam::{Site, Trace};
use crate::graph::{Edge, Via};
use crate::libraries::Effect;
use std::cell::Cell;

/// Whether a store decides if this site of a function is reached.
pub(super) fn is_guarded(code: &Code<'_>, function: &Trace, site: &Site) -> bool {
    let module = code.traces(&function.id.module);
    let reads = |test: &Site| code.reads_a_store(test) || code.effect_of(test) == Some(Effect::Read);
    // The test may be a helper, such as `ready?()`.
    let calls_a_reader = |test: &Site| {
        code.analyzed_callee(module, test).filter(|callee| sets_a_flag(code, &callee.module)).is_some_and(
            |callee| {
                let helper = code.traces(&callee.module).iter().find(|helper| helper.id == callee);
                helper.is_some_and(|helper| helper.sites.iter().any(reads))
            },
        )
    };
    let tests = function.sites_behind([&site.condition], |_| true);
    tests.into_iter().map(|index| &function.sites[index]).any(|test| reads(test) || calls_a_reader(test))
}

/// Whether a store decides if the app's own code calls a changed function, or one that leads to a change.
pub(super) fn is_change_guarded(code: &Code<'_>) -> bool {
    let is_found = Cell::new(false);
    code.graph.ancestors(code.changed.iter().map(|function| code.symbol(function)), |edge| {
        let is_own_call = edge.via == Via::Call
            && code.program.module_of(edge.caller).is_some_and(|module| code.is_own(module));
        is_found.set(is_found.get() || (is_own_call && is_guarded_call(code, edge)));
        is_own_call && !is_found.get()
    });
    is_found.get()
}

fn is_guarded_call(code: &Code<'_>, Edge { caller, callee, .. }: Edge) -> bool {
    let (caller, callee) = (code.function(caller), code.function(callee));
    if !sets_a_flag(code, &caller.module) && !sets_a_flag(code, &callee.module) {
        return false;
    }
    let module = code.traces(&caller.module);
    let Some(named) = module.iter().find(|function| function.id == caller) else { return false };
    named.parts.iter().map(|part| &module[*part]).any(|function| {
        let mut calls =
            function.sites.iter().filter(|site| code.analyzed_callee(module, site).as_ref() == Some(&callee));
        calls.any(|call| is_guarded(code, function, call))
    })
}

/// Code that only reads a store follows a setting, and cannot note that its work is done.
fn sets_a_flag(code: &Code<'_>, module: &str) -> bool {
    let writes = |(module, name, _)| {
        matches!(code.effect(module, name), Some(Effect::Table | Effect::Term | Effect::Environment))
    };
    code.analyzed_module(module).is_some_and(|interface| interface.imports().any(writes))
}
