//! Writes a spec as TOML.

use super::app::AppSpec;
use super::keys::KEYS;
use toml::{Table, Value};

/// Prints a spec with its fixed defaults, but without the values that relupd derives. Applying the result gives the same
/// spec, so a key that changes how deploys behave even if it is set to its default is printed only if the spec sets it.
#[must_use]
pub fn to_toml(spec: &AppSpec) -> String {
    let mut root = Table::new();
    let spec = &spec.as_written();
    let is_derived =
        |name| spec.derived.iter().flat_map(|derived| &derived.keys).any(|key| key.name() == name);
    for key in KEYS.iter().filter(|key| !is_derived(key.name)) {
        if let Some(value) = (key.value)(spec) {
            insert(&mut root, key.name, value);
        }
    }
    root.to_string()
}

/// Sets the key with this dotted name, and adds the sections that lead to it.
fn insert(table: &mut Table, name: &str, value: Value) {
    match name.split_once('.') {
        Some((section, rest)) => {
            let section = table.entry(section).or_insert_with(|| Value::Table(Table::new()));
            insert(section.as_table_mut().expect("no key has the name of a section"), rest, value);
        }
        None => {
            table.insert(name.to_owned(), value);
        }
    }
}
