//! Declares each key of a spec: how it is printed, the format that it needs, and whether a limited key may change it.

use super::app::{AppSpec, DriverKind, HealthCheck, Probe, ServiceKind};
use super::derived::DerivedKey;
use super::distribution::Distribution;
use super::gates::Signal;
use super::https::Acme;
use super::listen::Listen;
use super::min_healthy::MinHealthy;
use super::programs::{Hooks, Task};
use super::schedules::Schedule;
use super::upgrade::{AfterLoad, Orphan};
use crate::checks::CheckId;
use crate::format::Format;
use LimitedKeys::{Allowed, Forbidden};
use serde::Serialize;
use std::time::Duration;
use toml::{Table, Value};

pub(super) struct Key {
    /// The full name, such as `upgrade.bake`. A list of tables, or a table whose keys users choose, is one key.
    pub(super) name: &'static str,
    limited_keys: LimitedKeys,
    /// Returns the key's value in a spec, or `None` to leave the key out of the printed spec.
    pub(super) value: fn(&AppSpec) -> Option<Value>,
    /// The format that a cluster needs to store a spec in which the key has a value.
    pub(super) format: Format,
}

/// Whether an operator's key that is limited to some apps may change a key in their specs.
#[derive(Clone, Copy, PartialEq, Eq)]
enum LimitedKeys {
    Allowed,
    /// The key reaches beyond the app: to its user and files, its hosts, ports and domains, what root installs, or what
    /// would still block a drain after the app's rollout has been aborted.
    Forbidden,
}

const fn key(name: &'static str, limited_keys: LimitedKeys, value: fn(&AppSpec) -> Option<Value>) -> Key {
    Key { name, limited_keys, value, format: Format::OLDEST_LIVE }
}

impl Key {
    /// Makes the key need a newer format. Its value must be `None` unless the spec sets it.
    const fn since(self, format: Format) -> Self {
        Self { format, ..self }
    }
}

/// Whether a limited key may change the spec's key with this full name, or this entry of one, such as
/// `environment.PORT`. An unknown name is forbidden.
#[must_use]
pub fn limited_key_may_change(name: &str) -> bool {
    KEYS.iter().filter(|key| key.limited_keys == Allowed).any(|key| {
        name.strip_prefix(key.name).is_some_and(|entry| entry.is_empty() || entry.starts_with('.'))
    })
}

