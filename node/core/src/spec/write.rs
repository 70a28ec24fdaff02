//! Writes a spec as TOML, with all defaults.

use super::app::{AppSpec, DriverKind, HealthCheck, Probe, ServiceKind};
use super::distribution::Distribution;
use super::gates::{Gates, Signal};
use super::listen::{Listen, Proxy};
use super::min_healthy::MinHealthy;
use super::programs::{Hooks, Task};
use super::upgrade::{Orphan, UpgradePolicy};
use crate::duration;
use crate::format::{Change, Format};
use serde::Serialize;
use std::collections::BTreeMap;
use toml::{Table, Value};

/// The text for a cluster of the newest format.
#[must_use]
pub fn to_toml(spec: &AppSpec) -> String {
    to_toml_in(spec, Format::NEWEST)
}

/// Applying the result in a cluster of this format gives the same spec. Five keys change how deploys behave even if they
/// are set to their stored default, so they are written only if the spec sets them, or if the format cannot tell.
#[must_use]
pub fn to_toml_in(spec: &AppSpec, format: Format) -> String {
    let policy = &spec.upgrade;
    let mut table = upgrade(policy);
    let unset = [
        ("already_sick", policy.chosen_for_unhealthy().is_none()),
        ("unreachable", policy.chosen_for_unreachable().is_none()),
        ("old_code", policy.chosen_for_old_code().is_none()),
    ];
    if format.has(Change::FailingFirst) {
        table.retain(|key, _| !unset.contains(&(key, true)));
    }
    if let (Some(Value::Table(written)), Some(gates)) = (table.get_mut("gates"), &policy.gates) {
        for signal in
            Signal::ALL.iter().filter(|signal| signal.shows_outages() && !gates.actions.contains_key(signal))
        {
            written.remove(signal.key());
        }
    }
    write(spec, table)
}

fn write(spec: &AppSpec, upgrade: Table) -> String {
    let mut root = Table::new();
    set(&mut root, "name", spec.name.as_str());
    set(&mut root, "release", spec.release.as_str());
    if !spec.follows_setup() {
        set(&mut root, "root", spec.root.as_str());
    }
    set_some(&mut root, "user", spec.user.as_deref());
    set_some(&mut root, "keep", spec.keep);
    if !spec.packages.is_empty() {
        set(&mut root, "packages", Value::from(spec.packages.clone()));
    }
    set(&mut root, "nodes", Table::from_iter([("labels".to_owned(), texts(&spec.placement))]));
    driver(&mut root, spec);
    let mut service = Table::new();
    match &spec.service {
        ServiceKind::Child => set(&mut service, "kind", "child"),
        ServiceKind::Systemd { unit } => {
            set(&mut service, "kind", "systemd");
            set(&mut service, "unit", unit.as_str());
        }
    }
    set(&mut service, "stop_grace", duration::format(spec.stop_grace));
    set_some(&mut service, "memory_max", spec.memory_max.map(|limit| limit.to_string()));
    set(&mut root, "service", service);
    set(&mut root, "environment", texts(&spec.environment));
    set(&mut root, "health", health(spec));
    set(&mut root, "upgrade", upgrade);
    if !spec.paths.writable.is_empty() {
        let writable = Value::from(spec.paths.writable.iter().cloned().collect::<Vec<_>>());
        set(&mut root, "paths", Table::from_iter([("writable".to_owned(), writable)]));
    }
    set_list(&mut root, "task", spec.programs.tasks.iter().map(task));
    if spec.programs.hooks != Hooks::default() {
        set(&mut root, "hooks", hooks(&spec.programs.hooks));
    }
    if !spec.distribution.is_default() {
        set(&mut root, "distribution", distribution(&spec.distribution));
    }
    if let Some((policy, listen)) = spec.proxy.as_deref().zip(spec.listen.as_deref()) {
        set(&mut root, "proxy", proxy(policy, listen.ports));
    } else if let Some(Listen { address, by, ports }) = spec.listen.as_deref() {
        let mut listen = Table::new();
        set(&mut listen, "address", address.as_str());
        set(&mut listen, "by", word(by));
        set(&mut listen, "ports", ports.map(u32::from).to_vec());
        set(&mut root, "listen", listen);
    }
    root.to_string()
}

