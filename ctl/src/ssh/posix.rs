//! Runs a POSIX script through any login shell. sshd passes a command to that shell, which may be tcsh or fish.

use crate::project::tool::quoted;

/// Decodes its arguments, and runs the first as a script. The dot protects newlines at the end of a word.
const DECODE: &str =
    r#"for word do word=$(printf %b. "$word"); set -- "$@" "${word%.}"; shift; done; exec sh -ec "$@""#;

/// The remote command for ssh that runs `script` with `sh -e`. Stdin is left to the script.
pub(crate) fn command(script: &str, arguments: &[&str]) -> String {
    let words: Vec<String> = [script, "sh"].iter().chain(arguments).map(|word| encoded(word)).collect();
    format!("sh -c '{DECODE}' sh {}", words.join(" "))
}

/// A script that sets its own arguments, for a shell that reads it from a file or from its input.
pub(crate) fn with_arguments(script: &str, arguments: &[&str]) -> String {
    format!("set -- {}\n{script}", Vec::from_iter(arguments.iter().map(|word| quoted(word))).join(" "))
}

/// Between single quotes, tcsh still interprets `!` and newlines, and fish interprets two backslashes in a row.
fn encoded(word: &str) -> String {
    let escape = |c: char| match c {
        '\'' | '\\' | '!' | '\n' => format!("\\0{:03o}", u32::from(c)),
        _ => c.to_string(),
    };
    format!("'{}'", word.chars().map(escape).collect::<String>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_script_and_its_arguments_arrive_unchanged_without_syntax_that_shells_disagree_on() {
        let arguments = ["it's", "", "a\\\\b\\c\\", "!1 $HOME `id` \"*\" %s", "-n", "zoë\n7\n\n"];
        let line = command("if ! false\nthen printf '%s|' \"$@\"\nfi", &arguments);
        assert!(!line.contains(['\n', '!']), "{line}");
        assert!(line.split('\\').skip(1).all(|rest| rest.starts_with('0')), "{line}");
        let output = std::process::Command::new("sh").args(["-c", &line]).output().unwrap();
        assert_eq!(String::from_utf8(output.stdout).unwrap(), format!("{}|", arguments.join("|")));
    }
}
