//! What programs have printed, as people may see it: without secrets, and without what no terminal should see.

use std::collections::BTreeMap;

const LINES: usize = 5;
const BYTES: usize = 1000;

/// In characters. Shorter values are numbers and switches: masking them would hide nothing, and spoil other
/// words.
const SHORTEST_VALUE: usize = 4;
const SHORTEST_PART: usize = 6;

/// The characters that separate the parts of a value.
const SEPARATORS: &str = "\\\"',;:/@?&=";

/// The last lines of an app's output, for the reason that operators read. They are short, on one line, and
/// without the values of the app's environment, which may be secrets. `None` if there is no output.
pub(crate) fn last_lines(output: &[u8], environment: &BTreeMap<String, String>) -> Option<String> {
    let text = masked(&String::from_utf8_lossy(output), environment);
    let mut words = String::new();
    for line in text.lines().rev().map(printable).filter(|line| !line.is_empty()).take(LINES) {
        let longer = if words.is_empty() { line } else { format!("{line}{SEPARATOR}{words}") };
        if longer.len() > BYTES {
            if words.is_empty() {
                // The cause is at the beginning of a line, and details are at its end.
                words = format!("{}...", &longer[..longer.floor_char_boundary(BYTES)]);
            }
            break;
        }
        words = longer;
    }
    (!words.is_empty()).then_some(words)
}

const SEPARATOR: &str = " | ";

/// Replaces each value by the name of its variable, and does the same for the longer parts of a value. Erlang
/// escapes quotes and line ends when it prints a value, and a library may print only the password of a URL.
/// The longest come first, because one may contain another.
pub(crate) fn masked<'a>(
    text: &str,
    environment: impl IntoIterator<Item = (&'a String, &'a String)>,
) -> String {
    let mut secrets: Vec<(&str, &str)> = Vec::new();
    for (name, value) in environment {
        let parts = value.split(|c: char| c.is_whitespace() || c.is_control() || SEPARATORS.contains(c));
        secrets.extend(parts.filter(|part| part.len() >= SHORTEST_PART).map(|part| (part, name.as_str())));
        if value.chars().count() >= SHORTEST_VALUE {
            secrets.push((value, name));
        }
    }
    secrets.sort_by_key(|(secret, _)| std::cmp::Reverse(secret.len()));
    secrets.iter().fold(text.to_owned(), |text, (secret, name)| text.replace(secret, &format!("${name}")))
}

/// Removes indentation, as Erlang's reports have it, and escapes control characters.
fn printable(line: &str) -> String {
    let words: Vec<&str> = line.split_whitespace().collect();
    let escaped = |c: char| if c.is_control() { c.escape_default().to_string() } else { c.to_string() };
    words.join(" ").chars().map(escaped).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn said(output: &[u8]) -> Option<String> {
        let secret = ("DATABASE_URL".to_owned(), "ecto://shop:s3cret@db/shop".to_owned());
        let key = ("KEY".to_owned(), "-----BEGIN\nMIIEvQIBADAN\nBgkqhkiG9w0B\n".to_owned());
        last_lines(output, &BTreeMap::from([secret, key, ("POOL".to_owned(), "1".to_owned())]))
    }

    #[test]
    fn the_last_lines_are_told_on_one() {
        assert_eq!(said(b""), None);
        assert_eq!(said(b" \n\n"), None);
        assert_eq!(said(b"1\n2\n3\n\n  4\t a\r\n5\n6").unwrap(), "2 | 3 | 4 a | 5 | 6");
    }

    #[test]
    fn what_no_terminal_should_see_is_escaped() {
        assert_eq!(said(b"\x1b[31mred\x07 \xff").unwrap(), "\\u{1b}[31mred\\u{7} \u{fffd}");
    }

    #[test]
    fn values_of_the_environment_are_named_and_not_shown() {
        let words = said(b"cannot open ecto://shop:s3cret@db/shop\nwrong password s3cret (1 try)").unwrap();
        assert_eq!(words, "cannot open $DATABASE_URL | wrong password $DATABASE_URL (1 try)");
        let words = said(br#"{badarg,"-----BEGIN\nMIIEvQIBADAN\nBgkqhkiG9w0B\n"}"#).unwrap();
        assert_eq!(words, r#"{badarg,"$KEY\n$KEY\n$KEY\n"}"#);
    }

    #[test]
    fn a_long_line_is_cut_off_and_never_within_a_character() {
        let words = said(format!("first\nfa{}", "ü".repeat(BYTES)).as_bytes()).unwrap();
        assert!(words.starts_with("fa") && words.ends_with("ü...") && words.len() <= BYTES + 3, "{words}");
    }
}
