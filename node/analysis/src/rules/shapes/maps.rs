//! A map has no declaration. Its shape has changed if a function now adds a key to it, and the new code looks that key up
//! without a default.

use super::shape::{Shape, ShapeChange};
use crate::beam::{Body, Keys};
use crate::diff::modules::ChangedModule;
use relupd_release::function::is_elixir;
use std::collections::{BTreeMap, BTreeSet};

/// A map with fewer keys only counts in the processes of the modules that build or read it.
const MIN_DISTINCTIVE_KEYS: usize = 3;

/// A key that an old map lacks, and its successor has.
struct NewKey<'a> {
    key: &'a String,
    /// The keys by which the old map is recognized.
    old_map: Keys,
}

pub(super) fn with_new_required_keys(modules: &[ChangedModule<'_>]) -> Vec<ShapeChange> {
    let mut readers_by_key = BTreeMap::<&String, BTreeSet<String>>::new();
    for module in modules {
        for key in module.after.all().flat_map(|body| &body.required_keys) {
            readers_by_key.entry(key).or_default().insert(module.name.to_owned());
        }
    }
    let new_maps = BTreeSet::from_iter(modules.iter().flat_map(new_maps));
    let mut changes = Vec::new();
    for module in modules {
        for function in module.changed_functions() {
            let before = &module.before.functions[function];
            let after = module.after.functions.get(function);
            let mut new_keys = after.map_or_else(Vec::new, |after| keys_added_in_place(before, after));
            new_keys.extend(keys_added_elsewhere(before, after, &new_maps));
            for NewKey { key, old_map } in new_keys {
                let Some(readers) = readers_by_key.get(key) else { continue };
                let sigil = if is_elixir(module.name) && !key.starts_with('"') { ":" } else { "" };
                let description = format!("the map built by {function} gained the required key {sigil}{key}");
                let is_small = old_map.len() < MIN_DISTINCTIVE_KEYS;
                let mut change = ShapeChange::anywhere(
                    module.name,
                    Shape::Map { has: old_map, lacks: key.clone() },
                    description,
                );
                if is_small {
                    change.is_local = true;
                    change.modules.extend(readers.iter().cloned());
                }
                changes.push(change);
            }
        }
    }
    changes
}

/// Whether a new map has at least half of the keys of an old one.
pub(super) fn may_replace(new: &Keys, old: &Keys) -> bool {
    2 * old.intersection(new).count() >= old.len()
}

/// The new keys of the maps that the same function still builds. Each new map replaces the old one that is most like it.
fn keys_added_in_place<'a>(before: &Body, after: &'a Body) -> Vec<NewKey<'a>> {
    let mut found = Vec::new();
    for new in after.built_maps.iter().filter(|keys| !before.built_maps.contains(*keys)) {
        let replaced = before.built_maps.difference(&after.built_maps);
        let Some(old) = replaced.max_by_key(|old| old.intersection(new).count()) else { continue };
        let old_map = if old.is_disjoint(new) { old.clone() } else { old & new };
        found.extend(
            new.iter().filter(|key| !old.contains(*key)).map(|key| NewKey { key, old_map: old_map.clone() }),
        );
    }
    found
}

/// The new keys of the maps that a function no longer builds, and any other function may build instead.
fn keys_added_elsewhere<'a>(
    before: &Body,
    after: Option<&Body>,
    new_maps: &BTreeSet<&'a Keys>,
) -> Vec<NewKey<'a>> {
    let is_gone =
        |old: &&Keys| !new_maps.contains(*old) && after.is_none_or(|after| !after.built_maps.contains(*old));
    let mut found = Vec::new();
    for old in before.built_maps.iter().filter(is_gone) {
        for new in new_maps.iter().filter(|new| may_replace(new, old)) {
            found.extend(
                new.iter().filter(|key| !old.contains(*key)).map(|key| NewKey { key, old_map: old & new }),
            );
        }
    }
    found
}

/// The maps that a function of the module builds, and did not build before.
fn new_maps<'a>(module: &ChangedModule<'a>) -> Vec<&'a Keys> {
    let mut found = Vec::new();
    for (function, after) in &module.after.functions {
        let before = module.before.functions.get(function);
        let is_new = |keys: &&Keys| before.is_none_or(|before| !before.built_maps.contains(*keys));
        found.extend(after.built_maps.iter().filter(is_new));
    }
    found
}
