//! Suggests what an unknown top-level command may mean. clap only compares its spelling with the other top-level ones.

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
    let is_top_level = error.get(ContextKind::Usage).is_some_and(|usage| usage.to_string().contains(USAGE));
    let commands = match error.get(ContextKind::InvalidSubcommand) {
        Some(ContextValue::String(word)) if is_top_level && error.kind() == ErrorKind::InvalidSubcommand => {
            meanings(word, definition)
        }
        _ => Vec::new(),
    };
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
