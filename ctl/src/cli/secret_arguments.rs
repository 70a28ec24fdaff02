//! Keeps secrets out of usage errors. clap quotes the argument that it rejects, which may be a password, the URL of a
//! webhook or a join token.

use clap::error::{ContextKind, ContextValue, ErrorKind};

/// The words of the commands that take a secret.
const COMMANDS: [&str; 5] = ["secrets", "secret", "notify", "join", "rejoin"];

/// A join token is longer than this.
const SHORTEST_TOKEN: usize = 40;

/// `words` is the command line.
pub(super) fn hidden_in(mut error: clap::Error, words: &[String]) -> clap::Error {
    let kind = match error.kind() {
        ErrorKind::UnknownArgument => ContextKind::InvalidArg,
        ErrorKind::InvalidSubcommand => ContextKind::InvalidSubcommand,
        ErrorKind::TooManyValues | ErrorKind::InvalidValue => ContextKind::InvalidValue,
        _ => return error,
    };
    let Some(ContextValue::String(rejected)) = error.get(kind) else { return error };
    let may_be_token = rejected.len() >= SHORTEST_TOKEN && words.iter().any(|word| word == "cluster");
    let takes_secret = may_be_token || words.iter().any(|word| COMMANDS.contains(&word.as_str()));
    // A misspelt option, command or choice is worth naming. Any other word may be a value.
    let is_word = rejected.chars().all(|c| c.is_ascii_lowercase() || c == '-');
    let is_misspelt = is_word && (rejected.starts_with("--") || kind != ContextKind::InvalidArg);
    if !takes_secret || is_misspelt {
        return error;
    }
    error.insert(kind, ContextValue::String("[hidden]".to_owned()));
    let tip = "the argument is not shown, because it may be a secret; if it is one, rotate it";
    error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    error
}
