//! An app's spec, as it is stored.

use super::derived::{Derived, DerivedKey};
use super::distribution::Distribution;
use super::listen::{Listen, ListenBy, Proxy};
use super::memory::MemoryMax;
use super::min_healthy::MinHealthy;
use super::programs::Programs;
use super::reference::Reference;
use super::schedules::Schedule;
use super::upgrade::UpgradePolicy;
use crate::ids::{AppName, ReleaseName};
use crate::state::actor::Actor;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AppSpec {
    pub name: AppName,
    /// As in the `.rel` file of its releases.
    pub release: ReleaseName,
    /// The labels that a node needs to run the app. If empty, every node matches.
    pub placement: BTreeMap<String, String>,
    /// `nodes.data`. `None` leaves it to relupd.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data: Option<DataLayout>,
    /// On how many of the matching nodes it runs. `None` is all of them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub instances: Option<u32>,
    /// The release root on each node. May use node variables.
    pub root: String,
    pub driver: DriverKind,
    /// How the app is started and stopped.
    pub service: ServiceKind,
    /// `None`: the daemon's own user.
    pub user: Option<String>,
    /// Arguments of the program, for the restart driver only. May use node variables.
    pub arguments: Vec<String>,
    /// Values may use node variables.
    pub environment: BTreeMap<String, String>,
    /// How long the app may take to stop before it is killed.
    pub stop_grace: Duration,
    pub health: HealthPolicy,
    pub upgrade: UpgradePolicy,
    #[serde(default, skip_serializing_if = "Paths::is_empty")]
    pub paths: Box<Paths>,
    #[serde(default, skip_serializing_if = "Programs::is_empty")]
    pub programs: Box<Programs>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub schedules: Vec<Schedule>,
    /// The latest version of each of the app's secrets. Set by the cluster, not by operators.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub secrets: BTreeMap<String, u64>,
    /// The number of releases to keep; `None` keeps all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keep: Option<u32>,
    #[serde(default, skip_serializing_if = "Distribution::is_default")]
    pub distribution: Box<Distribution>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub listen: Option<Box<Listen>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub proxy: Option<Box<Proxy>>,
    /// The Debian packages that its hosts need, sorted and without duplicates.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub packages: Vec<String>,
    /// `health.restart_after`. Unlike the rest of that section, it takes effect without a rollout.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restart_after: Option<Duration>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub memory_max: Option<MemoryMax>,
    /// `health.min_healthy`, which takes effect without a rollout too.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub min_healthy: Option<MinHealthy>,
    /// `health.restart_stuck`, which takes effect without a rollout too.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub restart_stuck: bool,
    /// Who wrote each of its [entries](Self::entries). Set by the daemon that receives the spec, from format 16 on.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub authors: Arc<BTreeMap<String, Actor>>,
    /// Which of these values relupd has chosen. `None` below format 16.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub derived: Option<Box<Derived>>,
}

/// How the data on an app's hosts is meant to relate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DataLayout {
    /// Each host has data of its own.
    PerHost,
    /// The app copies its data to each host.
    Replicated,
}

/// Paths inside a release. `*` matches any part of a name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Paths {
    /// Written by the app, and shared by all versions.
    pub writable: BTreeSet<String>,
}

impl Paths {
    fn is_empty(&self) -> bool {
        self.writable.is_empty()
    }
}

/// Top-level keys of a spec.
const SETTINGS: [&str; 7] = ["name", "release", "root", "user", "driver", "keep", "instances"];

pub(crate) const DEFAULT_STOP_GRACE: Duration = Duration::from_secs(30);

/// systemd's default `TimeoutStopSec`. An adopted unit keeps its own way to stop, and so this limit.
const UNIT_STOP_TIMEOUT: Duration = Duration::from_secs(90);

impl AppSpec {
    /// The maximum time from the start of a node's bake to its verdict: the start grace period, the bake, stopping the
    /// old instance of an overlap, and `progress_deadline`. A node with the shorter bake gets as much time as the
    /// canary, because its gates may wait for as many requests.
    #[must_use]
    pub fn verdict_deadline(&self) -> Duration {
        let overlap =
            self.upgrade.overlap.as_ref().map(|overlap| overlap.drain + self.stop_grace).unwrap_or_default();
        self.upgrade.progress_deadline + self.upgrade.longest_bake() + self.health.start_grace + overlap
    }

    /// Whether the specs differ in their labels or in their number of instances.
    #[must_use]
    pub fn is_placed_unlike(&self, other: &Self) -> bool {
        self.instances != other.instances || self.placement != other.placement
    }

    /// Whether an instance with these settings gets its requests from the proxy.
    #[must_use]
    pub fn is_behind_proxy(&self) -> bool {
        self.listen.as_ref().is_some_and(|listen| listen.by == ListenBy::Proxy)
    }

    #[must_use]
    pub fn has_failover(&self) -> bool {
        self.proxy.as_ref().is_some_and(|proxy| proxy.failover)
    }

    /// Whether hosts may forward the app's requests to each other, once relupd has chosen what the spec leaves out.
    #[must_use]
    pub fn may_fail_over(&self) -> bool {
        self.has_failover() || (self.proxy.is_some() && self.derives(DerivedKey::Failover))
    }

