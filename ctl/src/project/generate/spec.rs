//! Drafts a spec from the facts about a project.

use super::draft::{Draft, string};
use super::serving::Serving;
use super::storage::Storage;
use super::{distribution, libraries, tasks};
use crate::project::inspect::facts::Facts;
use crate::project::tool::Tool;
use relupd_core::ids::AppName;
use relupd_core::spec::SIGNING_KEY;
use std::collections::BTreeSet;

/// Has every section but `[build]`.
pub(crate) fn draft(facts: &Facts) -> Draft {
    let mut draft = Draft { lacks: facts.lacks.clone(), notes: facts.doubts.clone(), ..Draft::default() };
    let serving = Serving::of(facts);
    names(&mut draft, facts);
    let is_behind_proxy = matches!(serving, Serving::Proxy(_));
    let mut variables = Vec::from_iter(serving.variable(&mut draft));
    let mut given = Vec::from_iter(is_behind_proxy.then_some("PORT"));
    if facts.uses.contains("phoenix") {
        variables.extend(phoenix_variables(&mut draft, facts, is_behind_proxy));
        given.extend(["PHX_HOST", "PHX_SERVER", SIGNING_KEY].into_iter().filter(|_| is_behind_proxy));
    }
    let required = required_variables(&mut draft, facts, &variables, &given);
    draft.section("[environment]", &[variables, required].concat());
    optional_keys(&mut draft, facts);
    tasks::add(&mut draft, facts);
    let restart = serving.add(&mut draft, facts);
    draft.section("[upgrade]", &Vec::from_iter(restart.map(str::to_owned)));
    if let Some(storage) = Storage::of(facts) {
        storage.add(&mut draft);
    }
    libraries::add(&mut draft, facts);
    distribution::add(&mut draft, facts);
    if facts.tool == Tool::Gleam {
        draft.note("relupd has no analysis for Gleam, so most changes are deployed by restart");
    }
    draft
}

fn app_name(release: &str) -> String {
    let name = release.to_lowercase().replace(|c: char| !c.is_ascii_alphanumeric() && c != '_', "-");
    if name.parse::<AppName>().is_ok() { name } else { "app".to_owned() }
}

fn names(draft: &mut Draft, Facts { release, .. }: &Facts) {
    let name = app_name(release);
    draft.spec += &format!("name = \"{name}\"\n");
    if name != *release {
        draft.spec += &format!("release = {}\n", string(release));
    }
}

/// Behind the proxy, relupd sets them.
fn phoenix_variables(draft: &mut Draft, facts: &Facts, is_behind_proxy: bool) -> Vec<String> {
    let reads = |name: &str| !facts.find(".exs", &format!("\"{name}\"")).is_empty();
    let serves = facts.locate(&["runtime.exs", "prod.exs", "config.exs"], r"server: true|serve_endpoints");
    if !reads("PHX_SERVER") && serves.is_none() {
        draft.lacks.push(
            "a web server in its release; set `server: true` for the endpoint in config/runtime.exs"
                .to_owned(),
        );
    }
    let mut lines = Vec::new();
    if !is_behind_proxy && reads("PHX_SERVER") {
        lines.push("PHX_SERVER = \"true\"".to_owned());
    }
    if !is_behind_proxy && reads("PHX_HOST") {
        lines.push(draft.guess("PHX_HOST = \"localhost\"", "for real hosts, set the name that browsers use"));
    }
    lines
}

/// The lines for the variables without which the app does not boot, except for the lines in `set` and the variables that
/// are `given` by relupd. A secret reaches the app without a line, but a deploy checks for it only with one.
fn required_variables(draft: &mut Draft, facts: &Facts, set: &[String], given: &[&str]) -> Vec<String> {
    let elixir = r#"(?-u)System\.get_env\("(\w+)"\)\s*\|\|\s*raise|System\.fetch_env!\("(\w+)"\)"#;
    let gleam = r#"(?-u)let assert Ok\(\w+\) =\s*envoy\.get\("(\w+)"\)"#;
    let relx = r"(?-u)\$\{(\w+)\}";
    let found = [("runtime.exs", elixir), (".gleam", gleam), ("sys.config.src", relx), ("vm.args.src", relx)];
    let mut names =
        BTreeSet::from_iter(found.into_iter().flat_map(|(file, pattern)| facts.find(file, pattern)));
    let is_set =
        |name: &str| given.contains(&name) || set.iter().any(|line| line.starts_with(&format!("{name} = ")));
    names.retain(|name| !name.starts_with("RELEASE_") && !name.starts_with("RELUPD_") && !is_set(name));
    let mut lines = Vec::new();
    if names.remove("DATABASE_PATH") {
        let line = format!("DATABASE_PATH = \"{}.db\"", facts.release);
        lines.push(draft.guess(&line, "a file in the working directory, which all versions share"));
    }
    if !names.is_empty() {
        draft.note(format!(
            "the app needs {}. Put the values in .env.production, have git ignore that file, and run `relupctl secrets import {} .env.production`",
            Vec::from_iter(names.iter().copied()).join(", "),
 app_name(&facts.release)
        ));
    }
    lines.extend(names.into_iter().map(|name| format!("{name} = \"{{{{secret.{name}}}}}\"")));
    lines
}

