//! Apps and their instances.

pub mod availability;
pub mod cluster;
pub mod data;
pub mod failing;
pub mod https;
pub mod incident;
pub mod late_crash;
pub mod learned;
pub mod listed;
pub mod placement;
pub mod schedule;
pub mod shortfall;
pub mod site;
pub mod spec_trial;

use super::actor::Actor;
use super::node::NodeRecord;
use super::release::RevisionId;
use super::secret::Secrets;
use crate::driver::{Condition, Method, Observation, Running};
use crate::format::FactOrText;
use crate::ids::{AppName, Generation, NodeId, ReleaseVersion, RolloutId, SettingsId};
use crate::spec::{AppSpec, Proxy, Schedule};
use crate::state::app::cluster::AppCluster;
use crate::state::app::failing::Failing;
use crate::state::app::https::Https;
use crate::state::app::late_crash::CrashReport;
use crate::state::app::learned::Learned;
use crate::state::app::listed::ListedDomains;
use crate::state::app::placement::Placement;
use crate::state::app::schedule::{Run, ScheduleRecord};
use crate::state::app::site::SiteFailure;
use crate::state::app::spec_trial::SpecTrial;
use crate::state::rollout::task::TaskOrder;
use crate::storage::HostData;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct App {
    /// The most recently applied spec. Its settings take effect with the next rollout; `settings` has those in use.
    pub spec: AppSpec,
    /// Incremented when anything that a plan depends on changes: the spec, the matching nodes, the committed release,
    /// an instance's version or a quarantine. A plan can start only if `basis` is unchanged.
    pub basis: u64,
    /// The revision that the app is committed to. `CommitDecided` sets it, and a rollback restores the previous one.
    pub current: Option<RevisionId>,
    /// Whether its instances should run.
    pub running: bool,
    /// The running rollout, at most one (S1).
    pub rollout: Option<RolloutId>,
    /// One per node that runs the app or should run it.
    pub instances: BTreeMap<NodeId, Arc<Instance>>,
    /// The specs whose settings are in use on a node or may be needed for a rollback.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub settings: BTreeMap<SettingsId, Arc<AppSpec>>,
    /// The snapshot of host variables that belongs to each set of settings.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub variables: BTreeMap<SettingsId, HostVariables>,
    /// The revisions that `relupctl rollback` can return to, oldest first. The last is `current`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub history: Vec<HistoryEntry>,
    /// Set while the app is being removed from every node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub removal: Option<Removal>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub secrets: Secrets,
    /// Versions in the order they were first committed, to tell an upgrade from a downgrade.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub committed: Arc<Vec<ReleaseVersion>>,
    /// The task that is, or may still be, running.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub task: Option<TaskOrder>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster: Option<Arc<AppCluster>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub freeze: Option<Arc<Freeze>>,
    /// New crashes since the last deploy.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub late_crashes: Vec<CrashReport>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub maintenance: Option<Arc<Maintenance>>,
    #[serde(default, skip_serializing_if = "Https::is_empty")]
    pub https: Arc<Https>,
    #[serde(default, skip_serializing_if = "ListedDomains::is_unused")]
    pub listed: Arc<ListedDomains>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub site_failure: Option<Arc<SiteFailure>>,
    /// Stays until an instance is healthy, so that only one is tried.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stuck_replacement: Option<StuckReplacement>,
    /// Set while `spec` belongs to a deploy that is still running.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub spec_trial: Option<Arc<SpecTrial>>,
    #[serde(default, skip_serializing_if = "Learned::is_empty")]
    pub learned: Arc<Learned>,
    /// Empty unless the spec has `instances`.
    #[serde(default, skip_serializing_if = "Placement::is_empty")]
    pub placement: Arc<Placement>,
    /// By the names of the schedules.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub schedules: BTreeMap<String, Arc<ScheduleRecord>>,
}

/// The instance that is replaced because all are stuck.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StuckReplacement {
    pub node: NodeId,
    /// The value of that instance's `repair` which orders the replacement.
    pub repair: u64,
}

/// The proxy responds to the app's requests with the 503 page.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Maintenance {
    pub by: Actor,
    pub since: Timestamp,
}

/// Keeps rollouts from starting, except for rollbacks and catch-ups.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Freeze {
    pub reason: String,
    pub by: Actor,
    pub since: Timestamp,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Removal {
    KeepFiles,
    /// Also empties the release roots.
    Purge,
}

