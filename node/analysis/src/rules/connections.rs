//! Finds the LiveViews, components, hooks, channels and sockets whose open connections have to be renewed.
//!
//! A connection decides once, when it opens, who may use it and what its assigns are. Renewing it costs a client no more
//! than a restart would, so any changed code that may have run then counts.

use super::comparison::Comparison;
use crate::beam::{self, Bodies, Interface, Keys, is_template};
use crate::diff::modules::ChangedModule;
use crate::graph::Via;
use crate::libraries::LIBRARIES;
use crate::releases::Program;
use relupd_release::terms::Term;
use std::collections::BTreeSet;

/// `None` if the running release has no connections at all.
pub(crate) fn to_renew(comparison: Comparison<'_>) -> Option<BTreeSet<String>> {
    if !comparison.from.interfaces().any(|(_, interface)| interface.roles.has_connections()) {
        return None;
    }
    let mut modules = opened_by_changed_code(comparison);
    for module in comparison.loaded.iter().filter(|module| !module.is_rebuilt()) {
        let Some(interface) = comparison.from.interface(module.name) else { continue };
        if would_open_differently(module, interface, comparison.loaded) {
            modules.insert(module.name.to_owned());
        }
        if interface.roles.is_router {
            let [before, after] =
                comparison.programs().both().map(|program| live_routes(program, module.name));
            modules.extend(before.difference(&after).map(|route| route.view.clone()));
        }
    }
    Some(modules)
}

fn opened_by_changed_code(comparison: Comparison<'_>) -> BTreeSet<String> {
    let roles_of = |function| comparison.from.interface_of(function).roles;
    let ancestors = comparison.graph.ancestors(comparison.changed_symbols(), |edge| match edge.via {
        Via::Call | Via::Message => true,
        Via::Reference => !roles_of(edge.caller).is_router,
        // Otherwise a `mount` that mentions its own module would lead to every template and event handler.
        Via::Callback => !roles_of(edge.callee).is_called_by_phoenix(),
    });
    let mut modules = BTreeSet::new();
    for symbol in ancestors.iter() {
        let function = comparison.from.function(symbol);
        if roles_of(symbol).opens_a_connection(&function) {
            modules.insert(function.module);
        }
    }
    modules
}

/// Whether a module now opens its connections with code that the old version did not have.
fn would_open_differently(module: &ChangedModule<'_>, old: &Interface, all: &[&ChangedModule<'_>]) -> bool {
    if module.added_exports.iter().any(|export| old.roles.opens_a_connection(export)) {
        return true;
    }
    let mut hook_lists = old.exported().filter(|export| LIBRARIES.phoenix.lists_hooks.contains(export));
    old.roles.is_live && (hook_lists.any(|list| module.differs(&list)) || gets_new_assign(module, all))
}

/// Whether a component requires an assign that a template has only now begun to pass to it.
fn gets_new_assign(component: &ChangedModule<'_>, all: &[&ChangedModule<'_>]) -> bool {
    let required =
        |bodies: &Bodies| Keys::from_iter(bodies.all().flat_map(|body| &body.required_keys).cloned());
    let new_keys = &required(component.after) - &required(component.before);
    let passes_a_new_key = |parent: &&ChangedModule<'_>| {
        let mut changed = parent.after.functions.iter().filter(|(function, _)| parent.differs(function));
        changed.any(|(_, body)| {
            is_template(&body.atoms)
                && body.atoms.contains(component.name)
                && !body.atoms.is_disjoint(&new_keys)
        })
    };
    all.iter().filter(|parent| parent.name != component.name).any(passes_a_new_key)
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct LiveRoute {
    view: String,
    /// The action, and the name and the options of the `live_session`. The session's version differs in each build.
    settings: String,
}

fn live_routes(program: &Program<'_>, router: &str) -> BTreeSet<LiveRoute> {
    let route = |term: &Term| {
        let [view, action, _options, session] = term.as_tuple()? else { return None };
        let name = session.get("name")?;
        let options = program.noise().removed(session.get("extra")?);
        Some(LiveRoute { view: view.as_atom()?.to_owned(), settings: format!("{action} {name} {options}") })
    };
    let literals = program.parse_module(router, beam::literals);
    literals.iter().flatten().flat_map(Term::parts).filter_map(route).collect()
}
