//! `[upgrade]`: how a rollout proceeds.

use super::gates::{GateAction, Gates};
use super::listen::{DEFAULT_DRAIN, Overlap};
use super::window::Window;
use crate::checks::{CheckName, CheckPolicy};
use jiff::Timestamp;
use relupd_release::saved;
use relupd_release::verdict::Accepted;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// The longest time that the proxy holds a request. No client would wait for longer.
pub const MAX_HOLD: Duration = Duration::from_secs(300);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpgradePolicy {
    pub method: MethodPolicy,
    /// The number of canary nodes. The others wait until the canary is healthy and promoted.
    pub canary: u32,
    /// Who promotes the canary.
    pub promote: Promote,
    /// The number of nodes that may be in progress at once.
    pub max_in_flight: u32,
    /// The number of nodes that may be unhealthy at the start, with `already_unhealthy = "count"`.
    pub max_unavailable: u32,
    /// A node must stay healthy for this long before the next one starts.
    pub bake: Duration,
    /// Replaces `bake` for the canary.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub canary_bake: Option<Duration>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hold_drain: Option<Duration>,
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
    /// `None`: a restart stops the app first.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub overlap: Option<Box<Overlap>>,
    /// `None`: the defaults.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gates: Option<Box<Gates>>,
    /// If empty, rollouts may start at any time.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub window: Arc<Vec<Window>>,
    #[serde(default, skip_serializing_if = "ExplicitRefusals::is_empty")]
    pub explicit: ExplicitRefusals,
    /// The app is deployed from any branch, so a deploy is expected to replace newer or other people's work.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub branches: bool,
}

impl UpgradePolicy {
    /// The `bake` of a spec without that key, before relupd has chosen its own. Format 15 keeps it.
    pub(super) const UNSET_BAKE: Duration = Duration::from_secs(30);

    /// How long an instance may take to finish its requests while the proxy holds new ones.
    #[must_use]
    pub fn hold_drain(&self) -> Duration {
        let drain = self.overlap.as_ref().map_or(DEFAULT_DRAIN, |overlap| overlap.drain);
        self.hold_drain.unwrap_or_else(|| drain.min(self.longest_hold_drain()))
    }

    /// The restart has to fit in the hold, and in `progress_deadline`.
    pub(super) fn longest_hold_drain(&self) -> Duration {
        self.progress_deadline.min(MAX_HOLD) / 2
    }

    /// How long an instance with slow requests keeps serving, in the hope that they end before the hold begins.
    #[must_use]
    pub fn serving_drain(&self) -> Duration {
        self.hold_drain().min(self.progress_deadline / 5)
    }

    /// How long a node keeps trying to reach a safe point. It tries for longer if it cannot fall back to a restart.
    #[must_use]
    pub fn safe_point_patience(&self) -> Duration {
        let seconds = if self.method == MethodPolicy::Hot { 60 } else { 8 };
        Duration::from_secs(seconds).min(self.progress_deadline / 2)
    }

    #[must_use]
    pub fn hot_options(&self) -> HotOptions {
        HotOptions {
            patience: self.safe_point_patience(),
            job_patience: self.progress_deadline / 2,
            is_required: self.method == MethodPolicy::Hot,
            rollout_began: None,
        }
    }

    #[must_use]
    pub fn longest_bake(&self) -> Duration {
        self.bake.max(self.canary_bake.unwrap_or_default())
    }

    /// What `upgrade.gates.peers` is set to.
    #[must_use]
    pub fn peers_gate(&self) -> GateAction {
        self.gates.as_ref().and_then(|gates| gates.peers).unwrap_or(GateAction::Warn)
    }

    /// What the spec sets `already_unhealthy` to; `None` if it leaves that to the command.
    #[must_use]
    pub fn chosen_for_unhealthy(&self) -> Option<AlreadyUnhealthy> {
        let is_set = self.explicit.already_unhealthy || self.already_unhealthy != AlreadyUnhealthy::Refuse;
        is_set.then_some(self.already_unhealthy)
    }

    /// What the spec sets `unreachable` to; `None` if it leaves that to the command.
    #[must_use]
    pub fn chosen_for_unreachable(&self) -> Option<Unreachable> {
        (self.explicit.unreachable || self.unreachable != Unreachable::Refuse).then_some(self.unreachable)
    }

