//! Finds the LiveViews, components, hooks, channels and sockets whose open connections have to be renewed.
//!
//! A connection decides once, when it opens, who may use it and what its assigns are. Renewing it costs a client no more
//! than a restart would, so any changed code that may have run then counts.

use crate::beam::roles as phoenix;
use crate::beam::{self, Bodies, FunctionId, is_template};
use crate::diff::modules::ChangedModule;
use crate::graph::callers::{Callers, Via};
use crate::releases::program::Program;
use relupd_release::info::ReleaseError;
use relupd_release::terms::Term;
use std::collections::BTreeSet;

pub(crate) fn to_renew(
    [from, to]: [&Program<'_, '_>; 2],
    modules: &[&ChangedModule<'_>],
    callers: &Callers<'_>,
) -> Result<BTreeSet<String>, ReleaseError> {
    let mut found = opened_by_changed_code(callers);
    for module in modules.iter().filter(|module| !module.is_rebuilt()) {
        let Some(interface) = from.interface(module.name)? else { continue };
        let gains_callback = module.exports[1].iter().any(|new| phoenix::opens_a_connection(&interface, new));
        // This lists the hooks of a view.
        let has_other_hooks = module.differs(&FunctionId::new(module.name, "__live__", 0));
        if gains_callback
            || (phoenix::is_live(&interface) && (has_other_hooks || gets_new_assign(module, modules)))
        {
            found.insert(module.name.to_owned());
        }
        if phoenix::is_router(&interface) {
            let before = live_routes(from, module.name)?;
            let after = live_routes(to, module.name)?;
            found.extend(before.difference(&after).map(|route| route.view.clone()));
        }
    }
    Ok(found)
}

fn opened_by_changed_code(callers: &Callers<'_>) -> BTreeSet<String> {
    let leading = callers.above(callers.changed.iter().copied(), |caller, callee, via| match via {
        Via::Call | Via::Message => true,
        Via::Reference => !callers.module(caller).is_router,
        // Otherwise a `mount` that mentions its own module would lead to every template and event handler.
        Via::Callback => !phoenix::is_called_by_phoenix(&callers.module(callee).interface),
    });
    let mut found = BTreeSet::new();
    for symbol in leading.iter() {
        let function = callers.function(symbol);
        if phoenix::opens_a_connection(&callers.module(symbol).interface, &function) {
            found.insert(function.module);
        }
    }
    found
}

/// Whether a component requires an assign that a template has only now begun to pass to it.
fn gets_new_assign(component: &ChangedModule<'_>, modules: &[&ChangedModule<'_>]) -> bool {
    let required = |bodies: &Bodies| -> BTreeSet<String> {
        bodies.functions.values().flat_map(|body| body.required_keys.iter().cloned()).collect()
    };
    let new_keys = &required(&component.after) - &required(&component.before);
    let passes_one = |parent: &&ChangedModule<'_>| {
        let mut changed = parent.after.functions.iter().filter(|(function, _)| parent.differs(function));
        changed.any(|(_, body)| {
            is_template(&body.atoms)
                && body.atoms.contains(component.name)
                && !body.atoms.is_disjoint(&new_keys)
        })
    };
    modules.iter().filter(|parent| parent.name != component.name).any(passes_one)
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct LiveRoute {
    view: String,
    /// Its action, and the name and the options of its `live_session`. The session's version differs in each build.
    settings: String,
}

fn live_routes(program: &Program<'_, '_>, router: &str) -> Result<BTreeSet<LiveRoute>, ReleaseError> {
    let route = |term: &Term| {
        let [view, action, _options, session] = term.as_tuple()? else { return None };
        let name = session.get("name")?;
        let options = program.noise().removed(session.get("extra")?);
        Some(LiveRoute { view: view.as_atom()?.to_owned(), settings: format!("{action} {name} {options}") })
    };
    let literals = program.read(router, beam::literals)?.unwrap_or_default();
    Ok(literals.iter().flat_map(Term::parts).filter_map(route).collect())
}
