//! Finds the libraries that some code has no way to know, so that a call through a variable or a message cannot go there.
//!
//! A template engine that calls `cache.put(key, value)` does not reach the `put/2` of a QUIC library. It would have to get that
//! module from somewhere.

use super::code::{Code, Party};
use crate::beam::{Site, Symbol, Target, Trace};
use crate::reachable::reachable;

/// Whether the code of the module `user` may get hold of the module `other`.
pub(super) fn may_know(code: &Code<'_>, user: &str, other: &str) -> bool {
    let mut known = code.known_modules.borrow_mut();
    *known
        .entry((party_of(code, user), code.program.name(other)))
        .or_insert_with(|| may_know_processes(code, user, other) || is_passed_around(code, other))
}

/// Whether it may get hold of a process of that module. A library's server is used through the library's functions.
pub(super) fn may_know_processes(code: &Code<'_>, user: &str, other: &str) -> bool {
    let (user_party, other_party) = (party_of(code, user), party_of(code, other));
    other_party.is_none()
        || user_party == other_party
        || refers_to(code, user_party, other_party)
        || refers_to(code, other_party, user_party)
        || code.graph.configuration.may_supply_module(other)
}

fn party_of(code: &Code<'_>, module: &str) -> Party {
    let library = code.program.application(module).filter(|_| code.is_library(module))?;
    Some(code.program.name(library.as_str()))
}

fn refers_to(code: &Code<'_>, party: Party, other: Party) -> bool {
    let mut known = code.references_of_parties.borrow_mut();
    let parties = known.entry(party).or_insert_with(|| {
        // A consolidated protocol names every implementation, and gives none of them to other code.
        let modules = code.analyzed.iter().filter(|(_, module)| !module.roles.is_protocol);
        let names = modules
            .filter(|(name, _)| party_of(code, name) == party)
            .flat_map(|(_, module)| module.names().chain(module.behaviours.iter().map(String::as_str)));
        names.filter(|name| code.is_analyzed(name)).map(|name| party_of(code, name)).collect()
    });
    parties.contains(&other)
}

/// Whether a module's name leaves its library: in a struct, because other code has it as a value, or in a result.
fn is_passed_around(code: &Code<'_>, module: &str) -> bool {
    let library = party_of(code, module);
    let is_foreign = |function: &Symbol| {
        code.program.module_of(*function).is_some_and(|one| party_of(code, one) != library)
    };
    if code.analyzed_module(module).is_some_and(|one| one.roles.has_struct || one.roles.is_implementation) {
        return true;
    }
    let users = code.graph.users_of(module);
    if users.iter().any(is_foreign) {
        return true;
    }
    let names_it = |_: &[Trace], site: &Site| match &site.target {
        Target::Module(name) | Target::Dynamic { module: Some(name), .. } => !site.is_call && name == module,
        _ => false,
    };
    let returning = reachable(users.into_iter().filter(|user| may_return(code, *user, names_it)), |callee| {
        let function = Some(code.function(callee));
        let calls_it = |traces: &[Trace], site: &Site| code.analyzed_callee(traces, site) == function;
        let mut callers = code.graph.direct_callers(callee);
        callers.retain(|caller| {
            !is_foreign(&callee) && (is_foreign(caller) || may_return(code, *caller, calls_it))
        });
        callers
    });
    returning.iter().any(is_foreign)
}

/// Whether the result of a function, or of one of its funs, may contain that of a site which `is_wanted` selects.
fn may_return(code: &Code<'_>, function: Symbol, is_wanted: impl Fn(&[Trace], &Site) -> bool) -> bool {
    let id = code.function(function);
    let module = code.traces(&id.module);
    // A module that is called through a variable does not come back in the result, unless it names itself.
    let passes_on = |site: &Site| !matches!(site.target, Target::Dynamic { module: None, .. });
    let mut parts =
        module.iter().filter(|one| one.id == id).flat_map(|one| &one.parts).map(|part| &module[*part]);
    parts.any(|part| {
        part.sites_behind([&part.result], passes_on)
            .into_iter()
            .any(|index| is_wanted(module, &part.sites[index]))
    })
}
