//! Checks the layers of relupctl by reading its sources, including their tests.

use regex::Regex;
use std::fs;
use std::path::Path;

/// The modules of `ctl/src`, from the bottom up. Each may use only those before it.
const LAYERS: &[&str] = &[
    "error",
    "output",
    "files",
    "project",
    "identity",
    "ssh",
    "connection",
    "local",
    "view",
    "prompt",
    "scope",
    "transfer",
    "build",
    "hosts",
    "rollout",
    "dashboard",
    "commands",
    "cli",
    "interface",
    "hints",
];

/// Matches comments, strings and characters, which may contain anything.
const NOT_CODE: &str =
    r###"(?s)//[^\n]*|\br##".*?"##|\br#".*?"#|\br"[^"]*"|"(?:\\.|[^"\\])*"|'(?:\\.|[^'\\])'"###;

/// The paths in `source` that start with `crate` or `super`, each from the root of the crate.
fn used_paths(module: &[&str], source: &str) -> Vec<Vec<String>> {
    let code = Regex::new(NOT_CODE).unwrap().replace_all(source, " ");
    let tokens =
        Vec::from_iter(Regex::new(r"\w+|::|\S").unwrap().find_iter(&code).map(|token| token.as_str()));
    let mut module = module.to_vec();
    // An inline module changes what `super` means. This says for each open brace whether it began one.
    let mut braces = Vec::new();
    let mut paths = Vec::new();
    for index in 0..tokens.len() {
        let (before, rest) = tokens.split_at(index);
        match (before, rest) {
            ([.., "mod", name], ["{", ..]) => {
                module.push(name);
                braces.push(true);
            }
            (_, ["{", ..]) => braces.push(false),
            (_, ["}", ..]) => {
                let ends_module = braces.pop().unwrap();
                if ends_module {
                    module.pop();
                }
            }
            ([.., "::"], _) => {}
            (_, ["crate" | "super", "::", ..]) => {
                read_path(module.clone(), rest, &mut paths);
            }
            _ => {}
        }
    }
    paths
}

/// Reads one path, with any groups in it, and returns the tokens after it.
fn read_path<'t>(
    mut path: Vec<&'t str>,
    mut tokens: &'t [&'t str],
    paths: &mut Vec<Vec<String>>,
) -> &'t [&'t str] {
    loop {
        match tokens[0] {
            "{" => {
                while tokens[0] != "}" && tokens[1] != "}" {
                    tokens = read_path(path.clone(), &tokens[1..], paths);
                }
                let end = tokens.iter().position(|token| *token == "}").unwrap();
                return &tokens[end + 1..];
            }
            "crate" => path.clear(),
            "super" => {
                path.pop();
            }
            "self" => {}
            name => path.push(name),
        }
        if tokens[1] != "::" {
            paths.push(path.into_iter().map(str::to_owned).collect());
            return if tokens[1] == "as" { &tokens[3..] } else { &tokens[1..] };
        }
        tokens = &tokens[2..];
    }
}

/// What the file at this path below `ctl/src` must not use.
fn violations(file: &str, source: &str) -> Vec<String> {
    let module = Vec::from_iter(file.trim_end_matches(".rs").split('/').filter(|name| *name != "mod"));
    let rank = |name: &str| LAYERS.iter().position(|layer| *layer == name);
    let Some(own_rank) = rank(module[0]) else { return vec![format!("{file} is in no layer")] };
    let mut found = Vec::new();
    for path in used_paths(&module, source) {
        let layer = path.first().map_or("", String::as_str);
        let problem = match rank(layer) {
            None => "is in no layer",
            Some(rank) if rank > own_rank => "is in a higher layer",
            Some(_)
                if module[0] == "commands"
                    && layer == "commands"
                    && module.get(1).copied() != path.get(1).map(String::as_str) =>
            {
                "belongs to another command"
            }
            Some(_) => continue,
        };
        found.push(format!("{file} uses {}, which {problem}", path.join("::")));
    }
    found
}

fn add_sources(root: &Path, folder: &Path, files: &mut Vec<String>) {
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            add_sources(root, &path, files);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            files.push(path.strip_prefix(root).unwrap().display().to_string());
        }
    }
}

#[test]
fn files_use_only_lower_layers_and_no_command_uses_another() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let mut files = Vec::new();
    add_sources(&root, &root, &mut files);
    for layer in LAYERS {
        assert!(files.iter().any(|file| file.split(['/', '.']).next() == Some(layer)), "{layer} has moved");
    }
    let mut found = Vec::new();
    // The root of the crate is above all layers.
    for file in files.iter().filter(|file| *file != "main.rs") {
        found.extend(violations(file, &fs::read_to_string(root.join(file)).unwrap()));
    }
    assert!(found.is_empty(), "move what is shared to a lower layer:\n{}", found.join("\n"));
}

fn assert_one_violation(file: &str, source: &str, ending: &str) {
    let found = violations(file, source);
    assert!(matches!(&found[..], [one] if one.ends_with(ending)), "{source}: {found:?}");
}

#[test]
fn an_import_between_commands_is_found_however_it_is_written() {
    for (file, source) in [
        ("commands/status.rs", "use crate::commands::node::run;"),
        ("commands/status.rs", "use super::node;"),
        ("commands/status.rs", "use super::*;"),
        ("commands/status.rs", "use crate::commands;"),
        ("commands/status.rs", "mod tests { use super::*; } fn run() { super::node::run(); }"),
        ("commands/app/mod.rs", "use super::{app::logs as own, node};"),
        ("commands/app/logs.rs", "use super::super::node::run;"),
        ("commands/app/logs.rs", "use crate::{view::{app, node,}, commands::{app, node::{self}},};"),
    ] {
        assert_one_violation(file, source, "belongs to another command");
    }
}

#[test]
fn an_import_from_a_higher_layer_is_found_however_it_is_written() {
    for (file, source) in [
        ("view/plan.rs", "use crate::commands::plan::PlanArgs;"),
        ("view/mod.rs", "use super::commands;"),
        ("view/plan.rs", "fn text() { format!(\"{}\", crate::rollout::plan::show()) }"),
        ("files.rs", "use super::project::Project;"),
        ("build/remote/login.rs", "use super::super::super::hosts::shell;"),
        ("commands/status.rs", "use crate::{output::human, cli::Cli};"),
    ] {
        assert_one_violation(file, source, "is in a higher layer");
    }
    assert_one_violation("helpers.rs", "", "is in no layer");
    assert_one_violation("view/plan.rs", "use crate::*;", "is in no layer");
}

#[test]
fn lower_layers_and_the_files_of_the_same_command_may_be_used() {
    let source = r#"
        // This is not crate::cli.
        use super::{errors, peers::names};
        use crate::{commands::app::secret, view::{self, node}};
        pub(super) const TEXT: &str = "crate::cli {";
        mod tests { use super::super::dumps; }
    "#;
    assert_eq!(violations("commands/app/logs.rs", source), [""; 0]);
}
