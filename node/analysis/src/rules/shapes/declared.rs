//! Finds the structs, records and maps that the new code expects in another shape than the old code built.

use crate::beam::{Bodies, Body, FunctionId, Keys, Kind, Records, is_elixir, reachable, source_name};
use crate::diff::modules::ChangedModule;
use crate::releases::program::Program;
use crate::rules::startup::roots::Graph;
use relupd_release::ids::ApplicationName;
use relupd_release::info::ReleaseError;
use relupd_release::verdict::Accepted;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Tuples with these tags are results and messages, not records.
const COMMON_TAGS: [&str; 12] =
    ["ok", "error", "reply", "noreply", "stop", "EXIT", "DOWN", "system", "down", "call", "timeout", "value"];

/// Values that the new code cannot work with.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Shape {
    /// Structs of this module that do not have exactly these keys.
    Struct { module: String, keys: BTreeSet<String> },
    /// Tuples with this tag and size.
    Tuple { tag: String, size: u64 },
    /// Tuples of this size without a tag, and the rows of this size in tables with these names.
    Plain { size: u64, tables: BTreeSet<String> },
    /// Plain maps that have all of these keys, but not the one that is required now.
    Map { has: BTreeSet<String>, lacks: String },

    // relupd 0.3.0 cannot parse the others, so they are stored apart from those above.
    /// This atom. As a key of a map it only counts if `counts_as_key`.
    Atom { name: String, counts_as_key: bool },
    /// Maps, or structs of the module `of`, whose value under this key is neither an atom nor of this kind.
    Field { of: Option<String>, key: String, kind: Kind },
    /// Keyword lists that have one of these keys, but not the one that is required now.
    Keywords { has: BTreeSet<String>, lacks: String },
    /// Maps with computed keys, whose values are not tuples of this size.
    Values { size: u64, fixed_keys: BTreeSet<String> },
    /// `fun M:F/A` and `{M, F, Arguments}`. If `is_scheduled`, any job of OTP's timer server may be one.
    Function { function: FunctionId, is_scheduled: bool },
    /// This module's name.
    Module(String),
    /// A path that leads to one of these files of an application, or to a directory above it.
    Path { application: ApplicationName, paths: BTreeSet<String> },
    /// An entry of this store whose key or table has one of these names.
    Stored { store: Store, names: BTreeSet<String> },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Store {
    PersistentTerm,
    Environment,
    Table,
}

impl Shape {
    /// Whether it is only a name or a path. What could not be searched for one counts only if it is near its module.
    pub(crate) const fn is_reference(&self) -> bool {
        matches!(self, Self::Function { .. } | Self::Module(_) | Self::Path { .. })
    }

