//! Drafts a spec from the facts about a project.

use super::facts::Facts;
use super::web::{self, Port};
use crate::project::tool::Tool;
use relupd_core::ids::AppName;
use serde::Serialize;
use std::collections::BTreeSet;

/// Two instances cannot share the files of these.
const LOCAL_DATABASES: [&str; 10] = [
    "cubdb",
    "ecto_sqlite3",
    "eleveldb",
    "esqlite",
    "exqlite",
    "khepri",
    "memento",
    "mnesia",
    "rocksdb",
    "sqlite3",
];

const HTTPS: &str = "# https = { accept_terms = true } # certificates from Let's Encrypt: https://letsencrypt.org/repository/";

const OVERLAP: &str = "\
# Two instances run briefly during a restart, so a scheduled job may run twice.
# If it must not, remove the next line. The proxy then holds requests instead.
restart = \"overlap\"";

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
        let is_web = web::has_server(facts);
        let port = match is_web {
            true => web::port(facts),
            false => draft.may_overlap_by_socket(facts).then_some(Port::Variable("PORT")),
        };
        draft.names(facts);
        let mut variables =
            if facts.uses.contains("phoenix") { draft.phoenix_variables(facts) } else { Vec::new() };
        if let Some(Port::Variable(name)) = port {
            variables.push(format!("{name} = \"{{{{app.port}}}}\""));
        }
        let is_set = |name: &&str| variables.iter().any(|line| line.starts_with(&format!("{name} = ")));
        let required = Vec::from_iter(required_variables(facts).into_iter().filter(|name| !is_set(name)));
        variables.extend(required.into_iter().map(|name| match name {
            // Relative to the working directory, which all versions share.
            "DATABASE_PATH" => format!("{name} = \"{}.db\"", facts.release),
            _ => format!("{name} = \"{{{{secret.{name}}}}}\""),
        }));
        draft.section("[environment]", &variables);
        draft.section("[[task]]", &migration(facts));
        draft.health_check(facts, port);
        match port {
            Some(port) if is_web => draft.proxy(facts, port),
            Some(_) => draft.spec += &format!("\n{}\n", listen_lines(facts)),
            None if is_web => draft.notes.push(
                "the web server's port is unknown. To restart without downtime, add [proxy] to the spec, and a health \
                 check on that port, which cannot be 80 or 443"
                    .to_owned(),
            ),
            None => {}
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
    fn health_check(&mut self, facts: &Facts, port: Option<Port<'_>>) {
        let Some(port) = port else {
            self.spec += "\n# [[health.check]]\n# http = \"http://127.0.0.1:8080/health\"\n";
            return self
                .notes
                .push("without a health check, only the VM is watched; add one to the spec".to_owned());
        };
        let port = match port {
            Port::Variable(_) => "{{app.port}}".to_owned(),
            Port::Fixed(port) => port.to_string(),
        };
        let path = HEALTH_PATHS.into_iter().find(|path| routes(facts).contains(*path));
        let mut lines = vec![match path {
            Some(path) => format!("http = \"http://127.0.0.1:{port}{path}\""),
            None => format!("tcp = \"127.0.0.1:{port}\""),
        }];
        if path.is_some() && forces_tls(facts) {
            lines.push("headers = { x-forwarded-proto = \"https\" }".to_owned());
        }
        if path.is_none() {
            self.notes.push("the health check only connects; give it the `http` URL of a page".to_owned());
        }
        self.section("[[health.check]]", &lines);
    }

    fn proxy(&mut self, facts: &Facts, port: Port<'_>) {
        let domains = match web::domain(facts) {
            Some(domain) => format!("domains = [\"{domain}\"] # other names get a 404"),
            None => "# domains = [\"example.com\"] # without this, the app gets all requests".to_owned(),
        };
        self.section("[proxy]", &[domains, HTTPS.to_owned()]);
        let holds = "the proxy holds requests during a restart";
        match (local_database(facts), port) {
            (Some(database), _) => {
                self.notes.push(format!("{holds}: two instances cannot share the files of {database}"))
            }
            (None, Port::Fixed(port)) => {
                self.notes.push(format!("{holds}: two instances cannot share port {port}"))
            }
            (None, Port::Variable(_)) => self.section("[upgrade]", &[OVERLAP.to_owned()]),
        }
        if forces_tls(facts) {
            self.notes.push(
                "force_ssl redirects to HTTPS, so set `domains` and `https` in [proxy]. If a load balancer or CDN ends TLS \
                 instead, list its addresses as `trusted`"
                    .to_owned(),
            );
        }
    }

    fn may_overlap_by_socket(&mut self, facts: &Facts) -> bool {
        if let Some(database) = local_database(facts) {
            self.notes.push(format!(
                "a restart takes each host down briefly: two instances cannot share the files of {database}"
            ));
            return false;
        }
        let reads_socket = !facts.find("", "RELUPD_SOCKET").is_empty();
        if !reads_socket {
            self.notes.push(format!(
                "a restart takes each host down briefly. To start the new instance before the old one stops, also accept \
                 connections on this socket:\n\n{}\n\n\
                 Then use {{{{app.port}}}} for the app's own port in the spec, and add:\n\n{}",
                indented(second_listener(facts.tool)),
                indented(&listen_lines(facts))
            ));
        }
        reads_socket
    }
}

fn local_database(facts: &Facts) -> Option<&str> {
    let used = LOCAL_DATABASES.into_iter().find(|name| facts.uses.contains(*name));
    used.or_else(|| facts.find("", r"\b(mnesia|dets)[:.](?:open_file|create_table)").first().copied())
}

