//! How long a rollout waits for an unreachable node that it has not changed, and what it does then.

use super::assessment::{UNREACHABLE_AFTER, View};
use crate::spec::Unreachable;
use crate::state::rollout::Phase;
use crate::state::rollout::kind::RolloutKind;
use std::time::Duration;

/// How long a node must be silent to count as dead. Longer than a restart of a daemon.
const DEAD_AFTER: Duration = Duration::from_secs(15);

/// After how much silence the rollout gives up on a node, and how. `None` if `progress_deadline` and the spec's
/// `unreachable` apply.
pub(super) fn shortcut(view: &View<'_>) -> Option<(Duration, Unreachable)> {
    let (kind, policy) = (view.rollout.plan.kind(), &view.rollout.spec.upgrade);
    if kind == RolloutKind::Planned {
        return None;
    }
    let dead_after = DEAD_AFTER.min(policy.progress_deadline);
    match policy.chosen_for_unreachable() {
        Some(Unreachable::Refuse) => None,
        _ if kind == RolloutKind::Rollback => Some((UNREACHABLE_AFTER, Unreachable::Skip)),
        Some(Unreachable::Skip) => Some((dead_after, Unreachable::Skip)),
        // A refusal costs nothing until a task has run or a node has changed.
        None => {
            let can_refuse = view.rollout.phase == Phase::Preparing && view.rollout.tasks.is_empty();
            can_refuse.then_some((dead_after, Unreachable::Refuse))
        }
    }
}
