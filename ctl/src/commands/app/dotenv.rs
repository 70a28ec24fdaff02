//! Parses `.env` files. Nothing is expanded, because passwords contain `$`. Errors never quote a value.

use anyhow::{Context as _, bail, ensure};
use std::collections::BTreeMap;

/// A later line replaces an earlier one, as in a shell.
pub(super) fn parse(text: &str) -> anyhow::Result<BTreeMap<String, String>> {
    let text = text.replace("\r\n", "\n").replace('\r', "\n");
    let (mut rest, mut variables) = (text.as_str(), BTreeMap::new());
    loop {
        rest = rest.trim_start();
        // Only for an error: counting at every line would take quadratic time.
        let number = || text[..text.len() - rest.len()].matches('\n').count() + 1;
        if rest.is_empty() {
            return Ok(variables);
        } else if rest.starts_with('#') || only_exports(line(rest).0) {
            rest = line(rest).1;
        } else {
            let (name, value, after) = assignment(rest).with_context(|| format!("line {}", number()))?;
            variables.insert(name.to_owned(), value);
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
fn assignment(text: &str) -> anyhow::Result<(&str, String, &str)> {
    let end = line(text).0.find('=').context(
        "expected NAME=VALUE; hint: remove shell commands, and put a value that has several lines in quotes",
    )?;
    let name = match text[..end].split_whitespace().collect::<Vec<_>>()[..] {
        [name] | ["export", name] if is_name(name) => name,
        _ => bail!(
            "invalid name before `=`; hint: use only A-Z a-z 0-9 _, and put a value that has several lines in quotes"
        ),
    };
    let text = &text[end + 1..];
    let mut value = text.trim_start_matches([' ', '\t']).chars();
    let (value, after) = match value.next() {
        Some(quote @ ('"' | '\'' | '`')) => {
            quoted(value.as_str(), quote).with_context(|| format!("the quote of {name} is not closed"))?
        }
        Some('“' | '‘' | '„') => bail!("{name} starts with a typographic quote; hint: use \" or '"),
        _ => {
            let (value, after) = line(text);
            let comment = [" #", "\t#"].iter().filter_map(|start| value.find(start)).min();
            (value[..comment.unwrap_or(value.len())].trim().to_owned(), after)
        }
    };
    let (comment, after) = line(after);
    ensure!(
        comment.trim().is_empty() || comment.trim_start().starts_with('#'),
        "text follows the closing quote of {name}; hint: use the other kind of quotes"
    );
    Ok((name, value, after))
}

fn is_name(text: &str) -> bool {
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
            assert_eq!(parse(text).unwrap(), [("A".to_owned(), expected.to_owned())].into(), "{text}");
        }
    }

    #[test]
    fn many_lines_are_read_quickly() {
        let error = parse(&format!("{}oops", "#\n".repeat(500_000))).unwrap_err();
        assert_eq!(error.to_string(), "line 500001");
    }

    #[test]
    fn an_error_names_its_line_and_no_value() {
        for text in ["hunter2", "B=\"hunter2", "B='hun'ter2'", "hunter2+/==", "B=“hunter2”"] {
            let error = format!("{:#}", parse(&format!("A=\"1\n2\"\n{text}")).unwrap_err());
            assert!(error.starts_with("line 3: ") && !error.contains("ter2"), "{error}");
        }
    }
}
