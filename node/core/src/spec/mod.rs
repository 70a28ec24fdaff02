//! An app's spec: which nodes run it, how it starts, how its health is checked and how it is upgraded. Operators write
//! it in TOML, and the cluster stores it.

mod check;
pub(crate) mod distribution;
mod listen;
mod parse;
mod programs;
pub(crate) mod resolve;
mod settings;
pub(crate) mod template;
mod write;

pub use check::{Unfit, UnfitSecret, check_secret, check_variable_size, is_https};
pub use distribution::{Distribution, DistributionMode, MODE_VARIABLE};
pub use listen::{LISTEN_VARIABLE, Listen, ListenBy, Listening, Overlap, SOCKET_DESCRIPTOR, SOCKET_VARIABLE};
pub use parse::{SpecErrors, parse, trimmed};
pub use programs::{AFTER_START, BEFORE_STOP_FAILED, Hooks, IfUnknown, Programs, Task};
pub use resolve::{Network, ResolveError, ResolvedSpec, resolve, resolve_for, root_on, secret_variables};
pub use template::{NodeVariables, secrets_in};
pub use write::to_toml;

use crate::ids::{AppName, ReleaseName};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AppSpec {
    pub name: AppName,
    /// As in the `.rel` file of its releases.
    pub release: ReleaseName,
    /// The labels that a node needs to run the app. If empty, every node matches.
    pub placement: BTreeMap<String, String>,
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
    /// Since format 11.
    #[serde(default, skip_serializing_if = "Programs::is_empty")]
    pub programs: Box<Programs>,
    /// The latest version of each of the app's secrets. Set by the cluster, not by operators. Since format 11.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub secrets: BTreeMap<String, u64>,
    /// The number of releases to keep; `None` keeps all. Since format 11.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keep: Option<u32>,
    /// Since format 11.
    #[serde(default, skip_serializing_if = "Distribution::is_default")]
    pub distribution: Box<Distribution>,
    /// Since format 11.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub listen: Option<Box<Listen>>,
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
const SETTINGS: [&str; 6] = ["name", "release", "root", "user", "driver", "keep"];

pub(crate) const DEFAULT_STOP_GRACE: Duration = Duration::from_secs(30);

/// `TimeoutStopSec` of the packaged app unit, after which systemd kills the app.
const UNIT_STOP_TIMEOUT: Duration = Duration::from_secs(90);

impl AppSpec {
    /// The maximum time from the start of a node's bake to its verdict: the start grace period, the bake, stopping the
    /// old instance of an overlap, and `progress_deadline`.
    #[must_use]
    pub fn verdict_deadline(&self) -> Duration {
        let overlap =
            self.upgrade.overlap.as_ref().map(|overlap| overlap.drain + self.stop_grace).unwrap_or_default();
        self.upgrade.progress_deadline + self.upgrade.bake + self.health.start_grace + overlap
    }

    /// Warnings about settings that have no effect, with what to set instead.
    #[must_use]
    pub fn ignored_settings(&self) -> Vec<String> {
        // In TOML, a key below a `[section]` belongs to that section.
        let is_setting = |name: &&String| SETTINGS.contains(&name.as_str());
        let misplaced = self.environment.keys().filter(is_setting).map(|name| {
            format!("`{name}` is in `[environment]`, so it only sets an environment variable; to set the spec's `{name}`, move it above the first [section]")
        });
        let mistyped = self.environment.iter().filter(|(_, value)| value.contains("{{secrets.")).map(|(name, _)| {
            format!("`{{{{secrets.NAME}}}}` in {name} is passed to the app literally; to insert a secret, use `{{{{secret.NAME}}}}`")
        });
        misplaced.chain(mistyped).chain(self.port_stays_text()).chain(self.ignored_by_systemd()).collect()
    }

    fn ignored_by_systemd(&self) -> Vec<String> {
        let ServiceKind::Systemd { unit } = &self.service else { return Vec::new() };
        let names: Vec<&str> = self.environment.keys().map(String::as_str).collect();
        let environment = (!names.is_empty()).then(|| {
            let (app, names) = (&self.name, names.join(", "));
            format!("`[environment]` has no effect with `kind = \"systemd\"`; set {names} in /etc/relupd/apps/{app}.env on each host")
        });
        let grace = (self.stop_grace > UNIT_STOP_TIMEOUT).then(|| {
            format!("systemd kills the app before `stop_grace` expires, unless TimeoutStopSec of {unit} is at least as long")
        });
        environment.into_iter().chain(grace).collect()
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

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HealthCheck {
    /// Shown in messages.
    pub name: String,
    pub timeout: Duration,
    pub probe: Probe,
}

/// The strings may use node variables.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Probe {
    /// A GET request. The response must have this status and match the regular expression `body`.
    Http {
        url: String,
        status: u16,
        body: Option<String>,
        /// Since format 12.
        #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
        headers: BTreeMap<String, String>,
    },
    /// A TCP connection must succeed.
    Tcp { address: String },
    /// The program must exit with 0.
    Exec { command: Vec<String> },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpgradePolicy {
    pub method: MethodPolicy,
    /// The number of canary nodes. The others wait until the canary is healthy and promoted.
    pub canary: u32,
    /// Who promotes the canary.
    pub promote: Promote,
    /// The number of nodes that may be in progress at once.
    pub max_in_flight: u32,
    /// The number of nodes that may be unhealthy at the start, with `already_sick = "count"`.
    pub max_unavailable: u32,
    /// A node must stay healthy for this long before the next one starts.
    pub bake: Duration,
    pub permanent: Permanent,
    /// What to do when a node fails.
    pub on_failure: OnFailure,
    #[serde(rename = "already_sick")]
    pub already_unhealthy: AlreadyUnhealthy,
    pub unreachable: Unreachable,
    /// The rollout halts if a node makes no progress for this long.
    pub progress_deadline: Duration,
    pub rollout_deadline: Duration,
    /// The time limit for a rollback, after which the rollout needs an operator.
    pub revert_deadline: Duration,
    /// What a node with a trial does when it cannot reach a leader.
    pub orphan: Orphan,
    #[serde(default)]
    pub preflight: Box<PreflightPolicy>,
    #[serde(default)]
    pub hot: Box<HotPolicy>,
    /// `None`: a restart stops the app first. Since format 11.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub overlap: Option<Box<Overlap>>,
}

/// Limits for the app's processes during a hot upgrade.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HotPolicy {
    pub old_code: OldCode,
    /// How long to wait for processes to leave old code, before the commit and before a hot rollback.
    pub old_code_wait: Duration,
    /// The node fails if any process is suspended for longer than this.
    pub max_suspend: Option<Duration>,
}

impl Default for HotPolicy {
    fn default() -> Self {
        Self { old_code: OldCode::Wait, old_code_wait: Duration::from_secs(30), max_suspend: None }
    }
}

/// What to do if processes still run old code after `old_code_wait`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum OldCode {
    /// Keep waiting, until `progress_deadline`.
    Wait,
    /// Fail the node.
    Revert,
    /// Kill the processes.
    Kill,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PreflightPolicy {
    /// Policies that differ from a check's default, by the check's key.
    pub checks: BTreeMap<String, CheckPolicy>,
    /// The hardening that programs and NIFs must have, named as in `relupctl release show`.
    pub require_hardening: BTreeSet<String>,
}

/// What to do when a preflight check fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum CheckPolicy {
    /// Only show a warning.
    Warn,
    /// Upgrade the node by restart or refuse the rollout, depending on the check.
    Refuse,
}

impl PreflightPolicy {
    #[must_use]
    pub fn of(&self, check: &str) -> CheckPolicy {
        self.checks.get(check).copied().unwrap_or_else(|| CheckPolicy::by_default(check))
    }
}

impl CheckPolicy {
    /// `restart_application` in an appup is deliberate (P4d), and distribution that P16 finds open was already open.
    #[must_use]
    pub fn by_default(check: &str) -> Self {
        if ["P4d", "P16"].contains(&check) { Self::Warn } else { Self::Refuse }
    }
}

/// Checks that a policy may turn into warnings. If any other fails, the upgrade cannot succeed.
pub const SOFT_CHECKS: [&str; 16] = [
    "P1b", "P3b", "P4", "P4c", "P4d", "P7", "P7b", "P8", "P11", "P12", "P14", "P15", "P16", "P17", "P18",
    "P20",
];

/// Checks that protect the app's data on disk. They never refuse a rollback.
pub const DATA_CHECKS: [&str; 2] = ["P17", "P20"];

/// How nodes are upgraded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum MethodPolicy {
    /// Hot if the relup and the preflight checks allow it, otherwise by restart.
    Auto,
    /// Hot, or the rollout is refused.
    Hot,
    /// Always by restart.
    Restart,
}

/// Who promotes the canary.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Promote {
    /// The rollout itself, once the whole canary is healthy.
    Auto,
    /// An operator, with `rollout promote`.
    Manual,
}

/// When the new version becomes permanent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Permanent {
    /// On all nodes together, after the last bake. Until then a reboot returns to the old version.
    AtEnd,
    /// On each node after its own bake.
    PerNode,
}

/// What to do when a node fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum OnFailure {
    /// Halt, and roll back every touched node.
    Revert,
    /// Halt, and leave the nodes as they are for an operator.
    Hold,
}

/// What to do with nodes that are unhealthy before the rollout.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum AlreadyUnhealthy {
    Refuse,
    Skip,
    /// Upgrade them too, if no more than `max_unavailable` are unhealthy.
    Count,
}

/// What to do with nodes that are unreachable during preparation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Unreachable {
    Refuse,
    /// Skip them; they catch up when they reconnect.
    Skip,
}

/// What a node with a trial does when it cannot reach a leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Orphan {
    /// Roll back after this time. Nodes later in the plan go first, `stagger` apart.
    Revert { after: Duration, stagger: Duration },
    /// Keep running the trial.
    Hold,
}

#[cfg(test)]
mod tests;
