//! The variables in a spec: `{{node.name}}`, `{{node.id}}`, `{{node.address}}` and `{{node.labels.KEY}}`. Unknown
//! variables are rejected when the spec is applied; a missing label is detected only on the node. `[environment]` may
//! also use `{{secret.NAME}}`, which is expanded last, when the app starts.
//!
//! Double braces of other languages (Erlang, Go, Jinja) are left unchanged. To escape a variable, double its braces:
//! `{{{{node.name}}}}`. A value that starts with [`LITERAL`] may contain another tool's placeholder.

use super::check;
use crate::Message;
use crate::ids::NodeId;
use crate::toml_reader::Section;
use std::collections::BTreeMap;
use std::net::IpAddr;

/// Starts a value whose text is meant as it is written. It expands to nothing.
pub(super) const LITERAL: &str = "{{literal}}";

/// Values of the variables on one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeVariables {
    pub id: NodeId,
    pub name: String,
    /// The address without the port.
    pub address: IpAddr,
    pub labels: BTreeMap<String, String>,
}

impl NodeVariables {
    /// Sample values for validating a spec without a node.
    pub(super) fn sample() -> Self {
        Self {
            id: NodeId::from_parts(0, 0),
            name: "node".to_owned(),
            address: IpAddr::from([192, 0, 2, 1]),
            labels: BTreeMap::new(),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, miette::Diagnostic)]
pub enum TemplateError {
    #[error("`{{{{` without `}}}}` in {text:?}")]
    Unclosed { text: String },
    #[error(
        "unknown variable `{variable}`; use node.name, node.id, node.address or node.labels.KEY, or escape it as `{{{{{{{{{variable}}}}}}}}}`"
    )]
    UnknownVariable { variable: String },
    #[error(
        "`{{{{secret.` without a valid secret name in {text:?}; use only A-Z a-z 0-9 _, and no leading digit"
    )]
    SecretName { text: String },
    #[error("node {node} has no label {label:?}, which the spec uses")]
    #[diagnostic(help(
        "set it with `relupctl node label NODE KEY=VALUE`, or select only nodes that have it with `nodes.labels`"
    ))]
    NoSuchLabel { node: String, label: String },
}

/// How to write an IPv6 address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Addresses {
    /// `2001:db8::1`
    Plain,
    /// `[2001:db8::1]`, because a port may follow.
    Bracketed,
}

