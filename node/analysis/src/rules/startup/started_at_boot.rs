//! Follows a boot down from each application's `start/2`, as far as the code shows.

use super::roots::Root;
use crate::beam::Body;
use crate::libraries::LIBRARIES;
use crate::releases::Program;
use crate::rules::comparison::Comparison;
use relupd_release::function::FunctionId;
use std::collections::BTreeSet;

/// The modules that every boot starts or initializes, and whose processes may have exited since.
///
/// A server that keeps running is left out, because the VM shows whether it is in use. Code that names one may only pass it
/// to a supervisor as a template.
pub(super) fn modules(comparison: Comparison<'_>) -> BTreeSet<String> {
    let program = comparison.from;
    let applications = comparison.graph.configuration.application_modules.iter();
    let mut pending = Vec::from_iter(applications.map(|module| FunctionId::new(module, "start", 2)));
    let mut visited = BTreeSet::new();
    let mut started = BTreeSet::new();
    while let Some(function) = pending.pop() {
        let Some(module) = program.interface(&function.module) else { continue };
        let root = Root::of(comparison, &function);
        if root.is_some() && !module.is_lasting_server() {
            started.insert(function.module.clone());
        }
        let symbol = program.symbol(&function);
        if root == Some(Root::Process) || program.calls_of(symbol).is_loop(symbol) || !visited.insert(symbol)
        {
            continue;
        }
        pending.extend(program.callees(symbol));
        if root == Some(Root::Supervisor) {
            pending.extend(module.exported().filter(|export| export.name == "init"));
        }
        if let Some(body) = program.bodies(&function.module).functions.get(&function) {
            add_children(program, body, &mut started, &mut pending);
        }
    }
    started
}

/// Adds the children that a function names to `started`, and their start functions to `pending`.
fn add_children(
    program: &Program<'_>,
    body: &Body,
    started: &mut BTreeSet<String>,
    pending: &mut Vec<FunctionId>,
) {
    // Such a supervisor names a template for children, and starts none.
    if body.atoms.contains("simple_one_for_one") {
        return;
    }
    for named in &body.started_by_name {
        if let Some(child) = program.interface(&named.module)
            && !child.is_lasting_server()
        {
            pending.extend(child.exported().filter(|export| export.name == named.name));
            started.insert(named.module.clone());
        }
    }
    // In Elixir, a module's name is a child spec.
    for child in body.atoms.iter().filter_map(|atom| program.interface(atom)) {
        pending.extend(child.exported().filter(|export| LIBRARIES.callbacks.of_children.contains(export)));
    }
}
