//! Drafts a spec from the facts about a project.

use super::facts::Facts;
use crate::project::tool::Tool;
use regex::Regex;
use relupd_core::ids::AppName;
use serde::Serialize;
use std::collections::BTreeSet;

/// Two instances cannot share the files of these.
const LOCAL_DATABASES: [&str; 7] =
    ["cubdb", "ecto_sqlite3", "esqlite", "exqlite", "memento", "mnesia", "sqlite3"];

/// The paths that projects use for health checks, best first.
const HEALTH_PATHS: [&str; 5] = ["/health", "/healthz", "/up", "/ping", "/"];

#[derive(Debug, Default, Serialize)]
pub(super) struct Draft {
    pub(super) spec: String,
    /// What the project must add.
    pub(super) lacks: Vec<String>,
    pub(super) notes: Vec<String>,
}

impl Draft {
    pub(super) fn of(facts: &Facts) -> Self {
        let mut draft = Self { lacks: facts.lacks.clone(), ..Self::default() };
        let is_phoenix = facts.uses.contains("phoenix");
        let port = port(facts);
        let overlaps = draft.may_overlap(facts, port);
        let own_port = if overlaps { "{{app.port}}".to_owned() } else { port.to_string() };
        draft.names(facts);
        let mut variables = if is_phoenix { draft.phoenix_variables(facts) } else { Vec::new() };
        variables.extend((is_phoenix || overlaps).then(|| format!("PORT = \"{own_port}\"")));
        let is_set = |name: &&str| variables.iter().any(|line| line.starts_with(&format!("{name} = ")));
        let required = Vec::from_iter(required_variables(facts).into_iter().filter(|name| !is_set(name)));
        variables.extend(required.into_iter().map(|name| match name {
            // Relative to the working directory, which all versions share.
            "DATABASE_PATH" => format!("{name} = \"{}.db\"", facts.release),
            _ => format!("{name} = \"{{{{secret.{name}}}}}\""),
        }));
        draft.section("[environment]", &variables);
        draft.section("[[task]]", &migration(facts));
        draft.health_check(facts, (is_phoenix || overlaps).then_some(&own_port));
        if overlaps {
            draft.spec += &format!("\n{}\n", overlap_lines(port));
        }
        draft
    }

    fn section(&mut self, header: &str, lines: &[String]) {
        if !lines.is_empty() {
            self.spec += &format!("\n{header}\n{}\n", lines.join("\n"));
        }
    }

    fn names(&mut self, Facts { release, .. }: &Facts) {
        let name = release.to_lowercase().replace(|c: char| !c.is_ascii_alphanumeric() && c != '_', "-");
        let name = if name.parse::<AppName>().is_ok() { name } else { "app".to_owned() };
        self.spec += &format!("name = \"{name}\"\n");
        if name != *release {
            self.spec += &format!("release = {release:?}\n");
        }
    }

    fn phoenix_variables(&mut self, facts: &Facts) -> Vec<String> {
        let mut lines = Vec::new();
        if !facts.find(".exs", "\"PHX_SERVER\"").is_empty() {
            lines.push("PHX_SERVER = \"true\"".to_owned());
        } else if ["runtime.exs", "prod.exs", "config.exs"]
            .iter()
            .all(|file| facts.find(file, r"server: true|serve_endpoints").is_empty())
        {
            self.lacks.push(
                "a web server in its release; set `server: true` for the endpoint in config/runtime.exs"
                    .to_owned(),
            );
        }
        if !facts.find(".exs", "\"PHX_HOST\"").is_empty() {
            lines.push("PHX_HOST = \"localhost\" # the public host name".to_owned());
            self.notes.push("set PHX_HOST in the spec to the app's public host name".to_owned());
        }
        lines
    }

