//! Converts the state when its format is raised. Logs contain raises between any two released formats, so these steps are
//! frozen.

use super::rules::Change;
use crate::format::Format;
use crate::ids::{ReleaseVersion, SettingsId};
use crate::spec::{
    AlreadyUnhealthy, ExplicitRefusals, GateAction, OldCode, ReleaseTraits, Signal, Unreachable,
    UpgradePolicy,
};
use crate::state::ClusterState;
use crate::state::app::{HistoryEntry, HostVariables};
use crate::state::secret::SecretOrigin;
use jiff::Timestamp;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

impl ClusterState {
    /// Fills in what the format `to` stores, and the current one lacks. `at` is the time of the raise.
    pub(in crate::state) fn migrate(&mut self, to: Format, at: Timestamp) {
        let from = self.format;
        let gains = |change| to.has(change) && !from.has(change);
        if gains(Change::Runs) {
            // There is no record of which releases have run, so assume that all have.
            let releases = Arc::make_mut(&mut self.releases).values_mut().flat_map(BTreeMap::values_mut);
            releases.for_each(|release| Arc::make_mut(release).has_run = true);
        }
        if gains(Change::Revisions) {
            self.begin_history(at);
        }
        if gains(Change::VersionOrder) {
            self.init_version_order();
        }
        if gains(Change::Rotation) {
            // There is no record of which removed nodes held the CA's key, so assume that all did.
            let removed = self.nodes.values().filter(|node| !node.is_present());
            Arc::make_mut(&mut self.authority).former_holders = removed.map(|node| node.id).collect();
        }
        if gains(Change::WritablePaths) {
            self.init_writable_paths();
        }
        if to.has(Change::KeptDefaults) && from < Format::OF_0_4 {
            self.keep_defaults_of_format_12();
        }
        if from < Format::OF_0_7 && to >= Format::OF_0_7 {
            self.withhold_unused_secrets();
            self.begin_deriving();
        }
    }

    fn withhold_unused_secrets(&mut self) {
        let mut unused = Vec::from_iter(self.early_secrets.values_mut().flat_map(BTreeMap::values_mut));
        for app in self.apps.values_mut() {
            let running = app.current.as_ref().and_then(|current| app.settings.get(&current.settings));
            let specs = Vec::from_iter(running.map(Arc::as_ref).into_iter().chain([&app.spec]));
            let is_unused = |name: &str| {
                app.spec.secrets.contains_key(name)
                    && specs.iter().all(|spec| !spec.used_secrets().contains_key(name))
            };
            unused.extend(
                app.secrets.iter_mut().filter(|(name, _)| is_unused(name)).map(|(_, versions)| versions),
            );
        }
        for secret in unused.into_iter().flat_map(BTreeMap::values_mut) {
            Arc::make_mut(secret).origin = SecretOrigin::UnusedBeforeRaise;
        }
    }

    /// A running rollout keeps its copy of the spec. A saved plan may bring a spec without defaults, so it becomes stale.
    fn begin_deriving(&mut self) {
        for app in self.apps.values_mut() {
            let current = app.current.as_ref();
            let release = current.and_then(|current| self.releases.get(&current.name)?.get(&current.version));
            let has_library = |name: &str| release.is_some_and(|release| release.library(name).is_some());
            app.spec.begin_deriving(ReleaseTraits::new(has_library, &[]).libraries);
            app.learn_from_spec();
            if self.plans.values().any(|plan| plan.app == *app.name() && plan.basis == app.basis) {
                app.basis += 1;
            }
        }
    }

    /// Reconstructs the order of versions from before format 11, as far as it is known: the releases pushed before the
    /// current version, followed by the history.
    fn init_version_order(&mut self) {
        for app in self.apps.values_mut() {
            let Some(current) = &app.current else { continue };
            let releases = self.releases.get(&current.name);
            let pushed = |version| Some(releases?.get(version)?.pushed_at);
            let mut before: Vec<_> = releases.into_iter().flat_map(BTreeMap::values).collect();
            before.retain(|release| release.has_run && Some(release.pushed_at) < pushed(&current.version));
            before.sort_by_key(|release| release.pushed_at);
            let past = app.history.iter().map(|past| &past.revision.version);
            let past: Vec<_> = past.chain([&current.version]).collect();
            let before = before.into_iter().map(|release| &release.id.version);
            let mut order: Vec<ReleaseVersion> = Vec::new();
            for version in before.filter(|version| !past.contains(version)).chain(past.iter().copied()) {
                if !order.contains(version) {
                    order.push(version.clone());
                }
            }
            app.committed = Arc::new(order);
        }
    }

    /// Starts each app's history with the revision that is running when the format is raised.
    fn begin_history(&mut self, at: Timestamp) {
        for app in self.apps.values_mut() {
            let variables = HostVariables { since: at, by: SettingsId::UNNUMBERED, changed: BTreeSet::new() };
            app.settings.insert(SettingsId::UNNUMBERED, Arc::new(app.spec.clone()));
            app.variables.insert(SettingsId::UNNUMBERED, variables);
            let running = app.rollout.and_then(|id| self.rollouts.get(&id));
            let revision = running.map_or_else(|| app.current.clone(), |rollout| rollout.previous.clone());
            let found = revision.map(|revision| HistoryEntry { revision, rollout: None, by: None, at });
            app.history = found.into_iter().collect();
        }
    }

    /// Records the applied writable paths as deployed, because earlier formats changed them without new settings.
    fn init_writable_paths(&mut self) {
        for app in self.apps.values_mut() {
            for settings in app.settings.values_mut().filter(|settings| settings.paths != app.spec.paths) {
                Arc::make_mut(settings).paths = app.spec.paths.clone();
            }
        }
    }

    /// Keeps the old defaults in every spec that will still be used: those of apps, of running rollouts, and of plans. A
    /// spec of an older format does not show which keys its file set.
    fn keep_defaults_of_format_12(&mut self) {
        for app in self.apps.values_mut() {
            app.spec.upgrade.keep_defaults_of_format_12();
        }
        for rollout in self.rollouts.values_mut().filter(|rollout| !rollout.phase.is_terminal()) {
            Arc::make_mut(rollout).spec.upgrade.keep_defaults_of_format_12();
        }
        for plan in self.plans.values_mut() {
            if let Some(proposal) = &mut Arc::make_mut(plan).proposal {
                Arc::make_mut(proposal).spec.upgrade.keep_defaults_of_format_12();
            }
        }
    }
}

impl UpgradePolicy {
    /// Sets the five keys whose defaults changed with format 13 to the values that they had before.
    fn keep_defaults_of_format_12(&mut self) {
        self.explicit = ExplicitRefusals {
            already_unhealthy: self.already_unhealthy == AlreadyUnhealthy::Refuse,
            unreachable: self.unreachable == Unreachable::Refuse,
            old_code: self.hot.old_code == OldCode::Wait,
        };
        let gates = self.gates.get_or_insert_default();
        for signal in [Signal::ServerErrors, Signal::Latency] {
            gates.actions.entry(signal).or_insert(GateAction::Warn);
        }
    }
}
