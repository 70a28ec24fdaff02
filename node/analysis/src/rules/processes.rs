//! Tells an inspection of the VM where to look, and which processes it must treat with care.

use super::comparison::Comparison;
use crate::beam::Interface;
use crate::diff::modules::ChangedModule;
use crate::libraries::LIBRARIES;
use crate::reachable::reachable;
use crate::releases::Program;
use relupd_release::ApplicationName;
use relupd_release::function::FunctionId;
use std::collections::{BTreeMap, BTreeSet};

/// For each changed module, the modules, applications and tables that it exchanges values with.
pub(crate) fn neighborhoods(comparison: Comparison<'_>) -> BTreeMap<String, BTreeSet<String>> {
    let mut neighborhoods = BTreeMap::new();
    for module in comparison.edited_modules() {
        if let Some(interface) = comparison.from.interface(module.name) {
            let names = neighborhood(comparison, module, interface);
            neighborhoods.insert(module.name.to_owned(), names.into_iter().map(str::to_owned).collect());
        }
    }
    neighborhoods
}

fn neighborhood<'a>(
    comparison: Comparison<'a>,
    module: &ChangedModule<'a>,
    interface: &'a Interface,
) -> BTreeSet<&'a str> {
    let program = comparison.from;
    let own_application = program.application(module.name).map(ApplicationName::as_str);
    let mut names = comparison.graph.importers_of(module.name);
    names.insert(module.name);
    for (callee, ..) in interface.imports() {
        if program.interface(callee).is_some() {
            names.insert(callee);
        }
        let application = program.application(callee).map(ApplicationName::as_str);
        if application != own_application {
            names.extend(application);
        }
    }
    // A closure of Elixir's on the stack of a process that nothing else identifies may be from any spawner.
    if interface.calls_one_of(&LIBRARIES.processes.spawning) {
        names.insert("elixir");
    }
    // Any atom may name one of the module's tables.
    if interface.calls_one_of(&LIBRARIES.storage.by_name) {
        let atoms = module.before.atoms().into_iter().map(String::as_str);
        names.extend(atoms.filter(|atom| Some(*atom) != own_application));
    }
    for registry in
        LIBRARIES.processes.registries.iter().filter(|registry| interface.calls_one_of(&registry.api))
    {
        names.insert(&registry.server);
    }
    names
}

/// The functions of changed modules that call themselves. A process that is in any other is likely to finish.
pub(crate) fn recursive_functions(comparison: Comparison<'_>) -> BTreeSet<FunctionId> {
    let mut recursive = BTreeSet::new();
    for module in comparison.edited_modules() {
        let calls = comparison.from.calls(module.name);
        for &function in calls.callees.keys() {
            if calls.reached_from(function).contains(&function) {
                recursive.insert(comparison.from.function(function));
            }
        }
    }
    recursive
}

/// The functions of a module in which a process that is not a generic server takes system messages.
pub(crate) fn system_loops(program: &Program<'_>, module: &str) -> BTreeSet<FunctionId> {
    program.functions_calling(module, &LIBRARIES.processes.handling_system_messages)
}

/// The servers that may have an idle timeout, which a system message would restart.
pub(crate) fn servers_with_timeouts(program: &Program<'_>) -> BTreeSet<String> {
    let timed =
        program.interfaces().filter(|(_, one)| one.exports("handle_info", 2) && one.mentions("timeout"));
    timed.map(|(module, _)| module.to_owned()).collect()
}

/// The servers that must not be sent a system message while they are in a callback.
///
/// Such a message normally waits in the mailbox until the callback returns. But a `receive` that matches anything, as in
/// an event stream, would hand it to the app. Only the applications with changed modules are searched for one.
pub(crate) fn uninterruptible_servers(comparison: Comparison<'_>) -> BTreeSet<String> {
    let program = comparison.from;
    let applications =
        BTreeSet::from_iter(comparison.edited_modules().filter_map(|module| module.application));
    let is_searched =
        |module: &str| program.application(module).is_some_and(|one| applications.contains(one));
    let receivers = program
        .module_names()
        .filter(|module| is_searched(module) && program.calls(module).receives_anything);
    let leading_to_a_receive = reachable(receivers, |module| comparison.graph.importers_of(module));
    if leading_to_a_receive.is_empty() {
        return BTreeSet::new();
    }
    let mut servers = BTreeSet::new();
    for (module, interface) in program.interfaces() {
        let is_server = interface.exports("init", 1) || interface.roles.has_connections();
        // A library's server, such as that of an HTTP connection, may call any of the app's code.
        if is_server && (leading_to_a_receive.contains(module) || !is_searched(module)) {
            servers.insert(module.to_owned());
        }
    }
    servers
}