/// Identifies a snapshot of the hosts' own variables, taken by a rollout. Later settings share it until the variables
/// change again, so that each host can restore them. The values never leave the host.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostVariables {
    /// Unique even if the cluster is restored from a backup and reuses plan numbers.
    pub since: Timestamp,
    /// The settings that the rollout introduced.
    pub by: SettingsId,
    /// The names of the variables that had changed.
    pub changed: BTreeSet<String>,
}

/// A revision that the app was committed to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistoryEntry {
    #[serde(rename = "pair")]
    pub revision: RevisionId,
    /// `None` for the revision that was running when the history started.
    pub rollout: Option<RolloutId>,
    pub by: Option<FactOrText<Actor>>,
    pub at: Timestamp,
}

impl App {
    #[must_use]
    pub fn name(&self) -> &AppName {
        &self.spec.name
    }

    /// Whether visitors are meant to get the 503 page, which is also the case before the first deploy has finished.
    #[must_use]
    pub const fn is_offline_on_purpose(&self) -> bool {
        self.maintenance.is_some() || !self.running || self.current.is_none() || self.removal.is_some()
    }

    /// What the proxies serve: the applied `[proxy]`, or else the one that the app still runs with. During a deploy, it
    /// combines both specs.
    #[must_use]
    pub fn proxy(&self) -> Option<&Proxy> {
        let running = || self.settings.get(&self.current.as_ref()?.settings)?.proxy.as_deref();
        self.proxy_on_trial().or(self.spec.proxy.as_deref()).or_else(running)
    }

    /// The paths that visitors must not reach. A release that is on trial may already respond at the next one.
    #[must_use]
    pub fn hidden_paths(&self) -> BTreeSet<String> {
        let proxies = self.proxy().into_iter().chain(self.spec.proxy.as_deref());
        proxies.filter_map(|proxy| proxy.domains_from.clone()).collect()
    }

    fn proxy_on_trial(&self) -> Option<&Proxy> {
        Some(&self.spec_trial.as_ref()?.site.as_ref()?.meanwhile)
    }

    /// The spec that an instance with these settings runs and is served with.
    #[must_use]
    pub fn spec_with(&self, settings: SettingsId) -> AppSpec {
        let mut spec = self.applied_with(settings);
        if let (Some(proxy), Some(meanwhile)) = (&mut spec.proxy, self.proxy_on_trial()) {
            (**proxy).clone_from(meanwhile);
        }
        spec
    }

    /// The most recently applied spec, with these settings.
    pub(super) fn applied_with(&self, settings: SettingsId) -> AppSpec {
        match self.settings.get(&settings) {
            Some(earlier) => self.spec.with_settings_of(earlier),
            None => self.spec.clone(),
        }
    }

    /// The spec that returns if the running deploy fails.
    #[must_use]
    pub fn previous_spec(&self) -> Option<&AppSpec> {
        self.spec_trial.as_ref().map(|trial| &trial.previous)
    }

    /// The spec that a VM with these settings was started with. `None` for settings that an earlier app left on the
    /// nodes: their entry in `settings` is only a stand-in for a rollback, and has no host variables.
    #[must_use]
    pub fn deployed_settings(&self, settings: SettingsId) -> Option<&AppSpec> {
        if self.variables.contains_key(&settings) {
            self.settings.get(&settings).map(Arc::as_ref)
        } else {
            None
        }
    }

