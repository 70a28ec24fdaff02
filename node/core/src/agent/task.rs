//! Decides what a host does with a task that it was ordered to run. A task starts only once: after any interruption,
//! the host looks for its result, and reports it as unknown if there is none.

use crate::ids::{AppName, CommandId, NodeId};
use crate::state::ClusterState;
use crate::state::rollout::Phase;
use crate::state::rollout::task::TaskEnd;
use serde::{Deserialize, Serialize};

/// What the host can find of a task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Trace {
    /// The task has not started, or its trace is lost.
    None,
    Running,
    Ended {
        end: TaskEnd,
    },
}

/// What the host does next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TaskStep {
    /// Confirm the order with a leader, record it on disk, then start the task.
    Begin,
    /// Poll the task and report its output.
    Watch,
    /// The rollout has ended, so the task must be stopped.
    End,
    Report(TaskEnd),
}

/// The id of the app's task order for this node, if any.
#[must_use]
pub fn order(state: &ClusterState, app: &AppName, node: NodeId) -> Option<CommandId> {
    state.apps.get(app)?.task.as_ref().filter(|order| order.node == node).map(|order| order.id)
}

/// Whether the rollout is still waiting for the task with this id.
#[must_use]
pub fn is_wanted(state: &ClusterState, app: &AppName, id: CommandId) -> bool {
    let order = state.apps.get(app).and_then(|app| app.task.as_ref()).filter(|order| order.id == id);
    let rollout = order.and_then(|order| state.rollout(order.rollout).ok());
    rollout.is_some_and(|rollout| rollout.phase == Phase::Preparing)
}

/// `noted` is true if the host has recorded on disk that the task has started, or is about to.
#[must_use]
pub fn next(is_wanted: bool, noted: bool, trace: &Trace) -> TaskStep {
    match trace {
        Trace::Ended { end } => TaskStep::Report(end.clone()),
        Trace::Running if is_wanted => TaskStep::Watch,
        Trace::Running => TaskStep::End,
        Trace::None if noted => TaskStep::Report(TaskEnd::Unknown),
        Trace::None if is_wanted => TaskStep::Begin,
        Trace::None => TaskStep::Report(TaskEnd::NotBegun),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_task_starts_once() {
        assert_eq!(next(true, false, &Trace::None), TaskStep::Begin);
        assert_eq!(next(true, true, &Trace::None), TaskStep::Report(TaskEnd::Unknown), "it was interrupted");
        assert_eq!(next(true, true, &Trace::Running), TaskStep::Watch);
        let end = TaskEnd::Done;
        assert_eq!(next(true, true, &Trace::Ended { end: end.clone() }), TaskStep::Report(end));
    }

    #[test]
    fn a_task_stops_with_its_rollout() {
        assert_eq!(next(false, true, &Trace::Running), TaskStep::End);
        assert_eq!(next(false, false, &Trace::None), TaskStep::Report(TaskEnd::NotBegun));
    }
}
