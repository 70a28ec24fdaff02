//! Finds what only the old code knew: its atoms, its kinds of values and its functions. Any of them that the VM holds is
//! outdated.

use super::maps::may_replace;
use super::shape::{Shape, ShapeChange};
use crate::beam::{Bodies, Keys, Kind, StoredValue, is_for_the_compiler, is_template};
use crate::diff::modules::ChangedModule;
use crate::libraries::LIBRARIES;
use crate::rules::comparison::Comparison;
use relupd_release::function::{FunctionId, is_elixir, source_name};
use std::collections::{BTreeMap, BTreeSet};

/// `neighborhoods` lists the modules that exchange values with each changed one.
pub(crate) fn find(
    comparison: Comparison<'_>,
    neighborhoods: &BTreeMap<String, BTreeSet<String>>,
) -> Vec<ShapeChange> {
    let Comparison { to, loaded, .. } = comparison;
    let new_atoms =
        BTreeSet::from_iter(loaded.iter().flat_map(|one| &one.after.atoms() - &one.before.atoms()));
    let maps_of_new_code =
        BTreeSet::from_iter(loaded.iter().flat_map(|one| one.after.all()).flat_map(|body| &body.built_maps));
    let mut changes = Vec::new();
    for module in loaded.iter().filter(|one| !one.is_protocol() && !one.is_added && !one.is_rebuilt()) {
        if module.is_removed {
            let description = format!("the module {} was removed", source_name(module.name));
            changes.push(ShapeChange::anywhere(
                module.name,
                Shape::Module(module.name.to_owned()),
                description,
            ));
            continue;
        }
        let neighbors = neighborhoods.get(module.name).into_iter().flatten();
        let neighbors = Vec::from_iter(neighbors.filter_map(|name| to.interface(name)));
        let is_known_elsewhere = |atom: &String| {
            new_atoms.contains(atom)
                || LIBRARIES.values.common_atoms.contains(atom)
                || to.has_module(atom)
                || neighbors.iter().any(|neighbor| neighbor.mentions(atom))
        };
        changes.extend(module.removed_exports.iter().map(|export| removed_export(module, export)));
        changes.extend(lost_atoms(module, is_known_elsewhere));
        changes.extend(lost_maps(module, &maps_of_new_code));
        changes.extend(values_of_other_kinds(module));
        changes.extend(new_required_keywords(module));
    }
    changes
}

fn removed_export(module: &ChangedModule<'_>, function: &FunctionId) -> ShapeChange {
    let naming_it = module.before.all().filter(|body| body.atoms.contains(&function.name));
    let mut calls = naming_it.flat_map(|body| &body.effects.calls);
    let is_scheduled = calls.any(|call| LIBRARIES.processes.scheduling_calls.contains(&call.callee));
    let shape = Shape::Function { function: function.clone(), is_scheduled };
    ShapeChange::anywhere(module.name, shape, format!("{function} was removed"))
}

fn lost_atoms(module: &ChangedModule<'_>, is_known_elsewhere: impl Fn(&String) -> bool) -> Vec<ShapeChange> {
    let could_be_stored = |atom: &String| {
        let mut users = module.before.functions.iter().filter(|(_, body)| body.atoms.contains(atom));
        users.any(|(function, body)| {
            !is_template(&body.atoms) && !is_for_the_compiler(&function.name, function.arity)
        })
    };
    let old_atoms = module.before.atoms();
    let mut changes = Vec::new();
    for &atom in old_atoms.difference(&module.after.atoms()) {
        if !is_known_elsewhere(atom) && could_be_stored(atom) {
            // A map may have a key that nothing reads, so a lost key only counts if another one seems to replace it.
            let shape =
                Shape::Atom { name: atom.clone(), counts_as_key: is_replaced_key(module, atom, &old_atoms) };
            let description =
                format!("{} no longer knows {}", source_name(module.name), as_written_in(module, atom));
            changes.push(ShapeChange::near(module.name, shape, description));
        }
    }
    changes
}

/// Whether a function that built a map with this key now builds one with a key that the module did not know.
fn is_replaced_key(module: &ChangedModule<'_>, key: &String, old_atoms: &BTreeSet<&String>) -> bool {
    module.changed_functions().any(|function| {
        let [mut old_keys, mut new_keys] = [module.before, module.after].map(|bodies| {
            bodies.functions.get(function).into_iter().flat_map(|body| body.built_maps.iter().flatten())
        });
        old_keys.any(|old| old == key) && new_keys.any(|new| !old_atoms.contains(new))
    })
}

