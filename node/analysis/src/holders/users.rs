//! Finds the functions that get the result of a changed one, to tell whether a boot has kept it.

use super::code::Code;
use super::inert;
use crate::beam::{Site, Symbol};
use crate::graph::Via;
use crate::rules::startup::Users;
use relupd_release::function::FunctionId;
use relupd_release::terms::{Term, external};
use relupd_release::verdict::Call;
use std::collections::BTreeSet;

/// A result that passes through more pure functions than this is taken to be kept.
const MAX_PURE: usize = 100;

/// `None` if every run of the changed function may leave something behind.
pub(super) fn of(code: &Code<'_>, changed: &FunctionId) -> Option<Users> {
    let mut users = Users::default();
    if !code.changed.contains(changed) {
        return inert::only_logs_other_text(code, changed)
            .then(|| Users { ignoring: [changed.clone()].into(), ..users });
    }
    if !inert::is_pure(code, changed) {
        return None;
    }
    let mut pure = vec![code.symbol(changed)];
    let mut callers = BTreeSet::new();
    for index in 0..=MAX_PURE {
        let Some(&callee) = pure.get(index) else { break };
        if index == MAX_PURE {
            return None;
        }
        if has_unknown_callers(code, callee) {
            users.keeping.insert(code.function(callee));
        }
        for caller in code.graph.direct_callers(callee) {
            let function = code.function(caller);
            if inert::may_ignore_results(code, &function) || !inert::is_pure(code, &function) {
                callers.insert(function);
            } else if !pure.contains(&caller) {
                pure.push(caller);
            }
        }
    }
    for caller in callers {
        match ignored_calls(code, &caller, &pure) {
            Some(calls) => {
                users.calls.extend(calls);
                users.ignoring.insert(caller)
            }
            None => users.keeping.insert(caller),
        };
    }
    (!users.ignoring.is_empty()).then_some(users)
}

fn has_unknown_callers(code: &Code<'_>, function: Symbol) -> bool {
    let (edges, interface) = (code.graph.edges_to(function), code.program.interface_of(function));
    code.graph.is_exported(function)
        && (edges.is_empty()
            || edges.iter().any(|edge| edge.via != Via::Call)
            || interface.roles.has_struct
            || code.graph.configuration.may_supply_module(&interface.module))
}

/// The calls of `caller` to these functions. `None` unless it ignores their results, and a VM can repeat them to see that they
/// do not fail now.
fn ignored_calls(code: &Code<'_>, caller: &FunctionId, callees: &[Symbol]) -> Option<Vec<Call>> {
    let module = code.traces(&caller.module);
    let is_source = |site: &Site| {
        code.analyzed_callee(module, site).is_some_and(|callee| callees.contains(&code.symbol(&callee)))
    };
    let function = module.iter().find(|function| function.id == *caller)?;
    let is_checked = inert::checks_results(function, is_source);
    let repeated = |site: &Site| {
        let function =
            code.analyzed_callee(module, site).filter(|one| code.graph.is_exported(code.symbol(one)))?;
        let arguments = site.arguments.iter().map(|argument| argument.known.term().cloned());
        Some(Call {
            function,
            is_checked,
            arguments: external::encode(&Term::List(arguments.collect::<Option<_>>()?)),
        })
    };
    let calls: Vec<_> =
        function.sites.iter().filter(|site| is_source(site)).map(repeated).collect::<Option<_>>()?;
    // A fun of the caller may make the call too.
    let are_all = calls.len() == function.sites_with_funs(module).filter(|site| is_source(site)).count();
    (!calls.is_empty() && are_all && inert::ignores_results(code, function, is_source)).then_some(calls)
}
