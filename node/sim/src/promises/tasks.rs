//! S13: tasks of rollouts.

use super::{Violation, broken};
use relupd_core::ids::{AppName, CommandId, NodeId};
use std::collections::BTreeSet;

/// The orders that hosts have begun to carry out.
#[derive(Debug, Default)]
pub(super) struct BegunTasks(BTreeSet<CommandId>);

impl BegunTasks {
    /// S13. Checked when a task begins. `beside`: where another task of the app is running.
    pub(super) fn a_task_begins_once_and_never_beside_another(
        &mut self,
        app: &AppName,
        task: CommandId,
        old_instance: Option<NodeId>,
    ) -> Option<Violation> {
        if let Some(node) = old_instance {
            return Some(broken("S13", format!("{app}: {task} begins, and node {node} runs another task")));
        }
        let is_new = self.0.insert(task);
        (!is_new).then(|| broken("S13", format!("{app}: {task} begins a second time")))
    }
}
