use super::*;
use crate::checks::CheckPolicy;
use crate::ids::NodeId;
use crate::toml_reader::Problem;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

const EXAMPLE: &str = include_str!("../../../../docs/examples/app.toml");
const SMALLEST: &str = "name = \"shop\"\nroot = \"/opt/shop\"\n";

fn problems_of(extra: &str) -> Vec<String> {
    let errors = parse(&format!("{SMALLEST}{extra}")).expect_err("the spec has errors");
    errors.problems.iter().map(|problem: &Problem| format!("{}: {}", problem.key, problem.message)).collect()
}

fn node(labels: &[(&str, &str)]) -> NodeVariables {
    NodeVariables {
        id: NodeId::from_parts(1, 2),
        name: "web-1".to_owned(),
        address: "10.0.0.7".parse().expect("an address"),
        labels: labels.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect(),
    }
}

/// Asserts that there is exactly one problem, with this key and all of these words.
fn one_problem(extra: &str, key: &str, words: &[&str]) {
    let problems = problems_of(extra);
    assert_eq!(problems.len(), 1, "{problems:?}");
    assert!(problems[0].starts_with(&format!("{key}: ")), "{problems:?}");
    for word in words {
        assert!(problems[0].contains(word), "{word:?} not in {problems:?}");
    }
}

#[test]
fn the_verdict_deadline_covers_the_grace_period_and_the_bake() {
    let mut spec = parse(SMALLEST).expect("the smallest spec");
    spec.upgrade.progress_deadline = Duration::from_secs(1);
    spec.upgrade.bake = Duration::from_secs(2);
    spec.health.start_grace = Duration::from_secs(4);
    assert_eq!(spec.verdict_deadline(), Duration::from_secs(7));
    for (canary_bake, deadline) in [(1, 7), (10, 15)] {
        spec.upgrade.canary_bake = Some(Duration::from_secs(canary_bake));
        assert_eq!(spec.verdict_deadline(), Duration::from_secs(deadline));
    }
}

#[test]
fn a_canary_bake_without_a_canary_causes_a_warning() {
    let warnings = |canary: u32| {
        let text = format!("name = 'shop'\n[upgrade]\ncanary = {canary}\ncanary_bake = '1m'");
        parse(&text).unwrap().ignored_settings().concat()
    };
    assert!(warnings(0).starts_with("`canary_bake` has no effect"));
    assert_eq!(warnings(1), "");
}

#[test]
fn two_lines_are_enough() {
    let spec = parse(SMALLEST).expect("the smallest spec");
    assert_eq!(spec.release.as_str(), "shop");
    assert_eq!(spec.driver, DriverKind::Erlang);
    assert_eq!(spec.service, ServiceKind::Child);
    assert_eq!(spec.health.start_grace, Duration::from_secs(30));
    assert_eq!(spec.health.checks, []);
    assert_eq!(
        spec.upgrade,
        UpgradePolicy {
            explicit: ExplicitRefusals::default(),
            gates: None,
            window: Default::default(),
            branches: false,
            overlap: None,
            method: MethodPolicy::Auto,
            canary: 1,
            promote: Promote::Auto,
            max_in_flight: 1,
            max_unavailable: 0,
            bake: Duration::from_secs(30),
            canary_bake: None,
            hold_drain: None,
            permanent: Permanent::AtEnd,
            on_failure: OnFailure::Revert,
            already_unhealthy: AlreadyUnhealthy::Refuse,
            unreachable: Unreachable::Refuse,
            progress_deadline: Duration::from_secs(300),
            rollout_deadline: Duration::from_secs(7200),
            revert_deadline: Duration::from_secs(600),
            orphan: Orphan::Revert { after: Duration::from_secs(1800), stagger: Duration::from_secs(60) },
            preflight: Box::default(),
            hot: Box::default(),
        }
    );
}