    /// The request looks as if it came through a TLS proxy, so `force_ssl` does not redirect it.
    fn health_check(&mut self, facts: &Facts, port: Option<&str>) {
        let Some(port) = port else {
            self.spec += "\n# [[health.check]]\n# http = \"http://127.0.0.1:8080/health\"\n";
            return self
                .notes
                .push("without a health check, only the VM is watched; add one to the spec".to_owned());
        };
        let path = HEALTH_PATHS.into_iter().find(|path| routes(facts).contains(*path));
        let mut lines = vec![match path {
            Some(path) => format!("http = \"http://127.0.0.1:{port}{path}\""),
            None => format!("tcp = \"127.0.0.1:{port}\""),
        }];
        if path.is_some() && !facts.find("", "force_ssl|Plug\\.SSL").is_empty() {
            lines.push("headers = { x-forwarded-proto = \"https\" }".to_owned());
        }
        if path.is_none() {
            self.notes.push("the health check only connects; give it the `http` URL of a page".to_owned());
        }
        self.section("[[health.check]]", &lines);
    }

    fn may_overlap(&mut self, facts: &Facts, port: u16) -> bool {
        let used = LOCAL_DATABASES.into_iter().find(|name| facts.uses.contains(*name));
        let database = used
            .or_else(|| facts.find("", r"\b(mnesia|dets)[:.](?:open_file|create_table)").first().copied());
        if let Some(database) = database {
            self.notes.push(format!(
                "a restart takes each host down briefly: two instances cannot share the files of {database}"
            ));
            return false;
        }
        let reads_socket = !facts.find("", "RELUPD_SOCKET").is_empty();
        if !reads_socket {
            self.notes.push(format!(
                "a restart takes each host down briefly. To start the new instance before the old one stops, {}\n\n\
                 Then use {{{{app.port}}}} for the app's own port in the spec, and add:\n\n{}",
                second_listener(facts),
                indented(&overlap_lines(port))
            ));
        }
        reads_socket
    }
}

impl Facts {
    /// The matches in the files whose path has this ending: the first group that took part, or else the whole match.
    fn find(&self, ending: &str, pattern: &str) -> Vec<&str> {
        let pattern = Regex::new(pattern).expect("the patterns are constants");
        let texts = self.sources.iter().filter(|(path, _)| path.ends_with(ending)).map(|(_, text)| text);
        let found = texts.flat_map(|text| Vec::from_iter(pattern.captures_iter(text)));
        found
            .filter_map(|groups| groups.iter().skip(1).flatten().next().or(groups.get(0)))
            .map(|found| found.as_str())
            .collect()
    }
}

