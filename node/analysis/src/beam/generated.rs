//! Recognizes the code that the macros of Elixir, Phoenix and Ecto generate.

use crate::libraries::LIBRARIES;
use std::collections::BTreeSet;

/// Whether only the compiler and Mix tasks call a function.
pub(crate) fn is_for_the_compiler(name: &str, arity: u64) -> bool {
    LIBRARIES.generated.for_the_compiler.matches(name, arity)
}

/// Whether a function returns the names of modules and functions as data, and not to have them called.
pub(crate) fn describes_its_module(name: &str, arity: u64) -> bool {
    is_for_the_compiler(name, arity)
        || LIBRARIES.generated.of_schemas.matches(name, arity)
        || LIBRARIES.generated.describing.matches(name, arity)
}

/// Whether a function with these atoms renders HEEx.
pub(crate) fn is_template(atoms: &BTreeSet<String>) -> bool {
    LIBRARIES.generated.templates.iter().any(|module| atoms.contains(module))
}

/// Whether no map that a function with these atoms builds is state. The assigns in a template last for one render.
pub(super) fn builds_no_state(name: &str, arity: u64, atoms: &BTreeSet<String>) -> bool {
    is_for_the_compiler(name, arity)
        || LIBRARIES.generated.of_schemas.matches(name, arity)
        || is_template(atoms)
}

/// Whether a function with these atoms builds the parts of an Ecto query.
pub(super) fn builds_a_query(atoms: &BTreeSet<String>) -> bool {
    let is_part_of = |atom: &str, query| atom.strip_prefix(query).is_some_and(|rest| rest.starts_with('.'));
    LIBRARIES.generated.queries.iter().any(|query| atoms.iter().any(|atom| is_part_of(atom, query)))
}
