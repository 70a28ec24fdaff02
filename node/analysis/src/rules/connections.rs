//! Finds the LiveViews, components, hooks, channels and sockets whose open connections have to be renewed.
//!
//! A connection decides once, when it opens, who may use it and what its assigns are. Renewing it costs a client no more
//! than a restart would, so any changed code that may have run then counts.

use super::comparison::Comparison;
use crate::beam::{Bodies, Interface, Keys, Symbol, is_template};
use crate::diff::modules::ChangedModule;
use crate::graph::{Edge, Via};
use crate::libraries::LIBRARIES;
use crate::releases::live_routes;
use std::collections::BTreeSet;

/// `None` if the running release has no connections at all.
pub(crate) fn to_renew(comparison: Comparison<'_>) -> Option<BTreeSet<String>> {
    if !comparison.from.interfaces().any(|(_, interface)| interface.roles.has_connections()) {
        return None;
    }
    let mut modules = opened_with(comparison, comparison.changed_symbols());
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

/// The modules that may run one of these functions when a connection opens.
fn opened_with(comparison: Comparison<'_>, functions: Vec<Symbol>) -> BTreeSet<String> {
    let roles_of = |function| comparison.from.interface_of(function).roles;
    let ancestors = comparison.graph.ancestors(functions, |edge| runs_for_caller(comparison, edge));
    let mut modules = BTreeSet::new();
    for symbol in ancestors.iter() {
        let function = comparison.from.function(symbol);
        if roles_of(symbol).opens_a_connection(&function) {
            modules.insert(function.module);
        }
    }
    modules
}

/// Whether the callee may run while the caller does.
fn runs_for_caller(comparison: Comparison<'_>, edge: Edge) -> bool {
    let program = comparison.from;
    let caller = program.interface_of(edge.caller);
    let callee = program.interface_of(edge.callee);
    if edge.via == Via::Call {
        return true;
    }
    // Within a listed library, names such as `run` or `call` would connect everything with everything.
    if program.is_listed(&callee.module) || caller.roles.is_router {
        return false;
    }
    if edge.via != Via::Callback {
        return true;
    }
    // Otherwise a `mount` that mentions its own module would lead to every template and event handler.
    if callee.roles.is_called_by_phoenix() {
        return false;
    }
    !program.is_listed(&caller.module) || comparison.graph.is_configured_callback(edge)
}

/// The views and hooks that ask whether a page has outdated assets, if the answer changes. They can only ask while they mount.
pub(crate) fn asking_about_new_assets(comparison: Comparison<'_>) -> BTreeSet<String> {
    if !comparison.has_new_assets() {
        return BTreeSet::new();
    }
    let program = comparison.from;
    let callers = program
        .module_names()
        .flat_map(|module| program.functions_calling(module, &LIBRARIES.phoenix.asks_about_assets));
    opened_with(comparison, callers.map(|function| program.symbol(&function)).collect())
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
