//! Finds what only the old code knew: its atoms, its kinds of values, the functions that it had, and the paths that
//! it may have stored. Any of them that the VM holds is outdated.

use crate::beam::{Bodies, FunctionId, Keys, Kind, is_elixir, is_for_the_compiler, is_template, source_name};
use crate::diff::applications::PrivateFile;
use crate::diff::modules::ChangedModule;
use crate::releases::program::Program;
use crate::rules::shapes::declared::{Shape, ShapeChange};
use relupd_release::info::ReleaseError;
use std::collections::{BTreeMap, BTreeSet};

/// Atoms that mean the same to all code.
pub(crate) const COMMON_ATOMS: [&str; 20] = [
    "__exception__",
    "__struct__",
    "badarg",
    "badkey",
    "badmap",
    "error",
    "false",
    "infinity",
    "nil",
    "none",
    "noreply",
    "normal",
    "ok",
    "reply",
    "shutdown",
    "stop",
    "timeout",
    "true",
    "undefined",
    "value",
];

pub(crate) fn change(module: &str, shape: Shape, description: String, is_local: bool) -> ShapeChange {
    ShapeChange { shape, description, modules: [module.to_owned()].into(), is_local, is_verifiable: false }
}

fn literal(module: &str, name: &str) -> String {
    if is_elixir(module) && !is_elixir(name) && !name.starts_with('"') {
        format!(":{name}")
    } else {
        source_name(name).to_owned()
    }
}

/// `near` lists the modules that exchange values with each changed one.
pub(crate) fn outdated(
    to: &Program<'_, '_>,
    modules: &[&ChangedModule<'_>],
    near: &BTreeMap<String, BTreeSet<String>>,
) -> Result<Vec<ShapeChange>, ReleaseError> {
    let moved = BTreeSet::from_iter(modules.iter().flat_map(|one| &one.after.atoms() - &one.before.atoms()));
    let mut found = Vec::new();
    for module in modules.iter().filter(|one| one.application.is_some() && !one.is_added && !one.is_rebuilt())
    {
        found.extend(removed(module));
        if module.is_removed {
            continue;
        }
        let neighbors = near.get(module.name).into_iter().flatten().map(|name| to.interface(name));
        let neighbors = Vec::from_iter(neighbors.collect::<Result<Vec<_>, _>>()?.into_iter().flatten());
        let is_known = |atom: &String| {
            moved.contains(atom)
                || COMMON_ATOMS.contains(&atom.as_str())
                || to.modules.contains_key(atom.as_str())
                || neighbors.iter().any(|one| one.mentions(atom))
        };
        found.extend(lost_atoms(module, is_known));
        found.extend(lost_maps(module, modules));
        found.extend(other_kinds(module));
        found.extend(new_keywords(module));
    }
    Ok(found)
}

fn removed(module: &ChangedModule<'_>) -> Vec<ShapeChange> {
    let name = module.name;
    if module.is_removed {
        let description = format!("the module {} was removed", source_name(name));
        return vec![change(name, Shape::Module(name.to_owned()), description, false)];
    }
    let schedules = |function: &FunctionId| {
        module.before.functions.values().any(|body| {
            let mut calls = body.effects.calls.iter();
            body.atoms.contains(&function.name)
                && calls.any(|(module, name, _)| module == "timer" && name.starts_with("apply_"))
        })
    };
    let gone = |function: &FunctionId| {
        let shape = Shape::Function { function: function.clone(), is_scheduled: schedules(function) };
        change(name, shape, format!("{function} was removed"), false)
    };
    module.exports[0].iter().map(gone).collect()
}

/// A map may have a key that nothing reads, so a lost key only counts if another one seems to replace it.
fn lost_atoms(module: &ChangedModule<'_>, is_known: impl Fn(&String) -> bool) -> Vec<ShapeChange> {
    let (before, after) = (module.before.atoms(), module.after.atoms());
    let keys = |bodies: &Bodies, function: &FunctionId| -> Keys {
        bodies
            .functions
            .get(function)
            .iter()
            .flat_map(|body| body.built_maps.iter().flatten())
            .cloned()
            .collect()
    };
    let is_replaced = |atom: &String| {
        module.changed_functions().any(|function| {
            keys(&module.before, function).contains(atom)
                && keys(&module.after, function).iter().any(|key| !before.contains(key))
        })
    };
    let could_be_stored = |atom: &String| {
        module.before.functions.iter().any(|(function, body)| {
            body.atoms.contains(atom) && !is_template(&body.atoms) && !is_for_the_compiler(&function.name)
        })
    };
    let lost =
        before.difference(&after).filter(|atom| !is_known(atom) && could_be_stored(atom)).map(|&atom| {
            let description =
                format!("{} no longer knows {}", source_name(module.name), literal(module.name, atom));
            change(
                module.name,
                Shape::Atom { name: atom.clone(), counts_as_key: is_replaced(atom) },
                description,
                true,
            )
        });
    lost.collect()
}

/// The plain maps that have become something else, such as a struct or a record.
fn lost_maps(module: &ChangedModule<'_>, all: &[&ChangedModule<'_>]) -> Vec<ShapeChange> {
    let built = BTreeSet::from_iter(
        all.iter().flat_map(|one| one.after.functions.values()).flat_map(|body| &body.built_maps),
    );
    let is_lost = |old: &&Keys| {
        old.len() > 1 && !built.iter().any(|new| 2 * new.intersection(old).count() >= old.len())
    };
    let mut found = BTreeMap::new();
    for function in module.changed_functions() {
        found.extend(
            module.before.functions[function].built_maps.iter().filter(is_lost).map(|keys| (keys, function)),
        );
    }
    let lost = |(keys, function): (&Keys, &FunctionId)| {
        let names = Vec::from_iter(keys.iter().map(|key| literal(module.name, key))).join(", ");
        let shape = Shape::Map { has: keys.clone(), lacks: "__struct__".to_owned() };
        change(module.name, shape, format!("{function} no longer builds the map of {names}"), true)
    };
    found.into_iter().map(lost).collect()
}

