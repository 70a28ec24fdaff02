//! Parses an app's spec and reports all errors at once. `docs/examples/app.toml` shows the layout.

use super::app::{
    AppSpec, DEFAULT_STOP_GRACE, DataLayout, DriverKind, HealthCheck, HealthPolicy, Paths, Probe, ServiceKind,
};
use super::check;
use super::distribution::distribution;
use super::gates::gates;
use super::listen::{listen, names_port, restart, with_port};
use super::memory::MemoryMax;
use super::min_healthy::min_healthy;
use super::overlap::check_together;
use super::programs::programs;
use super::proxy::proxy;
use super::schedules::schedules;
use super::template::{self, check_text};
use super::upgrade::{
    AfterLoad, AlreadyUnhealthy, ExplicitRefusals, HotPolicy, MethodPolicy, OldCode, OnFailure, Orphan,
    Permanent, PreflightPolicy, Promote, Stateful, Unreachable, UpgradePolicy,
};
use super::window::Window;
use crate::chain;
use crate::checks::{CheckId, CheckPolicy};
use crate::duration;
use crate::ids::{AppName, ReleaseName};
use crate::toml_reader::{self, NOT_NEGATIVE, POSITIVE, Problem, Section};
use relupd_release::elf::HARDENING_CHECKS;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);

/// The limit of the keys that count nodes: more than any cluster should have.
const MAX_NODES: u32 = 10_000;

/// The limit of `keep`: more releases than any disk holds.
const MAX_KEEP: u32 = 10_000;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, miette::Diagnostic)]
pub struct SpecErrors {
    pub problems: Vec<Problem>,
}

impl fmt::Display for SpecErrors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("invalid app spec:")?;
        self.problems.iter().try_for_each(|problem| write!(f, "\n  {problem}"))
    }
}

pub fn parse(text: &str) -> Result<AppSpec, SpecErrors> {
    toml_reader::read(text, app).map_err(|problems| SpecErrors { problems })
}

fn app(root: &mut Section<'_, '_>) -> Option<AppSpec> {
    let name = app_name(root);
    let release = release_name(root, name.as_ref());
    let follows_setup = !root.has("root");
    let release_root = root.string("root");
    if let Some(text) = &release_root {
        check_text(root, "root", text, |text| {
            check::is_plain(text).and_then(|()| check::root(text)).map(drop)
        });
    }
    let user = root.string("user");
    match user.as_deref() {
        Some("") => root.reject("user", "empty; omit it to run as the daemon's own user"),
        Some(name) => check::is_plain(name).unwrap_or_else(|error| root.reject("user", error)),
        None => {}
    }
    let keep = match root.is_word("keep", "all") {
        true => None,
        false if root.has("keep") && !root.has_integer("keep") => {
            root.refuse("keep", "expected a number of releases, or \"all\"");
            None
        }
        false => root.has("keep").then_some(root.integer("keep", 1..=MAX_KEEP, 1)),
    };
    let packages = packages(root);
    let mut nodes = root.section("nodes");
    let placement = trimmed(nodes.string_map("labels"));
    let layouts = [("per-host", Some(DataLayout::PerHost)), ("replicated", Some(DataLayout::Replicated))];
    let data = nodes.choice("data", &layouts, None);
    nodes.finish();
    let instances = root.has("instances").then_some(root.integer("instances", 1..=MAX_NODES, 1));
    if instances.is_some() && data.is_some() {
        root.reject(
            "instances",
            "moves the app between hosts, which would leave its `nodes.data` behind; remove one of them",
        );
    }
    let (driver, arguments) = driver(root);
    let (service, stop_grace, memory_max) = service(root, name.as_ref(), follows_setup);
    let environment = environment(root);
    let direct = listen(root);
    let has_ports = direct.is_some() || root.has("proxy");
    let mut section = root.section("health");
    let health = health(&mut section, has_ports);
    let restart_after = restart_after(&mut section, &health);
    let restart_stuck = restart_stuck(&mut section, restart_after);
    let min_healthy = min_healthy(&mut section);
    section.finish();
    let (proxy, proxied) = proxy(root, name.as_ref(), &environment, &health).unzip();
    if direct.is_some() && proxy.is_some() {
        root.reject("listen", "serves clients directly, and `[proxy]` through the proxy; remove one of them");
    }
    let upgrade = upgrade(root);
    let paths = Box::new(Paths { writable: writable(root) });
    let programs = Box::new(programs(root));
    let schedules = schedules(root);
    let distribution = Box::new(distribution(root, !matches!(driver, Some(DriverKind::Restart { .. }))));
    let spec = AppSpec {
        name: name?,
        release: release?,
        placement,
        data,
        instances,
        root: release_root.or_else(|| follows_setup.then(String::new))?,
        driver: driver?,
        service: service?,
        user,
        arguments,
        environment,
        stop_grace,
        health,
        upgrade,
        paths,
        programs,
        schedules,
        secrets: BTreeMap::new(),
        keep,
        distribution,
        listen: proxied.or(direct).map(Box::new),
        proxy: proxy.map(Box::new),
        packages,
        restart_after,
        memory_max,
        min_healthy,
        restart_stuck,
        authors: Arc::default(),
        derived: None,
    };
    check_together(root, &spec);
    Some(spec)
}

