//! Finds out where an app keeps its sessions. Most apps use a cookie, which is outside the VM.

use super::code::Code;
use crate::libraries::LIBRARIES;
use relupd_release::function::FunctionId;
use relupd_release::terms::Term;
use std::collections::BTreeSet;

pub(super) enum SessionStore {
    /// An ETS table, with its name if the code or the configuration shows it.
    Table(Option<String>),
    /// The function with which a store of the app's own writes a session.
    Function(FunctionId),
}

pub(super) fn stores(code: &Code<'_>) -> Vec<SessionStore> {
    let sessions = &LIBRARIES.sessions;
    let configuration = &code.graph.configuration;
    let mut stores = tables_in(configuration.options.as_slice());
    if configuration.script_contains(&sessions.table_store_in_script) {
        stores.push(SessionStore::Table(None));
    }
    for module in code.graph.modules_with_name(&sessions.store_option) {
        if code.is_analyzed(module) {
            stores.extend(tables_in(&code.program.literals(module)));
        }
    }
    for module in code.analyzed.values().filter(|module| module.roles.is_session_store) {
        let writers = module.exported().filter(|export| sessions.store_callbacks.contains(export));
        stores.extend(writers.map(SessionStore::Function));
    }
    stores
}

/// The tables that these constants name, if they select the store for ETS.
fn tables_in(constants: &[Term]) -> Vec<SessionStore> {
    let sessions = &LIBRARIES.sessions;
    let atoms_under = |key: &'static String| {
        constants.iter().flat_map(move |constant| constant.values_under(key)).filter_map(Term::as_atom)
    };
    if !atoms_under(&sessions.store_option).any(|store| sessions.table_stores.contains(store)) {
        return Vec::new();
    }
    let names = BTreeSet::from_iter(sessions.table_options.iter().flat_map(atoms_under));
    if names.is_empty() {
        return vec![SessionStore::Table(None)];
    }
    names.into_iter().map(|name| SessionStore::Table(Some(name.to_owned()))).collect()
}
