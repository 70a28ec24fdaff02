//! Finds what only the old code knew: its atoms, its kinds of values, the functions that it had, and the results and
//! paths that it may have stored. Any of them that the VM holds is outdated.

use super::environment::PrivateFile;
use super::graph::{Ancestors, Graph};
use super::modules::ChangedModule;
use super::program::Program;
use super::shapes::{Shape, ShapeChange, Store};
use crate::beam::{Bodies, FunctionId, Keys, Kind, Symbol, is_elixir, source_name};
use crate::info::ReleaseError;
use std::collections::{BTreeMap, BTreeSet};

/// Atoms that mean the same to all code.
const COMMON_ATOMS: [&str; 20] = [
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

/// Modules that keep a result, each with the functions that read one, and those that write one.
const STORES: [(&str, &[&str], &[&str], Store); 6] = [
    ("persistent_term", &["get"], &["put"], Store::PersistentTerm),
    ("application", &["get_env"], &["set_env"], Store::Environment),
    ("Elixir.Application", &["get_env", "fetch_env"], &["put_env"], Store::Environment),
    ("ets", &["lookup", "lookup_element"], &["insert", "insert_new"], Store::Table),
    ("Elixir.Cachex", &["fetch", "fetch!"], &["fetch", "fetch!"], Store::Table),
    (
        "Elixir.ConCache",
        &["get_or_store", "fetch_or_store"],
        &["get_or_store", "fetch_or_store"],
        Store::Table,
    ),
];

/// A table mostly holds data and not results, so only code that is this many calls below its writer counts.
const MAX_CALLS_TO_TABLE: usize = 2;

fn change(module: &str, shape: Shape, description: String, is_local: bool) -> ShapeChange {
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
pub(super) fn outdated(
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
    let lost = before.difference(&after).filter(|atom| !is_known(atom)).map(|&atom| {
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

/// A path that was looked up before the upgrade still leads into the old release. The asset manifest is reloaded.
pub(super) fn old_paths(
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
            description: format!("{} of {application} changed", super::reason::first_few(&paths, ", ")),
            shape: Shape::Path { application, paths },
            modules: files.iter().flat_map(|file| readers(file)).collect(),
            is_local: false,
            is_verifiable: false,
        })
    };
    by_application.into_values().filter_map(of_application).collect()
}

/// The stores in which a function may have kept the result of one of the `causes`, to use it again.
pub(super) fn stored_results(
    program: &Program<'_, '_>,
    graph: &Graph<'_, '_, '_>,
    ancestors: &Ancestors<'_>,
    describe: impl Fn(&FunctionId) -> String,
) -> Result<Vec<ShapeChange>, ReleaseError> {
    let (mut found, repeated) = (Vec::new(), ancestors.below(ancestors.entries.iter().copied()));
    for &symbol in &repeated {
        let writer = program.files.symbols.borrow().id(symbol);
        let Some(interface) = graph.interfaces.get(writer.module.as_str()) else { continue };
        for (module, reads, writes, store) in STORES {
            if !writes.iter().any(|name| interface.calls(module, name)) {
                continue;
            }
            let near = nearby_calls(program, &writer.module, symbol)?;
            let calls =
                |names: &[&str]| near.iter().any(|one| one.module == module && names.contains(&&*one.name));
            // A persistent term is meant to be written once. Any other write may just be an update, and a callback may
            // read in one clause and write in another.
            let is_lasting = store == Store::PersistentTerm;
            if !calls(writes) || (!is_lasting && (!calls(reads) || writer.name.starts_with("handle_"))) {
                continue;
            }
            let counts = |calls: usize| {
                is_lasting || (calls <= MAX_CALLS_TO_TABLE && (calls > 0 || store != Store::Table))
            };
            let bodies = program.bodies(&writer.module)?;
            let atoms = bodies.below(&writer).flat_map(|body| &body.atoms).chain([&writer.module]);
            let names = Keys::from_iter(atoms.filter(|atom| !COMMON_ATOMS.contains(&atom.as_str())).cloned());
            for (cause, _) in
                ancestors.paths_from(symbol).into_iter().filter(|(_, path)| counts(path.len() - 1))
            {
                let description = format!("{}, {writer} stores its result", describe(cause));
                found.push(change(
                    &cause.module,
                    Shape::Stored { store, names: names.clone() },
                    description,
                    false,
                ));
            }
        }
    }
    Ok(found)
}

/// What a function calls, itself or through one other function of its module.
fn nearby_calls(
    program: &Program<'_, '_>,
    module: &str,
    function: Symbol,
) -> Result<Vec<FunctionId>, ReleaseError> {
    let (calls, symbols) = (program.calls(module)?, program.files.symbols.borrow());
    let callees = calls.of_function(function).flat_map(|callee| calls.of_function(callee).chain([callee]));
    Ok(callees.map(|callee| symbols.id(callee)).collect())
}
