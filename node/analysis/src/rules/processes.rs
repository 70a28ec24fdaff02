//! Finds the servers that must not be sent a system message while they are in a callback.
//!
//! Such a message normally waits in the mailbox until the callback returns. But a `receive` that matches anything, as in
//! an event stream, would hand it to the app.

use crate::beam::reachable;
use crate::beam::roles as phoenix;
use crate::diff::modules::ChangedModule;
use crate::releases::program::Program;
use crate::rules::startup::roots::Graph;
use relupd_release::info::ReleaseError;
use rustc_hash::FxHashMap;
use std::collections::BTreeSet;

/// Only the applications with changed modules are searched for such a `receive`.
pub(crate) fn uninterruptible(
    program: &Program<'_, '_>,
    graph: &Graph<'_, '_, '_>,
    modules: &[ChangedModule<'_>],
) -> Result<BTreeSet<String>, ReleaseError> {
    let changed = modules.iter().filter(|module| !module.is_rebuilt());
    let applications = BTreeSet::from_iter(changed.filter_map(|module| module.application.as_ref()));
    let is_own = |module: &str| {
        program.modules[module].application.as_ref().is_some_and(|one| applications.contains(one))
    };
    let mut receiving = Vec::new();
    for module in graph.interfaces.keys().filter(|module| is_own(module)) {
        if program.calls(module)?.receives_anything {
            receiving.push(*module);
        }
    }
    if receiving.is_empty() {
        return Ok(BTreeSet::new());
    }
    let mut importers = FxHashMap::<_, Vec<_>>::default();
    for (module, interface) in &graph.interfaces {
        for (callee, ..) in interface.imports() {
            importers.entry(callee).or_default().push(*module);
        }
    }
    let leading = reachable(receiving, |module| importers.get(module).into_iter().flatten().copied());
    let servers =
        graph.interfaces.iter().filter(|(_, one)| one.exports("init", 1) || phoenix::has_connections(one));
    // A library's server, such as that of an HTTP connection, may call any of the app's code.
    let affected =
        servers.map(|(module, _)| *module).filter(|module| leading.contains(module) || !is_own(module));
    Ok(affected.map(str::to_owned).collect())
}