    /// Why a VM with the settings `from` cannot overlap with one that has `next`; `None` if it can.
    #[must_use]
    pub fn against_overlap(&self, from: SettingsId, next: &AppSpec) -> Option<&'static str> {
        match self.deployed_settings(from) {
            Some(known) => known.against_overlap(next),
            None => Some("the settings of the running VM are unknown"),
        }
    }

    /// Whether both versions have been committed, and `one` first.
    #[must_use]
    pub fn was_committed_before(&self, one: &ReleaseVersion, other: &ReleaseVersion) -> bool {
        let order = |version| self.committed.iter().position(|known| known == version);
        order(one).zip(order(other)).is_some_and(|(one, other)| one < other)
    }

    /// Whether the revisions differ at most in their settings ids, as after a restart.
    #[must_use]
    pub fn is_same(&self, one: &RevisionId, other: &RevisionId) -> bool {
        one.is_of(&other.release()) && self.are_alike(one.settings, other.settings, AppSpec::has_settings_of)
    }

    /// Whether the revisions differ at most in the values of secrets.
    #[must_use]
    pub fn is_same_but_for_secrets(&self, one: &RevisionId, other: &RevisionId) -> bool {
        let is_alike = |one: &AppSpec, other: &AppSpec| {
            AppSpec { secrets: other.secrets.clone(), ..one.clone() }.has_settings_of(other)
        };
        one.is_of(&other.release()) && self.are_alike(one.settings, other.settings, is_alike)
    }

    /// Whether both settings have the same host variables, and specs that are alike.
    fn are_alike(
        &self,
        one: SettingsId,
        other: SettingsId,
        is_alike: fn(&AppSpec, &AppSpec) -> bool,
    ) -> bool {
        let since = |settings| self.variables.get(&settings).map(|variables| variables.since);
        let specs = self.settings.get(&one).zip(self.settings.get(&other));
        one == other || (specs.is_some_and(|(one, other)| is_alike(one, other)) && since(one) == since(other))
    }

    fn specs_start_alike(&self, one: &RevisionId, other: &RevisionId) -> bool {
        match (self.settings.get(&one.settings), self.settings.get(&other.settings)) {
            (Some(one), Some(other)) => one.starts_like(other),
            (None, _) | (_, None) => false,
        }
    }

    /// The names of the host variables that change when rolling back from `from` to `to`. When moving forward, each
    /// host detects the changes itself.
    #[must_use]
    pub fn variables_to_restore(&self, from: SettingsId, to: SettingsId) -> BTreeSet<String> {
        let since = |settings| self.variables.get(&settings).map(|variables| variables.since);
        let (Some(from), Some(to)) = (since(from), since(to)) else { return BTreeSet::new() };
        let between =
            self.variables.values().filter(|variables| to < variables.since && variables.since <= from);
        between.flat_map(|variables| variables.changed.clone()).collect()
    }

    /// The applied spec, and the one with the settings that this node starts the app with.
    pub(super) fn specs_on(&self, node: NodeId) -> Vec<AppSpec> {
        let settled = self.instances.get(&node).and_then(|instance| instance.settled.as_ref());
        let running = settled.map(|revision| self.spec_with(revision.settings));
        running.into_iter().chain([self.spec.clone()]).collect()
    }

    /// Whether this change of a node's labels selects or deselects the node, or changes a value that the app uses there.
    #[must_use]
    pub fn is_affected_by_labels(&self, before: &NodeRecord, after: &NodeRecord) -> bool {
        let specs =
            if self.instances.contains_key(&before.id) { self.specs_on(before.id) } else { Vec::new() };
        let changes_value = |label: &String| {
            before.labels.get(label) != after.labels.get(label)
                && specs.iter().any(|spec| spec.uses_label(label))
        };
        let moves_for = |spec: &AppSpec| before.carries(&spec.placement) != after.carries(&spec.placement);
        let moves = moves_for(&self.spec) || self.previous_spec().is_some_and(moves_for);
        self.removal.is_none()
            && (moves || before.labels.keys().chain(after.labels.keys()).any(changes_value))
    }

    pub(super) fn instances_besides(&self, node: NodeId) -> impl Iterator<Item = &Instance> {
        self.instances.iter().filter(move |(other, _)| **other != node).map(|(_, instance)| &**instance)
    }

    /// Whether the app is being removed from this node.
    #[must_use]
    pub fn ends_on(&self, node: NodeId) -> bool {
        let instance = self.instances.get(&node);
        instance.is_some_and(|instance| self.removal.is_some() || instance.leaves)
    }

    /// Whether at most one instance may run.
    #[must_use]
    pub fn is_singleton(&self) -> bool {
        self.spec.instances == Some(1)
    }

    /// The schedules that fire. Those of a deploy wait for its commit, because they may need its code.
    #[must_use]
    pub fn active_schedules(&self) -> &[Schedule] {
        match self.current.is_some() && self.removal.is_none() {
            true => &self.previous_spec().unwrap_or(&self.spec).schedules,
            false => &[],
        }
    }

    /// The runs of its schedules that may be running, by the name of the schedule.
    pub fn open_runs(&self) -> impl Iterator<Item = (&str, &Run)> {
        self.schedules.iter().filter_map(|(name, record)| Some((name.as_str(), record.open_run()?)))
    }

    /// Whether the app is behind the proxy on any node, or will be after the next rollout.
    #[must_use]
    pub fn uses_proxy(&self) -> bool {
        let mut settled = self.instances.values().filter_map(|instance| instance.settled.as_ref());
        self.spec.is_behind_proxy()
            || settled.any(|revision| {
                self.settings.get(&revision.settings).is_some_and(|spec| spec.is_behind_proxy())
            })
    }

    /// Whether the instance is already settled on `revision`, or on an equivalent one.
    #[must_use]
    pub fn is_settled_on(&self, instance: &Instance, revision: &RevisionId) -> bool {
        instance.settled.as_ref().is_some_and(|settled| {
            settled == revision
                || (settled.is_of(&revision.release())
                    && self.specs_start_alike(settled, revision)
                    && self.variables_to_restore(settled.settings, revision.settings).is_empty())
        })
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Instance {
    /// The revision that the cluster last made permanent on this node.
    pub settled: Option<RevisionId>,
    /// Reported by the agent; `None` until the first report.
    pub observed: Option<Observation>,
    /// Reported by the agent; `None` if unknown.
    pub healthy: Option<bool>,
    /// The newest order, which supersedes all earlier ones.
    pub assignment: Option<Assignment>,
    /// The revision of the last failed catch-up, which is not retried without `node repair`.
    pub catch_up_failed: Option<RevisionId>,
    /// The node gets this revision only once it is healthy: an operator skipped it, or it was failing and a catch-up
    /// did not help.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub catch_up_when_healthy: Option<RevisionId>,
    /// Incremented by `node repair`; the agent repairs once per increment.
    pub repair: u64,
    /// Reported by the agent: settings that have changed on the host since the VM started.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub differs: BTreeSet<String>,
    /// The app is being removed from this node, which does not match the spec.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub leaves: bool,
    /// When the node last got the turn to replace it for being unhealthy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replaced_at: Option<Timestamp>,
    /// Reported by the host, from format 16 on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data: Option<Arc<HostData>>,
}

/// An order to one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Assignment {
    /// The newest generation wins, across the whole cluster.
    pub generation: Generation,
    /// The node follows this rollout's copy of the spec.
    pub rollout: RolloutId,
    pub order: Order,
    pub from: Option<RevisionId>,
    pub to: RevisionId,
    pub method: Method,
    /// The node's zero-based position in the plan.
    pub position: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Order {
    /// Fetch, verify, place and check the release. Loads no code.
    Prepare,
    /// Install as a trial, verify, bake, report the verdict, and keep watching.
    Upgrade,
    /// Drain old code, report ready-to-commit, and keep watching.
    Drain,
    /// Make the release permanent, and install it again if the trial was lost. The decision is final.
    Commit,
    /// Roll back to `from`, trying each strategy in fallback order.
    Revert,
}

impl Instance {
    /// Whether an order to roll back or commit is pending. It may outlive its rollout, and no other order may replace
    /// it.
    #[must_use]
    pub fn must_revert_or_commit(&self) -> bool {
        self.assignment.as_ref().is_some_and(|assignment| match assignment.order {
            Order::Revert | Order::Commit => true,
            Order::Prepare | Order::Upgrade | Order::Drain => false,
        })
    }

    /// Whether it may run a revision that a rollout has not accepted yet, or has rejected.
    #[must_use]
    pub fn may_be_on_trial(&self) -> bool {
        let is_ordered =
            self.assignment.as_ref().is_some_and(|assignment| assignment.order != Order::Prepare);
        is_ordered || self.observed.as_ref().is_some_and(|seen| seen.condition == Condition::Trial)
    }

    /// How the app is known to be failing on this node. One that is not installed, or runs without relupd, is not.
    #[must_use]
    pub fn failing(&self) -> Option<Failing> {
        let is_managed = |seen: &&Observation| seen.permanent.is_some() && seen.without_relupd().is_none();
        match self.observed.as_ref().filter(is_managed)?.running {
            Running::Down => Some(Failing::Down),
            Running::Unknown { .. } => Some(Failing::Unresponsive),
            Running::Up { .. } => (self.healthy == Some(false)).then_some(Failing::Unhealthy),
        }
    }

    /// Whether the node has no known installation and no pending order.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        let installed = self.observed.as_ref().is_some_and(|observed| observed.permanent.is_some());
        self.settled.is_none() && self.assignment.is_none() && !installed
    }
}