pub(super) const KEYS: &[Key] = &[
    key("name", Forbidden, |spec| plain(spec.name.as_str())),
    key("release", Forbidden, |spec| plain(spec.release.as_str())),
    key("root", Forbidden, |spec| plain(spec.root.as_str()).filter(|_| !spec.follows_setup())),
    key("user", Forbidden, |spec| plain(spec.user.as_deref()?)),
    key("keep", Forbidden, |spec| spec.keep.map_or_else(|| opt_out(spec, DerivedKey::Keep, "all"), plain)),
    key("packages", Forbidden, |spec| list(spec.packages.clone())),
    key("instances", Forbidden, |spec| plain(spec.instances?)).since(Format::OF_0_7),
    key("nodes.labels", Forbidden, |spec| plain(spec.placement.clone())),
    key("nodes.data", Forbidden, |spec| serialized(spec.data?)).since(Format::OF_0_7),
    key("driver", Forbidden, |spec| match spec.driver {
        DriverKind::Erlang => plain("erlang"),
        DriverKind::Restart { .. } => plain("restart"),
        DriverKind::Fake => plain("fake"),
    }),
    key("restart.command", Forbidden, |spec| plain(restart_command(spec)?)),
    key("restart.arguments", Forbidden, |spec| restart_command(spec).and(plain(spec.arguments.clone()))),
    key("environment", Allowed, |spec| plain(spec.environment.clone())),
    key("paths.writable", Allowed, |spec| list(spec.paths.writable.clone())),
    key("task", Allowed, |spec| match spec.programs.needs_no_task {
        true => Some(Value::Array(Vec::new())),
        false => list(spec.programs.tasks.iter().map(task)),
    }),
    key("schedule", Allowed, |spec| list(spec.schedules.iter().map(schedule))).since(Format::OF_0_7),
    // [service]
    key("service.kind", Forbidden, |spec| plain(if unit(spec).is_some() { "systemd" } else { "child" })),
    key("service.unit", Forbidden, |spec| plain(unit(spec)?)),
    key("service.stop_grace", Allowed, |spec| duration(spec.stop_grace)),
    key("service.memory_max", Forbidden, |spec| plain(spec.memory_max?.to_string())),
    // [health]
    key("health.interval", Allowed, |spec| duration(spec.health.interval)),
    key("health.healthy_after", Allowed, |spec| plain(spec.health.healthy_after)),
    key("health.unhealthy_after", Allowed, |spec| plain(spec.health.unhealthy_after)),
    key("health.start_grace", Allowed, |spec| duration(spec.health.start_grace)),
    key("health.restart_after", Allowed, |spec| {
        spec.restart_after.map_or_else(|| opt_out(spec, DerivedKey::RestartAfter, "never"), duration)
    }),
    key("health.restart_stuck", Allowed, |spec| {
        flag(spec.restart_stuck).or_else(|| opt_out(spec, DerivedKey::RestartStuck, false))
    }),
    key("health.min_healthy", Forbidden, |spec| match spec.min_healthy? {
        MinHealthy::Count(count) => plain(u32::from(count)),
        MinHealthy::Majority => plain("majority"),
    }),
    key("health.check", Allowed, |spec| {
        list(spec.health.checks.iter().map(health_check))
            .or_else(|| opt_out(spec, DerivedKey::HealthCheck, Value::Array(Vec::new())))
    }),
    // [upgrade]
    key("upgrade.method", Allowed, |spec| serialized(spec.upgrade.method)),
    key("upgrade.restart", Allowed, |spec| spec.upgrade.overlap.as_ref().and(plain("overlap"))),
    key("upgrade.drain", Allowed, |spec| duration(spec.upgrade.overlap.as_ref()?.drain)),
    key("upgrade.hold_drain", Allowed, |spec| duration(spec.upgrade.hold_drain?)),
    key("upgrade.canary", Allowed, |spec| plain(spec.upgrade.canary)),
    key("upgrade.promote", Allowed, |spec| serialized(spec.upgrade.promote)),
    key("upgrade.max_in_flight", Allowed, |spec| plain(spec.upgrade.max_in_flight)),
    key("upgrade.max_unavailable", Allowed, |spec| plain(spec.upgrade.max_unavailable)),
    key("upgrade.bake", Allowed, |spec| duration(spec.upgrade.bake)),
    key("upgrade.canary_bake", Allowed, |spec| duration(spec.upgrade.canary_bake?)),
    key("upgrade.permanent", Allowed, |spec| serialized(spec.upgrade.permanent)),
    key("upgrade.on_failure", Allowed, |spec| serialized(spec.upgrade.on_failure)),
    key("upgrade.already_unhealthy", Allowed, |spec| serialized(spec.upgrade.chosen_for_unhealthy()?)),
    key("upgrade.unreachable", Allowed, |spec| serialized(spec.upgrade.chosen_for_unreachable()?)),
    key("upgrade.progress_deadline", Allowed, |spec| duration(spec.upgrade.progress_deadline)),
    key("upgrade.rollout_deadline", Allowed, |spec| duration(spec.upgrade.rollout_deadline)),
    key("upgrade.revert_deadline", Allowed, |spec| duration(spec.upgrade.revert_deadline)),
    key("upgrade.orphan", Allowed, |spec| match spec.upgrade.orphan {
        Orphan::Revert { .. } => plain("revert"),
        Orphan::Hold => plain("hold"),
    }),
    key("upgrade.orphan_after", Allowed, |spec| match spec.upgrade.orphan {
        Orphan::Revert { after, .. } => duration(after),
        Orphan::Hold => None,
    }),
    key("upgrade.orphan_stagger", Allowed, |spec| match spec.upgrade.orphan {
        Orphan::Revert { stagger, .. } => duration(stagger),
        Orphan::Hold => None,
    }),
    key("upgrade.old_code", Allowed, |spec| serialized(spec.upgrade.chosen_for_old_code()?)),
    key("upgrade.old_code_wait", Allowed, |spec| duration(spec.upgrade.hot.old_code_wait)),
    key("upgrade.max_suspend", Allowed, |spec| duration(spec.upgrade.hot.max_suspend?)),
    key("upgrade.stateful", Allowed, |spec| serialized(spec.upgrade.hot.stateful?)),
    key("upgrade.safe_modules", Allowed, |spec| list(spec.upgrade.hot.safe_modules.clone())),
    key("upgrade.restart_children", Allowed, |spec| list(spec.upgrade.hot.restart_children.clone())),
    key("upgrade.after_load.eval", Allowed, |spec| plain(after_load(spec)?.eval.as_str())),
    key("upgrade.after_load.covers", Allowed, |spec| list(after_load(spec)?.covers.clone())),
    key("upgrade.after_load.timeout", Allowed, |spec| duration(after_load(spec)?.timeout)),
    key("upgrade.window", Forbidden, |spec| list(spec.upgrade.window.iter().map(|one| one.text.as_str()))),
    key("upgrade.branches", Allowed, |spec| flag(spec.upgrade.branches)).since(Format::OF_0_7),
    key("upgrade.checks", Forbidden, check_policies),
    key("upgrade.require_hardening", Forbidden, |spec| {
        list(spec.upgrade.preflight.require_hardening.clone())
    }),
    // [upgrade.gates]
    key("upgrade.gates.crashes", Allowed, |spec| gate(spec, Signal::Crashes)),
    key("upgrade.gates.errors", Allowed, |spec| gate(spec, Signal::Errors)),
    key("upgrade.gates.http_5xx", Allowed, |spec| gate(spec, Signal::ServerErrors)),
    key("upgrade.gates.latency", Allowed, |spec| gate(spec, Signal::Latency)),
    key("upgrade.gates.memory", Allowed, |spec| gate(spec, Signal::Memory)),
    key("upgrade.gates.peers", Allowed, |spec| serialized(spec.upgrade.gates.as_ref()?.peers?)),
    key("upgrade.gates.min_requests", Allowed, |spec| plain(spec.upgrade.gates.as_ref()?.min_requests)),
    key("upgrade.gates.prometheus", Forbidden, |spec| {
        list(spec.upgrade.gates.as_ref()?.prometheus.iter().filter_map(serialized))
    }),
    // [hooks]
    key("hooks.before_stop", Allowed, |spec| list(hooks(spec)?.before_stop.clone())),
    key("hooks.after_start", Allowed, |spec| list(hooks(spec)?.after_start.clone())),
    key("hooks.timeout", Allowed, |spec| duration(hooks(spec)?.timeout)),
    // [distribution]
    key("distribution.mode", Forbidden, |spec| match distribution(spec) {
        Some(distribution) => plain(distribution.mode.word()),
        None => opt_out(spec, DerivedKey::Distribution, "release"),
    }),
    key("distribution.name", Forbidden, |spec| plain(spec.distribution.name.as_deref()?)),
    key("distribution.port", Forbidden, |spec| plain(u32::from(spec.distribution.port?))),
    key("distribution.certificate_lifetime", Forbidden, |spec| {
        duration(distribution(spec)?.certificate_lifetime)
    }),
    // [listen]
    key("listen.address", Forbidden, |spec| plain(listen(spec)?.address.as_str())),
    key("listen.by", Forbidden, |spec| serialized(listen(spec)?.by)),
    key("listen.ports", Forbidden, |spec| list(listen(spec)?.ports.map(u32::from))),
    // [proxy]
    key("proxy.domains", Forbidden, |spec| serialized(&spec.proxy.as_ref()?.domains)),
    key("proxy.trusted", Forbidden, |spec| serialized(&spec.proxy.as_ref()?.trusted)),
    key("proxy.ports", Forbidden, |spec| {
        let [a, b] = spec.proxy.as_ref().and(spec.listen.as_ref())?.ports.map(u32::from);
        if a == b { list([a]) } else { list([a, b]) }
    }),
    key("proxy.https.accept_terms", Forbidden, |spec| flag(https(spec).is_some())),
    key("proxy.https.directory", Forbidden, |spec| plain(https(spec)?.directory.as_str())),
    key("proxy.https.profile", Forbidden, |spec| plain(https(spec)?.profile.as_deref()?))
        .since(Format::OF_0_7),
    key("proxy.https.dns_command", Forbidden, |spec| list(https(spec)?.dns_command.clone()))
        .since(Format::OF_0_7),
    key("proxy.https.dns_secrets", Forbidden, |spec| list(https(spec)?.dns_secrets.clone()))
        .since(Format::OF_0_7),
    key("proxy.https.order_limit", Forbidden, |spec| plain(https(spec)?.order_limit?)).since(Format::OF_0_7),
    key("proxy.domains_from", Forbidden, |spec| plain(spec.proxy.as_ref()?.domains_from.as_deref()?))
        .since(Format::OF_0_7),
    key("proxy.paths", Forbidden, |spec| list(spec.proxy.as_ref()?.paths.clone())).since(Format::OF_0_7),
    key("proxy.redirects", Forbidden, |spec| table(spec.proxy.as_ref()?.redirects.clone())),
    key("proxy.services", Forbidden, |spec| {
        let services = &spec.proxy.as_ref()?.services;
        table(services.iter().map(|(name, address)| (name.clone(), address.to_string())))
    }),
    key("proxy.default_certificate", Forbidden, |spec| flag(spec.proxy.as_ref()?.default_certificate)),
    key("proxy.request_log", Forbidden, |spec| flag(spec.proxy.as_ref()?.request_log)),
    key("proxy.failover", Forbidden, |spec| {
        flag(spec.has_failover()).or_else(|| opt_out(spec, DerivedKey::Failover, false))
    }),
    key("proxy.allow", Forbidden, |spec| list(spec.proxy.as_ref()?.allow.clone())),
    key("proxy.password", Forbidden, |spec| plain(format!("{{{{secret.{}}}}}", spec.password_secret()?))),
];