fn app_name(root: &mut Section<'_, '_>) -> Option<AppName> {
    let text = root.required("name", "\"shop\"")?;
    text.parse().map_err(|error| root.reject("name", error)).ok()
}

/// Reads `release`, which defaults to the name of the app.
fn release_name(root: &mut Section<'_, '_>, app: Option<&AppName>) -> Option<ReleaseName> {
    let is_set = root.has("release");
    // Read it even if it is absent, so that it is suggested for a mistyped key.
    let parsed = root.parsed("release");
    if is_set { parsed } else { app?.as_str().parse().ok() }
}

fn packages(root: &mut Section<'_, '_>) -> Vec<String> {
    let names = BTreeSet::from_iter(root.strings("packages").unwrap_or_default());
    for name in &names {
        if let Err(error) = check::check_package(name) {
            root.reject("packages", error);
        }
    }
    names.into_iter().collect()
}

fn writable(root: &mut Section<'_, '_>) -> BTreeSet<String> {
    let mut section = root.section("paths");
    let paths = section.strings("writable").unwrap_or_default();
    for path in &paths {
        if let Err(error) = check::is_plain(path).and_then(|()| check::writable(path)) {
            section.reject("writable", error);
        }
    }
    section.finish();
    paths.into_iter().collect()
}

/// Whether a new spec may use the test driver. Production builds reject it, but stored specs that use it still load.
const HAS_TEST_DRIVER: bool = cfg!(any(test, feature = "testing"));

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DriverWord {
    Erlang,
    Restart,
    Fake,
}

const DRIVERS: [(&str, DriverWord); 3] =
    [("erlang", DriverWord::Erlang), ("restart", DriverWord::Restart), ("fake", DriverWord::Fake)];

pub(super) fn driver_words(has_test_driver: bool) -> &'static [(&'static str, DriverWord)] {
    if has_test_driver { &DRIVERS } else { &DRIVERS[..2] }
}

fn driver(root: &mut Section<'_, '_>) -> (Option<DriverKind>, Vec<String>) {
    let word = root.choice("driver", driver_words(HAS_TEST_DRIVER), DriverWord::Erlang);
    let has_section = root.has("restart");
    let mut restart = root.section("restart");
    let driver = match word {
        DriverWord::Erlang => Some(DriverKind::Erlang),
        DriverWord::Fake => Some(DriverKind::Fake),
        DriverWord::Restart => restart.required("command", "\"bin/server\"").and_then(|text| {
            let program = check::is_plain(&text).and_then(|()| check::relative_program(&text));
            let command = program.map_err(|error| restart.reject("command", error)).ok()?;
            Some(DriverKind::Restart { command })
        }),
    };
    if word != DriverWord::Restart && has_section {
        root.reject("restart", "allowed only with `driver = \"restart\"`");
        restart.string("command");
    }
    let arguments = restart.strings("arguments").unwrap_or_default();
    for argument in &arguments {
        check_text(&restart, "arguments", argument, |_| Ok(()));
    }
    restart.finish();
    (driver, arguments)
}

