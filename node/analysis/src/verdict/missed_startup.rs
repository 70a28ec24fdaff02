//! Decides which changes to start-up work a VM has missed, from the calls and from the record of its boot.

use super::inputs::Inputs;
use super::inspection::BootRecord;
use crate::rules::startup::{BootChange, Starters, StartupChange};
use relupd_release::verdict::{RestartCause, StartupSubject};
use std::collections::BTreeSet;

pub(super) fn find(inputs: Inputs<'_>) -> Vec<RestartCause> {
    let mut causes = Vec::new();
    let mut explained_by_calls = BTreeSet::new();
    for change in &inputs.changes.startup {
        if let Some(cause) = shown_by_calls(inputs, change) {
            causes.push(cause);
            explained_by_calls.extend(&change.evidence);
        }
    }
    let Some(record) = &inputs.vm.boot else { return causes };
    let unexplained = record.found.difference(&explained_by_calls);
    causes.extend(unexplained.filter_map(|index| shown_by_record(inputs, record, *index)));

    let unfinished = record.unfinished.iter().filter(|module| !is_renewed(inputs, module)).cloned().collect();
    let open = inputs.changes.boot.iter().filter(|change| !is_made_up_for(inputs, change));
    causes.extend(open.filter_map(|change| change.cause_if_run_later(&unfinished)));
    causes
}

/// The cause if start-up code that reaches a change may have run in this VM.
fn shown_by_calls(inputs: Inputs<'_>, change: &StartupChange) -> Option<RestartCause> {
    let Inputs { vm, is_inspected, .. } = inputs;
    let is_running = vm.processes.contains_key(&change.module);
    let is_idle_child = vm.idle_children.contains(&change.module);
    let is_restarted = change.is_restartable && vm.restarted.contains(&change.module);
    let is_cleared = vm.boot.as_ref().is_some_and(|record| record_clears(record, change));
    let has_run = (is_running || (change.runs_at_boot && !is_restarted)) && !is_cleared;
    // An idle child may have been started after the boot, but any function that finds `priv` is a suspect for a file.
    let may_have_run = is_idle_child && (change.subject != StartupSubject::File || !is_cleared);
    if (is_inspected && !has_run && !may_have_run) || is_accepted(inputs, change) {
        return None;
    }
    Some(change.to_cause())
}

/// Whether the spec lists the module that has missed the change, the one that changed, or all changed files.
fn is_accepted(Inputs { changes, accepted, .. }: Inputs<'_>, change: &StartupChange) -> bool {
    let is_listed_file = |index: &usize| {
        changes.boot.get(*index).and_then(BootChange::path).is_some_and(|path| accepted.covers_file(path))
    };
    accepted.covers(&change.module)
        || accepted.covers(&change.cause)
        || (!change.evidence.is_empty() && change.evidence.iter().all(is_listed_file))
}

/// Whether the record covers every start of the module, and shows that none has reached the change.
fn record_clears(record: &BootRecord, change: &StartupChange) -> bool {
    record.is_complete
        && !change.evidence.is_empty()
        && change.evidence.is_disjoint(&record.found)
        && change.through.is_disjoint(&record.unfinished)
        && !record.started_later.contains(&change.module)
}

/// The cause for the fact at this index, which the record has found to be true.
fn shown_by_record(inputs: Inputs<'_>, record: &BootRecord, index: usize) -> Option<RestartCause> {
    let change = inputs.changes.boot.get(index)?;
    if is_made_up_for(inputs, change) {
        return None;
    }
    let Some(libraries) = record.listed_by.get(&index) else { return Some(change.to_cause()) };
    let library = libraries.iter().find(|library| !inputs.accepted.covers(library))?;
    Some(change.cause_if_listed_by(library))
}

/// Whether the spec accepts a change that the boot has run into, or the upgrade starts again whatever ran it.
fn is_made_up_for(inputs: Inputs<'_>, change: &BootChange) -> bool {
    let Inputs { changes, vm, accepted, .. } = inputs;
    if change.modules.iter().any(|module| accepted.covers(module))
        || change.path().is_some_and(|path| accepted.covers_file(path))
    {
        return true;
    }
    let Starters { processes, converted, others } = &change.starters;
    // Without a known starter, something else has run the code, and nothing will run it again.
    let has_known_starter = !others.is_empty()
        || processes.iter().any(|module| is_renewed(inputs, module))
        || converted
            .iter()
            .any(|module| vm.processes.contains_key(module) || changes.remounts.contains(module));
    let remaining_processes = processes.iter().filter(|module| vm.processes.contains_key(*module));
    has_known_starter && others.iter().chain(remaining_processes).all(|module| accepted.covers(module))
}

/// Whether the upgrade restarts a module's processes, or the spec says that it need not.
fn is_renewed(inputs: Inputs<'_>, module: &str) -> bool {
    inputs.accepted.covers(module) || inputs.vm.restarted.contains(module)
}