/// The value of the key with this full name.
pub(super) fn value_of(spec: &AppSpec, name: &str) -> Option<Value> {
    KEYS.iter().find(|key| key.name == name).and_then(|key| (key.value)(spec))
}

/// The value that turns a default off, if the spec's file sets the key.
fn opt_out(spec: &AppSpec, key: DerivedKey, value: impl Into<Value>) -> Option<Value> {
    spec.sets(key).then(|| value.into())
}

fn plain(value: impl Into<Value>) -> Option<Value> {
    Some(value.into())
}

fn duration(duration: Duration) -> Option<Value> {
    plain(crate::duration::format(duration))
}

/// The value as serde writes it. For a variant of an enum, that is its name.
fn serialized(value: impl Serialize) -> Option<Value> {
    Some(Value::try_from(value).expect("TOML can hold the values of a spec"))
}

/// `true`, or else `None`.
fn flag(is_set: bool) -> Option<Value> {
    is_set.then_some(Value::Boolean(true))
}

/// A list, or `None` if it would be empty.
fn list(items: impl IntoIterator<Item = impl Into<Value>>) -> Option<Value> {
    let items: Vec<Value> = items.into_iter().map(Into::into).collect();
    (!items.is_empty()).then_some(Value::Array(items))
}

/// A table, or `None` if it would be empty.
fn table(entries: impl IntoIterator<Item = (String, impl Into<Value>)>) -> Option<Value> {
    let entries: Table = entries.into_iter().map(|(name, value)| (name, value.into())).collect();
    (!entries.is_empty()).then_some(Value::Table(entries))
}

