//! Repairs outside a rollout. Behind the proxy, one that restarts the app does so by overlap if the spec asks for that.

use super::input::{Input, known, stays_unknown, up};
use crate::agent::action::{Action, Attempt, Effect, WaitingFor};
use crate::driver::{Condition, Method, Observation, Revision};
use crate::health::Verdict;
use crate::method::{Choice, SecondInstance, Situation, choose};
use crate::replacement::is_replaceable;
use crate::state::app::StuckReplacement;

/// `seen` is `None` if the VM is hung.
pub(super) fn begin(
    input: &Input<'_>,
    seen: Option<&Observation>,
    decided: Option<Revision>,
    ordered: Option<u64>,
) -> Action {
    if let Some(replacement) = seen.and_then(|seen| replace_stuck(input, seen, ordered?)) {
        return replacement.into();
    }
    let overlaps = seen.zip(decided.as_ref()).is_some_and(|(seen, decided)| {
        needs_restart(input, seen, decided) && choose(&situation(input, seen, decided)) == Choice::Overlap
    });
    Effect::Repair { decided, ordered, by: None, overlaps }.into()
}

/// `None` unless this order is for a stuck instance, which is otherwise intact and no rollout's business.
fn replace_stuck(input: &Input<'_>, seen: &Observation, ordered: u64) -> Option<Effect> {
    let is_ordered =
        input.app.stuck_replacement == Some(StuckReplacement { node: input.node, repair: ordered });
    let is_intact = seen.is_consistent() && seen.revision() == seen.permanent.as_ref();
    if !is_ordered || !is_intact || input.app.rollout.is_some() || !is_replaceable(input.app, input.node) {
        return None;
    }
    let running = seen.revision()?.clone();
    let overlaps = choose(&situation(input, seen, &running)) == Choice::Overlap;
    Some(Effect::Replace { running, ordered, overlaps })
}

/// A hot upgrade that is still on trial is undone by its relup.
fn needs_restart(input: &Input<'_>, seen: &Observation, decided: &Revision) -> bool {
    let is_other = seen.revision().is_some_and(|running| running != decided);
    let was_hot = input.ledger.trial.as_ref().is_some_and(|trial| trial.method == Method::Hot);
    match seen.condition {
        Condition::HalfEnvironment { .. } | Condition::MixedCode { .. } => true,
        Condition::Trial => is_other && !was_hot,
        Condition::TornPointers { .. } | Condition::HandlerLies { .. } => {
            is_other && (!was_hot || seen.version() != Some(&decided.version))
        }
        _ => false,
    }
}

fn situation(input: &Input<'_>, seen: &Observation, decided: &Revision) -> Situation {
    let app = input.app;
    let running = seen.revision().or(input.memory.last_running.as_ref()).unwrap_or(decided);
    let mut situation = Situation::of_restart(app, Some(running.settings), &app.spec_with(decided.settings));
    // A rollout that has prepared this node expects a single instance.
    let is_settled = app.running && app.rollout.is_none() && seen.permanent.as_ref() == Some(decided);
    if !is_settled || !situation.is_behind_proxy || input.memory.repair_overlapped {
        situation.second_instance = SecondInstance::NotAllowed;
    }
    situation
}

/// Gives the traffic to the instance that a repair has started, once it is healthy. If it fails, the instance that is
/// serving stays, and the next repair holds requests.
pub(super) fn take_over(input: &Input<'_>) -> Action {
    let until = input.memory.health_from + input.app.spec.upgrade.progress_deadline;
    let Some(seen) = known(input) else {
        let may_be_booting = input.now < until || !stays_unknown(input);
        return if may_be_booting { Attempt::Observe.into() } else { Effect::SwapSlots.into() };
    };
    let repaired = up(&seen.running)
        .filter(|(running, _)| seen.is_consistent() && seen.permanent.as_ref() == Some(running));
    match repaired.map(|(_, boot)| input.health.of(boot, input.memory.health_from)) {
        Some(Verdict::Healthy { .. }) => Effect::HandOver { by_order: false }.into(),
        Some(Verdict::Unknown) if input.now < until => {
            Action::Wait { until: Some(until), reason: WaitingFor::Recovery }
        }
        Some(Verdict::Unknown | Verdict::Unhealthy { .. }) | None => Effect::SwapSlots.into(),
    }
}