    /// What a holder of it holds.
    pub(crate) const fn noun(&self) -> &'static str {
        match self {
            Self::Struct { .. }
            | Self::Tuple { .. }
            | Self::Plain { .. }
            | Self::Map { .. }
            | Self::Keywords { .. }
            | Self::Stored { .. } => "one",
            Self::Atom { .. } => "it",
            Self::Field { .. } | Self::Values { .. } => "something else",
            Self::Function { .. } | Self::Module(_) => "its name",
            Self::Path { .. } => "a path into the old release",
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShapeChange {
    pub shape: Shape,
    /// For example, `struct Shop.Cart gained :adds`.
    pub description: String,
    /// The changed modules that define, build or require it.
    pub modules: BTreeSet<String>,
    /// Whether it is so common that it only counts in the processes of these modules, and of those near them.
    pub is_local: bool,
    /// Whether a value that fits the new code can be told from one that does not.
    pub is_verifiable: bool,
}

impl ShapeChange {
    /// Whether the spec lets the VM keep such values.
    #[must_use]
    pub fn is_accepted(&self, accepted: &Accepted) -> bool {
        match &self.shape {
            Shape::Path { paths, .. } => {
                paths.iter().all(|path| accepted.covers_file(path))
                    || self.modules.iter().any(|module| accepted.covers(module))
            }
            Shape::Stored { .. } => self.modules.iter().all(|module| accepted.covers(module)),
            _ => self.modules.iter().all(|module| accepted.is_safe(module)),
        }
    }
}

#[derive(Default)]
pub(crate) struct Shapes {
    pub(crate) changes: Vec<ShapeChange>,
    /// Changed modules that use records whose field names are unknown.
    pub(crate) unknown: BTreeSet<String>,
    /// Changed modules that use a table without naming it.
    with_computed_tables: BTreeSet<String>,
}

impl Shapes {
    /// `guesses` is whether to suspect the records of modules whose field names are unknown.
    pub(crate) fn compare(
        [from, to]: [&Program<'_, '_>; 2],
        modules: &[ChangedModule<'_>],
        guesses: bool,
    ) -> Result<Self, ReleaseError> {
        let mut shapes = Self::default();
        for module in modules.iter().filter(|module| !module.is_added && !module.is_rebuilt()) {
            shapes.compare_struct(module);
            if module.is_removed {
                continue;
            }
            let is_erlang = !is_elixir(module.name);
            let records =
                if is_erlang { from.records(module.name)?.zip(to.records(module.name)?) } else { None };
            if let Some((before, after)) = &records {
                shapes.compare_records(module.name, before, after);
            }
            shapes.compare_tuples(module);
            shapes.compare_plain_tuples(module);
            if is_erlang && records.is_none() && guesses {
                shapes.suspect_records(module);
            }
        }
        shapes.compare_maps(modules);
        Ok(shapes)
    }

    /// The first description of a shape is kept, so more precise comparisons come first.
    fn add(&mut self, module: &str, shape: Shape, description: String, [is_local, is_verifiable]: [bool; 2]) {
        match self.changes.iter_mut().find(|known| known.shape == shape) {
            Some(known) => {
                known.modules.insert(module.to_owned());
            }
            None => {
                let modules = BTreeSet::from([module.to_owned()]);
                self.changes.push(ShapeChange { shape, description, modules, is_local, is_verifiable });
            }
        }
    }

    fn compare_struct(&mut self, module: &ChangedModule<'_>) {
        let (Some(before), after) = (&module.before.struct_fields, &module.after.struct_fields) else {
            return;
        };
        let what = match after {
            Some(after) if after == before => return,
            Some(after) => difference(before, after, ":"),
            None => "was removed".to_owned(),
        };
        let shape = Shape::Struct { module: module.name.to_owned(), keys: after.clone().unwrap_or_default() };
        self.add(module.name, shape, format!("struct {} {what}", source_name(module.name)), [false, true]);
    }

    fn compare_records(&mut self, module: &str, before: &Records, after: &Records) {
        for (tag, old) in before {
            let Some(new) = after.get(tag).filter(|new| *new != old) else { continue };
            let what = difference(&old.iter().cloned().collect(), &new.iter().cloned().collect(), "");
            let shape = Shape::Tuple { tag: tag.clone(), size: old.len() as u64 + 1 };
            self.add(
                module,
                shape,
                format!("record #{tag} of {module} {what}"),
                [false, old.len() != new.len()],
            );
        }
    }

    /// Finds tagged tuples that the new code only matches in another size. This includes Elixir's records.
    fn compare_tuples(&mut self, module: &ChangedModule<'_>) {
        let (before, after) = (matched_tuples(&module.before), matched_tuples(&module.after));
        for (tag, size) in before.difference(&after) {
            if let Some((_, new)) = after.difference(&before).find(|(other, _)| other == tag) {
                let name = source_name(module.name);
                let description =
                    format!("the tuple tagged {tag} in {name} has {new} elements instead of {size}");
                self.add(
                    module.name,
                    Shape::Tuple { tag: tag.clone(), size: *size },
                    description,
                    [*size < 3, true],
                );
            }
        }
    }

    /// Such tuples are everywhere, so they only count in the module's own processes, and in the tables that it names.
    fn compare_plain_tuples(&mut self, module: &ChangedModule<'_>) {
        let mut calls = module.before.functions.values().flat_map(|body| &body.effects.calls);
        if calls.any(|(callee, _, arguments)| {
            ["ets", "dets"].contains(&callee.as_str()) && arguments.starts_with('_')
        }) {
            self.with_computed_tables.insert(module.name.to_owned());
        }
        for function in module.changed_functions() {
            let (before, Some(after)) =
                (&module.before.functions[function], module.after.functions.get(function))
            else {
                continue;
            };
            let Some(new) = new_pattern(before, after) else { continue };
            for size in surplus(&before.tuple_sizes, &after.tuple_sizes) {
                let tables =
                    module.before.functions.values().flat_map(|body| body.atoms.iter().cloned()).collect();
                let description = format!("{function} matches {new} {size}");
                self.add(module.name, Shape::Plain { size, tables }, description, [true, false]);
            }
        }
    }

    /// A module that gets its table as an argument may use any that its callers name.
    pub(crate) fn add_tables_of_callers(&mut self, graph: &Graph<'_, '_, '_>) {
        for change in &mut self.changes {
            let Shape::Plain { tables, .. } = &mut change.shape else { continue };
            let users = change.modules.intersection(&self.with_computed_tables).map(String::as_str);
            let callers = reachable(users, |module| graph.importers_of(module));
            let names = callers
                .into_iter()
                .filter_map(|module| graph.interfaces.get(module))
                .flat_map(|one| one.names());
            tables.extend(names.map(str::to_owned));
        }
    }

    /// Code that only matches a record looks like code that matches any other tagged tuple.
    fn suspect_records(&mut self, module: &ChangedModule<'_>) {
        if module.before.functions.values().any(|body| body.uses_records) {
            self.unknown.insert(module.name.to_owned());
        }
        for (tag, size) in matched_tuples(&module.before) {
            let description = format!("the field names of record #{tag} of {} are unknown", module.name);
            self.add(module.name, Shape::Tuple { tag, size }, description, [size < 3, false]);
        }
    }

    /// A map has no declaration. Its shape has changed if a function now adds a key to it, and the new code looks that key
    /// up without a default.
    fn compare_maps(&mut self, modules: &[ChangedModule<'_>]) {
        let mut required = BTreeMap::<&String, BTreeSet<&str>>::new();
        for module in modules {
            for key in module.after.functions.values().flat_map(|body| &body.required_keys) {
                required.entry(key).or_default().insert(module.name);
            }
        }
        let new_maps = BTreeSet::from_iter(modules.iter().flat_map(new_maps));
        for module in modules {
            for function in module.changed_functions() {
                let before = &module.before.functions[function];
                let after = module.after.functions.get(function);
                let extended = after.map(|after| extended_maps(before, after)).unwrap_or_default();
                for (has, lacks) in extended.into_iter().chain(moved_maps(before, after, &new_maps)) {
                    let Some(readers) = required.get(lacks) else { continue };
                    let sigil = if is_elixir(module.name) && !lacks.starts_with('"') { ":" } else { "" };
                    let description =
                        format!("the map built by {function} gained the required key {sigil}{lacks}");
                    let (is_local, shape) = (has.len() < 3, Shape::Map { has, lacks: lacks.clone() });
                    // A small map only counts in the processes of these modules.
                    for holder in readers.iter().filter(|_| is_local).chain([&module.name]) {
                        self.add(holder, shape.clone(), description.clone(), [is_local, true]);
                    }
                }
            }
        }
    }
}

/// For each key that is new in a map: the keys that this map had before and still has, and the new key.
fn extended_maps<'b>(before: &Body, after: &'b Body) -> Vec<(Keys, &'b String)> {
    let mut found = Vec::new();
    for new in after.built_maps.iter().filter(|keys| !before.built_maps.contains(*keys)) {
        let replaced = before.built_maps.difference(&after.built_maps);
        let Some(old) = replaced.max_by_key(|old| old.intersection(new).count()) else { continue };
        let kept: Keys = old.intersection(new).cloned().collect();
        let has = if kept.is_empty() { old.clone() } else { kept };
        found.extend(new.iter().filter(|key| !old.contains(*key)).map(|key| (has.clone(), key)));
    }
    found
}

/// The maps that a function of the module builds, and did not build before.
fn new_maps<'m>(module: &'m ChangedModule<'_>) -> Vec<&'m Keys> {
    let mut found = Vec::new();
    for (function, after) in &module.after.functions {
        let before = module.before.functions.get(function);
        found.extend(
            after
                .built_maps
                .iter()
                .filter(|keys| before.is_none_or(|before| !before.built_maps.contains(*keys))),
        );
    }
    found
}

/// Like `extended_maps`, for the maps that another function builds now, with at least half of their keys.
fn moved_maps<'b>(
    before: &Body,
    after: Option<&Body>,
    new_maps: &BTreeSet<&'b Keys>,
) -> Vec<(Keys, &'b String)> {
    let is_gone =
        |old: &&Keys| !new_maps.contains(*old) && after.is_none_or(|after| !after.built_maps.contains(*old));
    let mut found = Vec::new();
    for old in before.built_maps.iter().filter(is_gone) {
        for new in new_maps.iter().filter(|new| 2 * old.intersection(new).count() >= old.len()) {
            found.extend(new.iter().filter(|key| !old.contains(*key)).map(|key| (old & new, key)));
        }
    }
    found
}

/// The sizes that occur more often in the first list.
fn surplus(sizes: &[u64], others: &[u64]) -> BTreeSet<u64> {
    let times = |all: &[u64], size: &u64| all.iter().filter(|one| *one == size).count();
    sizes.iter().copied().filter(|size| times(sizes, size) > times(others, size)).collect()
}

/// What a function now matches in place of a tuple, in the words that precede the tuple's size.
fn new_pattern(before: &Body, after: &Body) -> Option<String> {
    if let Some(size) = surplus(&after.tuple_sizes, &before.tuple_sizes).first() {
        Some(format!("tuples of {size} elements instead of"))
    } else if !after.required_keys.is_subset(&before.required_keys) {
        Some("a map instead of a tuple of size".to_owned())
    } else if !after.tagged_tuples.is_subset(&before.tagged_tuples) {
        Some("a tagged tuple instead of a plain one of size".to_owned())
    } else {
        None
    }
}

fn matched_tuples(bodies: &Bodies) -> BTreeSet<(String, u64)> {
    let all = bodies.functions.values().flat_map(|body| &body.tagged_tuples);
    all.filter(|(tag, _)| !COMMON_TAGS.contains(&tag.as_str())).cloned().collect()
}

fn difference(before: &Keys, after: &Keys, sigil: &str) -> String {
    let listed = |verb: &str, keys: Vec<&String>| {
        let keys: Vec<String> = keys.iter().map(|key| format!("{sigil}{key}")).collect();
        (!keys.is_empty()).then(|| format!("{verb} {}", keys.join(", ")))
    };
    let parts = [
        listed("gained", after.difference(before).collect()),
        listed("lost", before.difference(after).collect()),
    ];
    let parts: Vec<String> = parts.into_iter().flatten().collect();
    if parts.is_empty() { "has its fields in another order".to_owned() } else { parts.join(" and ") }
}