fn service(
    root: &mut Section<'_, '_>,
    app: Option<&AppName>,
    follows_setup: bool,
) -> (Option<ServiceKind>, Duration, Option<MemoryMax>) {
    let mut section = root.section("service");
    let systemd = section.choice("kind", &[("child", false), ("systemd", true)], follows_setup);
    if follows_setup && !systemd {
        section
            .reject("kind", "\"child\" needs `root`, e.g. `root = \"/opt/shop\"` above the first [section]");
    }
    let unit = section.string("unit");
    let grace = section.duration("stop_grace", POSITIVE, DEFAULT_STOP_GRACE);
    let service = match (systemd, unit, app) {
        (false, None, _) => Some(ServiceKind::Child),
        (false, Some(_), _) => {
            section.reject("unit", "allowed only with `kind = \"systemd\"`");
            None
        }
        (true, Some(unit), _) => {
            if !unit.ends_with(".service") || unit.contains('/') {
                section.reject("unit", format_args!("{unit:?} is not the full name of a service unit"));
            }
            Some(ServiceKind::Systemd { unit })
        }
        (true, None, app) => {
            app.map(|app| ServiceKind::Systemd { unit: format!("relupd-app@{app}.service") })
        }
    };
    let memory_max = section.parsed("memory_max");
    section.finish();
    (service, grace, memory_max)
}

fn environment(root: &mut Section<'_, '_>) -> BTreeMap<String, String> {
    let environment = root.string_map("environment");
    for (name, value) in &environment {
        if let Err(error) =
            check::environment_name(name).and_then(|()| check::check_variable_size(name, value))
        {
            root.reject("environment", error);
        }
        if let Err(error) = template::check_variables(value) {
            root.reject("environment", format_args!("{name}: {}", chain(&error)));
        }
    }
    environment
}

fn health(section: &mut Section<'_, '_>, has_ports: bool) -> HealthPolicy {
    HealthPolicy {
        interval: section.duration("interval", POSITIVE, HealthPolicy::UNSET_INTERVAL),
        healthy_after: section.integer("healthy_after", 1..=1000, 2),
        unhealthy_after: section.integer("unhealthy_after", 1..=1000, HealthPolicy::UNSET_UNHEALTHY_AFTER),
        start_grace: section.duration("start_grace", NOT_NEGATIVE, 30 * SECOND),
        checks: checks(section, has_ports),
    }
}

fn restart_after(section: &mut Section<'_, '_>, policy: &HealthPolicy) -> Option<Duration> {
    if section.is_word("restart_after", "never") {
        return None;
    }
    let is_set = section.has("restart_after");
    if is_set && !section.has_duration("restart_after") {
        section.refuse("restart_after", "expected a duration such as \"60s\", or \"never\"");
        return None;
    }
    let restart_after = section.duration("restart_after", NOT_NEGATIVE, Duration::MAX);
    let shortest = policy.interval.saturating_mul(policy.unhealthy_after).max(10 * SECOND);
    if restart_after < shortest {
        section.reject(
            "restart_after",
            format_args!(
                "must be at least {}, so that the other hosts notice a failure that they share",
                duration::format(shortest)
            ),
        );
    }
    is_set.then_some(restart_after)
}

fn restart_stuck(section: &mut Section<'_, '_>, restart_after: Option<Duration>) -> bool {
    let restart_stuck = section.boolean("restart_stuck").unwrap_or_default();
    if restart_stuck && restart_after.is_none() && section.has("restart_after") {
        section.reject("restart_stuck", "needs a time to wait; remove `restart_after` from [health]");
    }
    restart_stuck
}

fn checks(health: &mut Section<'_, '_>, has_ports: bool) -> Vec<HealthCheck> {
    let mut checks: Vec<HealthCheck> = Vec::new();
    for mut section in health.sections("check") {
        let timeout = section.duration("timeout", POSITIVE, 2 * SECOND);
        let name = section.string("name");
        let probe = probe(&mut section, has_ports);
        if let Some(probe) = probe {
            let name = name.unwrap_or_else(|| default_check_name(&probe).to_owned());
            if name.is_empty() || checks.iter().any(|other| other.name == name) {
                section.reject(
                    "name",
                    format_args!("{name:?} is empty or already taken; give each check a unique name"),
                );
            }
            checks.push(HealthCheck { name, timeout, probe });
        }
        section.finish();
    }
    checks
}

