//! Lists the values that relupd has chosen for an app, each with its reason.

use crate::duration;
use crate::spec::{BIND_VARIABLE, DataLayout, DerivedKey, DistributionReason, DriverKind, MinHealthy};
use crate::state::app::App;
use crate::state::app::data::{DataPolicy, TaskMode};
use crate::state::secret::SecretOrigin;
use crate::storage::Storage;

/// What a cluster lacks in format 15.
pub const AWAITING_RAISE: &str = "until the raise, apps get no safe defaults, no secret that their spec does not mention, and \
    no protection of their local data from tasks and new hosts";

/// Why a first deploy has skipped a node.
pub const WITHOUT_DATA: &str = "the app keeps its data on another host; to run it here too, set `nodes.data`";

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DerivedValue {
    /// A key of the spec, or `storage`, `hosts` or `tasks`.
    pub key: String,
    pub value: String,
    pub reason: String,
}

fn row(key: &str, value: impl ToString, reason: impl Into<String>) -> DerivedValue {
    DerivedValue { key: key.to_owned(), value: value.to_string(), reason: reason.into() }
}

/// Empty below format 16.
#[must_use]
pub fn derived_values(app: &App) -> Vec<DerivedValue> {
    let Some(derived) = &app.spec.derived else { return Vec::new() };
    let policy = app.data_policy();
    let keys = derived.keys.iter().filter_map(|key| of_key(app, &policy, *key));
    let variables = derived.variables.iter().map(|name| of_variable(app, name));
    of_data(app, &policy).into_iter().chain(keys).chain(variables).collect()
}

/// The values that a deploy changes, and the storage if it has changed since the last one. For a new app, those are only
/// the values that depend on its release.
#[must_use]
pub fn derived_changes(before: Option<&App>, after: &App) -> Vec<DerivedValue> {
    let mut values = derived_values(after);
    let Some(before) = before.filter(|before| before.current.is_some()) else {
        values
            .retain(|one| one.key.starts_with("environment.") || one.key == DerivedKey::Distribution.name());
        return values;
    };
    let mut known = derived_values(before);
    let policy = before.data_policy();
    let earlier = before.spec.derived.as_ref().map(|derived| derived.storage.name());
    if earlier.is_some_and(|earlier| earlier != policy.storage.name()) && !policy.storage.is_unknown() {
        known.retain(|one| one.key != "storage" && one.reason != policy.storage.reason());
    }
    values.retain(|new| !known.iter().any(|old| old.key == new.key && old.value == new.value));
    values
}

fn of_data(app: &App, policy: &DataPolicy) -> Vec<DerivedValue> {
    if app.spec.driver != DriverKind::Erlang {
        return Vec::new();
    }
    let mut rows = vec![row("storage", policy.storage.name(), policy.storage.reason())];
    if policy.is_pinned {
        rows.push(row("hosts", "no new ones", policy.storage.reason()));
    }
    rows.extend(app.against_any_overlap().map(|reason| row("upgrade.restart", "stop", reason)));
    if !app.spec.programs.tasks.is_empty() && !policy.tasks.is_default() {
        let reason = match &policy.shared_in_overlap {
            Some(file) => format!("the app keeps data in {file}"),
            None => "they may create a database on their host".to_owned(),
        };
        rows.push(row("tasks", task_mode(policy.tasks).trim_end_matches(','), reason));
    }
    rows
}

/// Where and when tasks run.
#[must_use]
pub const fn task_mode(mode: TaskMode) -> &'static str {
    match (mode.is_per_host, mode.is_offline) {
        (false, false) => "on one node",
        (true, false) => "on each node",
        (false, true) => "on one node, with the app stopped,",
        (true, true) => "on each node, with the app stopped,",
    }
}

/// `None` if the key has no effect on this app.
fn of_key(app: &App, policy: &DataPolicy, key: DerivedKey) -> Option<DerivedValue> {
    let (spec, of_storage) = (&app.spec, policy.storage.reason());
    let (value, reason): (String, &str) = match key {
        DerivedKey::Keep => (spec.keep?.to_string(), "older releases would fill the disk"),
        DerivedKey::Distribution => {
            (spec.distribution.mode.word().to_owned(), of_distribution(spec.derived.as_ref()?.distribution?))
        }
        DerivedKey::Failover => match spec.proxy.as_ref().map(|_| app.has_failover())? {
            true => ("true".to_owned(), "a healthy host can serve the visitors of a failing one"),
            false if spec.data == Some(DataLayout::PerHost) => {
                ("false".to_owned(), "each host has its own data")
            }
            false => ("false".to_owned(), &of_storage),
        },
        DerivedKey::HealthCheck => (
            spec.health.checks.first().map(|_| "GET / below 500".to_owned())?,
            "the spec has no health check",
        ),
        DerivedKey::Interval => (duration::format(spec.health.interval), "a failure shows within seconds"),
        DerivedKey::UnhealthyAfter => {
            (spec.health.unhealthy_after.to_string(), "one slow response is no failure")
        }
        DerivedKey::RestartAfter => {
            (duration::format(spec.restart_after?), "a hung instance does not recover")
        }
        DerivedKey::RestartStuck => {
            (spec.restart_after.map(|_| app.restarts_stuck().to_string())?, &of_storage)
        }
        DerivedKey::MinHealthy => match app.min_healthy() {
            Some(MinHealthy::Majority) => ("majority".to_owned(), "Raft stops working without one"),
            Some(MinHealthy::Count(count)) => (count.to_string(), &of_storage),
            None if policy.storage == Storage::None => return None,
            None => ("0".to_owned(), &of_storage),
        },
        DerivedKey::CanaryBake => {
            (duration::format(spec.upgrade.canary_bake?), "the first host shows whether a release works")
        }
        DerivedKey::Bake => {
            (duration::format(spec.upgrade.bake), "every host is watched until the last is done")
        }
        DerivedKey::Stateful => (
            spec.upgrade.hot.stateful.map(|_| "restart".to_owned())?,
            "a restart of this app loses no request",
        ),
        DerivedKey::Peers => ("fail".to_owned(), "a release must not harm the hosts that lack it"),
    };
    Some(row(key.name(), value, reason))
}

const fn of_distribution(reason: DistributionReason) -> &'static str {
    match reason {
        DistributionReason::HasSsl => "the release has ssl, so relupd connects its VMs",
        DistributionReason::LacksSsl => "the release lacks ssl, which relupd needs to connect its VMs",
        DistributionReason::OwnSettings => "the app sets up its own distribution",
        DistributionReason::PlainPeers => "its VMs are connected by their own distribution",
        DistributionReason::NamedData => "the app's data belongs to the node's name",
        DistributionReason::Unchanged => "the app already runs with it",
    }
}

fn of_variable(app: &App, name: &str) -> DerivedValue {
    let (spec, secret) =
        (&app.spec, app.secrets.get(name).and_then(|versions| versions.values().next_back()));
    let reason = match name {
        _ if secret.is_some_and(|secret| secret.origin == SecretOrigin::Generated) => {
            "relupd has generated it"
        }
        _ if spec.passes_secret(name) => "a secret has this name",
        BIND_VARIABLE => "distribution must not listen on all addresses",
        "PORT" => "the app is behind the proxy",
        _ => "Phoenix is behind the proxy",
    };
    row(&format!("environment.{name}"), spec.environment.get(name).map_or("", String::as_str), reason)
}
