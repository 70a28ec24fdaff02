//! S23 and S24: what runs once in the cluster. An app with `instances = 1` never runs on two hosts, and a firing of a
//! schedule runs at most once, alone, and is never missed without an alert.

use super::violation::{Violation, broken};
use jiff::{SignedDuration, Timestamp};
use relupd_core::ids::{AppName, CommandId, NodeId};
use relupd_core::state::ClusterState;
use relupd_core::state::app::App;
use relupd_core::state::app::schedule::{Run, ScheduleRecord, Trouble};
use relupd_core::state::rollout::task::TaskEnd;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Every simulated schedule fires this often.
const PERIOD: SignedDuration = SignedDuration::from_mins(1);

/// In a cluster that has settled, a schedule gets a run or a trouble within this time.
const NOTICED_WITHIN: Duration = Duration::from_secs(180);

#[derive(Debug, Default)]
pub struct Singletons {
    /// The removed hosts that had a lease with an end. The operator has vouched for any other.
    leased_at_removal: BTreeSet<(AppName, NodeId)>,
    /// The hosts that have had a lease ever since the app became a singleton. They have yet to stop it.
    inherited: BTreeMap<AppName, BTreeSet<NodeId>>,
}

impl Singletons {
    pub fn note(&mut self, state: &ClusterState) {
        self.inherited.retain(|name, _| state.apps.get(name).is_some_and(App::is_singleton));
        for (name, app) in state.apps.iter().filter(|(_, app)| app.is_singleton()) {
            let inherited = self.inherited.entry(name.clone());
            let inherited = inherited.or_insert_with(|| app.placement.leases.keys().copied().collect());
            inherited.retain(|node| app.placement.leases.contains_key(node));
            let leases = app.placement.leases.iter();
            let removed = leases.filter(|(node, lease)| lease.expires && state.present(**node).is_err());
            self.leased_at_removal.extend(removed.map(|(node, _)| (name.clone(), *node)));
        }
    }

    /// S23. Checked when an app starts on a host. `running`: the hosts that run it now.
    pub fn a_singleton_runs_on_one_host(
        &self,
        state: &ClusterState,
        name: &AppName,
        mut running: Vec<NodeId>,
    ) -> Option<Violation> {
        let app = state.apps.get(name).filter(|app| app.is_singleton())?;
        running.retain(|node| {
            state.present(*node).is_ok() || self.leased_at_removal.contains(&(name.clone(), *node))
        });
        let is_converting =
            self.inherited.get(name).is_none_or(|hosts| running.iter().all(|node| hosts.contains(node)));
        (running.len() > 1 && !is_converting).then(|| {
            broken("S23", format!("{name} runs on {running:?}; the leases are {:?}", app.placement.leases))
        })
    }
}

/// Each simulated app has at most one schedule.
#[derive(Debug, Default)]
pub struct Firings {
    /// The runs that have started, for as long as their schedule has existed.
    started: BTreeMap<AppName, Vec<(CommandId, Option<Timestamp>)>>,
    /// The true time at which each schedule last changed.
    changed_at: BTreeMap<AppName, Duration>,
}

impl Firings {
    /// S24. Checked when a run starts. `is_running`: whether any host is running the run with this id.
    pub fn a_firing_runs_once_and_alone(
        &mut self,
        app: &AppName,
        run: &Run,
        is_running: impl Fn(CommandId) -> bool,
    ) -> Option<Violation> {
        let started = self.started.entry(app.clone()).or_default();
        let detail = if started.iter().any(|(id, due)| *id == run.id || (due.is_some() && *due == run.due)) {
            Some(format!("{app}: the run for {:?} starts a second time", run.due))
        } else {
            let other = started.iter().find(|(id, _)| is_running(*id));
            other.map(|(other, _)| format!("{app}: run {} starts beside run {other}", run.id))
        };
        started.push((run.id, run.due));
        detail.map(|detail| broken("S24", detail))
    }

    /// S24. Checked for each entry: a run that leaves out a firing, or does not succeed, leaves a trouble.
    pub fn nothing_is_missed_silently(
        &mut self,
        now: Duration,
        before: &ClusterState,
        after: &ClusterState,
    ) -> Option<Violation> {
        self.started.retain(|app, _| record(after, app).is_some());
        after.apps.keys().find_map(|app| {
            let (old, new) = (record(before, app), record(after, app)?);
            if old == Some(new) {
                return None;
            }
            self.changed_at.insert(app.clone(), now);
            let (old, run) = (old?, new.runs.last()?);
            let has = |is_it: fn(&Trouble) -> bool| new.troubles.iter().any(|(trouble, _)| is_it(trouble));
            let is_new = old.runs.last().is_none_or(|last| last.id != run.id);
            let skips = is_new && run.due.is_some_and(|due| !old.handled.contains(due - PERIOD));
            let has_failed = old.open_run().is_some()
                && matches!(run.end, Some((TaskEnd::Failed { .. } | TaskEnd::Unknown, _)));
            let is_silent = (skips && !has(|trouble| matches!(trouble, Trouble::Missed(_))))
                || (has_failed && !has(Trouble::is_failure));
            is_silent.then(|| broken("S24", format!("{app}: no trouble is recorded for {run:?}")))
        })
    }

    /// S24. Checked at the end: no schedule has stopped firing without a trouble.
    pub fn every_schedule_fires_or_has_a_trouble(
        &self,
        now: Duration,
        state: &ClusterState,
    ) -> Option<Violation> {
        let (app, _) = self.changed_at.iter().find(|(app, at)| {
            let is_quiet = record(state, app)
                .is_some_and(|record| record.troubles.iter().all(|(it, _)| it.is_failure()));
            is_quiet && now.saturating_sub(**at) > NOTICED_WITHIN
        })?;
        Some(broken("S24", format!("{app}: the schedule has stopped firing: {:?}", record(state, app))))
    }
}

fn record<'s>(state: &'s ClusterState, app: &AppName) -> Option<&'s ScheduleRecord> {
    state.apps.get(app)?.schedules.values().next().map(AsRef::as_ref)
}
