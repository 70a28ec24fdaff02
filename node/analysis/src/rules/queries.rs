//! Finds the changes that Ecto's cache of queries would miss.
//!
//! A repo keeps the SQL of each query until it stops. The key covers the names and types of a schema's fields, but neither
//! their columns, nor what a custom type makes of a constant. An insert is not cached, so after such a change the app would
//! read one column and write another.

use super::comparison::Comparison;
use crate::beam::Interface;
use crate::graph::Via;
use crate::libraries::LIBRARIES;
use crate::releases::Program;
use relupd_release::terms::Term;
use relupd_release::verdict::RestartCause;
use std::collections::BTreeSet;

pub(crate) fn outdated(comparison: Comparison<'_>) -> Vec<RestartCause> {
    let mut modules = types_stored_differently(comparison);
    for module in comparison.loaded.iter().filter(|module| !module.is_rebuilt() && !module.is_removed) {
        if comparison.from.interface(module.name).is_some_and(|one| has_other_columns(comparison, one)) {
            modules.insert(module.name.to_owned());
        }
    }
    modules.into_iter().map(|module| RestartCause::CachedQueries { module }).collect()
}

/// Any difference counts, because the cache also has the queries of the releases before the running one.
fn has_other_columns(comparison: Comparison<'_>, module: &Interface) -> bool {
    module.roles.is_schema
        && renamed_columns(comparison.from, &module.module) != renamed_columns(comparison.to, &module.module)
}

/// The fields whose column has another name, each with that column.
fn renamed_columns(program: &Program<'_>, schema: &str) -> BTreeSet<(String, String)> {
    // A schema describes such a field as `{field, {:source, column, type}}`.
    let renamed = |term: &Term| {
        let [field, description] = term.as_tuple()? else { return None };
        let [tag, column, _type] = description.as_tuple()? else { return None };
        if tag.as_atom()? != LIBRARIES.ecto.column_tag {
            return None;
        }
        Some((field.as_atom()?.to_owned(), column.as_atom()?.to_owned()))
    };
    program.literals(schema).iter().flat_map(Term::parts).filter_map(renamed).collect()
}

/// The custom types that call changed code to convert a constant.
fn types_stored_differently(comparison: Comparison<'_>) -> BTreeSet<String> {
    let program = comparison.from;
    if !program.interfaces().any(|(_, module)| module.roles.is_field_type) {
        return BTreeSet::new();
    }
    let mut types = BTreeSet::new();
    for symbol in
        comparison.graph.ancestors(comparison.changed_symbols(), |edge| edge.via == Via::Call).iter()
    {
        let function = program.function(symbol);
        let is_converting = program.interface_of(symbol).roles.is_field_type
            && LIBRARIES.ecto.compiled_into_sql.contains(&function);
        if is_converting && comparison.to.has_module(&function.module) {
            types.insert(function.module);
        }
    }
    types
}