    /// What the spec sets `old_code` to; `None` if it leaves that to relupd.
    #[must_use]
    pub fn chosen_for_old_code(&self) -> Option<OldCode> {
        (self.explicit.old_code || self.hot.old_code != OldCode::Wait).then_some(self.hot.old_code)
    }
}

/// The keys that the spec's file sets to their stored default, so that the value does not show it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExplicitRefusals {
    pub already_unhealthy: bool,
    pub unreachable: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub old_code: bool,
}

impl ExplicitRefusals {
    /// Reads them from a spec's text. `parse` leaves them empty.
    #[must_use]
    pub fn in_text(text: &str) -> Self {
        let spec: toml::Table = saved::unix_lines(text.to_owned()).parse().unwrap_or_default();
        let value =
            |key| spec.get("upgrade").and_then(|upgrade| upgrade.get(key)).and_then(toml::Value::as_str);
        let refuses = |key| value(key) == Some("refuse");
        Self {
            already_unhealthy: refuses("already_unhealthy"),
            unreachable: refuses("unreachable"),
            old_code: value("old_code") == Some("wait"),
        }
    }

    #[must_use]
    pub const fn is_empty(&self) -> bool {
        !self.already_unhealthy && !self.unreachable && !self.old_code
    }
}

/// How a hot upgrade treats the app's processes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HotPolicy {
    pub old_code: OldCode,
    /// How long to wait for processes to leave old code, before the commit and before a hot rollback.
    pub old_code_wait: Duration,
    /// The node fails if any process is suspended for longer than this.
    pub max_suspend: Option<Duration>,
    /// Modules whose changes never call for a restart, named as in the source.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub safe_modules: BTreeSet<String>,
    /// The ids of the children to restart after each hot upgrade.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub restart_children: BTreeSet<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub after_load: Option<AfterLoad>,
    /// `None` means hot.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stateful: Option<Stateful>,
}

impl HotPolicy {
    #[must_use]
    pub fn accepted(&self) -> Accepted {
        let reloaded = self.after_load.iter().flat_map(|one| one.covers.iter().cloned()).collect();
        let refuses_state = self.stateful == Some(Stateful::Restart);
        Accepted { safe_modules: self.safe_modules.clone(), reloaded, refuses_state }
    }

    /// The policy for one rollout. Asking for a hot upgrade overrides `stateful`.
    #[must_use]
    pub fn for_rollout(&self, must_be_hot: bool) -> Self {
        let stateful = if must_be_hot { None } else { self.stateful };
        Self { stateful, ..self.clone() }
    }
}

/// What a rollout's method means for a hot upgrade. The driver has the app's spec, whose method `--hot` does not change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HotOptions {
    /// How long to keep trying to reach a safe point. There is always one attempt.
    pub patience: Duration,
    /// How long to wait for a job that is in the way, and that must not be ended.
    pub job_patience: Duration,
    /// Whether the rollout must not restart the app.
    pub is_required: bool,
    /// A job that was killed since then is not ended again. Without it, neither is one that was ever killed.
    pub rollout_began: Option<Timestamp>,
}

/// How to upgrade if something may keep what the old code made, although no conflict was found.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Stateful {
    Hot,
    Restart,
}

/// An expression that the VM evaluates after each hot upgrade and hot rollback.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AfterLoad {
    pub eval: String,
    /// The modules whose start-up code it runs again, and the paths in `priv` that it reads again.
    pub covers: BTreeSet<String>,
    pub timeout: Duration,
}

impl Default for HotPolicy {
    fn default() -> Self {
        Self {
            old_code: OldCode::Wait,
            old_code_wait: Duration::from_secs(30),
            max_suspend: None,
            safe_modules: BTreeSet::new(),
            restart_children: BTreeSet::new(),
            after_load: None,
            stateful: None,
        }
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
    /// Policies that differ from a check's default, by the check's number.
    pub checks: BTreeMap<String, CheckPolicy>,
    /// The hardening that programs and NIFs must have, named as in `relupctl release show`.
    pub require_hardening: BTreeSet<String>,
}

impl PreflightPolicy {
    #[must_use]
    pub fn of(&self, check: &CheckName) -> CheckPolicy {
        let set = self.checks.get(check.key()).copied();
        set.or_else(|| check.id?.default_policy()).unwrap_or(CheckPolicy::Refuse)
    }
}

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
