//! Finds a project's HTTP server, its port and its domain.

use super::facts::Facts;
use std::collections::BTreeSet;

const SERVERS: [&str; 7] = ["bandit", "cowboy", "elli", "mochiweb", "phoenix", "plug_cowboy", "yaws"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Port<'f> {
    /// The name of the variable that the app reads when it starts.
    Variable(&'f str),
    Fixed(u16),
}

pub(super) fn has_server(facts: &Facts) -> bool {
    SERVERS.into_iter().any(|name| facts.uses.contains(name))
}

/// The port of the HTTP server, if the proxy can forward to it.
pub(super) fn port(facts: &Facts) -> Option<Port<'_>> {
    // Module attributes and the other configuration files are evaluated by the build.
    let read = r#"(?m)^[^@\n]*(?:(?:get_env|fetch_env!?|getenv)\("|\$\{)((?:HTTP_)?PORT)\b"#;
    let at_start = ["runtime.exs", "releases.exs", ".ex", ".erl", "sys.config.src"];
    if let Some(name) = at_start.into_iter().flat_map(|file| facts.find(file, read)).next() {
        return Some(Port::Variable(name));
    }
    // The search ends with the server's options, because the next port may be that of a database.
    let option = r"(?:\bhttp: \[|\{Bandit,|\{Plug\.Cowboy,|start_clear\()(?:[^\]}]|\{(?:[^{}]|\{[^{}]*\})*\})*?\bport[:,]\s*(\d+)\b";
    let files = ["runtime.exs", "prod.exs", "config.exs", ".ex", ".erl"];
    let port: u16 = files.into_iter().flat_map(|file| facts.find(file, option)).next()?.parse().ok()?;
    (![0, 80, 443].contains(&port)).then_some(Port::Fixed(port))
}

/// The host of the endpoint's production URL, if there is only one, and no variable can replace it.
pub(super) fn domain(facts: &Facts) -> Option<&str> {
    let host = r#"\burl: \[[^\]]*?\bhost: "((?:[a-z0-9]+(?:-+[a-z0-9]+)*\.)+[a-z]{2,})""#;
    let mut hosts =
        BTreeSet::from_iter(["prod.exs", "runtime.exs"].into_iter().flat_map(|file| facts.find(file, host)));
    let is_certain = hosts.len() == 1 && facts.find(".exs", "\"PHX_HOST\"").is_empty();
    hosts.pop_first().filter(|host| is_certain && !host.split('.').any(|label| label == "example"))
}