enum Piece<'t> {
    Text(&'t str),
    Name,
    Id,
    Address,
    Label(&'t str),
    Secret { name: &'t str, written: &'t str },
}

/// Checks the variables and secrets in a value of `[environment]`.
pub(super) fn check_variables(text: &str) -> Result<(), TemplateError> {
    // In a stored spec, a mistyped secret is literal text, so `pieces` accepts it.
    let is_mistyped = |(start, braces): (usize, &str)| {
        let (before, inner) = (&text[..start], &text[start + braces.len()..]);
        let is_secret = inner.trim_start().starts_with("secret.") && !before.ends_with(braces);
        is_secret && secret_name(inner).is_none()
    };
    if text.match_indices("{{").any(is_mistyped) {
        return Err(TemplateError::SecretName { text: text.to_owned() });
    }
    pieces(text).map(drop)
}

/// Expands the variables with sample values. Labels expand to a number, because they may hold a port.
fn with_sample_values(text: &str) -> Result<String, TemplateError> {
    let mut sample = NodeVariables::sample();
    for piece in pieces(text)? {
        if let Piece::Label(label) = piece {
            sample.labels.insert(label.to_owned(), "1".to_owned());
        }
    }
    expand(text, &sample, Addresses::Plain)
}

/// Expands the node variables, but not the secrets.
pub(super) fn expand(
    text: &str,
    node: &NodeVariables,
    addresses: Addresses,
) -> Result<String, TemplateError> {
    expand_with(text, node, addresses, |_| None)
}

pub(super) fn expand_with(
    text: &str,
    node: &NodeVariables,
    addresses: Addresses,
    open: impl Fn(&str) -> Option<String>,
) -> Result<String, TemplateError> {
    pieces(text)?
        .iter()
        .map(|piece| match (piece, addresses, node.address) {
            (Piece::Text(text), ..) => Ok((*text).to_owned()),
            (Piece::Name, ..) => Ok(node.name.clone()),
            (Piece::Id, ..) => Ok(node.id.to_string()),
            (Piece::Address, Addresses::Bracketed, IpAddr::V6(address)) => Ok(format!("[{address}]")),
            (Piece::Address, Addresses::Bracketed | Addresses::Plain, address) => Ok(address.to_string()),
            (Piece::Label(label), ..) => node.labels.get(*label).cloned().ok_or_else(|| {
                TemplateError::NoSuchLabel { node: node.name.clone(), label: (*label).to_owned() }
            }),
            (Piece::Secret { name, written }, ..) => Ok(open(name).unwrap_or_else(|| (*written).to_owned())),
        })
        .collect()
}

/// Names of the secrets in this text.
#[must_use]
pub fn secrets_in(text: &str) -> Vec<&str> {
    let secret = |piece| if let Piece::Secret { name, .. } = piece { Some(name) } else { None };
    pieces(text).unwrap_or_default().into_iter().filter_map(secret).collect()
}

/// The name of the secret, if the text is one reference and nothing else.
pub(super) fn only_secret(text: &str) -> Option<&str> {
    match pieces(text).ok()?.as_slice() {
        [Piece::Text(""), Piece::Secret { name, .. }, Piece::Text("")] => Some(*name),
        _ => None,
    }
}

fn pieces(text: &str) -> Result<Vec<Piece<'_>>, TemplateError> {
    let mut pieces = Vec::new();
    let mut rest = text.strip_prefix(LITERAL).unwrap_or(text);
    while let Some((start, opened)) = next_variable(rest) {
        let braces = &rest[start..];
        let Some((variable, _)) = braces[opened..].split_once("}}") else {
            return Err(TemplateError::Unclosed { text: text.to_owned() });
        };
        let end = opened + variable.len() + 2;
        pieces.push(Piece::Text(&rest[..start]));
        match braces[end..].strip_prefix("}}") {
            Some(after) if opened == 4 => {
                pieces.push(Piece::Text(&braces[2..end]));
                rest = after;
            }
            None if opened == 4 => return Err(TemplateError::Unclosed { text: text.to_owned() }),
            Some(_) | None => {
                pieces.push(match secret_name(&braces[opened..]) {
                    Some(name) => Piece::Secret { name, written: &braces[..end] },
                    None => variable_of(variable.trim())?,
                });
                rest = &braces[end..];
            }
        }
    }
    pieces.push(Piece::Text(rest));
    Ok(pieces)
}

/// The position of the next variable and its number of opening braces: two, or four if it is escaped.
fn next_variable(text: &str) -> Option<(usize, usize)> {
    let is_ours = |inner: &str| inner.trim_start().starts_with("node.") || secret_name(inner).is_some();
    text.match_indices('{').find_map(|(start, _)| {
        let opened =
            ["{{{{", "{{"].into_iter().find(|braces| text[start..].strip_prefix(braces).is_some_and(is_ours));
        Some((start, opened?.len()))
    })
}

/// The secret name before the next closing braces.
pub(super) fn secret_name(inner: &str) -> Option<&str> {
    let (variable, _) = inner.split_once("}}")?;
    variable.trim().strip_prefix("secret.").filter(|name| check::environment_name(name).is_ok())
}

/// Whether the text depends on the node's name.
pub(crate) fn names_node(text: &str) -> bool {
    pieces(text).is_ok_and(|pieces| pieces.iter().any(|piece| matches!(piece, Piece::Name)))
}

/// Whether the text depends on this label.
pub(crate) fn names_label(text: &str, label: &str) -> bool {
    let is_it = |piece: &Piece<'_>| matches!(piece, Piece::Label(named) if *named == label);
    pieces(text).is_ok_and(|pieces| pieces.iter().any(is_it))
}

fn variable_of(variable: &str) -> Result<Piece<'_>, TemplateError> {
    match variable {
        "node.name" => Ok(Piece::Name),
        "node.id" => Ok(Piece::Id),
        "node.address" => Ok(Piece::Address),
        other => match other.strip_prefix("node.labels.") {
            Some(label) if !label.is_empty() => Ok(Piece::Label(label)),
            Some(_) | None => Err(TemplateError::UnknownVariable { variable: other.to_owned() }),
        },
    }
}