const fn default_check_name(probe: &Probe) -> &'static str {
    match probe {
        Probe::Http { .. } => "http",
        Probe::Tcp { .. } => "tcp",
        Probe::Exec { .. } => "exec",
    }
}

fn probe(section: &mut Section<'_, '_>, has_ports: bool) -> Option<Probe> {
    let (http, tcp, exec) = (section.string("http"), section.string("tcp"), section.strings("exec"));
    if section.has("https") {
        section.string("https");
        section.reject("https", "put the URL in `http`, e.g. `http = \"https://127.0.0.1:4040/health\"`");
        return None;
    }
    if http.is_none() && ["status", "body", "headers"].iter().any(|key| section.has(key)) {
        section.reject("", "`status`, `body` and `headers` are only for `http` checks");
    }
    let headers = section.string_map("headers");
    for (name, value) in &headers {
        check_text(section, "headers", value, |value| {
            check::is_plain(value).and_then(|()| check::header(name, value))
        });
    }
    let status = section.integer("status", 100..=599, 200);
    let body = section.string("body");
    // Without `[listen]`, an exec check passes it to its program literally.
    if !has_ports && http.iter().chain(&tcp).any(|text| names_port(text)) {
        section.reject("", "{{app.port}} needs `[proxy]` or `[listen]`, which defines the ports");
    }
    match (http, tcp, exec) {
        (Some(url), None, None) => {
            check_text(section, "http", &with_port(&url, 1), |text| {
                check::is_plain(text).and_then(|()| check::http_url(text)).map(drop)
            });
            if let Some(Err(error)) = body.as_deref().map(regex::Regex::new) {
                section.reject("body", format_args!("not a regular expression: {error}"));
            }
            Some(Probe::Http { url, status, body, headers })
        }
        (None, Some(address), None) => {
            check_text(section, "tcp", &with_port(&address, 1), |text| {
                check::is_plain(text).and_then(|()| check::tcp_address(text))
            });
            Some(Probe::Tcp { address })
        }
        (None, None, Some(command)) => {
            for text in &command {
                check_text(section, "exec", text, |_| Ok(()));
            }
            if let Err(error) = check::exec_command(&command) {
                section.reject("exec", error);
            }
            Some(Probe::Exec { command })
        }
        (None, None, None) => {
            section.reject(
                "",
                "checks nothing; set one of `http = URL`, `tcp = ADDRESS`, `exec = [PROGRAM, ..]`",
            );
            None
        }
        (Some(_), Some(_), _) | (Some(_), _, Some(_)) | (_, Some(_), Some(_)) => {
            section.reject(
                "",
                "checks more than one thing; keep one of `http`, `tcp`, `exec`, and add another check for the rest",
            );
            None
        }
    }
}