#[test]
fn the_example_shows_the_defaults() {
    let complete =
        |text| super::read(text).expect("a spec").with_defaults(&super::ReleaseTraits::default(), None);
    let (example, smallest) = (complete(EXAMPLE), complete(SMALLEST));
    assert_eq!(example.upgrade, smallest.upgrade);
    assert_eq!(example.stop_grace, smallest.stop_grace);
    assert_eq!(example.health.checks.len(), 3);
    assert_eq!(HealthPolicy { checks: Vec::new(), ..example.health }, smallest.health);
}

#[test]
fn round_trips_through_toml() {
    let restart = "user = \"shop\"\ndriver = \"restart\"\n[restart]\ncommand = \"bin/server\"\n\
                   arguments = [\"-n\", \"{{node.name}}\"]\n[service]\nkind = \"systemd\"\n\
                   [upgrade]\norphan = \"hold\"\nchecks = { native-libraries = \"warn\" }\nrequire_hardening = [\"pie\"]\nold_code = \"revert\"\nmax_suspend = \"50ms\"\nalready_unhealthy = \"count\"\nmax_unavailable = 2\n\
                   bake = \"0s\"\ncanary_bake = \"1m\"\npermanent = \"per-node\"\n";
    for text in [SMALLEST, EXAMPLE, &format!("{SMALLEST}{restart}")] {
        let spec = parse(text).expect("a valid spec");
        let written = to_toml(&spec);
        assert_eq!(parse(&written).as_ref(), Ok(&spec), "{written}");
    }
}

#[test]
fn reports_all_errors_with_their_lines() {
    let errors =
        parse("name = \"Shop\"\n[health]\ninterval = \"0s\"\n[upgrade]\nbake = \"soon\"\ncanari = 1\n")
            .expect_err("four errors");
    let keys: Vec<_> = errors.problems.iter().map(|problem| (problem.line, problem.key.as_str())).collect();
    assert_eq!(
        keys,
        [
            (Some(1), "name"),
            (Some(3), "health.interval"),
            (Some(5), "upgrade.bake"),
            (Some(6), "upgrade.canari"),
        ]
    );
    assert!(errors.to_string().contains("\n  line 6: upgrade.canari: unknown key; did you mean `canary`?"));
}

#[test]
fn warns_of_a_setting_in_the_wrong_section() {
    let spec = parse("name = \"shop\"\nroot = \"/opt/shop\"\n[environment]\nPORT = \"80\"\nuser = \"shop\"")
        .unwrap();
    let warnings = spec.ignored_settings();
    assert!(matches!(&warnings[..], [one] if one.contains("`user` is in `[environment]`")), "{warnings:?}");
    let missing = parse("name = \"shop\"\n[environment]\nroot = \"/opt/shop\"").unwrap().ignored_settings();
    assert!(missing[0].contains("above the first [section]"), "{missing:?}");
}

#[test]
fn warns_of_a_stop_grace_that_systemd_cuts_short() {
    let warnings = |unit, grace| {
        let service = format!("[service]\nkind = \"systemd\"\n{unit}\nstop_grace = \"{grace}\"");
        parse(&format!("{SMALLEST}{service}")).unwrap().ignored_settings()
    };
    assert_eq!(warnings("unit = 'web.service'", "5s"), Vec::<String>::new());
    assert_eq!(warnings("", "2m"), Vec::<String>::new());
    let long = warnings("unit = 'web.service'", "2m");
    assert!(matches!(&long[..], [one] if one.contains("TimeoutStopSec")), "{long:?}");
}

#[test]
fn warns_of_a_memory_limit_without_systemd() {
    let warnings = |kind| {
        let lines = format!("environment.PORT = '80'\nservice = {{ kind = '{kind}', memory_max = '60%' }}");
        parse(&format!("{SMALLEST}{lines}")).unwrap().ignored_settings().concat()
    };
    assert!(warnings("child").starts_with("`service.memory_max` has no effect"));
    assert_eq!(warnings("systemd"), "");
}