fn forces_tls(facts: &Facts) -> bool {
    !facts.find("", r"force_ssl|Plug\.SSL").is_empty()
}

fn public_port(facts: &Facts) -> u16 {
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

fn listen_lines(facts: &Facts) -> String {
    let port = public_port(facts);
    let ports = if port < 1024 { [8081, 8082] } else { [port + 1, port + 2] };
    format!(
        "[listen]\naddress = \"0.0.0.0:{port}\"\nby = \"socket\"\nports = {ports:?}\n\n[upgrade]\nrestart = \"overlap\""
    )
}

const fn second_listener(tool: Tool) -> &'static str {
    match tool {
        Tool::Mix => {
            "for fd <- List.wrap(System.get_env(\"RELUPD_SOCKET\")),\n  do: :gen_tcp.listen(0, [{:fd, String.to_integer(fd)} | options])"
        }
        Tool::Rebar3 => {
            "[gen_tcp:listen(0, [{fd, list_to_integer(Fd)} | Options]) || Fd <- [os:getenv(\"RELUPD_SOCKET\")], Fd =/= false]"
        }
    }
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
        draft(&format!("phoenix {uses}"), &[&files[..], more].concat())
    }

    fn draft(uses: &str, files: &[(&str, &str)]) -> Draft {
        let draft = Draft::of(&Facts {
            tool: Tool::Mix,
            release: "shop".to_owned(),
            applications: vec!["shop".to_owned()],
            uses: uses.split(' ').map(str::to_owned).collect(),
            sources: files.iter().map(|(path, text)| ((*path).to_owned(), (*text).to_owned())).collect(),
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
        assert!(stock.lines().count() <= 25 && stock.contains("fetch_env!(:shop, :ecto_repos)"), "{stock}");
    }

    #[test]
    fn with_a_local_database_the_proxy_holds_requests() {
        for (uses, more, overlaps) in [
            ("ecto_sql", ("", ""), true),
            ("ecto_sqlite3", ("", ""), false),
            ("ecto_sql", ("lib/cache.ex", ":dets.open_file(:cache, [])"), false),
        ] {
            let spec = parse(&phoenix(uses, &[more]).spec).unwrap();
            assert!(spec.is_behind_proxy());
            assert_eq!(spec.upgrade.overlap.is_some(), overlaps, "{uses}");
        }
    }

    #[test]
    fn a_web_app_goes_behind_the_proxy_if_its_port_is_known() {
        let (overlap, fixed) = ("restart = \"overlap\"", "tcp = \"127.0.0.1:8081\"\n\n[proxy]");
        for (path, text, expected) in [
            ("src/a.erl", r#"os:getenv("HTTP_PORT", "80")"#, Some("HTTP_PORT = \"{{app.port}}\"")),
            ("config/sys.config.src", "{port, ${PORT:-80}}", Some(overlap)),
            ("src/a.erl", "cowboy:start_clear(http, [{ip, {0,0,0,0}}, {port, 8081}], #{})", Some(fixed)),
            ("lib/a.ex", "{Bandit, plug: {A, :b}, port: 8081}", Some(fixed)),
            ("config/prod.exs", "url: [port: 443], http: [ip: {0, 0, 0, 0}, port: 8081]", Some(fixed)),
            ("lib/a.ex", "{Bandit, plug: A}, {Redix, port: 6379}", None),
            ("lib/a.ex", "{Bandit, plug: A, port: 80}", None),
            ("lib/a.ex", r#"@port System.get_env("PORT")"#, None),
            ("config/prod.exs", r#"System.get_env("PORT")"#, None),
            ("config/runtime.exs", r#"System.get_env("SMTP_PORT")"#, None),
        ] {
            let Draft { spec, notes, .. } = draft("cowboy", &[(path, text)]);
            assert_eq!(spec.contains("[proxy]"), expected.is_some(), "{text}");
            assert!(expected.is_none_or(|part| spec.contains(part)), "{text}: {spec}");
            assert!(!notes.concat().contains("[listen]"), "{text}");
        }
    }

    #[test]
    fn only_a_certain_domain_is_written() {
        let domains = |production: &str| {
            let files =
                [("config/runtime.exs", r#"System.get_env("PORT")"#), ("config/prod.exs", production)];
            Vec::from_iter(parse(&draft("phoenix", &files).spec).unwrap().proxy.unwrap().domains)
        };
        assert_eq!(domains(r#"url: [scheme: "https", host: "my-shop.org"]"#), ["my-shop.org"]);
        for text in [
            r#"url: [host: "example.com"]"#,
            r#"url: [host: "localhost"]"#,
            r#"url: [host: "a.org"], url: [host: "b.org"]"#,
            r#"url: [host: "a.org"], System.get_env("PHX_HOST")"#,
        ] {
            assert!(domains(text).is_empty(), "{text}");
        }
    }

    #[test]
    fn another_protocol_overlaps_if_it_accepts_the_socket() {
        let socket = [("lib/application.ex", "System.get_env(\"RELUPD_SOCKET\")")];
        assert!(draft("ranch", &socket).spec.contains("[listen]"));
        assert!(!draft("ranch mnesia", &socket).spec.contains("[listen]"));
        let Draft { spec, notes, .. } = draft("ranch", &[("config/runtime.exs", RUNTIME)]);
        assert!(!spec.contains("[proxy]") && notes.concat().contains("[listen]"));
    }
}