fn proxy(proxy: &Proxy, [a, b]: [u16; 2]) -> Table {
    let mut table = Table::new();
    set(&mut table, "domains", Vec::from_iter(proxy.domains.iter().cloned()));
    set(&mut table, "trusted", Vec::from_iter(proxy.trusted.iter().cloned()));
    set(&mut table, "ports", Vec::from_iter([a].into_iter().chain((a != b).then_some(b)).map(u32::from)));
    if let Some(acme) = &proxy.https {
        let mut https = Table::new();
        set(&mut https, "accept_terms", true);
        set(&mut https, "directory", acme.directory.as_str());
        if let Some(profile) = &acme.profile {
            set(&mut https, "profile", profile.as_str());
        }
        set(&mut table, "https", https);
    }
    // Older versions of relupctl parse this text, so these keys appear only if the spec uses them.
    if !proxy.redirects.is_empty() {
        set(&mut table, "redirects", proxy.redirects.clone());
    }
    if !proxy.services.is_empty() {
        let services = proxy.services.iter().map(|(name, address)| (name.clone(), address.to_string()));
        set(&mut table, "services", BTreeMap::from_iter(services));
    }
    set_some(&mut table, "default_certificate", proxy.default_certificate.then_some(true));
    set_some(&mut table, "request_log", proxy.request_log.then_some(true));
    set_some(&mut table, "failover", proxy.failover.then_some(true));
    set_list(&mut table, "allow", proxy.allow.iter().cloned());
    let password = proxy.password_secret.as_ref().map(|name| format!("{{{{secret.{name}}}}}"));
    set_some(&mut table, "password", password);
    table
}

fn distribution(distribution: &Distribution) -> Table {
    let mut table = Table::new();
    set(&mut table, "mode", distribution.mode.word());
    set(&mut table, "certificate_lifetime", duration::format(distribution.certificate_lifetime));
    set_some(&mut table, "name", distribution.name.as_deref());
    set_some(&mut table, "port", distribution.port.map(u32::from));
    table
}

fn driver(root: &mut Table, spec: &AppSpec) {
    let word = match &spec.driver {
        DriverKind::Erlang => "erlang",
        DriverKind::Fake => "fake",
        DriverKind::Restart { command } => {
            let mut restart = Table::new();
            set(&mut restart, "command", command.to_string_lossy().into_owned());
            set(&mut restart, "arguments", spec.arguments.clone());
            set(root, "restart", restart);
            "restart"
        }
    };
    set(root, "driver", word);
}

fn health(spec: &AppSpec) -> Table {
    let policy = &spec.health;
    let mut table = Table::new();
    set(&mut table, "interval", duration::format(policy.interval));
    set(&mut table, "healthy_after", policy.healthy_after);
    set(&mut table, "unhealthy_after", policy.unhealthy_after);
    set(&mut table, "start_grace", duration::format(policy.start_grace));
    set_some(&mut table, "restart_after", spec.restart_after.map(duration::format));
    set_some(&mut table, "restart_stuck", spec.restart_stuck.then_some(true));
    match spec.min_healthy {
        Some(MinHealthy::Count(count)) => set(&mut table, "min_healthy", u32::from(count)),
        Some(MinHealthy::Majority) => set(&mut table, "min_healthy", "majority"),
        None => {}
    }
    set_list(&mut table, "check", policy.checks.iter().map(check));
    table
}

fn check(check: &HealthCheck) -> Table {
    let mut table = Table::new();
    set(&mut table, "name", check.name.as_str());
    set(&mut table, "timeout", duration::format(check.timeout));
    match &check.probe {
        Probe::Http { url, status, body, headers } => {
            set(&mut table, "http", url.as_str());
            set(&mut table, "status", i64::from(*status));
            set_some(&mut table, "body", body.as_deref());
            if !headers.is_empty() {
                set(&mut table, "headers", texts(headers));
            }
        }
        Probe::Tcp { address } => set(&mut table, "tcp", address.as_str()),
        Probe::Exec { command } => set(&mut table, "exec", command.clone()),
    }
    table
}

fn task(task: &Task) -> Table {
    let mut table = Table::new();
    set(&mut table, "name", task.name.as_str());
    set(&mut table, "run", task.run.clone());
    set(&mut table, "if_unknown", word(task.if_unknown));
    table
}

fn hooks(hooks: &Hooks) -> Table {
    let mut table = Table::new();
    set_list(&mut table, "before_stop", hooks.before_stop.clone());
    set_list(&mut table, "after_start", hooks.after_start.clone());
    set(&mut table, "timeout", duration::format(hooks.timeout));
    table
}

