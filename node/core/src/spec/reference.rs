//! Recognizes values that were written for another tool to resolve, and near misses of `{{secret.NAME}}`. relupd would pass
//! them on as they are, so the app would run with a password that anybody can read.

use super::check::environment_name;
use super::template::{LITERAL, secret_name};
use std::fmt;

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

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reference {
    Variable,
    Command,
    PasswordManager,
    /// A misspelt `{{secret.NAME}}`, or the template of another tool.
    Placeholder,
}

impl Reference {
    /// What the value stands for as a whole.
    #[must_use]
    pub fn of_whole(text: &str) -> Option<Self> {
        let between = |open, close| text.strip_prefix(open).and_then(|text: &str| text.strip_suffix(close));
        let expansion = text.strip_prefix('$').unwrap_or_default();
        let has_scheme = |text: &str| SCHEMES.iter().any(|scheme| text.starts_with(scheme));
        if is_name(expansion) || is_enclosed(expansion, '{', '}') {
            Some(Self::Variable)
        } else if is_enclosed(expansion, '(', ')')
            || between("`", "`").is_some_and(|command| !command.is_empty() && !command.contains(['`', '\n']))
            || between("<%=", "%>").is_some()
        {
            Some(Self::Command)
        } else if has_scheme(text) || between("{{", "}}").is_some_and(|inner| has_scheme(inner.trim())) {
            Some(Self::PasswordManager)
        } else {
            None
        }
    }

    /// Also finds a reference within a longer value, such as a URL. A value that is marked as literal has none.
    #[must_use]
    pub fn find(text: &str) -> Option<Self> {
        if text.starts_with(LITERAL) {
            return None;
        }
        if let Some(whole) = Self::of_whole(text.trim()) {
            return Some(whole);
        }
        let is_bare =
            ["secret.", "secrets."].iter().any(|start| text.strip_prefix(start).is_some_and(is_constant));
        if is_bare || braces(text).any(|(count, inner)| is_placeholder(count, inner)) {
            Some(Self::Placeholder)
        } else if has_variable(text) {
            Some(Self::Variable)
        } else if has_command(text) {
            Some(Self::Command)
        } else {
            None
        }
    }
}

impl fmt::Display for Reference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Variable => "a variable",
            Self::Command => "a command",
            Self::PasswordManager => "a password manager's reference",
            Self::Placeholder => "a placeholder",
        })
    }
}

fn is_name(text: &str) -> bool {
    !text.is_empty() && environment_name(text).is_ok()
}

/// Only a name in capitals counts, because `secret.key` is more likely a file.
fn is_constant(text: &str) -> bool {
    is_name(text) && !text.contains(|c: char| c.is_ascii_lowercase())
}

/// Whether the text has a `${NAME}`, a `${NAME:-default}` or a `$NAME`. A random password can contain `$A`, so a name
/// without braces needs an underscore, or must be a whole part of a path, a list or a URL.
fn has_variable(text: &str) -> bool {
    let is_end = |c: char| !c.is_ascii_alphanumeric() && c != '_';
    let is_part = |part: &str| part.strip_prefix('$').is_some_and(|name| name.len() > 2 && is_constant(name));
    let is_inside = |rest: &str| match rest.strip_prefix('{') {
        Some(braced) => {
            braced.contains('}') && braced.split([':', '-', '?', '}']).next().is_some_and(is_name)
        }
        None => rest.split(is_end).next().is_some_and(|name| is_constant(name) && name.contains('_')),
    };
    text.split('$').skip(1).any(is_inside) || text.split([':', '/', '@', '=', ',', ' ']).any(is_part)
}

/// Whether the text has a tag of ERB or EEx, or a `$(command)`.
fn has_command(text: &str) -> bool {
    let is_command = |rest: &str| {
        let word = rest.split_once(')').and_then(|(command, _)| command.split(' ').next());
        word.is_some_and(|word| word.len() > 1 && is_name(word))
    };
    text.split_once("<%=").is_some_and(|(_, rest)| rest.contains("%>"))
        || text.split("$(").skip(1).any(is_command)
}

/// Each run of opening braces: its length, and the text after it.
fn braces(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let starts = text.match_indices('{').filter(|(at, _)| !text[..*at].ends_with('{'));
    starts.map(|(at, _)| {
        let inner = text[at..].trim_start_matches('{');
        (text.len() - at - inner.len(), inner)
    })
}

/// `inner` follows `count` opening braces. An Erlang tuple such as `{secret, 1}` is not a placeholder.
fn is_placeholder(count: usize, inner: &str) -> bool {
    if count > 1 && secret_name(inner).is_some() {
        return false;
    }
    let words = inner.split('}').next().unwrap_or_default().trim().to_ascii_lowercase();
    let starts_with = |starts: &[&str]| starts.iter().any(|start| words.starts_with(start));
    // The arguments of a call, as in Jinja's `lookup('env', 'KEY')`, have commas too.
    if words.split('(').next().is_some_and(|start| start.contains(',')) {
        false
    } else if count == 1 {
        starts_with(&["secret.", "secrets."])
    } else {
        let is_own = words.starts_with("node.") || words == "app.port";
        let is_expression = words.starts_with(|c: char| c.is_ascii_alphabetic() || "._-$".contains(c));
        starts_with(&["secret", "env.", ".env.", "vault"])
            || (is_expression && !is_own && inner.contains("}}"))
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn references_of_other_tools_and_near_misses_are_found_anywhere_in_a_value() {
        let variables = [
            "${ADMIN_PASSWORD}",
            "$TOKEN",
            "${{ secrets.KEY }}",
            "ecto://a:${PASS:-x}@db",
            "ecto://a:$DB_PASS@db",
            "ecto://$USER@db",
            "$HOME/data",
        ];
        let placeholders = [
            "{{secrets.KEY}}",
            "ecto://a:{{ Secret.KEY }}@db",
            "{{secret:KEY}}",
            "{{secret KEY}}",
            "{{secret.DB-KEY}}",
            "{secret.KEY}",
            "{{secret.KEY}",
            "secret.KEY",
            "{{ env.KEY }}",
            "{{ API_KEY }}",
            "{{ .Values.key }}",
            "https://{{ db_host }}/shop",
            "{{ lookup('env', 'KEY') }}",
            "a{{ op://a/b/c }}",
            "{{secret.A}}:{{secrets.B}}",
        ];
        let plain = [
            "",
            "{{secret.KEY}}",
            "a:{{ secret.KEY }}@{{node.address}}:{{app.port}}",
            "{{{{secret.KEY}}}}",
            "$2b$10$abc",
            "pa$$W0rd",
            "secret.key",
            "{{literal}}${HOME}",
            "{{127,0,0,1},8080}",
            r#"{"secret": 1}"#,
            "[{{secret, 1}, 2}]",
        ];
        for (expected, values) in [
            (Some(Reference::Variable), &variables[..]),
            (Some(Reference::Command), &["$(cat key)", "<%= ENV['KEY'] %>", "a<%= @key %>", "a:$(KEY)@b"]),
            (Some(Reference::PasswordManager), &["op://shop/stripe/key", " {{ op://a/b/c }}"]),
            (Some(Reference::Placeholder), &placeholders),
            (None, &plain),
        ] {
            for value in values {
                assert_eq!(Reference::find(value), expected, "{value}");
            }
        }
    }
}