/// The keys under which the new code stores another type of value than the old code did.
fn other_kinds(module: &ChangedModule<'_>) -> Vec<ShapeChange> {
    let stored = |bodies: &Bodies| -> BTreeSet<_> {
        bodies.functions.values().flat_map(|body| body.effects.stored.iter().cloned()).collect()
    };
    let (before, after, name) = (stored(&module.before), stored(&module.after), source_name(module.name));
    let known = module.before.atoms();
    let mut found = Vec::new();
    for (key, kind) in after.difference(&before) {
        match (key, kind) {
            // Code that stores both types can still handle the old one.
            (Some(key), _) if before.intersection(&after).any(|(other, _)| other.as_ref() == Some(key)) => {}
            (Some(key), _)
                if known.contains(key) || before.iter().any(|(other, _)| other.as_ref() == Some(key)) =>
            {
                let is_field =
                    module.before.struct_fields.as_ref().is_some_and(|fields| fields.contains(key));
                let of = is_field.then(|| module.name.to_owned());
                let description = format!("{name} now keeps {kind} under {}", literal(module.name, key));
                found.push(change(
                    module.name,
                    Shape::Field { of, key: key.clone(), kind: kind.clone() },
                    description,
                    !is_field,
                ));
            }
            (None, &Kind::Tuple(size)) => {
                let bodies = module.before.functions.values();
                let fixed =
                    bodies.flat_map(|body| body.built_maps.iter().flatten().chain(&body.required_keys));
                let shape = Shape::Values { size, fixed_keys: fixed.cloned().collect() };
                found.push(change(
                    module.name,
                    shape,
                    format!("the values of a map in {name} are now {kind}"),
                    true,
                ));
            }
            _ => {}
        }
    }
    found
}

/// The keys that the new code requires in a keyword list, and the old code did not.
fn new_keywords(module: &ChangedModule<'_>) -> Vec<ShapeChange> {
    let required = |bodies: &Bodies| -> Keys {
        bodies.functions.values().flat_map(|body| body.required_keywords.iter().cloned()).collect()
    };
    let before = required(&module.before);
    let optional = module.before.functions.values().flat_map(|body| &body.optional_keywords);
    let has = Keys::from_iter(optional.chain(&before).filter(|key| !key.starts_with('"')).cloned());
    let new = required(&module.after).into_iter().filter(|key| !has.is_empty() && !before.contains(key));
    new.map(|lacks| {
        let description =
            format!("a keyword list of {} gained the required key :{lacks}", source_name(module.name));
        change(module.name, Shape::Keywords { has: has.clone(), lacks }, description, true)
    })
    .collect()
}

/// A path that was looked up before the upgrade still leads into the old release. The asset manifest is reloaded.
pub(crate) fn old_paths(
    files: &[PrivateFile],
    readers: impl Fn(&PrivateFile) -> BTreeSet<String>,
) -> Vec<ShapeChange> {
    let mut by_application = BTreeMap::<_, Vec<_>>::new();
    for file in files.iter().filter(|file| !file.lists_assets()) {
        by_application.entry(&file.application.name).or_default().push(file);
    }
    let of_application = |files: Vec<&PrivateFile>| {
        let paths = BTreeSet::from_iter(files.iter().map(|file| format!("priv/{}", file.path)));
        let application = files.first()?.application.name.clone();
        Some(ShapeChange {
            description: format!(
                "{} of {application} changed",
                relupd_release::verdict::first_few(&paths, ", ")
            ),
            shape: Shape::Path { application, paths },
            modules: files.iter().flat_map(|file| readers(file)).collect(),
            is_local: false,
            is_verifiable: false,
        })
    };
    by_application.into_values().filter_map(of_application).collect()
}