#[test]
fn refuses_paths_with_a_space_at_the_end() {
    one_problem("[paths]\nwritable = [\"lib/shop-*/priv \"]", "paths.writable", &["ends with a space"]);
}

#[test]
fn refuses_intervals_and_timeouts_of_zero() {
    one_problem("[health]\ninterval = \"0s\"", "health.interval", &["from 1ms"]);
    one_problem(
        "[[health.check]]\ntcp = \"127.0.0.1:1\"\ntimeout = \"0s\"",
        "health.check[0].timeout",
        &["from 1ms"],
    );
    one_problem("[upgrade]\nprogress_deadline = \"0s\"", "upgrade.progress_deadline", &["from 1ms"]);
}

#[test]
fn refuses_a_body_that_is_not_a_regular_expression() {
    one_problem(
        "[[health.check]]\nhttp = \"http://127.0.0.1/\"\nbody = \"(\"",
        "health.check[0].body",
        &["not a regular expression"],
    );
}

#[test]
fn refuses_urls_and_addresses_that_do_not_parse() {
    one_problem(
        "[[health.check]]\nhttp = \"127.0.0.1:80\"",
        "health.check[0].http",
        &["has no scheme", "http://"],
    );
    one_problem("[[health.check]]\nhttp = \"ftp://a/\"", "health.check[0].http", &["https"]);
    one_problem("[[health.check]]\ntcp = \"localhost\"", "health.check[0].tcp", &["port"]);
    one_problem("[[health.check]]\nexec = [\"true\"]", "health.check[0].exec", &["absolute"]);
}

#[test]
fn refuses_unknown_variables() {
    one_problem(
        "[environment]\nX = \"{{node.port}}\"",
        "environment",
        &["X", "`node.port`", "node.labels.KEY"],
    );
    one_problem(
        "[[health.check]]\nhttp = \"http://{{nod.name}}/\"",
        "health.check[0].http",
        &["no such variable", "{{nod.name}}"],
    );
}

#[test]
fn refuses_checks_without_a_probe_or_with_several() {
    one_problem("[[health.check]]\nname = \"x\"", "health.check[0]", &["checks nothing"]);
    one_problem(
        "[[health.check]]\ntcp = \"a:1\"\nexec = [\"/bin/true\"]",
        "health.check[0]",
        &["more than one"],
    );
    one_problem(
        "[[health.check]]\ntcp = \"a:1\"\n[[health.check]]\ntcp = \"a:2\"",
        "health.check[1].name",
        &["taken"],
    );
}

#[test]
fn an_unnamed_check_is_named_after_its_probe() {
    let checks = "[[health.check]]\nhttp = \"http://a/\"\n[[health.check]]\ntcp = \"a:1\"\n\
                  [[health.check]]\nexec = [\"/bin/true\"]\n[[health.check]]\nname = \"port\"\ntcp = \"a:2\"\n";
    let spec = parse(&format!("{SMALLEST}{checks}")).expect("a valid spec");
    let names: Vec<_> = spec.health.checks.iter().map(|check| check.name.as_str()).collect();
    assert_eq!(names, ["http", "tcp", "exec", "port"]);
}

#[test]
fn refuses_http_keys_in_other_checks() {
    for setting in ["status = 204", "body = \"ok\""] {
        let check = format!("[[health.check]]\ntcp = \"a:1\"\n{setting}");
        one_problem(&check, "health.check[0]", &["only for `http`"]);
    }
}

#[test]
fn a_unit_is_named_in_full_and_without_a_path() {
    let unit = |name| format!("[service]\nkind = \"systemd\"\nunit = \"{name}\"");
    for name in ["shop", "shop.socket", "system/shop.service"] {
        one_problem(&unit(name), "service.unit", &[name, "full name of a service unit"]);
    }
    let spec = parse(&format!("{SMALLEST}{}", unit("shop@2.service"))).expect("a valid spec");
    assert_eq!(spec.service, ServiceKind::Systemd { unit: "shop@2.service".to_owned() });
    let spec = parse(&format!("{SMALLEST}[service]\nkind = \"systemd\"")).expect("a valid spec");
    assert_eq!(spec.service, ServiceKind::Systemd { unit: "relupd-app@shop.service".to_owned() });
}

