//! S15: a step that is slow finishes.

use super::violation::{Violation, broken};
use relupd_core::agent::action::Attempt;
use relupd_core::agent::work::{NextTask, Task};
use relupd_core::ids::{Generation, NodeId};

/// What a step depends on, apart from time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StepInputs {
    pub order: Option<Generation>,
    /// How often the VM has connected or disconnected.
    pub liveness_changes: u64,
    /// The node has been without contact for so long that it must roll back.
    pub is_orphan: bool,
}

/// S15. Checked when an agent drops a running attempt: it must not do so only to observe the app again, because the
/// attempt would then start from nothing. A new VM is a reason, except for preparing, which does not depend on one. So
/// is a rollback for lack of contact, which begins with an observation if the last one has expired.
#[must_use]
pub fn a_step_is_not_canceled_for_being_slow(
    node: NodeId,
    running: &Attempt,
    next: &NextTask,
    [began, now]: [StepInputs; 2],
) -> Option<Violation> {
    let is_preparing = matches!(running, Attempt::Place { .. } | Attempt::Preflight { .. });
    let has_new_vm = began.liveness_changes != now.liveness_changes;
    let has_reason = began.order != now.order || now.is_orphan || (has_new_vm && !is_preparing);
    let is_slow_step = is_preparing || matches!(running, Attempt::Verify { .. } | Attempt::Drain { .. });
    (is_slow_step && !has_reason && *next == NextTask::Begin(Task::Attempt(Attempt::Observe)))
        .then(|| broken("S15", format!("node {node} cancels `{}` to observe its app again", running.name())))
}
