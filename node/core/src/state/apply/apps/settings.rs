//! Stores the settings that apps run with, and the revisions that they can roll back to.

use crate::driver::Observation;
use crate::format::{FactOrText, Format};
use crate::ids::{AppName, RolloutId, SettingsId};
use crate::spec::AppSpec;
use crate::state::ClusterState;
use crate::state::app::{App, HistoryEntry, HostVariables, Instance};
use crate::state::apply::Context;
use crate::state::migrate::rules::Change;
use crate::state::release::RevisionId;
use crate::state::rollout::purpose::Purpose;
use crate::state::rollout::{Because, Plan};
use jiff::{SignedDuration, Timestamp};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The number of revisions to keep as rollback targets.
const MAX_HISTORY: usize = 20;

impl ClusterState {
    /// The revision with the settings id of the next plan.
    pub(in crate::state) fn with_next_settings(&self, revision: &RevisionId) -> RevisionId {
        RevisionId { settings: SettingsId(self.next.plan), ..revision.clone() }
    }

    /// Stores a copy of the revision's settings with other versions of secrets, under the next plan's number. The plan's
    /// checks need it before the rollout starts. If none does, the end of the app's next rollout drops it.
    pub(in crate::state) fn store_with_secrets(
        &mut self,
        app: &AppName,
        base: &RevisionId,
        secrets: &BTreeMap<String, u64>,
    ) -> RevisionId {
        let revision = self.with_next_settings(base);
        if let Some(app) = self.apps.get_mut(app) {
            let mut spec = AppSpec::clone(app.settings.get(&base.settings).map_or(&app.spec, Arc::as_ref));
            spec.secrets.extend(secrets.clone());
            app.settings.insert(revision.settings, Arc::new(spec));
            if let Some(variables) = app.variables.get(&base.settings).cloned() {
                app.variables.insert(revision.settings, variables);
            }
        }
        revision
    }

    /// Skips the settings numbers that a node reports. Its release root may come from another cluster, and the node would
    /// take new settings with such a number for the ones that it already runs.
    pub(in crate::state) fn skip_used_settings(&mut self, observation: &Observation) {
        if !self.format.has(Change::FreshNumbers) {
            return;
        }
        for revision in observation.permanent.iter().chain(observation.revision()) {
            // An app reports its own number, and must not be able to exhaust them.
            if let Ok(used) = u32::try_from(revision.settings.0) {
                self.next.plan = self.next.plan.max(u64::from(used) + 1);
            }
        }
    }

    /// Stores the settings that the plan introduces, under the plan's number.
    pub(in crate::state) fn keep_settings(&mut self, context: Context<'_>, plan: &Plan) {
        if !self.format.has(Change::Revisions) {
            return;
        }
        let app = self.apps.get_mut(&plan.app);
        if let Some(app) = app.filter(|app| !app.settings.contains_key(&plan.to.settings)) {
            app.keep_settings(plan, context.at, self.format);
        }
    }

    /// Adds the revision that a rollout committed to the app's history. A rollback drops the entries after its target.
    pub(in crate::state) fn remember(&mut self, context: Context<'_>, id: RolloutId) {
        if !self.format.has(Change::Revisions) {
            return;
        }
        let Some(rollout) = self.rollouts.get(&id) else {
            return;
        };
        let Some(app) = self.apps.get_mut(&rollout.plan.app) else { return };
        let revision = rollout.plan.to.clone();
        if rollout.plan.purpose != Purpose::CatchUp && app.current.as_ref() == Some(&revision) {
            let returns = rollout.plan.purpose == Purpose::Rollback;
            let by = Some(rollout.started_by.clone());
            if self.format.has(Change::VersionOrder) && !app.committed.contains(&revision.version) {
                Arc::make_mut(&mut app.committed).push(revision.version.clone());
            }
            if returns && self.format.has(Change::RollbackTargets) {
                app.forget_undone(&revision, self.format);
            }
            app.remember(HistoryEntry { revision, rollout: Some(id), by, at: context.at }, returns);
        }
    }
}