fn upgrade(root: &mut Section<'_, '_>) -> UpgradePolicy {
    let mut section = root.section("upgrade");
    let methods =
        [("auto", MethodPolicy::Auto), ("hot", MethodPolicy::Hot), ("restart", MethodPolicy::Restart)];
    let unhealthy = [
        ("refuse", AlreadyUnhealthy::Refuse),
        ("skip", AlreadyUnhealthy::Skip),
        ("count", AlreadyUnhealthy::Count),
    ];
    let unreachable = [("refuse", Unreachable::Refuse), ("skip", Unreachable::Skip)];
    if section.has("already_sick") {
        section.refuse("already_sick", "was renamed; write `already_unhealthy` instead");
    }
    let (overlap, hold_drain) = restart(&mut section);
    let has_canary_bake = section.has("canary_bake");
    let policy = UpgradePolicy {
        method: section.choice("method", &methods, MethodPolicy::Auto),
        canary: section.integer("canary", 0..=MAX_NODES, 1),
        promote: section.choice(
            "promote",
            &[("auto", Promote::Auto), ("manual", Promote::Manual)],
            Promote::Auto,
        ),
        max_in_flight: section.integer("max_in_flight", 1..=MAX_NODES, 1),
        max_unavailable: section.integer("max_unavailable", 0..=MAX_NODES, 0),
        bake: section.duration("bake", NOT_NEGATIVE, UpgradePolicy::UNSET_BAKE),
        hold_drain,
        canary_bake: has_canary_bake.then_some(section.duration("canary_bake", NOT_NEGATIVE, 30 * SECOND)),
        permanent: section.choice(
            "permanent",
            &[("at-end", Permanent::AtEnd), ("per-node", Permanent::PerNode)],
            Permanent::AtEnd,
        ),
        on_failure: section.choice(
            "on_failure",
            &[("revert", OnFailure::Revert), ("hold", OnFailure::Hold)],
            OnFailure::Revert,
        ),
        already_unhealthy: section.choice("already_unhealthy", &unhealthy, AlreadyUnhealthy::Refuse),
        unreachable: section.choice("unreachable", &unreachable, Unreachable::Refuse),
        progress_deadline: section.duration("progress_deadline", POSITIVE, 5 * MINUTE),
        rollout_deadline: section.duration("rollout_deadline", POSITIVE, 120 * MINUTE),
        revert_deadline: section.duration("revert_deadline", POSITIVE, 10 * MINUTE),
        orphan: orphan(&mut section),
        explicit: ExplicitRefusals::default(),
        preflight: Box::new(PreflightPolicy {
            checks: check_policies(&mut section),
            require_hardening: required_hardening(&mut section),
        }),
        hot: Box::new(hot(&mut section)),
        overlap: overlap.map(Box::new),
        gates: gates(&mut section).map(Box::new),
        window: windows(&mut section).into(),
        branches: section.boolean("branches").unwrap_or_default(),
    };
    let waits = policy.hot.old_code != OldCode::Wait || section.has("old_code_wait");
    if waits && policy.hot.old_code_wait >= policy.progress_deadline {
        section.reject("old_code_wait", "must be shorter than `progress_deadline`, which expires first");
    }
    if policy.hold_drain.is_some_and(|drain| drain > policy.longest_hold_drain()) {
        section.reject(
            if section.has("hold_drain") { "hold_drain" } else { "drain" },
            format_args!(
                "must be at most {}, so that the restart fits in the hold and in `progress_deadline`; for longer \
                 requests, use `restart = \"overlap\"`",
                duration::format(policy.longest_hold_drain())
            ),
        );
    }
    if policy.max_unavailable > 0 && policy.already_unhealthy != AlreadyUnhealthy::Count {
        section.reject("max_unavailable", "allowed only with `already_unhealthy = \"count\"`");
    }
    section.finish();
    policy
}

fn windows(upgrade: &mut Section<'_, '_>) -> Vec<Window> {
    let texts = upgrade.strings("window");
    if texts.as_ref().is_some_and(Vec::is_empty) {
        upgrade.reject("window", "is empty; remove it to allow rollouts at any time");
    }
    let parsed = texts.into_iter().flatten().map(|text| text.parse::<Window>());
    parsed.filter_map(|window| window.map_err(|problem| upgrade.reject("window", problem)).ok()).collect()
}

fn hot(upgrade: &mut Section<'_, '_>) -> HotPolicy {
    let words = [("wait", OldCode::Wait), ("revert", OldCode::Revert), ("kill", OldCode::Kill)];
    let default = HotPolicy::default();
    let limited = upgrade.has("max_suspend");
    let max_suspend = upgrade.duration("max_suspend", POSITIVE, SECOND);
    HotPolicy {
        old_code: upgrade.choice("old_code", &words, default.old_code),
        old_code_wait: upgrade.duration("old_code_wait", POSITIVE, default.old_code_wait),
        max_suspend: limited.then_some(max_suspend),
        safe_modules: atoms(upgrade, "safe_modules"),
        restart_children: atoms(upgrade, "restart_children"),
        after_load: after_load(upgrade),
        stateful: upgrade.choice(
            "stateful",
            &[("hot", Some(Stateful::Hot)), ("restart", Some(Stateful::Restart))],
            None,
        ),
    }
}

fn after_load(upgrade: &mut Section<'_, '_>) -> Option<AfterLoad> {
    let is_given = upgrade.has("after_load");
    let mut section = upgrade.section("after_load");
    let eval = section.string("eval").filter(|eval| !eval.trim().is_empty());
    if is_given && eval.is_none() {
        section.reject("eval", "must be an expression, such as \"Shop.Routes.reload()\"");
    }
    let (covers, timeout) =
        (atoms(&mut section, "covers"), section.duration("timeout", POSITIVE, 30 * SECOND));
    if timeout > LONGEST_AFTER_LOAD {
        section.reject("timeout", "must be at most 2m");
    }
    section.finish();
    Some(AfterLoad { eval: eval?, covers, timeout })
}

