//! Finds the values and the code in a VM that conflict with a change.

use super::inputs::Inputs;
use super::inspection::{HeldFun, Inspection};
use crate::rules::loading::Load;
use crate::rules::shapes::{Shape, ShapeChange};
use relupd_release::function::source_name;
use relupd_release::verdict::{Holder, RestartCause};
use std::collections::{BTreeMap, BTreeSet};

/// The changed structs, records and maps that something holds.
pub(super) fn declared_shapes(inputs: Inputs<'_>) -> Vec<RestartCause> {
    let shapes = inputs.changes.shapes.iter().enumerate();
    shapes.filter_map(|(index, change)| held_shape(inputs, index, change)).collect()
}

/// The atoms, names and results of the old code that something holds.
pub(super) fn outdated_values(inputs: Inputs<'_>) -> Vec<RestartCause> {
    let shapes = inputs.changes.all_shapes().enumerate().skip(inputs.changes.shapes.len());
    shapes.filter_map(|(index, change)| held_shape(inputs, index, change)).collect()
}

/// Returns a restart cause if something holds this changed shape and will not convert it, or might hold it.
fn held_shape(inputs: Inputs<'_>, index: usize, change: &ShapeChange) -> Option<RestartCause> {
    let Inputs { changes, vm, .. } = inputs;
    if change.is_accepted(inputs.accepted) {
        return None;
    }
    // An appup can convert any value with `apply`, so for a shipped relup only the states of generic servers count.
    let keeps_it = |holder: &Holder| match holder {
        Holder::State(module) => !changes.conversions.contains(module),
        _ => !changes.is_shipped,
    };
    let held = vm.shapes.iter().filter(|held| held.shape == index && keeps_it(&held.holder));
    let holders = count_by_holder(held.map(|held| (&held.holder, held.count)));
    let is_declared = index < changes.shapes.len();
    let skipped = if changes.is_shipped { None } else { unsearched_place(inputs, change, is_declared) };
    // Most changes leave some atom or name behind. Without a VM, only the likelier faults count.
    let is_suspected = !inputs.is_inspected && is_declared && !changes.is_shipped;
    if holders.is_empty() && skipped.is_none() && !is_suspected {
        return None;
    }
    Some(RestartCause::Shape {
        change: change.description.clone(),
        noun: change.shape.noun().to_owned(),
        modules: change.modules.iter().cloned().collect(),
        holders,
        skipped,
    })
}

/// Something that may hold this shape, and that was not searched.
fn unsearched_place(inputs: Inputs<'_>, change: &ShapeChange, is_declared: bool) -> Option<String> {
    let Inspection { opaque, skipped, unsearched, .. } = inputs.vm;
    if matches!(change.shape, Shape::Stored { .. }) {
        return None;
    }
    if change.shape.is_reference() {
        return place_near(inputs, unsearched, &change.modules);
    }
    let uses_it = |module: &&String| {
        change.modules.contains(*module) || (is_declared && inputs.changes.struct_users.contains(*module))
    };
    if let Some(module) = opaque.keys().find(uses_it) {
        return Some(format!("a process in {}", source_name(module)));
    }
    if change.is_local { place_near(inputs, unsearched, &change.modules) } else { skipped.first().cloned() }
}

/// The first of these places that belongs to something near one of the modules.
fn place_near<'m>(
    inputs: Inputs<'_>,
    places: &BTreeMap<String, String>,
    modules: impl IntoIterator<Item = &'m String>,
) -> Option<String> {
    let near = |module| inputs.changes.near.get(module).into_iter().flatten().chain([module]);
    modules.into_iter().flat_map(near).find_map(|name| places.get(name)).cloned()
}

/// The processes that relupd cannot ask to run their new `code_change`.
pub(super) fn unconvertible_processes(Inputs { changes, vm, .. }: Inputs<'_>) -> Vec<RestartCause> {
    let modules = changes
        .conversions
        .intersection(&vm.unconvertible)
        .filter(|module| !changes.by_appup.contains(*module));
    modules.map(|module| RestartCause::Unconvertible { module: module.clone() }).collect()
}

/// The processes and funs that would go on running old code, or lose it. The modules that were `only_rebuilt` stay loaded.
pub(super) fn code_in_use(inputs: Inputs<'_>, only_rebuilt: &BTreeSet<String>) -> Vec<RestartCause> {
    let Inputs { changes, vm, accepted, .. } = inputs;
    let matters = |module: &String| !only_rebuilt.contains(module) && !accepted.is_safe(module);
    let mut causes = Vec::new();
    for (module, &processes) in vm.loops.iter().filter(|(module, _)| matters(module)) {
        causes.push(RestartCause::Loop { module: module.clone(), processes });
    }
    // The load would kill such a process, so `safe_modules` cannot accept it.
    for module in vm.old_code.difference(only_rebuilt) {
        causes.push(RestartCause::OldCode { module: module.clone() });
    }
    let with_held_funs =
        BTreeSet::from_iter(vm.funs.iter().map(|fun| &fun.module).filter(|module| matters(module)));
    causes.extend(with_held_funs.into_iter().filter_map(|module| held_funs(inputs, module)));
    let loads =
        changes.loads.iter().filter(|load| matters(&load.module) && !vm.loops.contains_key(&load.module));
    causes.extend(loads.filter_map(|load| hidden_fun(inputs, load)));
    causes
}

/// The cause if something holds a fun of this module that would be purged or has changed.
fn held_funs(Inputs { changes, vm, .. }: Inputs<'_>, module: &str) -> Option<RestartCause> {
    let holders_of = |is_wanted: &dyn Fn(&HeldFun) -> bool| {
        let funs = vm.funs.iter().filter(|fun| fun.module == module && is_wanted(fun));
        count_by_holder(funs.map(|fun| (&fun.holder, fun.count)))
    };
    // The upgrade removes a module that has no load, which purges all of its funs.
    let load = changes.loads.iter().find(|load| load.module == module);
    let of_purged_funs = holders_of(&|fun| fun.is_old || load.is_none());
    if !of_purged_funs.is_empty() {
        return Some(RestartCause::Fun {
            module: module.to_owned(),
            is_purged: true,
            holders: of_purged_funs,
        });
    }
    let changed_funs = &load?.changed_funs;
    let of_changed_funs = holders_of(&|fun| changed_funs.contains(&fun.name));
    if of_changed_funs.is_empty() {
        return None;
    }
    Some(RestartCause::Fun { module: module.to_owned(), is_purged: false, holders: of_changed_funs })
}

/// A place that cannot be inspected, and may hold a fun of this module that has changed or would be purged.
fn hidden_fun(inputs: Inputs<'_>, load: &Load) -> Option<RestartCause> {
    let Inspection { stack_funs, closures, unsearched, with_old_funs, .. } = inputs.vm;
    let module = &load.module;
    let has_outdated_funs = load.funs?.kept_one_changed || with_old_funs.contains(module);
    let place = match stack_funs.get(module) {
        Some(process) => process.clone(),
        None if has_outdated_funs => {
            place_near(inputs, closures, [module]).or_else(|| place_near(inputs, unsearched, [module]))?
        }
        None => return None,
    };
    Some(RestartCause::HiddenFun { module: module.clone(), place })
}

fn count_by_holder<'h>(held: impl Iterator<Item = (&'h Holder, u64)>) -> Vec<(Holder, u64)> {
    let mut counts = BTreeMap::<_, u64>::new();
    for (holder, count) in held {
        *counts.entry(holder.clone()).or_default() += count;
    }
    counts.into_iter().collect()
}