/// Without one of these, an app may pick a random value at each boot, which then differs between hosts.
fn optional_keys(draft: &mut Draft, facts: &Facts) {
    let mut names = BTreeSet::from_iter(facts.find("", r#""([A-Z][A-Z0-9_]*_SECRET_KEY_BASE)""#));
    names.retain(|name| !draft.spec.contains(&format!("\n{name} = ")));
    for name in names {
        draft.note(format!(
            "the app reads {name}, which must be the same on all hosts. Set it with `relupctl secrets set {} {name}`, and do \
             the same for any password that it reads", app_name(&facts.release)
        ));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::project::inspect::facts::tests::facts;
    use relupd_core::spec::parse;

    #[test]
    fn a_migration_in_the_start_script_becomes_a_task() {
        for line in
            [r#""$RELEASE_ROOT/bin/shop" eval 'Shop.Schema.update()'"#, r#"$0 eval "Shop.Schema.update()""#]
        {
            let drafted = super::draft(&facts(Tool::Mix, "", &[("rel/env.sh.eex", line)]));
            let tasks = parse(&drafted.spec).unwrap().programs.tasks;
            assert_eq!(tasks[0].run, ["bin/shop", "eval", "Shop.Schema.update()"]);
        }
    }

    const RUNTIME: &str = r#"
        if System.get_env("PHX_SERVER"), do: config(:shop, ShopWeb.Endpoint, server: true)
        port = String.to_integer(System.get_env("PORT", "4100"))
        url = System.get_env("DATABASE_URL") ||
          raise "missing"
        key = System.fetch_env!("SECRET_KEY_BASE")
        host = System.get_env("PHX_HOST") || "example.com"
        pool = System.get_env("POOL_SIZE") || "10"
        config :shop, ShopWeb.Endpoint, http: [
          ip: {0, 0, 0, 0, 0, 0, 0, 0},
          port: port
        ]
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
        let draft = super::draft(&facts(Tool::Mix, uses, files));
        parse(&draft.spec).unwrap();
        draft
    }

    #[test]
    fn a_phoenix_project_gets_a_short_spec() {
        let draft =
            phoenix("bandit ecto_sql", &[("lib/release.ex", "defmodule Shop.Release do\n def migrate do")]);
        insta::assert_snapshot!([draft.spec, draft.lacks.join("\n"), draft.notes.join("\n")].join("\n"));
        let stock = phoenix("ecto_sql", &[("lib/router.ex", "get \"/\", PageController")]).spec;
        assert!(stock.lines().count() <= 16 && stock.contains("fetch_env!(:shop, :ecto_repos)"), "{stock}");
    }

    #[test]
    fn only_mnesia_has_to_declare_that_it_is_replicated() {
        for (uses, code, is_replicated, has_quorum) in [
            ("mnesia", ":mnesia.create_table(:note, disc_copies: [node()])", false, false),
            ("mnesia", ":mnesia.create_table(:note, ram_copies: [node() | Node.list()])", true, false),
            ("mnesia", ":mnesia.change_config(:extra_db_nodes, Node.list())", true, false),
            ("mnesia exqlite", ":mnesia.add_table_copy(:note, node(), :ram_copies)", false, false),
            ("mnesiac", "", true, false),
            ("ra", "", true, true),
            ("khepri", "", true, true),
        ] {
            let draft = phoenix(uses, &[("lib/store.ex", code)]);
            let spec = parse(&draft.spec).unwrap();
            assert_eq!(draft.notes.concat().contains("its own files"), !is_replicated, "{uses} {code}");
            assert_eq!(spec.data.is_some(), is_replicated && !has_quorum, "{uses} {code}");
            assert_eq!(spec.upgrade.overlap, None);
        }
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
        let (overlap, fixed) = ("restart = \"overlap\"", "ports = [8081] # guess: the port in ");
        for (path, text, expected) in [
            ("src/a.erl", r#"os:getenv("HTTP_PORT", "80")"#, Some("HTTP_PORT = \"{{app.port}}\"")),
            ("config/sys.config.src", "{port, ${PORT:-80}}", Some(overlap)),
            ("src/a.erl", "cowboy:start_clear(http, [{ip, {0,0,0,0}}, {port, 8081}], #{})", Some(fixed)),
            ("lib/a.ex", "{Bandit, plug: {A, :b}, port: 8081}", Some(fixed)),
            ("config/prod.exs", "url: [port: 443], http: [ip: {0, 0, 0, 0}, port: 8081]", Some(fixed)),
            ("lib/a.ex", r#"Config.port!("SHOP_PORT")"#, Some("SHOP_PORT = \"{{app.port}}\" # guess")),
            ("src/a.gleam", "|> mist.port(8081)", Some(fixed)),
            ("lib/a.ex", "{Bandit, plug: A}, {Redix, port: 6379}", None),
            ("lib/a.ex", "{Bandit, plug: A, port: 80}", None),
            ("lib/a.ex", r#"@port System.get_env("PORT")"#, None),
            ("config/prod.exs", r#"System.get_env("PORT")"#, None),
            ("config/runtime.exs", r#"port = from_file_or_env(directory, "PORT", "4000")"#, Some(overlap)),
            ("config/runtime.exs", r#"System.get_env("SMTP_PORT")"#, None),
        ] {
            let Draft { spec, notes, .. } = draft("cowboy", &[(path, text)]);
            assert_eq!(spec.contains("[proxy]"), expected.is_some(), "{text}");
            assert!(expected.is_none_or(|part| spec.contains(part)), "{text}: {spec}");
            assert!(!notes.concat().contains("[listen]"), "{text}");
        }
    }

    #[test]
    fn every_repo_of_the_release_is_migrated_and_no_other() {
        let configuration =
            "config :shop, ecto_repos: [A]\nconfig :billing, ecto_repos: [B]\nconfig :admin, ecto_repos: [C]";
        let release = "defmodule Shop.Release do\n @app :shop\n def migrate do";
        let mut facts = facts(
            Tool::Mix,
            "ecto_sql",
            &[("config/config.exs", configuration), ("lib/release.ex", release)],
        );
        facts.applications.push("billing".to_owned());
        let code = parse(&super::draft(&facts).spec).unwrap().programs.tasks[0].run[2].clone();
        assert!(
            code.starts_with("Shop.Release.migrate(); ") && code.contains("(:billing, :ecto_repos)"),
            "{code}"
        );
        assert!(!code.contains(":admin") && !code.contains(":shop"), "{code}");
    }

    #[test]
    fn tzdata_oban_fly_and_grpc_get_what_they_need() {
        let files = [
            ("mix.lock", r#""tzdata": {:hex"#),
            ("config/config.exs", "config :shop, Oban, shutdown_grace_period: :timer.minutes(1), repo: A"),
            ("config/runtime.exs", r#"System.get_env("PORT")"#),
            ("rel/env.sh.eex", "\nexport DNS_CLUSTER_QUERY=\"${FLY_APP_NAME}.internal\""),
        ];
        let Draft { spec, notes, .. } = draft("cowboy grpc", &files);
        let spec = parse(&spec).unwrap();
        assert_eq!(
            (spec.paths.writable.len(), spec.stop_grace.as_secs(), spec.is_behind_proxy()),
            (1, 75, false)
        );
        assert!(
            ["rel/env.sh.eex:2 is for Fly", "does not support gRPC"]
                .iter()
                .all(|part| notes.concat().contains(part))
        );
        let own_directory = [files[0], ("config/prod.exs", "config :tzdata, :data_dir, \"tz\"")];
        assert!(!draft("", &own_directory).spec.contains("writable"));
    }

    #[test]
    fn a_health_route_is_found_within_a_scope() {
        let router = r#"scope "/:team" do get "/health" end scope "/public" do get "/health" end scope "/" do get "/" end"#;
        let spec = phoenix("bandit", &[("lib/router.ex", router)]).spec;
        assert!(spec.contains("{{app.port}}/public/health\" # guess"), "{spec}");
    }

    #[test]
    fn a_udp_server_gets_a_check_of_its_port_and_no_advice_to_overlap() {
        let code = ("src/a.erl", "gen_udp:open(Port, []), gen_tcp:listen(Port, [])");
        for (file, port) in [
            (("config/sys.config", "{db, [{port, 5432}]}, {listeners, [#{port => 8053}]}"), "8053"),
            (("config/a.yml", "listen:\n  -\n    ip: \"::\"\n    port: 3478"), "3478"),
        ] {
            let Draft { spec, notes, .. } = draft("cowboy ranch", &[code, file]);
            assert!(spec.contains(&format!("tcp = \"127.0.0.1:{port}\" # guess")), "{spec}");
            assert!(notes.len() == 1 && notes[0].contains("UDP"), "{notes:?}");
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
        let spec = parse(&draft("ranch", &socket).spec).unwrap();
        assert!(spec.listen.is_some() && spec.upgrade.overlap.is_some());
        assert!(!draft("ranch mnesia", &socket).spec.contains("[listen]"));
        let Draft { spec, notes, .. } = draft("ranch", &[("config/runtime.exs", RUNTIME)]);
        assert!(!spec.contains("[proxy]") && notes.concat().contains("[listen]"));
    }
}