/// The limit of `after_load.timeout`. It is well within the time that a whole installation may take.
const LONGEST_AFTER_LOAD: Duration = Duration::from_secs(120);

/// Names as they are written in Erlang or Elixir source.
fn atoms(section: &mut Section<'_, '_>, key: &'static str) -> BTreeSet<String> {
    let names = section.strings(key).unwrap_or_default();
    let names: BTreeSet<_> =
        names.iter().map(|name| name.strip_prefix(':').unwrap_or(name).to_owned()).collect();
    let is_foreign = |c: char| c.is_whitespace() || c.is_control() || "*{}[],'\"".contains(c);
    let is_valid = |name: &str| (1..=255).contains(&name.len()) && !name.contains(is_foreign);
    for name in names.iter().filter(|name| !is_valid(name)) {
        section
            .reject(key, format_args!("{name:?} is not a name; use one like \"Shop.Cart\" or \"shop_cart\""));
    }
    names
}

/// Reads `[upgrade.checks]`. Returns the policies that differ from their check's default, by the check's number.
fn check_policies(upgrade: &mut Section<'_, '_>) -> BTreeMap<String, CheckPolicy> {
    let mut policies = BTreeMap::new();
    for (name, word) in upgrade.string_map("checks") {
        let id = configurable_check(&name).map_err(|problem| upgrade.reject("checks", problem)).ok();
        let policy = match word.as_str() {
            "warn" => CheckPolicy::Warn,
            "refuse" => CheckPolicy::Refuse,
            _ => {
                upgrade.reject("checks", format_args!("{name}: {word:?} is neither \"warn\" nor \"refuse\""));
                continue;
            }
        };
        if let Some(id) = id
            && id.default_policy() != Some(policy)
        {
            policies.insert(id.number().to_owned(), policy);
        }
    }
    policies
}

/// The check that a key of `[upgrade.checks]` names, or what is wrong with the key.
fn configurable_check(key: &str) -> Result<CheckId, String> {
    let is_configurable = |id: &CheckId| id.default_policy().is_some();
    let why = match CheckId::with_name(key).or_else(|| CheckId::with_number(key)) {
        None => "is not a known check",
        Some(id) if !is_configurable(&id) => "is not configurable",
        Some(id) if id.name() == key => return Ok(id),
        Some(id) => {
            return Err(format!("{key} is the number of a check; write its name, {}, instead", id.name()));
        }
    };
    let known = Vec::from_iter(CheckId::ALL.iter().copied().filter(is_configurable).map(CheckId::name));
    Err(format!("{key} {why}; use one of {}", known.join(", ")))
}

fn required_hardening(upgrade: &mut Section<'_, '_>) -> BTreeSet<String> {
    let wanted = upgrade.strings("require_hardening").unwrap_or_default();
    for name in wanted.iter().filter(|name| !HARDENING_CHECKS.contains(&name.as_str())) {
        let known = HARDENING_CHECKS.join(", ");
        upgrade.reject("require_hardening", format_args!("{name:?} is not one of {known}"));
    }
    wanted.into_iter().collect()
}

fn orphan(upgrade: &mut Section<'_, '_>) -> Orphan {
    let hold = upgrade.choice("orphan", &[("revert", false), ("hold", true)], false);
    let unused = hold && (upgrade.has("orphan_after") || upgrade.has("orphan_stagger"));
    let after = upgrade.duration("orphan_after", POSITIVE, 30 * MINUTE);
    let stagger = upgrade.duration("orphan_stagger", NOT_NEGATIVE, MINUTE);
    if unused {
        upgrade.reject("orphan", "\"hold\" cannot be combined with `orphan_after` or `orphan_stagger`");
    }
    if hold { Orphan::Hold } else { Orphan::Revert { after, stagger } }
}

/// Removes the spaces around each key and value. Labels must match exactly, and such spaces are easy to miss.
#[must_use]
pub fn trimmed(labels: BTreeMap<String, String>) -> BTreeMap<String, String> {
    labels.into_iter().map(|(key, value)| (key.trim().to_owned(), value.trim().to_owned())).collect()
}
