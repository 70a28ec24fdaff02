//! S13: tasks of rollouts.

use super::violation::{Violation, broken};
use relupd_core::ids::{AppName, CommandId, NodeId};
use std::collections::BTreeSet;

/// The task orders that hosts have started.
#[derive(Debug, Default)]
pub(super) struct BegunTasks(BTreeSet<CommandId>);

impl BegunTasks {
    /// S13. Checked when a task starts. `other_host`: a host that is running another task of the app.
    pub(super) fn a_task_starts_once_and_runs_alone(
        &mut self,
        app: &AppName,
        task: CommandId,
        other_host: Option<NodeId>,
    ) -> Option<Violation> {
        if let Some(node) = other_host {
            return Some(broken("S13", format!("{app}: {task} starts while node {node} runs another task")));
        }
        let is_new = self.0.insert(task);
        (!is_new).then(|| broken("S13", format!("{app}: {task} starts a second time")))
    }
}
