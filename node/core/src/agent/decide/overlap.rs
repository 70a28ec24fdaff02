//! Leads a host with two lives to one. The current life gets the connections once it is healthy, and only then does the
//! other one drain and end. Every step follows from the observation, so an agent can take it up anywhere.

use super::{Action, Attempt, Effect, Input, Ordered, WaitingFor, announce, is_hung, known, up, wait};
use crate::clock::Monotonic;
use crate::driver::Running;
use crate::health::Verdict;
use crate::lives::{Beside, Role};

/// Also known while the current life does not answer.
pub(super) fn beside<'a>(input: &Input<'a>) -> Option<&'a Beside> {
    input.observation?.beside.as_deref()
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
    Some(match beside(input)?.role {
        Role::Serving if is_healthy => Effect::HandOver { by_order: true }.into(),
        Role::Serving => wait(WaitingFor::Health),
        Role::Draining | Role::Ending => finish(input, Some(order))?,
    })
}

/// Nobody judges the current life any more, so the one that serves stays. If that has died, the permanent version beside it
/// serves again.
pub(super) fn settle(input: &Input<'_>, order: Option<&Ordered<'_>>) -> Option<Action> {
    let (seen, beside) = (input.observation?, beside(input)?);
    match beside.role {
        Role::Serving => Some(Effect::SwapLives.into()),
        Role::Draining if seen.running == Running::Down && beside.pair == seen.permanent => {
            Some(Effect::SwapLives.into())
        }
        Role::Draining | Role::Ending => finish(input, order),
    }
}

/// Lets the life beside finish its connections, at most until `drain` is up, and then ends it.
pub(super) fn finish(input: &Input<'_>, order: Option<&Ordered<'_>>) -> Option<Action> {
    let spec = order.map_or(&input.app.spec, |order| order.spec);
    let drain = spec.upgrade.overlap.as_ref().map(|overlap| overlap.drain).unwrap_or_default();
    let is_over = input.memory.beside_is_idle || input.now.since(serves_since(input)) >= drain;
    Some(match beside(input)?.role {
        Role::Draining if !is_over => announce(input).unwrap_or_else(|| Attempt::DrainBeside.into()),
        Role::Serving | Role::Draining | Role::Ending => Effect::EndBeside.into(),
    })
}

/// What two lives mean for a revert.
pub(super) enum WayBack {
    /// The rung `overlap` makes `from` the current life: it runs beside, or its start was cut off.
    TakeRung,
    Do(Box<Action>),
    /// `from` was started beside the life that serves, and is not healthy.
    Failed(String),
}

/// `None` for a host with one life. `until`: how long `from` may take to become healthy.
pub(super) fn way_back(input: &Input<'_>, order: &Ordered<'_>, until: Monotonic) -> Option<WayBack> {
    let (beside, from) = (beside(input)?, order.from()?);
    let action = |action| Some(WayBack::Do(Box::new(action)));
    if beside.still_runs(from) {
        return Some(WayBack::TakeRung);
    }
    if beside.role != Role::Serving {
        return action(finish(input, Some(order))?);
    }
    let seen = known(input).filter(|seen| seen.is_whole());
    let Some((_, life)) = seen.and_then(|seen| up(&seen.running)).filter(|(pair, _)| *pair == from) else {
        return match known(input) {
            // It may be booting.
            None if input.now < until || !is_hung(input) => action(Attempt::Observe.into()),
            None => Some(WayBack::Failed("it does not answer".to_owned())),
            Some(_) => Some(WayBack::TakeRung),
        };
    };
    match input.health.of(life, input.memory.judge_from) {
        Verdict::Healthy { .. } => action(Effect::HandOver { by_order: false }.into()),
        Verdict::Unhealthy { check, reason } => {
            Some(WayBack::Failed(format!("health check {check} failed: {reason}")))
        }
        Verdict::Unknown if input.now < until => {
            action(Action::Wait { until: Some(until), reason: WaitingFor::Recovery })
        }
        Verdict::Unknown => Some(WayBack::Failed("it did not become healthy in time".to_owned())),
    }
}
