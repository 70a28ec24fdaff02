//! Apps and their instances.

use crate::driver::{Method, Observation};
use crate::format::Told;
use crate::ids::{AppName, Generation, NodeId, ReleaseVersion, RolloutId, SettingsId};
use crate::spec::AppSpec;
use crate::state::app_cluster::AppCluster;
use crate::state::command::Actor;
use crate::state::release::RevisionId;
use crate::state::secret::Secrets;
use crate::state::task::TaskOrder;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct App {
    /// As it was applied last. Its settings count from the next rollout on; `settings` has those that run.
    pub spec: AppSpec,
    /// Rises whenever something changes that a plan rests on: the spec, the matching nodes, the committed
    /// release, an instance's version, a quarantine. A plan starts only if `basis` is still the same.
    pub basis: u64,
    /// The pair that the whole app is committed to. `CommitDecided` sets it; a revert puts the previous one
    /// back.
    pub current: Option<RevisionId>,
    /// Whether its instances should run.
    pub running: bool,
    /// The running rollout, at most one (S1).
    pub rollout: Option<RolloutId>,
    /// One per node that runs the app or should run it.
    pub instances: BTreeMap<NodeId, Arc<Instance>>,
    /// The specs whose settings some node runs with, or that a way back may need. Since format 11.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub settings: BTreeMap<SettingsId, Arc<AppSpec>>,
    /// Which of the hosts' own variables belong to these settings. Since format 11.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub variables: BTreeMap<SettingsId, HostVariables>,
    /// The pairs that `relupctl rollback` leads back through, oldest first. The last one is `current`. Since
    /// format 11.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub history: Vec<Past>,
    /// The app is to end on every node, for good. Since format 11.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub removal: Option<Removal>,
    /// Since format 11.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub secrets: Secrets,
    /// Versions in the order in which the app was first committed to them. It tells a way forward from a way back. Since
    /// format 11.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub committed: Vec<ReleaseVersion>,
    /// The task that runs, or may still be running. Since format 11.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub task: Option<TaskOrder>,
    /// Since format 11.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster: Option<Arc<AppCluster>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Removal {
    KeepFiles,
    /// Also empties the release roots.
    Purge,
}

/// A moment when a rollout took the hosts' own variables as they were. Later settings keep them until they differ
/// again, so each host can bring them back. Their values never leave it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostVariables {
    /// Unique, also after the cluster was restored from a backup and numbers its plans again.
    pub since: Timestamp,
    /// The settings that came with that rollout.
    pub by: SettingsId,
    /// The names of those that differed then.
    pub changed: BTreeSet<String>,
}

/// A pair that the app was committed to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Past {
    #[serde(rename = "pair")]
    pub revision: RevisionId,
    /// `None` for the one that ran when the history began.
    pub rollout: Option<RolloutId>,
    pub by: Option<Told<Actor>>,
    pub at: Timestamp,
}

impl App {
    #[must_use]
    pub fn name(&self) -> &AppName {
        &self.spec.name
    }

    /// The app's spec with these settings. The rest is always as it was applied last.
    #[must_use]
    pub fn spec_with(&self, settings: SettingsId) -> AppSpec {
        match self.settings.get(&settings) {
            Some(earlier) => self.spec.with_settings_of(earlier),
            None => self.spec.clone(),
        }
    }

    /// Why a VM with the settings `from` cannot run beside one with `next`; `None` if it can.
    #[must_use]
    pub fn against_overlap(&self, from: SettingsId, next: &AppSpec) -> Option<&'static str> {
        match self.settings.get(&from) {
            Some(known) => known.against_overlap(next),
            None => Some("the settings of the running VM are unknown"),
        }
    }

    /// Whether both pairs are the same but for their numbers, as after a restart.
    #[must_use]
    pub fn is_same(&self, one: &RevisionId, other: &RevisionId) -> bool {
        let since =
            |revision: &RevisionId| self.variables.get(&revision.settings).map(|variables| variables.since);
        let specs = self.settings.get(&one.settings).zip(self.settings.get(&other.settings));
        let is_alike = specs.is_some_and(|(one, other)| one.has_settings_of(other));
        one.is_of(&other.release())
            && (one.settings == other.settings || (is_alike && since(one) == since(other)))
    }

    fn specs_start_alike(&self, one: &RevisionId, other: &RevisionId) -> bool {
        match (self.settings.get(&one.settings), self.settings.get(&other.settings)) {
            (Some(one), Some(other)) => one.starts_like(other),
            (None, _) | (_, None) => false,
        }
    }

    /// Names of the hosts' own variables that differ on the way from the one to an earlier one. On the way to newer
    /// ones each host knows by itself what differs.
    #[must_use]
    pub fn taken_back(&self, from: SettingsId, to: SettingsId) -> BTreeSet<String> {
        let since = |settings| self.variables.get(&settings).map(|variables| variables.since);
        let (Some(from), Some(to)) = (since(from), since(to)) else { return BTreeSet::new() };
        let between =
            self.variables.values().filter(|variables| to < variables.since && variables.since <= from);
        between.flat_map(|variables| variables.changed.clone()).collect()
    }

    /// Whether the app is to end on this node for good.
    #[must_use]
    pub fn ends_on(&self, node: NodeId) -> bool {
        let instance = self.instances.get(&node);
        instance.is_some_and(|instance| self.removal.is_some() || instance.leaves)
    }

    /// Whether this node is where `pair` would bring it.
    #[must_use]
    pub fn is_settled_on(&self, instance: &Instance, revision: &RevisionId) -> bool {
        instance.settled.as_ref().is_some_and(|settled| {
            settled == revision
                || (settled.is_of(&revision.release())
                    && self.specs_start_alike(settled, revision)
                    && self.taken_back(settled.settings, revision.settings).is_empty())
        })
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Instance {
    /// The pair that the cluster last brought this node to for good.
    pub settled: Option<RevisionId>,
    /// From its agent; `None` until the first report.
    pub observed: Option<Observation>,
    /// From its agent; `None` is unknown.
    pub healthy: Option<bool>,
    /// The newest order; older ones are void.
    pub assignment: Option<Assignment>,
    /// The pair of the last failed catch-up, which is not repeated without `node repair`.
    pub catch_up_failed: Option<RevisionId>,
    /// Rises with every `node repair`; the agent repairs once for each.
    pub repair: u64,
    /// From its agent: settings that have changed on the host since the VM started. Since format 11.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub differs: BTreeSet<String>,
    /// The app is to end on this node, which the spec no longer matches. Since format 11.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub leaves: bool,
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
    /// The node's place in the plan, from 0.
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
    /// Return to `from`, rung by rung.
    Revert,
}

impl Instance {
    /// Whether an order to revert or commit is pending. It may outlive its rollout, and no other order may
    /// replace it.
    #[must_use]
    pub fn must_revert_or_commit(&self) -> bool {
        self.assignment.as_ref().is_some_and(|assignment| match assignment.order {
            Order::Revert | Order::Commit => true,
            Order::Prepare | Order::Upgrade | Order::Drain => false,
        })
    }

    /// Whether nothing is installed here, as far as known, and nothing is ordered.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        let installed = self.observed.as_ref().is_some_and(|observed| observed.permanent.is_some());
        self.settled.is_none() && self.assignment.is_none() && !installed
    }
}