#[test]
fn refuses_invalid_roots() {
    for root in ["/", "opt/shop", "/opt/../etc", ""] {
        let text = format!("name = \"shop\"\nroot = \"{root}\"");
        let errors = parse(&text).expect_err(root);
        assert_eq!(errors.problems[0].key, "root");
    }
}

#[test]
fn reads_the_limits_of_a_hot_upgrade() {
    let upgrade = "[upgrade]\nold_code = \"kill\"\nold_code_wait = \"5s\"\nmax_suspend = \"50ms\"";
    let hot = parse(&format!("{SMALLEST}{upgrade}")).expect("a valid spec").upgrade.hot;
    let (wait, limit) = (Duration::from_secs(5), Duration::from_millis(50));
    assert_eq!(
        *hot,
        HotPolicy {
            old_code: OldCode::Kill,
            old_code_wait: wait,
            max_suspend: Some(limit),
            ..HotPolicy::default()
        }
    );
    one_problem("[upgrade]\nold_code = \"purge\"", "upgrade.old_code", &["revert"]);
    one_problem("[upgrade]\nmax_suspend = \"0s\"", "upgrade.max_suspend", &["from 1ms"]);
    one_problem(
        "[upgrade]\nold_code = \"revert\"\nold_code_wait = \"5m\"",
        "upgrade.old_code_wait",
        &["progress_deadline"],
    );
}

#[test]
fn a_check_refuses_unless_the_spec_makes_it_a_warning() {
    let checks = "[upgrade.checks]\nnative-libraries = \"refuse\"\npermissions = \"warn\"";
    let policies = parse(&format!("{SMALLEST}{checks}")).expect("a valid spec").upgrade.preflight.checks;
    assert_eq!(policies, BTreeMap::from([("P8".to_owned(), CheckPolicy::Warn)]));
}

#[test]
fn refuses_settings_that_have_no_effect() {
    one_problem("[restart]\ncommand = \"bin/x\"", "restart", &["driver"]);
    one_problem("[service]\nunit = \"x.service\"", "service.unit", &["systemd"]);
    one_problem("[upgrade]\nmax_unavailable = 1", "upgrade.max_unavailable", &["already_unhealthy"]);
    one_problem(
        "[upgrade.checks]\nP1 = \"warn\"",
        "upgrade.checks",
        &["P1 is not configurable", "native-libraries"],
    );
    one_problem("[upgrade.checks]\nboot = \"ignore\"", "upgrade.checks", &["boot", "ignore"]);
    one_problem("[upgrade]\nrequire_hardening = [\"asbestos\"]", "upgrade.require_hardening", &["pie"]);
    one_problem("[upgrade]\norphan = \"hold\"\norphan_after = \"1m\"", "upgrade.orphan", &["orphan_after"]);
}

#[test]
fn resolves_to_the_values_of_the_node() {
    let text = "name = \"shop\"\nroot = \"/opt/{{node.labels.tier}}/shop\"\n\
                [environment]\nWHO = \"{{node.name}}\"\n\
                [[health.check]]\nhttp = \"http://{{node.address}}:{{node.labels.port}}/\"\n";
    let spec = parse(text).expect("a valid spec");
    let resolved = resolve(&spec, &node(&[("tier", "a"), ("port", "8080")])).expect("all labels are there");
    assert_eq!(resolved.root, PathBuf::from("/opt/a/shop"));
    assert_eq!(resolved.environment["WHO"], "web-1");
    let url = "http://10.0.0.7:8080/".to_owned();
    assert_eq!(
        resolved.health.checks[0].probe,
        Probe::Http { url, status: 200, body: None, headers: [].into() }
    );
}

