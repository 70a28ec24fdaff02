//! Finds a project's HTTP server: its port, its domain and its routes.

use crate::project::inspect::facts::{Facts, Place};
use std::collections::BTreeSet;

const SERVERS: [&str; 9] =
    ["bandit", "cowboy", "elli", "mist", "mochiweb", "phoenix", "plug_cowboy", "wisp", "yaws"];

/// The files that configure a server, with those first that override the others.
const CONFIGURATIONS: [&str; 7] =
    ["runtime.exs", "releases.exs", "prod.exs", "config.exs", ".ex", ".erl", ".gleam"];

/// Matches a server's options up to any point within them. What follows them may be the options of a database.
const OPTIONS: &str =
    r"(?:\bhttp: \[|\{Bandit,|\{Plug\.Cowboy,|start_clear\()(?:[^\]}]|\{(?:[^{}]|\{[^{}]*\})*\})*?";

/// The endings of the paths that projects use for health checks, best first.
const HEALTH_PATHS: [&str; 4] = ["/health", "/healthz", "/up", "/ping"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Port<'f> {
    /// The name of the variable that the app reads when it starts.
    Variable(Place<'f>),
    Fixed(Place<'f>),
}

/// A gRPC server depends on Cowboy too.
pub(super) fn has_server(facts: &Facts) -> bool {
    SERVERS.iter().any(|server| facts.uses.contains(*server) && !(*server == "cowboy" && has_grpc(facts)))
}

pub(super) fn has_grpc(facts: &Facts) -> bool {
    facts.uses_any(&["grpc", "grpc_server", "grpcbox"])
}

/// The port of the HTTP server, if the proxy can forward to it.
pub(super) fn port(facts: &Facts) -> Option<Port<'_>> {
    // Module attributes and the other configuration files are evaluated by the build.
    let read = r#"(?m)^[^@\n]*(?:(?:get_env|fetch_env!?|getenv|envoy\.get)\("|_or_env!?\((?:\w+, )?"|\$\{)((?:HTTP_)?PORT)\b"#;
    let prefix = regex::escape(&facts.release.to_uppercase());
    let own = format!(r#"(?m)^[^@\n]*(?:\("|\$\{{)({prefix}_(?:HTTP_)?PORT)\b"#);
    let at_start = ["runtime.exs", "releases.exs", ".ex", ".erl", ".gleam", "sys.config.src"];
    if let Some(name) = facts.locate(&at_start, read).or_else(|| facts.locate(&at_start, &own)) {
        return Some(Port::Variable(name));
    }
    let number =
        facts.locate(&CONFIGURATIONS, &format!(r"(?:{OPTIONS}\bport[:,]\s*|\bmist\.port\()(\d+)\b"))?;
    number.text.parse().is_ok_and(|port: u16| ![0, 80, 443].contains(&port)).then_some(Port::Fixed(number))
}

/// The route that is most likely made for health checks.
pub(super) fn health_path(facts: &Facts) -> Option<String> {
    let routes = routes(facts);
    let ending =
        |end: &str| routes.iter().filter(|route| route.ends_with(end)).min_by_key(|route| route.len());
    HEALTH_PATHS.into_iter().find_map(ending).cloned()
}

/// The paths without parameters that the routers serve with GET, each below the scope that precedes it.
fn routes(facts: &Facts) -> BTreeSet<String> {
    let (mut scope, mut routes) = ("", BTreeSet::new());
    for found in facts.find("router.ex", r#"\b((?:scope|get|live)[ (]"[^"]*)""#) {
        match found.split_once('"') {
            Some((word, path)) if word.starts_with("scope") => scope = path.trim_end_matches('/'),
            Some((_, path)) => drop(routes.insert(format!("{scope}{path}"))),
            None => {}
        }
    }
    routes.extend(facts.find(".erl", r#"\{"(/[^"]*)",\s*\w+,"#).into_iter().map(str::to_owned));
    routes.extend(facts.find(".gleam", r#"\["(\w+)"\] ->"#).into_iter().map(|name| format!("/{name}")));
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "/._-".contains(c);
    routes.retain(|route| route.starts_with('/') && route.chars().all(is_plain));
    routes
}

/// Whether the endpoint still has Phoenix's generated line, without a `log` option.
pub(super) fn logs_every_request(facts: &Facts) -> bool {
    !facts
        .find("endpoint.ex", r"(?m)\bplug[ (]Plug\.Telemetry, event_prefix: \[:phoenix, :endpoint\]\)?\s*$")
        .is_empty()
}

pub(super) fn forces_tls(facts: &Facts) -> bool {
    !facts.find("", r"\bforce_ssl:\s*(?:\[|true)|\bplug[ (]Plug\.SSL").is_empty()
}

/// The host of the endpoint's production URL, if there is only one, and no variable can replace it.
pub(super) fn domain(facts: &Facts) -> Option<&str> {
    let host = r#"\burl: \[[^\]]*?\bhost: "((?:[a-z0-9]+(?:-+[a-z0-9]+)*\.)+[a-z]{2,})""#;
    let mut hosts =
        BTreeSet::from_iter(["prod.exs", "runtime.exs"].into_iter().flat_map(|file| facts.find(file, host)));
    let is_certain = hosts.len() == 1 && facts.find(".exs", "\"PHX_HOST\"").is_empty();
    hosts.pop_first().filter(|host| is_certain && !host.split('.').any(|label| label == "example"))
}
