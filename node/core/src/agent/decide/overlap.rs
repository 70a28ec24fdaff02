//! Takes a host from two instances to one. Traffic switches to the current instance once it is healthy, and only then
//! is the other one drained and stopped. Every step follows from the observation, so an agent can resume at any point.

use super::input::{Input, Ordered, announce, known, stays_unknown, up, wait};
use super::repair;
use crate::agent::action::{Action, Attempt, Effect, WaitingFor};
use crate::clock::Monotonic;
use crate::driver::Running;
use crate::health::Verdict;
use crate::slots::{OldInstance, Role};

/// Available even while the current instance is not responding.
pub(super) fn old_instance<'a>(input: &Input<'a>) -> Option<&'a OldInstance> {
    input.observation?.old_instance.as_deref()
}

/// When the current instance started receiving traffic, as far as this agent knows.
pub(super) fn serves_since(input: &Input<'_>) -> Monotonic {
    input.memory.handed_over.max(input.memory.health_from)
}

/// The next step of a trial that still runs alongside the old instance. `is_healthy`: its latest checks passed.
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

/// No order is evaluating the current instance, so the one that is serving stays, unless a repair replaces it. If that
/// one has crashed, the permanent version in the other slot serves again.
pub(super) fn settle(input: &Input<'_>, order: Option<&Ordered<'_>>) -> Option<Action> {
    let (seen, old_instance) = (input.observation?, old_instance(input)?);
    let permanent = seen.permanent.as_ref().map(|revision| input.app.spec_with(revision.settings));
    let is_repair = old_instance.revision.is_none() && permanent.is_some_and(|spec| spec.is_behind_proxy());
    match old_instance.role {
        Role::Serving if is_repair => Some(repair::take_over(input)),
        // The crashed instance is not started again while there are two.
        Role::Draining if is_repair && seen.running == Running::Down => Some(Effect::EndOld.into()),
        Role::Serving => Some(Effect::SwapSlots.into()),
        Role::Draining if seen.running == Running::Down && old_instance.revision == seen.permanent => {
            Some(Effect::SwapSlots.into())
        }
        Role::Draining | Role::Ending => finish(input, order),
    }
}

/// Lets the old instance finish its connections for up to `drain`, then stops it.
pub(super) fn finish(input: &Input<'_>, order: Option<&Ordered<'_>>) -> Option<Action> {
    let spec = order.map_or(&input.app.spec, |order| order.spec);
    let drain = spec.upgrade.overlap.as_ref().map(|overlap| overlap.drain).unwrap_or_default();
    let is_over = input.memory.old_is_idle || input.now.since(serves_since(input)) >= drain;
    Some(match old_instance(input)?.role {
        Role::Draining if !is_over => announce(input).unwrap_or_else(|| Attempt::DrainOld.into()),
        Role::Serving | Role::Draining | Role::Ending => Effect::EndOld.into(),
    })
}

/// How a second instance affects a rollback.
pub(super) enum Rollback {
    /// The `overlap` strategy makes `from` current: it is running in the other slot, or its start was interrupted.
    TryStrategy,
    Do(Box<Action>),
    /// `from` was started alongside the serving instance, and is unhealthy.
    Failed(String),
}

/// `None` if the host has only one instance. `until` is the deadline for `from` to become healthy.
pub(super) fn rollback(input: &Input<'_>, order: &Ordered<'_>, until: Monotonic) -> Option<Rollback> {
    let (old_instance, from) = (old_instance(input)?, order.from()?);
    let action = |action| Some(Rollback::Do(Box::new(action)));
    if old_instance.still_runs(from) {
        return Some(Rollback::TryStrategy);
    }
    if old_instance.role != Role::Serving {
        return action(finish(input, Some(order))?);
    }
    let seen = known(input).filter(|seen| seen.is_consistent());
    let Some((_, boot)) = seen.and_then(|seen| up(&seen.running)).filter(|(revision, _)| *revision == from)
    else {
        return match known(input) {
            // It may be booting.
            None if input.now < until || !stays_unknown(input) => action(Attempt::Observe.into()),
            None => Some(Rollback::Failed("it is not responding".to_owned())),
            Some(_) => Some(Rollback::TryStrategy),
        };
    };
    match input.health.of(boot, input.memory.health_from) {
        Verdict::Healthy { .. } => action(Effect::HandOver { by_order: false }.into()),
        Verdict::Unhealthy { .. } if order.is_failure_shared(input) => {
            action(Effect::HandOver { by_order: false }.into())
        }
        Verdict::Unhealthy { check, reason } => {
            Some(Rollback::Failed(format!("health check {check} failed: {reason}")))
        }
        Verdict::Unknown if input.now < until => {
            action(Action::Wait { until: Some(until), reason: WaitingFor::Recovery })
        }
        Verdict::Unknown => Some(Rollback::Failed("it did not become healthy in time".to_owned())),
    }
}