    /// The same for distribution over TLS.
    #[must_use]
    pub fn may_use_tls(&self) -> bool {
        self.distribution.mode.has_tls()
            || (self.driver == DriverKind::Erlang && self.derives(DerivedKey::Distribution))
    }

    /// Warnings about settings that have no effect, with what to set instead.
    #[must_use]
    pub fn ignored_settings(&self) -> Vec<String> {
        // In TOML, a key below a `[section]` belongs to that section.
        let is_setting = |name: &&String| SETTINGS.contains(&name.as_str());
        let misplaced = self.environment.keys().filter(is_setting).map(|name| {
            format!("`{name}` is in `[environment]`, so it only sets an environment variable; to set the spec's `{name}`, move it above the first [section]")
        });
        let mistyped = self.environment.iter().filter_map(|(name, value)| {
            let reference = Reference::find(value)?;
            Some(format!("{name} seems to contain {reference}, but is passed to the app literally; to insert a secret, use `{{{{secret.NAME}}}}`"))
        });
        let no_canary = (self.upgrade.canary == 0 && self.upgrade.canary_bake.is_some()).then(|| {
            "`canary_bake` has no effect with `canary = 0`; `bake` applies to every node".to_owned()
        });
        let warnings = misplaced.chain(mistyped).chain(no_canary);
        warnings.chain(self.ignored_by_service()).collect()
    }

    /// A warning about a key of `[service]` that this kind of service cannot follow.
    fn ignored_by_service(&self) -> Option<String> {
        let ServiceKind::Systemd { unit } = &self.service else {
            let warning = "`service.memory_max` has no effect with `kind = \"child\"`";
            return self.memory_max.map(|_| warning.to_owned());
        };
        let is_adopted = *unit != format!("relupd-app@{}.service", self.name);
        (is_adopted && self.stop_grace > UNIT_STOP_TIMEOUT).then(|| {
            format!("systemd kills the app before `stop_grace` expires, unless TimeoutStopSec of {unit} is at least as long")
        })
    }

    /// Every string that may use node variables.
    pub(crate) fn templates(&self) -> impl Iterator<Item = &String> {
        let probed = self.health.checks.iter().flat_map(|check| check.probe.texts());
        let others = self.environment.values().chain(probed).chain(self.programs.texts());
        let address = self.listen.iter().map(|listen| &listen.address);
        [&self.root].into_iter().chain(&self.arguments).chain(others).chain(address)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DriverKind {
    /// OTP releases, upgraded hot if there is a relup.
    Erlang,
    /// Any program, upgraded by restart only. `command` is relative to the version's directory.
    Restart { command: PathBuf },
    /// Does nothing and returns immediately. For tests and benchmarks.
    Fake,
}

/// How the app is started and stopped.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ServiceKind {
    /// By the daemon, in a session of its own, so that the app outlives the daemon.
    Child,
    /// By systemd. `unit` is the full name of the unit.
    Systemd { unit: String },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HealthPolicy {
    /// Time between rounds of checks.
    pub interval: Duration,
    /// The number of consecutive passed rounds that make the app healthy.
    pub healthy_after: u32,
    /// The number of consecutive failed rounds that make the app unhealthy.
    pub unhealthy_after: u32,
    /// Failed rounds are ignored for this long after a start.
    pub start_grace: Duration,
    /// A round passes if all of them pass.
    pub checks: Vec<HealthCheck>,
}

/// The values of a spec without these keys, before relupd has chosen its own. Format 15 keeps them.
impl HealthPolicy {
    pub(super) const UNSET_INTERVAL: Duration = Duration::from_secs(5);
    pub(super) const UNSET_UNHEALTHY_AFTER: u32 = 3;
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HealthCheck {
    /// Shown in messages.
    pub name: String,
    pub timeout: Duration,
    pub probe: Probe,
}

/// What a health check tests. The strings may use node variables.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Probe {
    /// A GET request. The response must have this status and match the regular expression `body`.
    Http {
        url: String,
        status: u16,
        body: Option<String>,
        #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
        headers: BTreeMap<String, String>,
    },
    /// A TCP connection must succeed.
    Tcp { address: String },
    /// The program must exit with 0.
    Exec { command: Vec<String> },
}

impl Probe {
    /// The `status` of the check that an app gets by default, which accepts any response but a server error.
    pub const BELOW_500: u16 = 0;
}

impl AppSpec {
    /// The Erlang node name that the spec sets, in `[distribution]` or through the variables of OTP and mix.
    pub(crate) fn node_name(&self) -> Option<&str> {
        let flags = ["ERL_AFLAGS", "ERL_FLAGS", "ERL_ZFLAGS"]
            .into_iter()
            .filter_map(|name| self.environment.get(name));
        let mut words = flags.flat_map(|flags| flags.split_whitespace());
        let flagged = words.find(|word| ["-name", "-sname"].contains(word)).and_then(|_| words.next());
        let flagged = flagged.map(|name| name.trim_matches(['"', '\'']));
        self.distribution
            .name
            .as_deref()
            .or(flagged)
            .or(self.environment.get("RELEASE_NODE").map(String::as_str))
    }
}