#[test]
fn arguments_and_programs_of_checks_are_resolved_one_by_one() {
    let text = "name = \"shop\"\nroot = \"/opt/shop\"\ndriver = \"restart\"\n[restart]\ncommand = \"bin/server\"\n\
                arguments = [\"-n\", \"{{node.name}}\"]\n\
                [[health.check]]\nexec = [\"/opt/ask\", \"{{node.address}}\"]\n";
    let spec = parse(text).expect("a valid spec");
    let resolved = resolve(&spec, &node(&[])).expect("nothing is missing");
    assert_eq!(resolved.arguments, ["-n", "web-1"]);
    let command = ["/opt/ask", "10.0.0.7"].map(str::to_owned).to_vec();
    assert_eq!(resolved.health.checks[0].probe, Probe::Exec { command });
}

#[test]
fn a_label_that_is_missing_or_escapes_the_root_is_an_error() {
    let spec = parse("name = \"shop\"\nroot = \"/opt/{{node.labels.tier}}/shop\"\n").expect("a valid spec");
    assert!(matches!(resolve(&spec, &node(&[])), Err(ResolveError::Template { .. })));
    assert!(matches!(resolve(&spec, &node(&[("tier", "../..")])), Err(ResolveError::Invalid { .. })));
}

#[test]
fn production_builds_do_not_offer_the_test_driver() {
    let names = |has_test_driver| parse::driver_words(has_test_driver).iter().map(|(name, _)| *name);
    assert!(names(false).eq(["erlang", "restart"]));
    assert!(names(true).eq(["erlang", "restart", "fake"]));
}

const LISTEN: &str =
    "listen = { address = \"{{node.address}}:80\", by = \"socket\", ports = [4001, 4002] }\n";
const OVERLAP: &str = "upgrade = { restart = \"overlap\", drain = \"5s\" }\n";

#[test]
fn each_slot_has_its_own_port() {
    let own =
        "environment.PORT = \"{{ app.port }}\"\nhealth.check = [{ tcp = \"localhost:{{app.port}}\" }]\n";
    let spec = parse(&format!("{SMALLEST}{LISTEN}{OVERLAP}{own}")).expect("a spec that overlaps");
    assert_eq!(parse(&to_toml(&spec)).expect("relupd's own output"), spec);
    let of_b = resolve_for(crate::slots::Slot::B, &spec, &node(&[])).expect("nothing is missing");
    assert_eq!(of_b.health.checks[0].probe, Probe::Tcp { address: "localhost:4002".to_owned() });
    let listening = Listening::of(&of_b.network.encode_into(Default::default())).expect("it listens");
    assert_eq!(listening.address.to_string(), "10.0.0.7:80");
    assert_eq!([&of_b.environment["PORT"], &listening.of_b["PORT"]], ["4001", "4002"]);
}

#[test]
fn refuses_specs_that_cannot_overlap() {
    one_problem(OVERLAP, "upgrade", &["needs `[proxy]` or `[listen]`"]);
    let common = "health.check = [{ name = \"front\", tcp = \"localhost:80\" }]\n";
    one_problem(&format!("{LISTEN}{OVERLAP}{common}"), "health", &["\"front\" cannot tell", "{{app.port}}"]);
    one_problem(&format!("{LISTEN}{}", OVERLAP.replace("5s", "5m")), "upgrade", &["revert_deadline"]);
    one_problem(&LISTEN.replace("socket", "redirect"), "listen", &["systemd"]);
    one_problem(&LISTEN.replace("4002", "4001"), "listen.ports", &["two different"]);
    one_problem(&LISTEN.replace(":80", ":4001"), "listen.ports", &["neither used by `address`"]);
    one_problem(&LISTEN.replace("{{node.address}}", "localhost"), "listen.address", &[]);
}

