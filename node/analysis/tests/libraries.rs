//! What the analysis knows about libraries belongs in `libraries.toml`, and not in its code.

#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

/// The first is the module of the VM's built-in functions. The others are also used as plain words.
const ALLOWED: [&str; 6] = ["erlang", "__struct__", "code", "file", "init", "string"];

/// The Erlang modules of which the file lists calls.
fn listed_modules() -> BTreeSet<String> {
    let file: toml::Table = include_str!("../libraries.toml").parse().unwrap();
    let calls =
        file["group"].as_array().unwrap().iter().filter_map(|group| group.get("calls")?.as_array()).flatten();
    let modules = calls.map(|call| call.as_str().unwrap().split(':').next().unwrap());
    modules.filter(|module| module.starts_with(char::is_lowercase)).map(str::to_owned).collect()
}

/// The string literals that name a library's module or one of its generated functions, outside comments and tests.
fn library_names(source: &str, listed: &BTreeSet<String>) -> Vec<String> {
    let product = source.split("#[cfg(test)]\nmod tests {").next().unwrap();
    let lines = product.lines().filter(|line| !line.trim_start().starts_with("//"));
    let literals = lines.flat_map(|line| line.split('"').skip(1).step_by(2));
    let is_name =
        |text: &&str| listed.contains(*text) || text.starts_with("Elixir.") || text.starts_with("__");
    literals.filter(is_name).filter(|name| !ALLOWED.contains(name)).map(str::to_owned).collect()
}

fn search(path: &Path, listed: &BTreeSet<String>, found: &mut Vec<String>) {
    if path.is_dir() {
        for entry in fs::read_dir(path).unwrap() {
            search(&entry.unwrap().path(), listed, found);
        }
    } else if !path.ends_with("tests.rs") {
        for name in library_names(&fs::read_to_string(path).unwrap(), listed) {
            found.push(format!("{}: {name}", path.display()));
        }
    }
}

#[test]
fn no_code_names_a_library() {
    let mut found = Vec::new();
    search(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src"), &listed_modules(), &mut found);
    assert!(found.is_empty(), "move these to libraries.toml:\n{}", found.join("\n"));
}

#[test]
fn a_name_is_found_in_code_but_not_in_a_comment() {
    let source = r#"is("ets", "new") || is("Elixir.Map", "__live__") || is("erlang", "send")
        // "pg""#;
    assert_eq!(library_names(source, &listed_modules()), ["ets", "Elixir.Map", "__live__"]);
}
