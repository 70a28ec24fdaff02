//! Finds the functions whose first run would be the first difference between the two releases.
//!
//! A VM knows which functions it has ever run. If none of these is among them, it has done exactly what the new release
//! would have done with the same inputs, so it holds nothing that only the old code makes.

use super::comparison::Comparison;
use super::work::{FunctionNames, by_module};
use crate::beam::{Site, Symbol, Value};
use crate::diff::modules::ChangedModule;
use crate::graph::Via;
use crate::libraries::LIBRARIES;
use crate::reachable::reachable;
use relupd_release::function::FunctionId;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The functions that a VM must not have run, for the changed code to have left nothing in it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Witnesses {
    /// The changed functions, and those that would notice an added one.
    pub functions: BTreeSet<FunctionId>,
    /// The functions from which old code can reach a changed one after the load, because their calls are local.
    pub entries: FunctionNames,
}

/// Tells which functions of the running release have a flag that can be trusted.
pub(crate) struct Flags {
    is_reset: bool,
    /// The code that evaluates the configuration. It may have run in an earlier VM, or before a restart of this one.
    configuring: BTreeSet<FunctionId>,
}

impl Flags {
    pub(crate) fn of(Comparison { from: program, graph, .. }: Comparison<'_>) -> Self {
        let configuration = &graph.configuration;
        let named = program.interfaces().filter(|(module, _)| configuration.may_run_module(module));
        let exports = named.flat_map(|(_, interface)| interface.exported());
        let starts = exports.filter(|export| configuration.is_called_to_configure(export));
        let configuring = reachable(starts.map(|start| program.symbol(&start)), |caller| {
            program.calls_of(caller).callees_of(caller)
        });
        Self {
            is_reset: program
                .interfaces()
                .any(|(_, interface)| interface.calls_one_of(&LIBRARIES.functions.resetting_coverage)),
            configuring: configuring.into_iter().map(|function| program.function(function)).collect(),
        }
    }

    /// Whether each of these functions has certainly not run while its flag is clear.
    pub(crate) fn cover(&self, functions: &BTreeSet<FunctionId>) -> bool {
        !self.is_reset && self.configuring.is_disjoint(functions)
    }
}

/// `None` if no flags can show that the change has left nothing behind.
pub(crate) fn witnesses(comparison: Comparison<'_>, flags: &Flags) -> Option<Witnesses> {
    let program = comparison.from;
    let mut changed = BTreeSet::new();
    let mut functions = BTreeSet::new();
    for module in comparison.edited_modules() {
        changed.extend(module.changed_functions().map(|function| program.symbol(function)));
        functions.extend(observers_of_interface(comparison, module));
    }
    functions.extend(changed.iter().map(|function| program.function(*function)));
    let is_local = |caller, callee| program.module_number(caller) == program.module_number(callee);
    let entries = comparison
        .graph
        .ancestors(changed, |edge| edge.via == Via::Call && is_local(edge.caller, edge.callee));
    flags.cover(&functions).then(|| Witnesses { functions, entries: by_module(program, entries.iter()) })
}

/// The unchanged functions that behave differently once a module or one of its exports appears or disappears.
fn observers_of_interface(comparison: Comparison<'_>, module: &ChangedModule<'_>) -> Vec<FunctionId> {
    let Comparison { from: program, graph, .. } = comparison;
    let mut observers = Vec::new();
    if module.is_added || module.is_removed {
        observers.extend(graph.users_of(module.name));
    } else {
        let probes = |user: &Symbol| program.interface_of(*user).calls_one_of(&LIBRARIES.functions.probing);
        let mut exports = module.added_exports.iter().chain(&module.removed_exports);
        for export in exports.clone() {
            observers.extend(graph.users_of(&export.name).into_iter().filter(probes));
        }
        // The code of OTP is not searched. It looks for these in any module whose process has started.
        if exports.any(|export| LIBRARIES.callbacks.optional.contains(export)) {
            observers.extend(module.before.functions.keys().map(|function| program.symbol(function)));
        }
    }
    let observers = observers.into_iter().map(|observer| program.function(observer));
    observers.chain(probing_computed_names(comparison, module)).collect()
}

/// The app's own functions that may look for such a module or export under a name that they compute.
fn probing_computed_names(comparison: Comparison<'_>, changed: &ChangedModule<'_>) -> BTreeSet<FunctionId> {
    let (program, calls) = (comparison.from, &LIBRARIES.functions);
    let comes_or_goes = changed.is_added || changed.is_removed;
    let exports = Vec::from_iter(changed.added_exports.iter().chain(&changed.removed_exports));
    let may_notice = |site: &Site| {
        let may_be = |position: usize, name: &str| {
            site.arguments.get(position).and_then(Value::atom).is_none_or(|atom| atom == name)
        };
        site.remote().filter(|_| may_be(0, changed.name)).is_some_and(|callee| {
            (comes_or_goes && calls.finding_modules.contains(callee))
                || (calls.probing.contains(callee) && exports.iter().any(|export| may_be(1, &export.name)))
        })
    };
    let mut functions = BTreeSet::new();
    for (name, interface) in program.interfaces().filter(|_| comes_or_goes || !exports.is_empty()) {
        let is_own =
            program.application(name).is_some_and(|one| !program.build.dependencies.contains(one.as_str()));
        if is_own
            && !program.is_listed(name)
            && (interface.calls_one_of(&calls.probing) || interface.calls_one_of(&calls.finding_modules))
        {
            let module = comparison.programs().traces(name);
            let named = module.iter().filter(|function| !function.id.is_generated());
            functions.extend(
                named.filter(|one| one.sites_with_funs(module).any(may_notice)).map(|one| one.id.clone()),
            );
        }
    }
    functions
}
