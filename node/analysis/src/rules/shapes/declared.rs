//! Finds the structs, records, tuples and maps that the new code expects in another shape than the old code built.

use super::maps;
use super::shape::{Shape, ShapeChange};
use crate::beam::{Bodies, Body, Keys, Records};
use crate::diff::modules::ChangedModule;
use crate::graph::CallGraph;
use crate::libraries::LIBRARIES;
use crate::reachable::reachable;
use crate::releases::{Program, Programs};
use relupd_release::function::{is_elixir, source_name};
use std::collections::BTreeSet;

/// Smaller tuples are everywhere, so they only count near the module that matches them.
const MIN_DISTINCTIVE_SIZE: u64 = 3;

/// What to do about an Erlang module whose record definitions are unknown.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum UnknownRecords {
    Suspect,
    Trust,
}

#[derive(Default)]
pub(crate) struct Shapes {
    pub(crate) changes: Vec<ShapeChange>,
    /// The changed modules that use records whose field names are unknown.
    pub(crate) with_unknown_records: BTreeSet<String>,
    /// The changed modules that use a table without naming it.
    with_computed_tables: BTreeSet<String>,
}

impl Shapes {
    pub(crate) fn compare(
        programs: Programs<'_>,
        modules: &[ChangedModule<'_>],
        unknown_records: UnknownRecords,
    ) -> Self {
        let mut shapes = Self::default();
        for module in modules.iter().filter(|module| !module.is_added && !module.is_rebuilt()) {
            shapes.compare_struct(module);
            if module.is_removed {
                continue;
            }
            let records = record_definitions(programs, module.name);
            if let Some([before, after]) = &records {
                shapes.compare_records(module.name, before, after);
            }
            shapes.compare_tagged_tuples(module);
            shapes.compare_plain_tuples(module);
            if records.is_none() && unknown_records == UnknownRecords::Suspect {
                shapes.suspect_records(module);
            }
        }
        for change in maps::with_new_required_keys(modules) {
            shapes.add(ShapeChange { is_verifiable: true, ..change });
        }
        shapes
    }

    /// A module that gets its table as an argument may use any that its callers name.
    pub(crate) fn add_tables_of_callers(&mut self, program: &Program<'_>, graph: &CallGraph<'_>) {
        for change in &mut self.changes {
            let Shape::Plain { tables, .. } = &mut change.shape else { continue };
            let users = change.modules.intersection(&self.with_computed_tables).map(String::as_str);
            for caller in reachable(users, |module| graph.importers_of(module)) {
                tables.extend(
                    program.interface(caller).into_iter().flat_map(|one| one.names()).map(str::to_owned),
                );
            }
        }
    }

    /// The modules that match one of the changed structs.
    pub(crate) fn struct_users(&self, program: &Program<'_>) -> BTreeSet<String> {
        let mut users = BTreeSet::new();
        for change in &self.changes {
            let Shape::Struct { module, .. } = &change.shape else { continue };
            let matching = program.interfaces().filter(|(_, interface)| interface.mentions(module));
            users.extend(matching.map(|(user, _)| user.to_owned()));
        }
        users
    }

    /// The first description of a shape is kept, so more precise comparisons come first.
    fn add(&mut self, change: ShapeChange) {
        match self.changes.iter_mut().find(|known| known.shape == change.shape) {
            Some(known) => known.modules.extend(change.modules),
            None => self.changes.push(change),
        }
    }

    fn compare_struct(&mut self, module: &ChangedModule<'_>) {
        let Some(before) = &module.before.struct_fields else { return };
        let (what, keys) = match &module.after.struct_fields {
            Some(after) if after == before => return,
            Some(after) => (describe_fields(before, after, ":"), after.clone()),
            None => ("was removed".to_owned(), Keys::new()),
        };
        let shape = Shape::Struct { module: module.name.to_owned(), keys };
        let description = format!("struct {} {what}", source_name(module.name));
        self.add(ShapeChange {
            is_verifiable: true,
            ..ShapeChange::anywhere(module.name, shape, description)
        });
    }

    fn compare_records(&mut self, module: &str, before: &Records, after: &Records) {
        for (tag, old) in before {
            let Some(new) = after.get(tag).filter(|new| *new != old) else { continue };
            let what = describe_fields(&old.iter().cloned().collect(), &new.iter().cloned().collect(), "");
            let shape = Shape::Tuple { tag: tag.clone(), size: old.len() as u64 + 1 };
            let change = ShapeChange::anywhere(module, shape, format!("record #{tag} of {module} {what}"));
            self.add(ShapeChange { is_verifiable: old.len() != new.len(), ..change });
        }
    }

    /// Finds the tagged tuples that the new code only matches in another size. This includes Elixir's records.
    fn compare_tagged_tuples(&mut self, module: &ChangedModule<'_>) {
        let before = tagged_tuples(module.before);
        let after = tagged_tuples(module.after);
        for (tag, size) in before.difference(&after) {
            if let Some((_, new_size)) = after.difference(&before).find(|(other, _)| other == tag) {
                let name = source_name(module.name);
                let description =
                    format!("the tuple tagged {tag} in {name} has {new_size} elements instead of {size}");
                self.add(ShapeChange {
                    is_verifiable: true,
                    ..tuple_change(module.name, tag, *size, description)
                });
            }
        }
    }

    /// Finds the tuples without a tag that a function no longer matches. Such tuples are everywhere, so they only count in the
    /// module's own processes, and in the tables that it names.
    fn compare_plain_tuples(&mut self, module: &ChangedModule<'_>) {
        let mut calls = module.before.all().flat_map(|body| &body.effects.calls);
        if calls.any(|call| {
            LIBRARIES.storage.tables.contains(&call.callee) && call.arguments.first() == Some(&None)
        }) {
            self.with_computed_tables.insert(module.name.to_owned());
        }
        for function in module.changed_functions() {
            let before = &module.before.functions[function];
            let Some(after) = module.after.functions.get(function) else { continue };
            let Some(replacement) = describe_new_pattern(before, after) else { continue };
            for size in sizes_matched_more_often(before, after) {
                let shape =
                    Shape::Plain { size, tables: module.before.atoms().into_iter().cloned().collect() };
                self.add(ShapeChange::near(
                    module.name,
                    shape,
                    format!("{function} matches {replacement} {size}"),
                ));
            }
        }
    }

    /// Treats every tagged tuple that a module matches as a record that may have changed, because the code for both is alike.
    fn suspect_records(&mut self, module: &ChangedModule<'_>) {
        if module.before.all().any(|body| body.uses_records) {
            self.with_unknown_records.insert(module.name.to_owned());
        }
        for (tag, size) in tagged_tuples(module.before) {
            let description = format!("the field names of record #{tag} of {} are unknown", module.name);
            self.add(tuple_change(module.name, &tag, size, description));
        }
    }
}

/// The records of a module in both releases. `None` if they are unknown for either. An Elixir module has none.
fn record_definitions(programs: Programs<'_>, module: &str) -> Option<[Records; 2]> {
    if is_elixir(module) {
        return Some(Default::default());
    }
    Some([programs.from.records(module)?, programs.to.records(module)?])
}

fn tuple_change(module: &str, tag: &str, size: u64, description: String) -> ShapeChange {
    let change = ShapeChange::anywhere(module, Shape::Tuple { tag: tag.to_owned(), size }, description);
    ShapeChange { is_local: size < MIN_DISTINCTIVE_SIZE, ..change }
}

fn tagged_tuples(bodies: &Bodies) -> BTreeSet<(String, u64)> {
    let all = bodies.all().flat_map(|body| &body.tagged_tuples);
    all.filter(|(tag, _)| !LIBRARIES.values.common_tags.contains(tag)).cloned().collect()
}

/// The sizes of plain tuples that one version of a function matches more often than the other.
fn sizes_matched_more_often(one: &Body, other: &Body) -> BTreeSet<u64> {
    let times = |body: &Body, size: &u64| body.tuple_sizes.iter().filter(|matched| *matched == size).count();
    one.tuple_sizes.iter().copied().filter(|size| times(one, size) > times(other, size)).collect()
}

/// What a function now matches in place of a tuple, in the words that precede the tuple's size.
fn describe_new_pattern(before: &Body, after: &Body) -> Option<String> {
    if let Some(size) = sizes_matched_more_often(after, before).first() {
        Some(format!("tuples of {size} elements instead of"))
    } else if !after.required_keys.is_subset(&before.required_keys) {
        Some("a map instead of a tuple of size".to_owned())
    } else if !after.tagged_tuples.is_subset(&before.tagged_tuples) {
        Some("a tagged tuple instead of a plain one of size".to_owned())
    } else {
        None
    }
}

fn describe_fields(before: &Keys, after: &Keys, sigil: &str) -> String {
    let mut parts = Vec::new();
    for (verb, fields) in [("gained", after - before), ("lost", before - after)] {
        if !fields.is_empty() {
            let names = Vec::from_iter(fields.iter().map(|field| format!("{sigil}{field}")));
            parts.push(format!("{verb} {}", names.join(", ")));
        }
    }
    if parts.is_empty() { "has its fields in another order".to_owned() } else { parts.join(" and ") }
}
