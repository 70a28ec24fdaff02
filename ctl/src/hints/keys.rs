//! Checks keys against the parsers of the spec and of relupd.toml.

use super::messages::check_all;
use crate::interface::keys::{config_problems, keys_of, spec_problems};
use crate::project::Build;
use regex::Regex;
use relupd_core::spec;
use relupd_core::toml_reader::Problem;
use std::collections::BTreeSet;

/// Words in backticks or brackets that look like keys, but belong to Erlang, mix, the shell or another file.
const NOT_KEYS: [&str; 17] = [
    "applications",
    "apply",
    "check_origin",
    "contexts",
    "current",
    "date",
    "dir",
    "extra_applications",
    "fd",
    "first",
    "nobody",
    "prod",
    "ps",
    "sasl",
    "section",
    "ssl",
    "update",
];

/// What both parsers find wrong with this text.
fn problems(text: &str) -> Vec<Problem> {
    [spec_problems(text), config_problems(text)].concat()
}

/// `setting` is `KEY` or `KEY = VALUE`. The key may lack its sections.
fn check_setting(known: &BTreeSet<String>, setting: &str) -> Result<(), String> {
    let (key, value) = setting.split_once(" = ").unwrap_or((setting, "{}"));
    let as_build = toml::from_str::<Build>(&format!("{} = ''", key.trim_start_matches("build.")));
    let is_of_build = || {
        as_build.map_or_else(
            |error| {
                ["invalid type: string", "unknown variant"]
                    .iter()
                    .any(|start| error.message().starts_with(start))
            },
            |_| true,
        )
    };
    if NOT_KEYS.contains(&key) || key == "build" || key.starts_with("env.") || is_of_build() {
        return Ok(());
    }
    if key.starts_with("upgrade.checks.") {
        return spec::parse(&format!("name = 'shop'\n{setting}"))
            .map(drop)
            .map_err(|errors| errors.to_string());
    }
    let paths = Vec::from_iter(known.iter().filter(|path| format!(".{path}").ends_with(&format!(".{key}"))));
    if paths.is_empty() {
        return Err("no such key; if it is not meant as one, add it to NOT_KEYS".to_owned());
    }
    let mut found = paths.into_iter().flat_map(|path| problems(&format!("{path} = {value}")));
    found
        .find(|problem| problem.message.contains("is not one of"))
        .map_or(Ok(()), |problem| Err(problem.message))
}

#[test]
fn every_key_in_a_message_exists() {
    let setting =
        Regex::new(r"`([a-z][a-z0-9_.-]*(?: = [^`]+)?)`(?: (?:in|under) `?\[([a-z_.]+)\])?").unwrap();
    let section = Regex::new(r"(?m)(?:^|[ `])\[\[?([a-z_.]+)\]").unwrap();
    let find = |message: &str| -> Vec<String> {
        let settings = setting.captures_iter(message).map(|groups| match groups.get(2) {
            Some(table) => format!("{}.{}", table.as_str(), &groups[1]),
            None => groups[1].to_owned(),
        });
        settings.chain(section.captures_iter(message).map(|groups| groups[1].to_owned())).collect()
    };
    let known = BTreeSet::from_iter(keys_of(problems).into_keys());
    check_all(150, find, |found| check_setting(&known, found));
}

#[test]
fn a_key_or_value_that_would_be_refused_is_found() {
    let known = BTreeSet::from_iter(keys_of(problems).into_keys());
    for setting in ["bake", "health.check.http", "log.format", "build.host", "method = \"hot\""] {
        assert_eq!(check_setting(&known, setting), Ok(()), "{setting}");
    }
    for setting in
        ["bakes", "health.bake", "build.user", "method = \"warm\"", "upgrade.checks.none = \"warn\""]
    {
        assert!(check_setting(&known, setting).is_err(), "{setting}");
    }
}
