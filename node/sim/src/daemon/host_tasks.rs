//! The tasks of rollouts and the runs of schedules that a host has started.

use relupd_core::agent::task::Trace;
use relupd_core::ids::{AppName, CommandId};
use relupd_core::state::rollout::task::TaskEnd;
use std::collections::BTreeMap;
use std::time::Duration;

/// The tasks on a host. They keep running without the daemon.
#[derive(Debug, Default)]
pub struct HostTasks {
    /// On disk: the last task of each app that has started, or was about to.
    pub(super) notes: BTreeMap<AppName, CommandId>,
    /// When each task ends, and its result.
    pub(super) runs: BTreeMap<CommandId, (Duration, TaskEnd)>,
}

impl HostTasks {
    /// Tasks that were still running leave no result.
    pub fn power_lost(&mut self, now: Duration) {
        self.runs.retain(|_, (ends_at, _)| *ends_at <= now);
    }

    #[must_use]
    pub fn running(&self, app: &AppName, now: Duration) -> Option<CommandId> {
        let id = self.notes.get(app)?;
        self.runs.get(id).filter(|(ends_at, _)| *ends_at > now).map(|_| *id)
    }

    #[must_use]
    pub fn is_running(&self, id: CommandId, now: Duration) -> bool {
        self.trace(id, now) == Trace::Running
    }

    pub(super) fn trace(&self, id: CommandId, now: Duration) -> Trace {
        match self.runs.get(&id) {
            None => Trace::None,
            Some((ends_at, _)) if *ends_at > now => Trace::Running,
            Some((_, end)) => Trace::Ended { end: end.clone() },
        }
    }
}
