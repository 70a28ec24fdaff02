//! Every key of a spec takes effect in the deploy that brings it. A new key fails here until it has a row.

use super::raises::stored;
use super::world::{AppSpec, World, app, version};
use relupd_core::driver::Method;
use relupd_core::rollout::plan::{self, Goal};
use relupd_core::spec::{parse, to_toml};
use relupd_core::state::rejection::Rejection;
use relupd_core::state::rollout::Proposal;
use std::collections::BTreeSet;

/// How a change reaches a node that already runs the release.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Effect {
    /// It cannot change while the app is installed.
    Locked,
    /// The plan restarts the app.
    Restart,
    /// The plan has a step that leaves the VM running.
    Step,
    /// The node reopens its driver before it prepares. A plan's checks must read the key from `PlannedTransition::spec`
    /// or from the supposed state, because the open driver still has the applied value.
    Policy,
}

use Effect::{Locked, Policy, Restart, Step};

const RESTART_DRIVER: &str = "driver = 'restart'\nrestart.command = 'bin/a'";

/// A key or a section that is handled as a whole, the lines that both specs need, and the change.
const KEYS: &[(&str, &str, &str, Effect)] = &[
    ("root", "", "root = '/srv/shop'", Locked),
    ("release", "", "release = 'store'", Locked),
    ("driver", "", RESTART_DRIVER, Locked),
    ("restart.command", RESTART_DRIVER, "restart.command = 'bin/b'", Locked),
    ("restart.arguments", RESTART_DRIVER, "restart.arguments = ['-v']", Restart),
    ("user", "", "user = 'www'", Restart),
    ("environment", "", "environment.LD_LIBRARY_PATH = '/opt/lib'", Restart),
    ("listen", "", "listen = { address = '0.0.0.0:8080', by = 'socket', ports = [4001, 4002] }", Restart),
    ("proxy.ports", "", "proxy.ports = [4000]", Restart),
    ("proxy.ports", "proxy.ports = [4000]", "proxy.ports = [4001]", Restart),
    ("proxy.domains", "proxy.ports = [4000]", "proxy.domains = ['shop.example.com']", Policy),
    (
        "proxy.https",
        "proxy.ports = [4000]\nproxy.domains = ['a.example']",
        "proxy.https.accept_terms = true",
        Policy,
    ),
    (
        "proxy.redirects",
        "proxy.ports = [4000]\nproxy.domains = ['a.example']",
        "proxy.redirects = { 'b.example' = 'a.example' }",
        Policy,
    ),
    (
        "proxy.services",
        "proxy.ports = [4000]\nproxy.domains = ['a.example']",
        "proxy.services = { 'b.example' = '127.0.0.1:3000' }",
        Policy,
    ),
    (
        "proxy.domains_from",
        "proxy.ports = [4000]\nproxy.domains = ['a.example']",
        "proxy.domains_from = '/domains'",
        Policy,
    ),
    ("proxy.paths", "proxy.ports = [4000]\nproxy.domains = ['a.example']", "proxy.paths = ['/blog']", Policy),
    ("proxy.default_certificate", "proxy.ports = [4000]", "proxy.default_certificate = true", Policy),
    ("proxy.failover", "proxy.ports = [4000]", "proxy.failover = true", Policy),
    ("health.restart_after", "", "health.restart_after = '60s'", Policy),
    ("health.restart_stuck", "health.restart_after = '60s'", "health.restart_stuck = true", Policy),
    ("service.memory_max", "", "service.memory_max = '60%'", Policy),
    ("proxy.allow", "proxy.ports = [4000]", "proxy.allow = ['203.0.113.0/24']", Policy),
    ("proxy.password", "proxy.ports = [4000]", "proxy.password = '{{secret.DOOR}}'", Policy),
    ("proxy.request_log", "proxy.ports = [4000]", "proxy.request_log = true", Policy),
    ("proxy.trusted", "proxy.ports = [4000]", "proxy.trusted = ['10.0.0.9']", Policy),
    ("paths.writable", "", "paths.writable = ['data']", Restart),
    ("paths.writable", "paths.writable = ['data']", "paths.writable = []", Restart),
    ("distribution.mode", "", "distribution.mode = 'off'", Restart),
    ("health.check", "", "health.check = [{ tcp = '127.0.0.1:4000' }]", Step),
    ("health.healthy_after", "", "health.healthy_after = 7", Step),
    ("health.interval", "", "health.interval = '7s'", Step),
    ("health.start_grace", "", "health.start_grace = '7s'", Step),
    ("health.unhealthy_after", "", "health.unhealthy_after = 7", Step),
    ("packages", "", "packages = ['libvips42']", Step),
    ("packages", "packages = ['libvips42']", "packages = []", Policy),
    ("distribution.name", "", "distribution.name = 'store'", Policy),
    ("distribution.port", "", "distribution.port = 7500", Policy),
    ("distribution.certificate_lifetime", "", "distribution.certificate_lifetime = '1h'", Policy),
    ("keep", "", "keep = 3", Policy),
    ("service.kind", "", "service.kind = 'systemd'", Policy),
    ("service.unit", "service.kind = 'systemd'", "service.unit = 'shop.service'", Policy),
    ("service.stop_grace", "", "service.stop_grace = '7s'", Policy),
    ("task", "", "task = [{ name = 'migrate', run = ['bin/migrate'] }]", Policy),
    ("hooks", "", "hooks.before_stop = ['/bin/true']", Policy),
    ("upgrade.method", "", "upgrade.method = 'restart'", Policy),
    ("upgrade.checks", "", "upgrade.checks.boot = 'warn'", Policy),
    ("upgrade.require_hardening", "", "upgrade.require_hardening = ['pie']", Policy),
    ("upgrade.stateful", "", "upgrade.stateful = 'restart'", Policy),
    ("upgrade.safe_modules", "", "upgrade.safe_modules = ['shop_cart']", Policy),
    ("upgrade.restart_children", "", "upgrade.restart_children = ['shop_cart']", Policy),
    ("upgrade.max_suspend", "", "upgrade.max_suspend = '2s'", Policy),
    ("upgrade.old_code", "", "upgrade.old_code = 'kill'", Policy),
    ("upgrade.after_load.eval", "", "upgrade.after_load.eval = 'shop:reload()'", Policy),
    (
        "upgrade.after_load.covers",
        "upgrade.after_load.eval = 'ok'",
        "upgrade.after_load.covers = ['shop']",
        Policy,
    ),
    (
        "upgrade.after_load.timeout",
        "upgrade.after_load.eval = 'ok'",
        "upgrade.after_load.timeout = '5s'",
        Policy,
    ),
    ("upgrade.old_code_wait", "", "upgrade.old_code_wait = '7s'", Policy),
];

