//! The gate `peers`: halts a rollout that harms the nodes which it has not changed.

use super::assessment::{Assessment, UNREACHABLE_AFTER, View};
use crate::state::app::failing::Failing;
use crate::state::command::Decision;
use crate::state::rollout::HaltReason;
use std::time::Duration;

/// A live follower answers a heartbeat every 200 ms.
const MAY_BE_LOST_AFTER: Duration = Duration::from_secs(1);

/// A daemon on a busy host can be silent for a few seconds.
const LOST_AFTER: Duration = Duration::from_secs(5);

/// By default, OTP takes up to 75 seconds to drop the connection to a host that has lost power. Calls hang until then.
const NOTICED_WITHIN: Duration = Duration::from_secs(120);

/// `None` if the rollout may continue. An empty assessment waits, for a few seconds at most, until it is clear whether a
/// host has been lost, since that harms the others too.
pub(super) fn judge(view: &View<'_>) -> Option<Assessment> {
    let symptoms = view.rollout.failing_symptoms();
    if symptoms.is_empty() {
        return None;
    }
    let silent_for = |least: Duration| {
        let running =
            view.app.instances.iter().filter(|(_, instance)| instance.failing() != Some(Failing::Down));
        let mut nodes = running.map(|(node, _)| *node);
        nodes.find(|node| (least..NOTICED_WITHIN).contains(&view.silent_for(*node)))
    };
    if let Some(lost) = silent_for(LOST_AFTER) {
        return Some(Assessment::decide(Decision::ExcuseHarms { lost }));
    }
    // A new leader starts its timers at zero, and its predecessor may be the host that was lost. A pause stops them.
    let has_listened =
        view.rollout.paused.is_some() || view.stalled.values().any(|stalled| *stalled >= UNREACHABLE_AFTER);
    if !has_listened || silent_for(MAY_BE_LOST_AFTER).is_some() {
        return Some(Assessment::default());
    }
    let symptoms = symptoms.into_iter().map(|(node, symptom)| (node, symptom.clone())).collect();
    Some(Assessment::halt(HaltReason::PeersFailed { symptoms }))
}