/// The plain maps that have become something else, such as a struct or a record.
fn lost_maps(module: &ChangedModule<'_>, maps_of_new_code: &BTreeSet<&Keys>) -> Vec<ShapeChange> {
    let mut builders = BTreeMap::new();
    for function in module.changed_functions() {
        for old in &module.before.functions[function].built_maps {
            if old.len() > 1 && !maps_of_new_code.iter().any(|new| may_replace(new, old)) {
                builders.insert(old, function);
            }
        }
    }
    let to_change = |(keys, function): (&Keys, &FunctionId)| {
        let names = Vec::from_iter(keys.iter().map(|key| as_written_in(module, key))).join(", ");
        let shape = Shape::Map { has: keys.clone(), lacks: "__struct__".to_owned() };
        ShapeChange::near(module.name, shape, format!("{function} no longer builds the map of {names}"))
    };
    builders.into_iter().map(to_change).collect()
}

/// The keys under which the new code stores another type of value than the old code did.
fn values_of_other_kinds(module: &ChangedModule<'_>) -> Vec<ShapeChange> {
    let stored =
        |bodies: &Bodies| BTreeSet::from_iter(bodies.all().flat_map(|body| &body.effects.stored).cloned());
    let before = stored(module.before);
    let after = stored(module.after);
    let old_atoms = module.before.atoms();
    let mut changes = Vec::new();
    for StoredValue { key, kind } in after.difference(&before) {
        let Some(name) = key else {
            changes.extend(values_under_computed_keys(module, kind));
            continue;
        };
        let had_the_key = old_atoms.contains(name) || before.iter().any(|old| old.key == *key);
        // Code that stores both types can still handle the old one.
        let keeps_an_old_kind = before.intersection(&after).any(|common| common.key == *key);
        if had_the_key && !keeps_an_old_kind {
            changes.push(value_under_key(module, name, kind));
        }
    }
    changes
}

fn value_under_key(module: &ChangedModule<'_>, key: &str, kind: &Kind) -> ShapeChange {
    let description =
        format!("{} now keeps {kind} under {}", source_name(module.name), as_written_in(module, key));
    let field_of = |of| Shape::Field { of, key: key.to_owned(), kind: kind.clone() };
    if module.before.struct_fields.as_ref().is_some_and(|fields| fields.contains(key)) {
        ShapeChange::anywhere(module.name, field_of(Some(module.name.to_owned())), description)
    } else {
        ShapeChange::near(module.name, field_of(None), description)
    }
}

fn values_under_computed_keys(module: &ChangedModule<'_>, kind: &Kind) -> Option<ShapeChange> {
    let Kind::Tuple(size) = *kind else { return None };
    let fixed_keys =
        module.before.all().flat_map(|body| body.built_maps.iter().flatten().chain(&body.required_keys));
    let shape = Shape::Values { size, fixed_keys: fixed_keys.cloned().collect() };
    let description = format!("the values of a map in {} are now {kind}", source_name(module.name));
    Some(ShapeChange::near(module.name, shape, description))
}

/// The keys that the new code requires in a keyword list, and the old code did not.
fn new_required_keywords(module: &ChangedModule<'_>) -> Vec<ShapeChange> {
    let required =
        |bodies: &Bodies| Keys::from_iter(bodies.all().flat_map(|body| &body.required_keywords).cloned());
    let required_before = required(module.before);
    let optional_before = module.before.all().flat_map(|body| &body.optional_keywords);
    // An old list is recognized by the atoms that the old code looked up in it.
    let old_keys =
        Keys::from_iter(optional_before.chain(&required_before).filter(|key| !key.starts_with('"')).cloned());
    if old_keys.is_empty() {
        return Vec::new();
    }
    let to_change = |lacks: String| {
        let description =
            format!("a keyword list of {} gained the required key :{lacks}", source_name(module.name));
        ShapeChange::near(module.name, Shape::Keywords { has: old_keys.clone(), lacks }, description)
    };
    (&required(module.after) - &required_before).into_iter().map(to_change).collect()
}

/// An atom or a key in the syntax of the module's language.
fn as_written_in(module: &ChangedModule<'_>, name: &str) -> String {
    if is_elixir(module.name) && !is_elixir(name) && !name.starts_with('"') {
        format!(":{name}")
    } else {
        source_name(name).to_owned()
    }
}
