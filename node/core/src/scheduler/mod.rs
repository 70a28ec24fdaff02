//! The leader's decisions about what runs where and when: the hosts of apps with `instances`, the end of their leases,
//! and the runs of schedules. Has no side effects, and holds nothing that a new leader needs in order to take over.

pub mod hosts;
mod placer;
pub mod runner;
pub mod runs;
mod stopwatches;

use crate::clock::Monotonic;
use crate::ids::{AppName, NodeId};
use crate::lease::EXPIRES_AFTER;
use crate::state::ClusterState;
use crate::state::command::Command;
use hosts::FreeMemory;
use jiff::Timestamp;
use placer::Placer;
use runs::{RunPlanner, Zones};
use std::collections::BTreeMap;
use std::time::Duration;
use stopwatches::Stopwatches;

/// How often to review the state while it [has work](has_work).
pub const REVIEW_EVERY: Duration = Duration::from_secs(1);
/// The most that one review adds to a stopwatch. A leader whose clock jumps, or that was paused, has seen nothing in
/// between, and must not take that for a minute of silence.
const LONGEST_STEP: Duration = Duration::from_secs(2);

/// What the leader knows besides the state.
#[derive(Clone, Copy)]
pub struct Outlook<'a> {
    /// How long each node has been silent.
    pub silence: &'a BTreeMap<NodeId, Duration>,
    /// Has the reachable nodes.
    pub free_memory: &'a FreeMemory,
    pub zones: Zones<'a>,
    pub now: Monotonic,
    pub wall: Timestamp,
}

/// Lasts for one leadership term.
#[derive(Debug, Default)]
pub struct Scheduler {
    reviewed_at: Option<Monotonic>,
    /// By their app, host and number.
    leases: Stopwatches<(AppName, NodeId, u64)>,
    placer: Placer,
    planner: RunPlanner,
}

/// Whether any app has `instances` or schedules.
#[must_use]
pub fn has_work(state: &ClusterState) -> bool {
    let mut apps = state.apps.values();
    apps.any(|app| {
        app.spec.instances.is_some() || !app.spec.schedules.is_empty() || !app.schedules.is_empty()
    })
}

impl Scheduler {
    /// The commands that are due. They are independent of each other.
    #[must_use]
    pub fn review(&mut self, state: &ClusterState, outlook: &Outlook<'_>) -> Vec<Command> {
        let since = self.reviewed_at.replace(outlook.now).map(|at| outlook.now.since(at));
        let step = since.unwrap_or_default().min(LONGEST_STEP);
        let mut commands = self.expired_leases(state, step);
        commands.extend(self.placer.review(state, outlook.silence, outlook.free_memory, step));
        commands.extend(self.planner.review(state, outlook.free_memory, outlook.zones, outlook.wall, step));
        commands
    }

    fn expired_leases(&mut self, state: &ClusterState, step: Duration) -> Vec<Command> {
        let expiring = state.apps.values().flat_map(|app| {
            let leases = app.placement.leases.iter().filter(|(_, lease)| lease.expires);
            leases.map(|(node, lease)| (app.name().clone(), *node, lease.number))
        });
        self.leases.advance(expiring, step);
        let expired = self.leases.past(EXPIRES_AFTER).cloned();
        expired.map(|(app, node, number)| Command::ExpireLease { node, app, number }).collect()
    }
}