/// A table of the fields that have a value.
fn fields(fields: impl IntoIterator<Item = (&'static str, Option<Value>)>) -> Table {
    fields.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?))).collect()
}

fn restart_command(spec: &AppSpec) -> Option<String> {
    let DriverKind::Restart { command } = &spec.driver else { return None };
    Some(command.to_string_lossy().into_owned())
}

fn unit(spec: &AppSpec) -> Option<&str> {
    let ServiceKind::Systemd { unit } = &spec.service else { return None };
    Some(unit.as_str())
}

fn after_load(spec: &AppSpec) -> Option<&AfterLoad> {
    spec.upgrade.hot.after_load.as_ref()
}

/// `[hooks]`, unless it has only defaults.
fn hooks(spec: &AppSpec) -> Option<&Hooks> {
    (spec.programs.hooks != Hooks::default()).then_some(&spec.programs.hooks)
}

/// `[distribution]`, unless it has only defaults.
fn distribution(spec: &AppSpec) -> Option<&Distribution> {
    (!spec.distribution.is_default()).then_some(&*spec.distribution)
}

/// `[listen]`, unless it only stores the ports of `[proxy]`.
fn listen(spec: &AppSpec) -> Option<&Listen> {
    spec.listen.as_deref().filter(|_| spec.proxy.is_none())
}