fn port(facts: &Facts) -> u16 {
    let ports = facts.find("runtime.exs", r#"get_env\("PORT"(?:,|\)\s*\|\|)\s*"?(\d+)"#);
    let found = ports.first().and_then(|port| port.parse().ok());
    found.filter(|port| *port < u16::MAX - 1).unwrap_or(if facts.tool == Tool::Mix { 4000 } else { 8080 })
}

fn required_variables(facts: &Facts) -> BTreeSet<&str> {
    let pattern = r#"System\.get_env\("(\w+)"\)\s*\|\|\s*raise|System\.fetch_env!\("(\w+)"\)"#;
    facts.find("runtime.exs", pattern).into_iter().filter(|name| !name.starts_with("RELEASE_")).collect()
}

/// The paths that the routers serve with GET, each below the scope that precedes it.
fn routes(facts: &Facts) -> BTreeSet<String> {
    let (mut scope, mut routes) = ("", BTreeSet::new());
    for found in facts.find("router.ex", r#"\b((?:scope|get|live)[ (]"[^"]*)""#) {
        match found.split_once('"') {
            Some((word, path)) if word.starts_with("scope") => scope = path.trim_end_matches('/'),
            Some((_, path)) => drop(routes.insert(format!("{scope}{path}"))),
            None => {}
        }
    }
    routes
}

/// Calls the function that `mix phx.gen.release` writes, or else does the same.
fn migration(facts: &Facts) -> Vec<String> {
    let modules = facts.find("release.ex", r"(?s)defmodule ([\w.]+) do.*?\bdef migrate\b");
    let own = modules.first().map(|module| format!("{module}.migrate()"));
    let app = facts.find("config.exs", r"config :(\w+),\s*(?:\w+: [\w.]+,\s*)*ecto_repos:").first().copied();
    let app = app.or_else(|| facts.applications.first().map(String::as_str));
    let inline = app.filter(|_| facts.uses.contains("ecto_sql")).map(|app| {
        format!(
            "Application.ensure_all_started(:ssl); Application.load(:{app}); for repo <- Application.fetch_env!(:{app}, :ecto_repos), \
             do: {{:ok, _, _}} = Ecto.Migrator.with_repo(repo, &Ecto.Migrator.run(&1, :up, all: true))"
        )
    });
    let Some(code) = own.or(inline) else { return Vec::new() };
    vec!["name = \"migrate\"".to_owned(), format!("run = [\"bin/{}\", \"eval\", \"{code}\"]", facts.release)]
}

fn overlap_lines(port: u16) -> String {
    let ports = if port < 1024 { [8081, 8082] } else { [port + 1, port + 2] };
    format!(
        "[listen]\naddress = \"0.0.0.0:{port}\"\nby = \"socket\"\nports = {ports:?}\n\n[upgrade]\nrestart = \"overlap\""
    )
}

fn second_listener(facts: &Facts) -> String {
    let endpoint = facts.find("endpoint.ex", r"defmodule ([\w.]+)").first().copied().unwrap_or("YourPlug");
    let (what, code) = match facts.tool {
        Tool::Mix if facts.uses.contains("plug_cowboy") => (
            "append this to the application's children",
            format!("for fd <- List.wrap(System.get_env(\"RELUPD_SOCKET\")),\n  do: {{Plug.Cowboy, scheme: :http, plug: {endpoint}, options: [ref: :clients, port: 0, fd: String.to_integer(fd)]}}"),
        ),
        Tool::Mix if facts.uses.contains("bandit") => ("append this to the application's children", bandit_listener(facts, endpoint)),
        Tool::Mix if facts.uses.contains("cowboy") => (
            "start a second listener",
            "for fd <- List.wrap(System.get_env(\"RELUPD_SOCKET\")),\n  do: {:ok, _} = :cowboy.start_clear(:clients, [fd: String.to_integer(fd)], options)".to_owned(),
        ),
        Tool::Mix => (
            "also accept connections on this socket",
            "for fd <- List.wrap(System.get_env(\"RELUPD_SOCKET\")),\n  do: :gen_tcp.listen(0, [{:fd, String.to_integer(fd)} | options])".to_owned(),
        ),
        Tool::Rebar3 if facts.uses.contains("cowboy") => (
            "start a second listener",
            "[{ok, _} = cowboy:start_clear(clients, [{fd, list_to_integer(Fd)}], Options)\n || Fd <- [os:getenv(\"RELUPD_SOCKET\")], Fd =/= false]".to_owned(),
        ),
        Tool::Rebar3 => (
            "also accept connections on this socket",
            "[gen_tcp:listen(0, [{fd, list_to_integer(Fd)} | Options]) || Fd <- [os:getenv(\"RELUPD_SOCKET\")], Fd =/= false]".to_owned(),
        ),
    };
    format!("{what}:\n\n{}", indented(&code))
}

/// Children stop in reverse order. Unless Phoenix's drainers stop before the listener does, it closes their websockets
/// with the code 1000, after which clients do not reconnect.
fn bandit_listener(facts: &Facts, endpoint: &str) -> String {
    let each = "for fd <- List.wrap(System.get_env(\"RELUPD_SOCKET\"))";
    let listener = format!(
        "{{Bandit, plug: {endpoint}, port: 0, thousand_island_options: [transport_options: [fd: String.to_integer(fd)]]}}"
    );
    let mounted = facts.find("endpoint.ex", r#"(?m)^\s*socket[ (]"[^"]*",\s*([\w.]+)"#);
    // Other transports need not have a drainer.
    let own = facts.find(".ex", r"(?s)defmodule ([\w.]+) do.*?\buse Phoenix\.Socket[\s,]");
    let drainers: Vec<String> = std::iter::once("Phoenix.LiveView.Socket")
        .chain(own)
        .filter(|socket| mounted.contains(socket))
        .map(|socket| format!(",\n      {socket}.drainer_spec(endpoint: {endpoint})"))
        .collect();
    if drainers.is_empty() {
        return format!("{each},\n  do: {listener}");
    }
    format!(
        "{each},\n    child <- [\n      {listener}{}\n    ],\n    child != :ignore,\n    do: child",
        drainers.concat()
    )
}

fn indented(text: &str) -> String {
    text.lines().map(|line| format!("  {line}").trim_end().to_owned()).collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;
    use relupd_core::spec::parse;

    const RUNTIME: &str = r#"
        if System.get_env("PHX_SERVER"), do: config(:shop, ShopWeb.Endpoint, server: true)
        port = String.to_integer(System.get_env("PORT", "4100"))
        url = System.get_env("DATABASE_URL") ||
          raise "missing"
        key = System.fetch_env!("SECRET_KEY_BASE")
        host = System.get_env("PHX_HOST") || "example.com"
        pool = System.get_env("POOL_SIZE") || "10"
    "#;

    fn phoenix(uses: &str, more: &[(&str, &str)]) -> Draft {
        let router = "scope \"/api\", A do get \"/health\", B end scope \"/\", A do live \"/\", C end";
        let files = [
            ("config/runtime.exs", RUNTIME),
            ("config/prod.exs", "force_ssl: []"),
            ("lib/router.ex", router),
        ];
        let draft = Draft::of(&Facts {
            tool: Tool::Mix,
            release: "shop".to_owned(),
            applications: vec!["shop".to_owned()],
            uses: uses.split(' ').chain(["phoenix"]).map(str::to_owned).collect(),
            sources: files
                .iter()
                .chain(more)
                .map(|(path, text)| ((*path).to_owned(), (*text).to_owned()))
                .collect(),
            lacks: Vec::new(),
        });
        parse(&draft.spec).unwrap();
        draft
    }

    #[test]
    fn a_phoenix_project_gets_a_short_spec() {
        let draft =
            phoenix("bandit ecto_sql", &[("lib/release.ex", "defmodule Shop.Release do\n def migrate do")]);
        insta::assert_snapshot!(format!("{}\n{}", draft.spec, draft.notes.join("\n")));
        let stock = phoenix("ecto_sql", &[]).spec;
        assert!(stock.lines().count() <= 20 && stock.contains("fetch_env!(:shop, :ecto_repos)"), "{stock}");
    }

    #[test]
    fn the_second_listener_uses_the_server_that_the_project_has() {
        for (uses, code) in [
            ("plug_cowboy", "{Plug.Cowboy,"),
            ("cowboy", ":cowboy.start_clear("),
            ("jason", ":gen_tcp.listen("),
        ] {
            let notes = phoenix(uses, &[]).notes.concat();
            assert!(notes.contains(code) && !notes.contains("Bandit"), "{notes}");
        }
    }

    #[test]
    fn overlap_needs_the_socket_and_no_local_database() {
        let socket = ("lib/application.ex", "System.get_env(\"RELUPD_SOCKET\")");
        let overlaps =
            |uses, more| parse(&phoenix(uses, &[socket, more]).spec).unwrap().upgrade.overlap.is_some();
        assert!(overlaps("ecto_sql", ("", "")));
        assert!(
            !overlaps("ecto_sqlite3", ("", ""))
                && !overlaps("ecto_sql", ("lib/cache.ex", ":dets.open_file(:cache, [])"))
        );
    }

    #[test]
    fn each_socket_of_the_endpoint_is_drained_before_the_second_listener_stops() {
        let endpoint = r#"defmodule ShopWeb.Endpoint do
            socket "/live", Phoenix.LiveView.Socket, websocket: true
            # socket "/old", ShopWeb.OldSocket
            socket("/socket", ShopWeb.UserSocket)
            socket "/v2", ShopWeb.UserSocket
            socket "/raw", ShopWeb.Raw
            if code_reloading? do
              socket "/phoenix/live_reload/socket", Phoenix.LiveReloader.Socket"#;
        let sources = [
            ("lib/endpoint.ex", endpoint),
            ("lib/old_socket.ex", "defmodule ShopWeb.OldSocket do use Phoenix.Socket end"),
            ("lib/user_socket.ex", "defmodule ShopWeb.UserSocket do use Phoenix.Socket end"),
            ("lib/raw.ex", "defmodule ShopWeb.Raw do @behaviour Phoenix.Socket.Transport end"),
        ];
        let notes = phoenix("bandit", &sources).notes.concat();
        let (_, after_listener) = notes.split_once("{Bandit").unwrap();
        let drained =
            after_listener.lines().filter_map(|line| Some(line.trim().split_once(".drainer_spec(")?.0));
        assert_eq!(Vec::from_iter(drained), ["Phoenix.LiveView.Socket", "ShopWeb.UserSocket"]);
    }
}
