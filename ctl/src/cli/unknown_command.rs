//! Suggests what an unknown command may mean. clap only compares its spelling with the other commands of its group.

use super::help::USAGE;
use clap::Command;
use clap::error::{ContextKind, ContextValue, ErrorKind};

/// The words of other tools, and the commands that do the same here.
const SYNONYMS: [(&[&str], &[&str]); 10] = [
    (&["exec", "eval"], &["run", "app rpc"]),
    (&["ssh", "shell", "sh", "bash"], &["console", "run"]),
    (&["iex", "remote", "remsh", "attach"], &["console"]),
    (&["migrate", "seed"], &["run"]),
    (&["ps", "ls", "info"], &["status", "app list"]),
    (&["env", "config"], &["secrets", "app show"]),
    (&["secret"], &["secrets"]),
    (&["log", "tail"], &["logs"]),
    (&["dashboard", "ui"], &["web"]),
    (&["undo", "revert"], &["rollback"]),
];

/// Replaces clap's suggestion if there is a better one. `definition` is the top-level command.
pub(crate) fn with_suggestion(mut error: clap::Error, definition: &Command) -> clap::Error {
    let usage = error.get(ContextKind::Usage).map(ToString::to_string).unwrap_or_default();
    let word = match error.get(ContextKind::InvalidSubcommand) {
        Some(ContextValue::String(word)) if error.kind() == ErrorKind::InvalidSubcommand => word.clone(),
        _ => return error,
    };
    if word == "remove" && usage.contains(" cluster ") {
        error.remove(ContextKind::SuggestedSubcommand);
        let tip = "to remove a node, run `relupctl node remove NODE`";
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    }
    let commands = if usage.contains(USAGE) { meanings(&word, definition) } else { Vec::new() };
    if !commands.is_empty() {
        error.insert(ContextKind::SuggestedSubcommand, ContextValue::Strings(commands));
    }
    error
}

fn meanings(word: &str, definition: &Command) -> Vec<String> {
    match SYNONYMS.iter().find(|(words, _)| words.contains(&word)) {
        Some((_, commands)) => commands.iter().map(|command| (*command).to_owned()).collect(),
        None => named(word, definition),
    }
}

/// The full names of the commands below `parent` whose last word is this one.
fn named(word: &str, parent: &Command) -> Vec<String> {
    let mut found = Vec::new();
    for command in parent.get_subcommands() {
        let name = command.get_name();
        found.extend((name == word).then(|| name.to_owned()));
        found.extend(named(word, command).into_iter().map(|rest| format!("{name} {rest}")));
    }
    found
}