/// Keys that no driver reads. They select the app or its nodes, or are read from the spec that the rollout stores.
const OF_THE_CLUSTER: [&str; 28] = [
    "health.min_healthy",
    "instances",
    "name",
    "nodes.data",
    "nodes.labels",
    "schedule",
    "upgrade.already_unhealthy",
    "upgrade.bake",
    "upgrade.branches",
    "upgrade.canary",
    "upgrade.canary_bake",
    "upgrade.drain",
    "upgrade.gates",
    "upgrade.hold_drain",
    "upgrade.max_in_flight",
    "upgrade.max_unavailable",
    "upgrade.on_failure",
    "upgrade.orphan",
    "upgrade.orphan_after",
    "upgrade.orphan_stagger",
    "upgrade.permanent",
    "upgrade.progress_deadline",
    "upgrade.promote",
    "upgrade.restart",
    "upgrade.revert_deadline",
    "upgrade.rollout_deadline",
    "upgrade.unreachable",
    "upgrade.window",
];

/// A later line replaces an earlier one with the same key.
fn spec_of(parts: [&str; 2]) -> AppSpec {
    let mut lines = vec!["name = 'shop'", "root = '/opt/shop'"];
    for line in parts.into_iter().flat_map(str::lines) {
        lines.retain(|earlier| earlier.split(' ').next() != line.split(' ').next());
        lines.push(line);
    }
    parse(&lines.join("\n")).unwrap()
}

/// The parser lists the keys of a section when it finds an unknown one there.
fn keys_in(section: &str) -> Vec<String> {
    let errors = parse(&format!("{section}zzzzzzzz = 1")).unwrap_err();
    let problems = errors.problems.iter().filter(|problem| problem.key == format!("{section}zzzzzzzz"));
    let listed =
        problems.filter_map(|problem| problem.message.strip_prefix("unknown key; expected one of: "));
    listed.flat_map(|keys| keys.split(", ")).map(|key| format!("{section}{key}")).collect()
}

#[test]
fn every_key_has_a_decision() {
    let decided: BTreeSet<&str> = KEYS.iter().map(|(key, ..)| *key).chain(OF_THE_CLUSTER).collect();
    let (mut open, mut found) = (keys_in(""), BTreeSet::new());
    while let Some(key) = open.pop() {
        let below = if decided.contains(key.as_str()) { Vec::new() } else { keys_in(&format!("{key}.")) };
        if below.is_empty() {
            found.insert(key);
        }
        open.extend(below);
    }
    assert_eq!(found.iter().map(String::as_str).collect::<BTreeSet<_>>(), decided);
}

fn effect(applied: &AppSpec, proposed: &AppSpec) -> Effect {
    let world = World::settled(1, applied.clone());
    let proposal = Proposal::of(proposed.clone());
    let supposed = match world.state.supposing(&proposal) {
        Err(Rejection::SpecConflict { .. }) => return Locked,
        supposed => supposed.unwrap(),
    };
    match plan::draft(&supposed, &app(), &Goal::Version(version("0.1.0"))) {
        Err(Rejection::NothingToDo { .. }) => {
            assert_ne!(proposed.with_settings_of(applied), *applied, "the node would keep its driver");
            Policy
        }
        draft => {
            if draft.unwrap().steps[0].method == Method::Hot {
                Step
            } else {
                Restart
            }
        }
    }
}

#[test]
fn a_deploy_that_changes_only_one_key_reaches_the_node() {
    for &(key, both, change, expected) in KEYS {
        assert_eq!(effect(&spec_of([both, ""]), &spec_of([both, change])), expected, "{key}");
    }
}

#[test]
fn applying_a_printed_spec_changes_no_key() {
    for &(key, both, change, _) in KEYS {
        let spec = spec_of([both, change]);
        assert_eq!(stored(&to_toml(&spec)), spec, "{key}");
    }
}
