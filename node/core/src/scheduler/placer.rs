//! Decides when an instance of an app with `instances` moves to another host. A healthy instance never does.

use super::hosts::{self, FreeMemory};
use super::stopwatches::Stopwatches;
use crate::ids::{AppName, NodeId};
use crate::rollout::plan::is_held_back;
use crate::state::ClusterState;
use crate::state::app::{App, Instance};
use crate::state::command::Command;
use crate::state::rollout::Step;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How long a host must be silent, or do nothing about its instance, before another takes its place.
const DEAD_AFTER: Duration = Duration::from_secs(60);
/// How long a host is passed over after it has failed to start an app. It doubles with each failure.
const FIRST_PAUSE: Duration = Duration::from_secs(60);
const LONGEST_PAUSE: Duration = Duration::from_mins(15);

#[derive(Debug, Default)]
pub(super) struct Placer {
    /// How long each node has been silent while this leader was watching.
    silent: BTreeMap<NodeId, Duration>,
    /// The hosts that have not begun to run their instance.
    idle: Stopwatches<(AppName, NodeId)>,
    failures: BTreeMap<(AppName, NodeId), Failures>,
}

/// A host's consecutive failures to start an app.
#[derive(Debug, Default)]
struct Failures {
    /// The last failure is still what the state shows.
    is_current: bool,
    pause: Duration,
    left: Duration,
}

impl Placer {
    pub(super) fn review(
        &mut self,
        state: &ClusterState,
        silence: &BTreeMap<NodeId, Duration>,
        free: &FreeMemory,
        step: Duration,
    ) -> Vec<Command> {
        let watched =
            silence.iter().map(|(node, silent)| (*node, (self.silent_for(*node) + step).min(*silent)));
        self.silent = watched.collect();
        let apps = || state.apps.values().filter(|app| app.spec.instances.is_some() && app.removal.is_none());
        let chosen = || apps().flat_map(|app| app.placement.hosts.iter().map(move |node| (app, *node)));
        let idle = chosen().filter(|(app, node)| free.contains_key(node) && is_idle(app, *node));
        self.idle.advance(idle.map(|(app, node)| (app.name().clone(), node)), step);
        let failed = chosen().filter(|(app, node)| self.has_failed(app, *node));
        let failed = failed.map(|(app, node)| (app.name().clone(), node)).collect();
        self.count_failures(state, &failed, step);
        apps().filter_map(|app| self.place(state, app, free)).collect()
    }

    fn silent_for(&self, node: NodeId) -> Duration {
        self.silent.get(&node).copied().unwrap_or_default()
    }

    fn has_failed(&self, app: &App, node: NodeId) -> bool {
        was_not_installed(app, node) || self.idle.of(&(app.name().clone(), node)) >= DEAD_AFTER
    }

    fn count_failures(&mut self, state: &ClusterState, failed: &BTreeSet<(AppName, NodeId)>, step: Duration) {
        self.failures.retain(|key @ (app, node), failures| {
            failures.left = failures.left.saturating_sub(step);
            failures.is_current &= failed.contains(key);
            let has_recovered = |app: &App| {
                app.instances
                    .get(node)
                    .is_some_and(|instance| instance.settled.is_some() && instance.is_healthy())
            };
            state.apps.get(app).is_some_and(|app| !has_recovered(app))
        });
        for key in failed {
            let failures = self.failures.entry(key.clone()).or_default();
            if !failures.is_current {
                let pause = (failures.pause * 2).clamp(FIRST_PAUSE, LONGEST_PAUSE);
                *failures = Failures { is_current: true, pause, left: pause };
            }
        }
    }

    fn is_paused(&self, app: &App, node: NodeId) -> bool {
        self.failures.get(&(app.name().clone(), node)).is_some_and(|failures| !failures.left.is_zero())
    }

