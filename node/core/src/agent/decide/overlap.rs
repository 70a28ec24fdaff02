//! Leads a host with two lives to one. The current life gets the connections once it is healthy, and only then does the
//! other one drain and end. Every step follows from the observation, so an agent can take it up anywhere.

use super::{Action, Attempt, Effect, Input, Ordered, WaitingFor, announce, is_hung, known, up, wait};
use crate::clock::Monotonic;
use crate::driver::Running;
use crate::health::Verdict;
use crate::slots::{OldInstance, Role};

/// Also known while the current life does not answer.
pub(super) fn old_instance<'a>(input: &Input<'a>) -> Option<&'a OldInstance> {
    input.observation?.old_instance.as_deref()
}

/// Since when the current life has the connections, as far as this agent knows.
pub(super) fn serves_since(input: &Input<'_>) -> Monotonic {
    input.memory.handed_over.max(input.memory.judge_from)
}

/// The next step of a trial that is not alone yet. `is_healthy`: its newest checks prove it.
pub(super) fn forward(input: &Input<'_>, order: &Ordered<'_>, is_healthy: bool) -> Option<Action> {
    if input.observation.is_none() {
        return Some(Attempt::Observe.into());
    }
    Some(match old_instance(input)?.role {
        Role::Serving if is_healthy => Effect::HandOver { by_order: true }.into(),
        Role::Serving => wait(WaitingFor::Health),
        Role::Draining | Role::Ending => finish(input, Some(order))?,
    })
}

/// Nobody judges the current life any more, so the one that serves stays. If that has died, the permanent version beside it
/// serves again.
pub(super) fn settle(input: &Input<'_>, order: Option<&Ordered<'_>>) -> Option<Action> {
    let (seen, old_instance) = (input.observation?, old_instance(input)?);
    match old_instance.role {
        Role::Serving => Some(Effect::SwapSlots.into()),
        Role::Draining if seen.running == Running::Down && old_instance.revision == seen.permanent => {
            Some(Effect::SwapSlots.into())
        }
        Role::Draining | Role::Ending => finish(input, order),
    }
}

/// Lets the life beside finish its connections, at most until `drain` is up, and then ends it.
pub(super) fn finish(input: &Input<'_>, order: Option<&Ordered<'_>>) -> Option<Action> {
    let spec = order.map_or(&input.app.spec, |order| order.spec);
    let drain = spec.upgrade.overlap.as_ref().map(|overlap| overlap.drain).unwrap_or_default();
    let is_over = input.memory.old_is_idle || input.now.since(serves_since(input)) >= drain;
    Some(match old_instance(input)?.role {
        Role::Draining if !is_over => announce(input).unwrap_or_else(|| Attempt::DrainOld.into()),
        Role::Serving | Role::Draining | Role::Ending => Effect::EndOld.into(),
    })
}

/// What two lives mean for a revert.
pub(super) enum Rollback {
    /// The rung `overlap` makes `from` the current life: it runs beside, or its start was cut off.
    TryStrategy,
    Do(Box<Action>),
    /// `from` was started beside the life that serves, and is not healthy.
    Failed(String),
}

/// `None` for a host with one life. `until`: how long `from` may take to become healthy.
pub(super) fn rollback(input: &Input<'_>, order: &Ordered<'_>, until: Monotonic) -> Option<Rollback> {
    let (old_instance, from) = (old_instance(input)?, order.from()?);
    let action = |action| Some(Rollback::Do(Box::new(action)));
    if old_instance.still_runs(from) {
        return Some(Rollback::TryStrategy);
    }
    if old_instance.role != Role::Serving {
        return action(finish(input, Some(order))?);
    }
    let seen = known(input).filter(|seen| seen.is_whole());
    let Some((_, boot)) = seen.and_then(|seen| up(&seen.running)).filter(|(revision, _)| *revision == from)
    else {
        return match known(input) {
            // It may be booting.
            None if input.now < until || !is_hung(input) => action(Attempt::Observe.into()),
            None => Some(Rollback::Failed("it does not answer".to_owned())),
            Some(_) => Some(Rollback::TryStrategy),
        };
    };
    match input.health.of(boot, input.memory.judge_from) {
        Verdict::Healthy { .. } => action(Effect::HandOver { by_order: false }.into()),
        Verdict::Unhealthy { check, reason } => {
            Some(Rollback::Failed(format!("health check {check} failed: {reason}")))
        }
        Verdict::Unknown if input.now < until => {
            action(Action::Wait { until: Some(until), reason: WaitingFor::Recovery })
        }
        Verdict::Unknown => Some(Rollback::Failed("it did not become healthy in time".to_owned())),
    }
}
