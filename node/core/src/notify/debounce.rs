//! Decides when a problem has lasted long enough to be an alert, and when it has been gone for long enough.

use super::alerts::Problems;
use crate::state::ClusterState;
use crate::state::command::Command;
use crate::state::webhook::alert::{Alert, AlertStart};
use jiff::{SignedDuration, Timestamp};
use std::collections::{BTreeMap, BTreeSet};

/// How long a problem must be gone before its alert ends. A problem that returns sooner is still the same incident.
const CLEAR_AFTER: SignedDuration = SignedDuration::from_mins(2);

/// Since when each alert has differed between the state and the present. Only the leader has this.
#[derive(Debug, Default)]
pub struct Debounce(BTreeMap<Alert, Timestamp>);

impl Debounce {
    /// The command that gives the state the alerts that it should have; `None` if it has them.
    ///
    /// An alert that needs a newer format waits for the raise, because the cluster would refuse the whole command.
    pub fn next(&mut self, state: &ClusterState, problems: &Problems, now: Timestamp) -> Option<Command> {
        let can_store = |alert: &&Alert| alert.since() <= state.format && state.keeps_alert(alert);
        let current = BTreeSet::from_iter(problems.keys().filter(can_store).cloned());
        let differing = state.alerts.symmetric_difference(&current);
        self.0 = differing.map(|alert| (alert.clone(), self.0.get(alert).copied().unwrap_or(now))).collect();
        let mut alerts = BTreeSet::clone(&state.alerts);
        let mut starts = Vec::new();
        for (alert, since) in &self.0 {
            let lasted = now.duration_since(*since);
            if state.alerts.contains(alert) {
                if lasted >= CLEAR_AFTER {
                    alerts.remove(alert);
                }
            } else if let Some(problem) = problems.get(alert).filter(|problem| lasted >= problem.raise_after)
            {
                alerts.insert(alert.clone());
                starts.push(AlertStart { alert: alert.clone(), since: *since, cause: problem.cause.clone() });
            }
        }
        (alerts != *state.alerts).then_some(Command::SetAlerts { alerts, starts })
    }
}