impl App {
    /// Stores the spec as the plan's settings. It has not changed since planning, or the plan would be stale. A restart
    /// reuses the current settings, whatever has been applied since.
    fn keep_settings(&mut self, plan: &Plan, at: Timestamp, format: Format) {
        let is_restart = plan.steps.iter().any(|step| step.because == FactOrText::Fact(Because::Ordered));
        let current = self.current.as_ref().map(|current| current.settings);
        let reused = if is_restart { current } else { None };
        let mut spec = reused.map_or_else(|| self.spec.clone(), |current| self.spec_with(current));
        if let Some(deployed) = reused.and_then(|current| self.settings.get(&current))
            && format.has(Change::WritablePaths)
        {
            spec.paths = deployed.paths.clone();
        }
        let changed: BTreeSet<String> =
            self.instances.values().flat_map(|instance| instance.differs.clone()).collect();
        // Timestamps must increase, regardless of the hosts' clocks.
        let newest = self.variables.values().map(|variables| variables.since).max();
        let next = newest.and_then(|newest| newest.checked_add(SignedDuration::from_nanos(1)).ok());
        let at = next.map_or(at, |next| at.max(next));
        let known = current.and_then(|current| self.variables.get(&current));
        let kept = if is_restart || changed.is_empty() { known.cloned() } else { None };
        self.settings.insert(plan.to.settings, Arc::new(spec));
        self.variables.insert(
            plan.to.settings,
            kept.unwrap_or(HostVariables { since: at, by: plan.to.settings, changed }),
        );
    }

    /// Drops the releases that a rollback undid from the history, or the next rollback would return to one of them. This
    /// covers a rollback that keeps the settings or the secrets, and so leads to a revision that is not in the history.
    fn forget_undone(&mut self, to: &RevisionId, format: Format) {
        if self.history.iter().any(|past| past.revision == *to) {
            return;
        }
        let is_base = |past: &HistoryEntry| {
            format >= Format::OF_0_7 && self.is_same_but_for_secrets(&past.revision, to)
        };
        let of_release = || self.history.iter().rposition(|past| past.revision.is_of(&to.release()));
        if let Some(last) = self.history.iter().rposition(is_base).or_else(of_release) {
            self.history.truncate(last + 1);
        }
    }

    fn remember(&mut self, past: HistoryEntry, returns: bool) {
        let known = self.history.iter().rposition(|known| known.revision == past.revision);
        if let Some(known) = known.filter(|known| returns || known + 1 == self.history.len()) {
            self.history.truncate(known + 1);
            return;
        }
        // A restart deploys an identical revision, so the entry before it is not a useful rollback target.
        if self.history.last().is_some_and(|last| self.is_same(&last.revision, &past.revision)) {
            self.history.pop();
        }
        self.history.push(past);
        let forgotten = self.history.len().saturating_sub(MAX_HISTORY);
        self.history.drain(..forgotten);
    }

    /// Drops the settings that nothing refers to. Call it when no rollout is running.
    pub(in crate::state) fn forget_settings(&mut self) {
        let past = self
            .history
            .iter()
            .map(|past| &past.revision)
            .chain(&self.current)
            .chain(self.open_runs().map(|(_, run)| &run.revision))
            .map(|revision| revision.settings);
        let needed: BTreeSet<SettingsId> =
            self.instances.values().flat_map(|one| settings_of(one)).chain(past).collect();
        self.settings.retain(|settings, _| needed.contains(settings));
        // Keep the newest timestamp, because the next one must be later.
        let newest = self.variables.values().map(|variables| variables.since).max();
        self.variables
            .retain(|settings, variables| needed.contains(settings) || Some(variables.since) == newest);
        self.forget_secrets();
    }
}

/// The settings that a node runs with or may need.
pub(in crate::state) fn settings_of(instance: &Instance) -> Vec<SettingsId> {
    let ordered = instance.assignment.iter().flat_map(|order| order.from.iter().chain([&order.to]));
    let revisions = instance.settled.iter().chain(&instance.catch_up_failed).chain(ordered);
    let observed = instance.observed.iter().flat_map(|seen| seen.permanent.iter().chain(seen.revision()));
    revisions.map(|revision| revision.settings).chain(observed.map(|revision| revision.settings)).collect()
}