/// Validates a string with sample values for its variables. Secrets are rejected, because any user on a host can read a
/// program's arguments.
pub(super) fn check_text(
    section: &Section<'_, '_>,
    key: &str,
    text: &str,
    check: impl FnOnce(&str) -> Result<(), Message>,
) {
    if let Some(secret) = secrets_in(text).first() {
        return section.reject(key, format_args!("only `[environment]` can hold the secret {secret}"));
    }
    match with_sample_values(text).map(|text| check(&text)) {
        Ok(Ok(())) => {}
        Ok(Err(unfit)) => section.reject(key, unfit),
        Err(error) => section.reject(key, error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(address: &str) -> NodeVariables {
        NodeVariables {
            id: NodeId::from_parts(1, 2),
            name: "web-1".to_owned(),
            address: address.parse().expect("an address"),
            labels: BTreeMap::from([("rack".to_owned(), "r7".to_owned())]),
        }
    }

    #[test]
    fn replaces_every_variable() {
        let node = node("10.0.0.7");
        let text = "{{node.name}}/{{ node.address }}/{{node.labels.rack}}/{{node.id}}/{x}";
        let expected = format!("web-1/10.0.0.7/r7/{}/{{x}}", node.id);
        assert_eq!(expand(text, &node, Addresses::Plain), Ok(expected));
    }

    #[test]
    fn the_mark_of_a_literal_value_is_removed() {
        let expanded = expand("{{literal}}${HOME}/{{node.name}}", &node("10.0.0.7"), Addresses::Plain);
        assert_eq!(expanded.as_deref(), Ok("${HOME}/web-1"));
    }

    #[test]
    fn writes_ipv6_in_brackets_where_a_port_may_follow() {
        let node = node("2001:db8::7");
        let text = "http://{{node.address}}:80/";
        assert_eq!(expand(text, &node, Addresses::Bracketed), Ok("http://[2001:db8::7]:80/".to_owned()));
        assert_eq!(expand("{{node.address}}", &node, Addresses::Plain), Ok("2001:db8::7".to_owned()));
    }

    #[test]
    fn names_a_label_that_the_node_lacks() {
        let error = expand("{{node.labels.zone}}", &node("10.0.0.7"), Addresses::Plain);
        assert_eq!(
            error,
            Err(TemplateError::NoSuchLabel { node: "web-1".to_owned(), label: "zone".to_owned() })
        );
    }

    #[test]
    fn refuses_unknown_and_unclosed_variables() {
        assert!(matches!(check_variables("{{node.port}}"), Err(TemplateError::UnknownVariable { .. })));
        assert!(matches!(check_variables("{{node.labels.}}"), Err(TemplateError::UnknownVariable { .. })));
        assert!(matches!(check_variables("a {{node.name"), Err(TemplateError::Unclosed { .. })));
        assert!(matches!(check_variables("a {{{{node.name}} b"), Err(TemplateError::Unclosed { .. })));
        for text in ["{{secret.db-password}}", "{{ secret.1 }}", "{{secret.}}", "{{secret.A"] {
            assert!(matches!(check_variables(text), Err(TemplateError::SecretName { .. })), "{text}");
        }
        assert_eq!(check_variables("{{{{secret.A}}}} {{secret.A}} {{ secret \"a\" }}"), Ok(()));
        let error = check_variables("{{node.port}}").unwrap_err().to_string();
        assert!(error.ends_with("`{{{{node.port}}}}`"), "{error}");
    }

    #[test]
    fn braces_of_other_languages_stay() {
        let node = node("10.0.0.7");
        for text in [
            "{{127,0,0,1},8080}",
            "Hello {{name}}",
            "{{.State.Status}}",
            "{{",
            "}} {{ x",
            "{{{{1}}}}",
            "{{ secret \"db/password\" }}",
            "{{secret.db-password}}",
            "{{ secret.PASSWORD }}",
            "{{.node.name}}",
        ] {
            assert_eq!(expand(text, &node, Addresses::Plain).as_deref(), Ok(text));
        }
        let mixed =
            expand("{{{node.address}},{{{{node.name}}}},{{{{ node.port }}}}", &node, Addresses::Plain);
        assert_eq!(mixed.as_deref(), Ok("{10.0.0.7,{{node.name}},{{ node.port }}"));
    }
}