fn with_lines(lines: &str) -> Result<AppSpec, String> {
    parse(&format!("name = \"shop\"\nroot = \"/opt/shop\"\n{lines}")).map_err(|errors| errors.to_string())
}

#[test]
fn an_oversized_variable_is_refused_by_name() {
    let with = |bytes: usize| with_lines(&format!("[environment]\nCAS = \"{}\"", "x".repeat(bytes)));
    with((128 << 10) - 5).unwrap();
    let refused = with((128 << 10) - 4).unwrap_err();
    assert!(refused.contains("CAS has 131073 bytes") && refused.len() < 300, "{refused}");
}

#[test]
fn an_http_check_takes_headers_and_https() {
    let with = |headers: &str| {
        with_lines(&format!("[[health.check]]\nhttp = \"https://[::1]/\"\nheaders = {{ {headers} }}"))
    };
    let spec = with("host = \"{{node.name}}.example\"").unwrap();
    assert_eq!(parse(&to_toml(&spec)), Ok(spec));
    for (headers, why) in [
        ("\"two words\" = \"x\"", "not a valid HTTP header name"),
        ("host = \"a\\r\\nb: c\"", "only printable ASCII"),
        ("authorization = \"{{secret.TOKEN}}\"", "only `[environment]` can hold the secret"),
    ] {
        assert!(with(headers).unwrap_err().contains(why), "{headers}");
    }
    assert!(with_lines("[[health.check]]\nhttps = \"https://[::1]/\"").unwrap_err().contains("`http = "));
}

#[test]
fn a_check_is_stored_by_its_number_and_printed_by_its_name() {
    let lines =
        "[upgrade]\nalready_unhealthy = 'skip'\nchecks = { native-libraries = 'warn', exposure = 'warn' }";
    let spec = parse(&format!("{SMALLEST}{lines}")).unwrap();
    assert_eq!(Vec::from_iter(spec.upgrade.preflight.checks.keys()), ["P7"]);
    let printed = to_toml(&spec);
    for line in ["native-libraries = \"warn\"", "already_unhealthy = \"skip\""] {
        assert!(printed.contains(line), "{printed}");
    }
}

#[test]
fn only_a_configurable_check_has_a_policy() {
    one_problem(
        "[upgrade.checks]\nnative-library = \"warn\"",
        "upgrade.checks",
        &["not a known check", "native-libraries"],
    );
    one_problem("[upgrade.checks]\nrelup = \"warn\"", "upgrade.checks", &["relup is not configurable"]);
}

#[test]
fn an_old_spelling_is_refused_with_the_new_one() {
    one_problem("[upgrade.checks]\nP7 = 'warn'", "upgrade.checks", &["write its name, native-libraries"]);
    one_problem("[upgrade]\nalready_sick = 'skip'", "upgrade.already_sick", &["`already_unhealthy`"]);
}

#[test]
fn a_printed_spec_sets_only_the_refusals_that_its_file_set() {
    let file = "name = 'shop'\n[upgrade]\nunreachable = 'refuse'";
    let mut spec = parse(file).unwrap();
    spec.upgrade.explicit = ExplicitRefusals::in_text(file);
    assert_eq!(ExplicitRefusals::in_text(&to_toml(&spec)), spec.upgrade.explicit);
}

#[test]
fn packages_are_sorted_and_read_back_as_they_are_written() {
    let spec = parse(&format!("{SMALLEST}packages = ['libvips42', 'g++', 'python3.11', 'g++']")).unwrap();
    assert_eq!(spec.packages, ["g++", "libvips42", "python3.11"]);
    assert_eq!(parse(&to_toml(&spec)).unwrap().packages, spec.packages);
}

#[test]
fn a_package_name_means_nothing_else_to_apt() {
    for name in
        ["", "a", "-y", "curl-", "./a.deb", "curl=8", "curl/sid", "curl:i386", "lib*", "~i", "a b", "Curl"]
    {
        one_problem(&format!("packages = [{name:?}]"), "packages", &["is not a package name"]);
    }
}
