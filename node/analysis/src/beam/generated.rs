//! Recognizes the code that the macros of Elixir, Phoenix and Ecto generate.

use std::collections::BTreeSet;

/// Functions with these names describe their module to the compiler and to Mix tasks.
const FOR_THE_COMPILER: [&str; 7] = [
    "__checks__",
    "__components__",
    "__info__",
    "__mix_recompile__?",
    "__phoenix_component_verify__",
    "__phoenix_verify_routes__",
    "__verify_route__",
];

/// These describe an Ecto schema, whose struct is compared instead.
const OF_SCHEMAS: [&str; 2] = ["__changeset__", "__schema__"];

/// The fields of `Ecto.Query` and of its parts.
const OF_QUERIES: [&str; 18] = [
    "aliases",
    "assocs",
    "distinct",
    "expr",
    "from",
    "group_bys",
    "havings",
    "joins",
    "limit",
    "offset",
    "order_bys",
    "params",
    "preloads",
    "select",
    "source",
    "subqueries",
    "take",
    "wheres",
];

pub(crate) fn is_for_the_compiler(function: &str) -> bool {
    FOR_THE_COMPILER.contains(&function) || function.starts_with("MACRO-")
}

/// Whether it returns the names of modules and functions as data, and not to have them called.
pub(crate) fn describes_its_module(function: &str) -> bool {
    const OTHERS: [&str; 6] =
        ["__channel__", "__impl__", "__protocol__", "__routes__", "__struct__", "module_info"];
    is_for_the_compiler(function) || OF_SCHEMAS.contains(&function) || OTHERS.contains(&function)
}

/// Whether a function with these atoms renders HEEx.
pub(crate) fn is_template(atoms: &BTreeSet<String>) -> bool {
    atoms.contains("Elixir.Phoenix.LiveView.Rendered")
}

/// Whether no map that this function builds is state. The assigns in a template last for one render.
pub(super) fn builds_no_state(function: &str, atoms: &BTreeSet<String>) -> bool {
    is_for_the_compiler(function) || OF_SCHEMAS.contains(&function) || is_template(atoms)
}

/// Whether a function with these atoms stores under this key only as part of an Ecto query.
pub(super) fn is_part_of_a_query(key: &str, atoms: &BTreeSet<String>) -> bool {
    OF_QUERIES.contains(&key) && atoms.iter().any(|atom| atom.starts_with("Elixir.Ecto.Query."))
}