    fn place(&self, state: &ClusterState, app: &App, free: &FreeMemory) -> Option<Command> {
        let (unfit, fit): (BTreeSet<NodeId>, BTreeSet<NodeId>) =
            app.placement.hosts.iter().partition(|node| self.is_unfit(state, app, **node));
        let mut free = free.clone();
        free.retain(|node, _| !self.is_paused(app, *node));
        let mut hosts = hosts::fill(state, app, fit, &free);
        // A host that nothing can replace may still recover.
        let missing = hosts::wanted(app).saturating_sub(hosts.len());
        hosts.extend(unfit.into_iter().take(missing));

        let stays = app.instances.iter().filter(|(node, instance)| !instance.leaves && !hosts.contains(node));
        let leaving = stays.map(|(node, _)| *node).filter(|node| self.may_leave(state, app, &hosts, *node));
        let leaving = BTreeMap::from_iter(leaving.map(|node| (node, self.silent_for(node))));
        let retries = hosts.iter().any(|node| was_not_installed(app, *node) && !self.is_paused(app, *node));
        (hosts != app.placement.hosts || !leaving.is_empty() || retries).then(|| Command::PlaceInstances {
            app: app.name().clone(),
            basis: app.basis,
            hosts,
            leaving,
        })
    }

    /// Whether another host should take this one's place.
    fn is_unfit(&self, state: &ClusterState, app: &App, node: NodeId) -> bool {
        let Ok(record) = state.present(node) else { return true };
        if app.has_own_data_on(node) {
            return false;
        }
        if self.silent_for(node) >= DEAD_AFTER {
            return !app.placement.is_held_indefinitely_by(node);
        }
        app.rollout.is_none()
            && (record.stops_apps() || !record.carries(&app.spec.placement) || self.has_failed(app, node))
    }

    /// Whether to remove the app from a host that is not among its `hosts`. An instance that works stays until its
    /// successors do or, for a singleton, until they are waiting for it.
    fn may_leave(&self, state: &ClusterState, app: &App, hosts: &BTreeSet<NodeId>, node: NodeId) -> bool {
        let rollout = app.rollout.and_then(|id| state.rollout(id).ok());
        let step_of = |node: &NodeId| Some(&rollout?.nodes.get(node)?.step);
        if app.has_own_data_on(node) {
            return false;
        }
        if self.silent_for(node) >= DEAD_AFTER {
            return true;
        }
        if step_of(&node).is_some_and(|step| !matches!(step, Step::Skipped { .. })) {
            return false;
        }
        let is_serving = |node: &NodeId| {
            app.instances
                .get(node)
                .is_some_and(|instance| instance.settled.is_some() && instance.is_healthy())
        };
        let is_waiting = |node: &NodeId| {
            let is_installed = app.instances.get(node).is_some_and(|instance| !instance.is_empty());
            step_of(node)
                .map_or(is_installed && rollout.is_none(), |step| matches!(step, Step::Prepared { .. }))
        };
        let is_replaced = match app.is_singleton() {
            true => hosts.iter().any(is_waiting) || !app.placement.leases.contains_key(&node),
            false => rollout.is_none() && hosts.len() >= hosts::wanted(app) && hosts.iter().all(is_serving),
        };
        let is_useless = app.instances.get(&node).is_some_and(|instance| instance.is_empty())
            || !app.running
            || state.present(node).is_ok_and(|record| record.stops_apps());
        is_replaced || is_useless
    }
}

/// Whether the catch-up that would have brought the app to this host has failed.
fn was_not_installed(app: &App, node: NodeId) -> bool {
    let has_failed = |instance: &Instance| instance.settled.is_none() && is_held_back(app, instance);
    app.rollout.is_none() && app.instances.get(&node).is_some_and(|instance| has_failed(instance))
}

/// Whether the host should run the app, but has neither looked at it nor taken its lease, as when it is not set up.
fn is_idle(app: &App, node: NodeId) -> bool {
    let Some(instance) = app.instances.get(&node) else { return false };
    let has_not_begun = match instance.settled {
        Some(_) => app.offers_lease_to(node),
        None => instance.observed.is_none(),
    };
    app.running && app.current.is_some() && app.rollout.is_none() && has_not_begun
}
