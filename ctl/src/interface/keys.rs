//! The keys of a spec and of relupd.toml, as their parsers list them in errors.

use crate::project::Build;
use relupd::config::{self, Overrides};
use relupd_core::checks::CheckId;
use relupd_core::spec;
use relupd_core::toml_reader::Problem;
use std::collections::BTreeMap;

/// No table has a key or a value that is similar to this one.
const UNKNOWN: &str = "zzzzzzzz";

type Parser = fn(&str) -> Vec<Problem>;

pub(crate) fn spec_problems(text: &str) -> Vec<Problem> {
    spec::parse(text).err().map(|errors| errors.problems).unwrap_or_default()
}

pub(crate) fn config_problems(text: &str) -> Vec<Problem> {
    config::parse(text, "web-1", &Overrides::default()).err().unwrap_or_default()
}

/// The full name of each key, with its values if it has a fixed set.
pub(crate) fn keys_of(parser: Parser) -> BTreeMap<String, Vec<String>> {
    keys_in(parser, "", "", "")
}

/// The keys in the table between `open` and `close`, and below it.
fn keys_in(parser: Parser, path: &str, open: &str, close: &str) -> BTreeMap<String, Vec<String>> {
    let listed = |key: &str, after: &str| -> Vec<String> {
        let problems = parser(&format!("{open}{key} = '{UNKNOWN}'{close}"));
        let of_key = problems.iter().filter(|problem| problem.key.ends_with(key));
        let lists = of_key.filter_map(|problem| problem.message.split_once(after));
        lists.flat_map(|(_, list)| list.split(", ")).map(str::to_owned).collect()
    };
    let mut keys = BTreeMap::new();
    for key in listed(UNKNOWN, "unknown key; expected one of: ") {
        keys.insert(format!("{path}{key}"), listed(&key, "is not one of "));
        for (start, end) in [("{", "}"), ("[{", "}]")] {
            let open = format!("{open}{key} = {start}");
            keys.extend(keys_in(parser, &format!("{path}{key}."), &open, &format!("{end}{close}")));
        }
    }
    keys
}

/// The keys of the checks, which the spec's parser accepts without listing them.
fn unlisted_keys() -> Vec<String> {
    let keys = CheckId::ALL.iter().map(|check| format!("upgrade.checks.{}", check.name()));
    keys.filter(|key| spec_problems(&format!("name = 'shop'\n{key} = 'refuse'")).is_empty()).collect()
}

/// serde quotes the unknown key in backticks, and then the known ones.
fn build_keys() -> Vec<String> {
    let error = toml::from_str::<Build>(&format!("{UNKNOWN} = 1")).unwrap_err();
    error.message().split('`').skip(3).step_by(2).map(|key| format!("build.{key}")).collect()
}

pub(super) fn items() -> Vec<String> {
    let mut items = Vec::new();
    for (file, keys) in [("spec", keys_of(spec_problems)), ("config", keys_of(config_problems))] {
        for (key, values) in keys {
            items.push(format!("{file} {key}"));
            items.extend(values.iter().map(|value| format!("{file} {key} = {value}")));
        }
    }
    items.extend(unlisted_keys().into_iter().chain(build_keys()).map(|key| format!("spec {key}")));
    items
}
