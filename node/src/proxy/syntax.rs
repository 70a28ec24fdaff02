//! Writes stored values into HAProxy's configuration. Specs are validated when they are parsed, and their values are
//! checked again here, so that one that took another path cannot add configuration.

use relupd_core::ids::AppName;
use std::net::SocketAddr;

/// HAProxy accepts 64 words in a line.
const WORDS_PER_LINE: usize = 50;

pub(super) fn is_word(text: &str) -> bool {
    let text = text.strip_prefix("*.").unwrap_or(text);
    !text.is_empty() && text.bytes().all(|b| b.is_ascii_alphanumeric() || b".-_:/".contains(&b))
}

/// As few lines as hold all the words, each with this start. HAProxy searches a line in one step.
pub(super) fn listed(start: &str, words: impl IntoIterator<Item = impl AsRef<str>>) -> Vec<String> {
    let mut words = Vec::from_iter(words.into_iter().map(|word| word.as_ref().to_owned()));
    words.retain(|word| is_word(word));
    words.chunks(WORDS_PER_LINE).map(|words| format!("{start} {}", words.join(" "))).collect()
}

/// Defines an ACL that matches these names and wildcards in a variable. Without any, the ACL stays undefined.
pub(super) fn names_acl<'n>(
    acl: &str,
    variable: &str,
    names: impl IntoIterator<Item = &'n String>,
) -> Vec<String> {
    let mut exact = Vec::new();
    let mut parents = Vec::new();
    for name in names {
        match name.strip_prefix("*.") {
            Some(parent) => parents.push(parent),
            None => exact.push(name),
        }
    }
    let mut lines = listed(&format!("acl {acl} var({variable}) -m str --"), exact);
    lines.extend(listed(&format!("acl {acl} var({variable}),field(2,.,0) -m str --"), parents));
    lines
}

/// The condition that a request is for this app.
pub(super) fn is_for(app: &AppName) -> String {
    format!("{{ var(txn.app) -m str -- {app} }}")
}

/// HAProxy takes an IPv6 address without brackets.
pub(super) fn endpoint(address: SocketAddr) -> String {
    format!("{}:{}", address.ip(), address.port())
}
