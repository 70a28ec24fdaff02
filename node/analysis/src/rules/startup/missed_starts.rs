//! Decides which of the changes below a start-up callback matter to the processes that have already started.

use super::boot::{BootChange, Starters};
use super::causes::Causes;
use super::change::StartupChange;
use super::roots::{Root, StartupCalls};
use super::started_at_boot;
use crate::beam::Interface;
use crate::libraries::LIBRARIES;
use crate::releases::Program;
use crate::rules::comparison::Comparison;
use relupd_release::function::{FunctionId, source_name};
use std::collections::BTreeSet;

#[derive(Default)]
pub(super) struct MissedStarts {
    pub(super) changes: Vec<StartupChange>,
    /// The LiveViews, components and hooks that make up for a change by mounting again.
    pub(super) remounts: BTreeSet<String>,
}

/// Also notes in `boot` whose start leads to each change.
pub(super) fn find(
    comparison: Comparison<'_>,
    calls: &StartupCalls<'_>,
    causes: &Causes,
    converted: &BTreeSet<String>,
    boot: &mut [BootChange],
) -> MissedStarts {
    let mut missed = MissedStarts::default();
    if calls.roots.is_empty() {
        return missed;
    }
    let program = comparison.from;
    let also_run_later = calls.changed_below(calls.repeated.iter().copied());
    let started_at_boot = started_at_boot::modules(comparison);
    for (callback, &root) in &calls.roots {
        let module = &callback.module;
        let converts = root == Root::Process && callback.name != "start_link" && converted.contains(module);
        // The processes of a hosted module cannot be counted, so it is taken to have some.
        let is_hosted = program.interface(module).is_some_and(Interface::is_hosted);
        for (changed, path) in calls.paths_from(callback) {
            let Some(cause) = causes.get(&changed) else { continue };
            let is_converted = converts && cause.only_changes_state;
            for &index in &cause.evidence {
                add_starter(&mut boot[index].starters, module, root, is_converted);
            }
            // A process that keeps a result of shared code has simply kept its state. Children and subscriptions are not
            // state, so for them even shared code counts.
            let is_shared = also_run_later.contains(&changed);
            let decides_children = root.decides_children()
                && program.application(&changed.module) == program.application(module);
            if is_converted || (is_shared && !decides_children && !ends_in_a_registration(program, &path)) {
                continue;
            }
            if root == Root::Mount {
                missed.remounts.insert(module.clone());
                continue;
            }
            let description =
                format!("{}, {}", cause.description, consequence(&changed, callback, root, is_shared));
            let mut change = cause.missed_by(program, module, description, &path);
            change.runs_at_boot = root == Root::Boot || started_at_boot.contains(module) || is_hosted;
            change.is_restartable = root.is_restartable();
            if is_hosted {
                change.evidence.clear();
            }
            missed.changes.push(change);
        }
    }
    missed
}

fn add_starter(starters: &mut Starters, module: &str, root: Root, is_converted: bool) {
    let modules = match root {
        _ if is_converted => &mut starters.converted,
        Root::Mount => &mut starters.converted,
        Root::Supervisor | Root::Process => &mut starters.processes,
        Root::Boot | Root::ChildSpec => &mut starters.others,
    };
    modules.insert(module.to_owned());
}

/// Whether the last function of a path, or its caller, subscribes to something or registers a name.
fn ends_in_a_registration(program: &Program<'_>, path: &[FunctionId]) -> bool {
    path.iter().rev().take(2).any(|function| {
        names_a_server(program, function)
            || program
                .callees(program.symbol(function))
                .any(|callee| LIBRARIES.processes.registering.contains(&callee))
    })
}

fn names_a_server(program: &Program<'_>, function: &FunctionId) -> bool {
    let Some(body) = program.bodies(&function.module).functions.get(function) else { return false };
    body.atoms.contains("via")
        || (function.name == "start_link" && !body.atoms.is_disjoint(&LIBRARIES.processes.name_options))
}

/// The second half of a sentence that begins with what changed.
fn consequence(changed: &FunctionId, callback: &FunctionId, root: Root, is_shared: bool) -> String {
    let moment = match root {
        Root::ChildSpec | Root::Supervisor => {
            return format!("so the children of {} may differ", source_name(&callback.module));
        }
        Root::Boot => "boot",
        Root::Process | Root::Mount => "start",
    };
    if changed == callback {
        format!("and it only runs at {moment}")
    } else if is_shared {
        format!("and {callback} uses it at {moment}")
    } else {
        format!("and {callback} only uses it at {moment}")
    }
}