fn upgrade(policy: &UpgradePolicy) -> Table {
    let mut table = Table::new();
    set(&mut table, "method", word(policy.method));
    if let Some(overlap) = &policy.overlap {
        set(&mut table, "restart", "overlap");
        set(&mut table, "drain", duration::format(overlap.drain));
    }
    set(&mut table, "canary", policy.canary);
    set(&mut table, "promote", word(policy.promote));
    set(&mut table, "max_in_flight", policy.max_in_flight);
    set(&mut table, "max_unavailable", policy.max_unavailable);
    set(&mut table, "bake", duration::format(policy.bake));
    set_some(&mut table, "hold_drain", policy.hold_drain.map(duration::format));
    set_some(&mut table, "canary_bake", policy.canary_bake.map(duration::format));
    set(&mut table, "permanent", word(policy.permanent));
    set(&mut table, "on_failure", word(policy.on_failure));
    set(&mut table, "already_sick", word(policy.already_unhealthy));
    set(&mut table, "unreachable", word(policy.unreachable));
    set(&mut table, "progress_deadline", duration::format(policy.progress_deadline));
    set(&mut table, "rollout_deadline", duration::format(policy.rollout_deadline));
    set(&mut table, "revert_deadline", duration::format(policy.revert_deadline));
    set(&mut table, "old_code", word(policy.hot.old_code));
    set(&mut table, "old_code_wait", duration::format(policy.hot.old_code_wait));
    set_some(&mut table, "max_suspend", policy.hot.max_suspend.map(duration::format));
    set_some(&mut table, "stateful", policy.hot.stateful.map(word));
    set_list(&mut table, "safe_modules", policy.hot.safe_modules.clone());
    set_list(&mut table, "restart_children", policy.hot.restart_children.clone());
    if let Some(after_load) = &policy.hot.after_load {
        let mut keys = Table::new();
        set(&mut keys, "eval", after_load.eval.as_str());
        set_list(&mut keys, "covers", after_load.covers.clone());
        set(&mut keys, "timeout", duration::format(after_load.timeout));
        set(&mut table, "after_load", keys);
    }
    set_list(&mut table, "window", policy.window.iter().map(|window| window.text.as_str()));
    if !policy.preflight.checks.is_empty() {
        let words = policy.preflight.checks.iter().map(|(key, policy)| (key.clone(), word(*policy)));
        set(&mut table, "checks", Value::Table(words.collect()));
    }
    set_list(&mut table, "require_hardening", policy.preflight.require_hardening.clone());
    set_some(&mut table, "gates", policy.gates.as_deref().map(gates));
    match policy.orphan {
        Orphan::Hold => set(&mut table, "orphan", "hold"),
        Orphan::Revert { after, stagger } => {
            set(&mut table, "orphan", "revert");
            set(&mut table, "orphan_after", duration::format(after));
            set(&mut table, "orphan_stagger", duration::format(stagger));
        }
    }
    table
}

fn gates(gates: &Gates) -> Table {
    let mut table = Table::new();
    for signal in Signal::ALL {
        set(&mut table, signal.key(), word(gates.action(signal)));
    }
    set_some(&mut table, "peers", gates.peers.map(word));
    set(&mut table, "min_requests", gates.min_requests);
    if !gates.prometheus.is_empty() {
        let checks = Value::try_from(&gates.prometheus).expect("a check has the fields of its table");
        set(&mut table, "prometheus", checks);
    }
    table
}

fn set(table: &mut Table, key: &str, value: impl Into<Value>) {
    table.insert(key.to_owned(), value.into());
}

fn set_some(table: &mut Table, key: &str, value: Option<impl Into<Value>>) {
    if let Some(value) = value {
        set(table, key, value);
    }
}

/// Leaves an empty list out.
fn set_list(table: &mut Table, key: &str, items: impl IntoIterator<Item = impl Into<Value>>) {
    let items: Vec<Value> = items.into_iter().map(Into::into).collect();
    set_some(table, key, (!items.is_empty()).then_some(items));
}

fn texts(map: &BTreeMap<String, String>) -> Value {
    Value::Table(map.iter().map(|(key, text)| (key.clone(), Value::from(text.as_str()))).collect())
}

/// The name of a policy's value in TOML, which is its serde name.
fn word(policy: impl Serialize) -> Value {
    Value::try_from(policy).expect("a unit variant is a string")
}
