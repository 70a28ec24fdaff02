//! Parses `.env` files. Nothing is expanded, because passwords contain `$`. Errors never quote a value.

use relupd_core::{Message, bail, ensure, message};
use std::collections::BTreeMap;

#[derive(Debug)]
pub(crate) struct Variable {
    pub(crate) value: String,
    /// The value as written in the file, with its quotes.
    pub(crate) written: String,
    pub(crate) line: usize,
}

/// A later line replaces an earlier one, as in a shell.
pub(crate) fn parse(text: &str) -> anyhow::Result<BTreeMap<String, Variable>> {
    let text = text.replace("\r\n", "\n").replace('\r', "\n");
    let (mut rest, mut variables) = (text.as_str(), BTreeMap::new());
    let (mut number, mut counted) = (1, 0);
    loop {
        rest = rest.trim_start();
        let at = text.len() - rest.len();
        (number, counted) = (number + text[counted..at].matches('\n').count(), at);
        if rest.is_empty() {
            return Ok(variables);
        } else if rest.starts_with('#') || only_exports(line(rest).0) {
            rest = line(rest).1;
        } else {
            let (name, variable, after) =
                assignment(rest, number).map_err(|error| error.context(format!("line {number}")))?;
            variables.insert(name.to_owned(), variable);
            rest = after;
        }
    }
}

/// Files that a shell reads have such lines. They set no value.
fn only_exports(line: &str) -> bool {
    match line.split_whitespace().take_while(|word| !word.starts_with('#')).collect::<Vec<_>>()[..] {
        ["set", "-a" | "+a"] | ["set", "-o" | "+o", "allexport"] => true,
        ["export", ref names @ ..] => names.iter().all(|name| is_name(name)),
        _ => false,
    }
}

fn line(text: &str) -> (&str, &str) {
    text.split_at(text.find('\n').unwrap_or(text.len()))
}

/// Returns the name, the value and the text that follows.
fn assignment(text: &str, number: usize) -> Result<(&str, Variable, &str), Message> {
    let end = line(text).0.find('=').ok_or_else(|| message!(
        "expected NAME=VALUE"; hint: "remove shell commands, and put a value that has several lines in quotes"
    ))?;
    let name = match text[..end].split_whitespace().collect::<Vec<_>>()[..] {
        [name] | ["export", name] if is_name(name) => name,
        _ => bail!(
            "invalid name before `=`";
            hint: "use only A-Z a-z 0-9 _, and put a value that has several lines in quotes"
        ),
    };
    let text = &text[end + 1..];
    ensure!(
        !is_encoded_data(name, line(text).0),
        "expected NAME=VALUE, but this looks like part of a key";
        hint: "put a value that has several lines in quotes"
    );
    let start = text.trim_start_matches([' ', '\t']);
    let (value, written, after) = match start.chars().next() {
        Some(quote @ ('"' | '\'' | '`')) => {
            let (value, after) =
                quoted(&start[1..], quote).ok_or_else(|| format!("the quote of {name} is not closed"))?;
            (value, &start[..start.len() - after.len()], after)
        }
        Some('“' | '‘' | '„') => bail!("{name} starts with a typographic quote"; hint: "use \" or '"),
        _ => {
            let (value, after) = line(text);
            let comment = [" #", "\t#"].iter().filter_map(|start| value.find(start)).min();
            let value = value[..comment.unwrap_or(value.len())].trim();
            (value.to_owned(), value, after)
        }
    };
    let (comment, after) = line(after);
    let is_complete = comment.trim().is_empty() || comment.trim_start().starts_with('#');
    // In a shell, a command within double quotes has quotes of its own.
    let whole = line(start).0.trim_end();
    let is_command = !is_complete && whole.starts_with("\"$(") && whole.contains(")\"");
    ensure!(
        is_complete || is_command,
        "text follows the closing quote of {name}";
        hint: "use the other kind of quotes"
    );
    let written = if is_command { "\"$(command)\"" } else { written };
    Ok((name, Variable { value, written: written.to_owned(), line: number }, after))
}

/// Base 64 ends in `=`, so a line of a key can pass for a name, and names are printed.
fn is_encoded_data(name: &str, value: &str) -> bool {
    let has = |kind: fn(&u8) -> bool| name.as_bytes().iter().any(kind);
    matches!(value.trim(), "" | "=")
        && name.len() >= 32
        && (name.len() + 1 + value.trim().len()).is_multiple_of(4)
        && !name.contains('_')
        && has(u8::is_ascii_lowercase)
        && has(u8::is_ascii_uppercase)
        && has(u8::is_ascii_digit)
}

pub(crate) fn is_name(text: &str) -> bool {
    !text.starts_with(|c: char| c.is_ascii_digit())
        && text.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
}

/// Only double quotes have escapes. An unknown escape keeps its backslash.
fn quoted(text: &str, quote: char) -> Option<(String, &str)> {
    let (mut value, mut chars) = (String::new(), text.chars());
    loop {
        match chars.next()? {
            '\\' if quote == '"' => match chars.next()? {
                'n' => value.push('\n'),
                'r' => value.push('\r'),
                't' => value.push('\t'),
                escaped @ ('"' | '\\' | '$') => value.push(escaped),
                other => value.extend(['\\', other]),
            },
            c if c == quote => return Some((value, chars.as_str())),
            c => value.push(c),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_arrive_as_they_were_meant() {
        for (text, expected) in [
            ("# comment\r\n\r\n  export A = b c \r\n", "b c"),
            ("A=p$ss#word # comment", "p$ss#word"),
            ("A=#start", "#start"),
            ("set -a # all\nA=b\nexport A B\nset +o allexport", "b"),
            ("A= # only a comment", ""),
            ("A=first\nA=ecto://u:p@h/db?ssl=true", "ecto://u:p@h/db?ssl=true"),
            (r#"A="one\ntwo \"x\" \d # kept" # comment"#, "one\ntwo \"x\" \\d # kept"),
            (r"A='one\n $B'", r"one\n $B"),
            ("A=\"-----BEGIN\r\nB=c\r\n-----END\"", "-----BEGIN\nB=c\n-----END"),
        ] {
            let values = parse(text).unwrap().into_iter().map(|(name, variable)| (name, variable.value));
            assert_eq!(Vec::from_iter(values), [("A".to_owned(), expected.to_owned())], "{text}");
        }
    }

    #[test]
    fn many_lines_are_read_quickly() {
        let error = parse(&format!("{}oops", "#\n".repeat(500_000))).unwrap_err();
        assert_eq!(error.to_string(), "line 500001: expected NAME=VALUE");
    }

    #[test]
    fn an_error_names_its_line_and_no_value() {
        for text in [
            "hunter2",
            "B=\"hunter2",
            "B='hun'ter2'",
            "hunter2+/==",
            "B=“hunter2”",
            "MC4CAQAwBQYDK2VwBCIEIMC4CAQAwBQYDK2Vhunter2=",
        ] {
            let error = format!("{:#}", parse(&format!("A=\"1\n2\"\n{text}")).unwrap_err());
            assert!(error.starts_with("line 3: ") && !error.contains("ter2"), "{error}");
        }
    }
}