fn https(spec: &AppSpec) -> Option<&Acme> {
    spec.proxy.as_ref()?.https.as_ref()
}

/// The action of a gate. Setting a gate that shows outages changes what an outage does, so its default is left out.
fn gate(spec: &AppSpec, signal: Signal) -> Option<Value> {
    let gates = spec.upgrade.gates.as_ref()?;
    if signal.shows_outages() && !gates.actions.contains_key(&signal) {
        return None;
    }
    serialized(gates.action(signal))
}

/// The policies by the name of their check. The state has them by its number.
fn check_policies(spec: &AppSpec) -> Option<Value> {
    table(spec.upgrade.preflight.checks.iter().filter_map(|(number, policy)| {
        let name = CheckId::with_number(number).map_or(number.as_str(), |id| id.name());
        Some((name.to_owned(), serialized(policy)?))
    }))
}

fn task(task: &Task) -> Table {
    fields([
        ("name", plain(task.name.as_str())),
        ("run", plain(task.run.clone())),
        ("if_unknown", serialized(task.if_unknown)),
    ])
}

fn schedule(schedule: &Schedule) -> Table {
    fields([
        ("name", plain(schedule.name.as_str())),
        ("cron", plain(schedule.times.cron.as_str())),
        ("time_zone", plain(schedule.times.time_zone.as_str())),
        ("run", plain(schedule.run.clone())),
        ("timeout", duration(schedule.timeout)),
    ])
}

fn health_check(check: &HealthCheck) -> Table {
    let common = [("name", plain(check.name.as_str())), ("timeout", duration(check.timeout))];
    let probe = match &check.probe {
        Probe::Http { url, status, body, headers } => vec![
            ("http", plain(url.as_str())),
            ("status", plain(u32::from(*status))),
            ("body", body.as_deref().map(Value::from)),
            ("headers", table(headers.clone())),
        ],
        Probe::Tcp { address } => vec![("tcp", plain(address.as_str()))],
        Probe::Exec { command } => vec![("exec", plain(command.clone()))],
    };
    fields(common.into_iter().chain(probe))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::parse;
    use std::collections::BTreeSet;

    /// The keys of a section, which the parser lists when it finds an unknown one there.
    fn keys_in(section: &str) -> Vec<String> {
        let unknown = format!("{section}zzzzzzzz");
        let errors = parse(&format!("{unknown} = 1")).unwrap_err();
        let problems = errors.problems.iter().filter(|problem| problem.key == unknown);
        let listed =
            problems.filter_map(|problem| problem.message.strip_prefix("unknown key; expected one of: "));
        listed.flat_map(|keys| keys.split(", ")).map(|key| format!("{section}{key}")).collect()
    }

    /// A change of a key without a row would be invisible, also to the check of a limited key.
    #[test]
    fn every_key_that_the_parser_reads_is_declared_once() {
        let declared: BTreeSet<String> = KEYS.iter().map(|key| key.name.to_owned()).collect();
        assert_eq!(declared.len(), KEYS.len());
        let (mut open, mut read) = (keys_in(""), BTreeSet::new());
        while let Some(key) = open.pop() {
            let below = if declared.contains(&key) { Vec::new() } else { keys_in(&format!("{key}.")) };
            if below.is_empty() {
                read.insert(key);
            }
            open.extend(below);
        }
        assert_eq!(read, declared);
    }

    #[test]
    fn a_limited_key_may_change_only_allowed_keys_and_their_entries() {
        for name in ["upgrade.bake", "environment.PORT", "health.check.ready", "task.migrate"] {
            assert!(limited_key_may_change(name), "{name}");
        }
        for name in ["user", "nodes.labels.role", "upgrade", "upgrade.bake_more", "hooks.unknown", ""] {
            assert!(!limited_key_may_change(name), "{name}");
        }
    }
}
