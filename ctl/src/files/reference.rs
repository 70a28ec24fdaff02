//! Recognises values in a `.env` file that were written for a shell or a password manager to resolve.

use super::dotenv::is_name;

/// How references to the secrets of common tools begin.
const SCHEMES: [&str; 18] = [
    "op://",
    "bw://",
    "bws://",
    "lpass://",
    "pass://",
    "keeper://",
    "doppler://",
    "infisical://",
    "vault://",
    "vault:secret/",
    "sm://",
    "gcp-secret://",
    "secretref+",
    "ref+",
    "@Microsoft.KeyVault(",
    "ENC[AES256_GCM,",
    "encrypted:B",
    "{{resolve:",
];

/// What a value stands for as a whole, if it is not the secret itself. `written` includes its quotes.
pub(crate) fn stands_for(written: &str) -> Option<&'static str> {
    let written = written.trim_end_matches(';');
    let text = written.strip_prefix('"').and_then(|text| text.strip_suffix('"')).unwrap_or(written);
    let between = |open, close| text.strip_prefix(open).and_then(|text: &str| text.strip_suffix(close));
    let expansion = text.strip_prefix('$').unwrap_or_default();
    let has_scheme = |text: &str| SCHEMES.iter().any(|scheme| text.starts_with(scheme));
    if (!expansion.is_empty() && is_name(expansion)) || is_enclosed(expansion, '{', '}') {
        Some("a variable")
    } else if is_enclosed(expansion, '(', ')')
        || between("`", "`").is_some_and(|command| !command.is_empty() && !command.contains(['`', '\n']))
        || between("<%=", "%>").is_some()
    {
        Some("a command")
    } else if has_scheme(text) || between("{{", "}}").is_some_and(|inner| has_scheme(inner.trim())) {
        Some("a password manager's reference")
    } else {
        None
    }
}

/// Whether the bracket that opens the text closes at its end. One that a comment has cut off counts too.
fn is_enclosed(text: &str, open: char, close: char) -> bool {
    let (mut depth, mut is_quoted) = (0, false);
    let closing = text.char_indices().find(|(_, c)| {
        is_quoted ^= *c == '\'';
        if !is_quoted {
            depth += i32::from(*c == open) - i32::from(*c == close);
        }
        depth == 0
    });
    text.starts_with(open) && closing.map_or(text.contains(' '), |(at, _)| at + 1 == text.len())
}

/// Whether a shell would get another value from these characters than `dotenv::parse` does.
pub(crate) fn differs_in_shell(written: &str) -> bool {
    let expands =
        |next: Option<char>| next.is_some_and(|c| c.is_ascii_alphanumeric() || "_{([@*#?$!-".contains(c));
    let mut chars = written.chars().peekable();
    match chars.next_if(|c| "'\"".contains(*c)) {
        Some('\'') => false,
        Some(_) => {
            while let Some(c) = chars.next() {
                match c {
                    '\\' if chars.next().is_some_and(|escaped| "nrt`\n".contains(escaped)) => return true,
                    '$' if expands(chars.peek().copied()) => return true,
                    '`' => return true,
                    _ => {}
                }
            }
            false
        }
        None => {
            written.starts_with('~')
                || written.contains(":~")
                || written.contains(|c| " \t\\'\"`;&|<>()".contains(c))
                || written.match_indices('$').any(|(at, _)| expands(written[at + 1..].chars().next()))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::files::dotenv::{self, Variable};
    use std::process::Command;

    fn parsed(value: &str) -> Variable {
        dotenv::parse(&format!("A={value}")).unwrap().remove("A").unwrap()
    }

    #[test]
    fn only_a_whole_value_is_a_reference() {
        for (expected, values) in [
            (
                Some("a variable"),
                &["$TOKEN", "\"$TOKEN\" # why", "${TOKEN:-${OTHER}}", "${{ secrets.TOKEN }}"][..],
            ),
            (
                Some("a command"),
                &[
                    r#"$(op read "op://Production/shop/KEY" --account example)"#,
                    r#""$(op read "op://Production/shop/KEY")" # why"#,
                    "$(kamal secrets extract KEY $(cat all))",
                    "$(grep ' #' file)",
                    "$(cat key | tr -d ')');",
                    "`cat key`",
                    "<%= ENV['KEY'] %>",
                ],
            ),
            (
                Some("a password manager's reference"),
                &["op://Production/shop/KEY", "\"{{ op://a/b/c }}\"", "ref+vault://a#b"],
            ),
            (
                None,
                &[
                    "'$TOKEN'",
                    "'op://a/b/c'",
                    r#""\$TOKEN""#,
                    "$2b$10$abc",
                    "${A}:${B}",
                    "$(a)-$(b)",
                    "$",
                    "$(x",
                    "ecto://$USER@db",
                ],
            ),
        ] {
            for value in values {
                assert_eq!(stands_for(&parsed(value).written), expected, "{value}");
            }
        }
    }

    #[test]
    fn a_value_gets_a_note_exactly_if_a_shell_reads_it_differently() {
        let plain = [
            "plain",
            "a#b",
            "a=b?c*",
            "{a,b}",
            "price$",
            "a$.b",
            "é!",
            "a~b",
            r"'a $b \n `c`'",
            r#""a b; 'c' \$d \" \d $""#,
        ];
        let special = [
            "ecto://$USER_NAME@db",
            "a${B}c",
            "p$$word",
            "$2b$10",
            "a`true`",
            "a$(true)",
            r"a\b",
            "a'b'",
            "a\"b\"",
            "a true",
            "a;true",
            "a&true",
            "a|true",
            "~/key",
            "a:~/key",
            r#""a$B""#,
            r#""a\nb""#,
            r#""a\`""#,
            "\"a`true`\"",
            "\"a\\\nb\"",
        ];
        for value in plain.into_iter().chain(special) {
            let script = format!("A={value}\nwait; printf %s \"$A\"");
            let in_shell = Command::new("/bin/sh")
                .args(["-c", &script])
                .env_clear()
                .env("HOME", "/home")
                .output()
                .unwrap()
                .stdout;
            let Variable { value: stored, written, .. } = parsed(value);
            assert_eq!(differs_in_shell(&written), in_shell != stored.as_bytes(), "{value}");
            assert_eq!(differs_in_shell(&written), special.contains(&value), "{value}");
        }
    }
}
