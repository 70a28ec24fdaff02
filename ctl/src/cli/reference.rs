//! Generates the manual's command reference from the help, with one page for each group of commands.

use super::definition;
use super::help::{self, GROUPS};
use clap::Command;
use std::fs;
use std::path::Path;

const FOLDER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/commands");
const NOTICE: &str =
    "<!-- Generated from the help. To update: UPDATE_DOCS=1 cargo test -p relupctl command_reference -->";

/// The full name and the definition of this command, and of every visible command below it.
pub(super) fn commands(words: &str, command: &Command) -> Vec<(String, Command)> {
    // clap adds the command `help` itself.
    let seen = command.get_subcommands().filter(|subcommand| match words {
        "relupctl" => help::listed().contains(&subcommand.get_name()),
        _ => !subcommand.is_hide_set() && subcommand.get_name() != "help",
    });
    let below =
        seen.flat_map(|subcommand| commands(&format!("{words} {}", subcommand.get_name()), subcommand));
    std::iter::once((words.to_owned(), command.clone())).chain(below).collect()
}

fn section(words: &str, mut command: Command) -> String {
    let level = if words.matches(' ').count() < 2 { "##" } else { "###" };
    let help = command.render_long_help().to_string();
    let lines = Vec::from_iter(help.trim_end().lines().map(str::trim_end));
    format!("\n{level} {words}\n\n```text\n{}\n```\n", lines.join("\n"))
}

/// The name and the text of each page.
fn pages() -> Vec<(String, String)> {
    let mut root = definition().term_width(100);
    root.build();
    let mut pages = Vec::new();
    let mut index = format!(
        "# Command reference\n\n{NOTICE}\n\n\
         The same text is in `relupctl COMMAND --help`, and in the package's man pages.\n\n\
         | group | commands |\n|---|---|\n"
    );
    for (heading, names) in GROUPS {
        let file = heading.trim_end_matches(" commands").to_lowercase().replace(' ', "-") + ".md";
        let mut page = format!("# {heading}\n\n{NOTICE}\n");
        let mut links = Vec::new();
        for name in names {
            links.push(format!("[{name}]({file}#relupctl-{name})"));
            for (words, command) in
                commands(&["relupctl", name].join(" "), root.find_subcommand(name).unwrap())
            {
                page += &section(&words, command);
            }
        }
        index += &format!("| {heading} | {} |\n", links.join(", "));
        pages.push((file, page));
    }
    index += &section("relupctl", root);
    pages.push(("README.md".to_owned(), index));
    pages
}

#[test]
fn the_command_reference_is_the_help() {
    let pages = pages();
    for (file, page) in &pages {
        let path = Path::new(FOLDER).join(file);
        if std::env::var_os("UPDATE_DOCS").is_some() {
            fs::write(&path, page).unwrap();
        }
        let is_current = fs::read_to_string(&path).is_ok_and(|found| found == *page);
        assert!(is_current, "{} is out of date; run this test with UPDATE_DOCS=1", path.display());
    }
    assert_eq!(fs::read_dir(FOLDER).unwrap().count(), pages.len(), "{FOLDER} has a page of no group");
}
