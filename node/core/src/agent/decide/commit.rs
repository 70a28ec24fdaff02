//! Once the commit is decided, the node makes `to` permanent and never gives up. If it is running something else, it
//! reinstalls `to` in its turn. It reports only failed health checks and crashes; the leader decides what happens next.

use super::gates;
use super::input::{Input, Ordered, STARTS, known, repairable, stays_unknown, up, wait};
use super::overlap;
use crate::agent::action::{Action, Attempt, Effect, WaitingFor};
use crate::agent::ledger::{Trial, TrialProgress};
use crate::driver::{Condition, Method, Observation, Running};
use crate::format::FactOrText;
use crate::health::Verdict;
use crate::ids::BootNonce;
use crate::state::command::Report;
use crate::state::rollout::{Cause, Failure};

pub(super) fn decide(input: &Input<'_>, order: &Ordered<'_>) -> Option<Action> {
    if order.reported_failed() {
        return Some(wait(WaitingFor::Order));
    }
    if order.reported_committed() && !order.is_live() {
        return None;
    }
    // An orphan's rollback may have started a second instance.
    if let Some(action) = overlap::settle(input, Some(order)) {
        return Some(action);
    }
    let Some(seen) = known(input) else {
        // The running version is unknown until the repair, which may restart the VM. A node that has committed cannot
        // get a turn, so only its health matters.
        let repaired = if order.reported_committed() { None } else { repairable(input) };
        let repaired = repaired.map(|_| order.in_turn(repair(order)));
        return Some(repaired.or_else(|| hung(input, order)).unwrap_or(Attempt::Observe.into()));
    };
    let permanent = seen.permanent.as_ref() == Some(order.to());
    if let Some(failure) = verdict(input, order, seen, permanent).or_else(|| gates::failure(input, order)) {
        return Some(order.fail(failure));
    }
    if order.reported_committed() {
        return None;
    }
    let Some((version, boot)) = up(&seen.running) else {
        return Some(match (&seen.running, permanent) {
            (Running::Down, true) if !input.app.running => order.report(Report::Committed),
            (Running::Down, true) => Effect::Start.into(),
            (Running::Down | Running::Up { .. } | Running::Unknown { .. }, _) => {
                match install(input, order, seen) {
                    // Once the commit is decided, an app that is down starts with the new version right away.
                    action @ Action::Effect(Effect::Install { .. })
                        if order.is_live() && !order.is_decided() =>
                    {
                        order.in_turn_or_down(input, seen, action)
                    }
                    action => action,
                }
            }
        });
    };
    if version != order.to() {
        return Some(match install(input, order, seen) {
            action @ Action::Effect(Effect::Install { .. }) => order.in_turn(action),
            action => action,
        });
    }
    if seen.condition.is_torn() {
        let restarts =
            matches!(seen.condition, Condition::HalfEnvironment { .. } | Condition::MixedCode { .. });
        return Some(if restarts { order.in_turn(repair(order)) } else { repair(order) });
    }
    if !permanent {
        return Some(make_permanent(input, order, boot));
    }
    // The VM boot that was verified before the decision needs no second health check; any other boot does.
    let is_checked =
        verified(input, order).is_some_and(|(trial, verified)| verified == boot && trial.attempt == 1);
    let healthy = is_checked || order.passes_since(input, boot).is_some();
    Some(if healthy { order.report(Report::Committed) } else { wait(WaitingFor::Health) })
}

fn repair(order: &Ordered<'_>) -> Action {
    let (decided, by) = (Some(order.to().clone()), Some(order.generation()));
    Effect::Repair { decided, ordered: None, by, overlaps: false }.into()
}

/// Failures that can still halt the rollout before it ends: a failed health check, or an app that does not stay up. An
/// unfinished step is not a failure.
fn verdict(input: &Input<'_>, order: &Ordered<'_>, seen: &Observation, permanent: bool) -> Option<Failure> {
    match up(&seen.running) {
        Some((version, boot)) if version == order.to() => {
            let proved = permanent || verified(input, order).is_some_and(|(_, verified)| verified == boot);
            match input.health.of(boot, input.memory.health_from) {
                Verdict::Unhealthy { check, reason } if proved && !order.accepts_unhealthy() => {
                    Some(Failure::Health { check: check.clone(), reason: reason.clone() })
                }
                Verdict::Unhealthy { .. } | Verdict::Unknown | Verdict::Healthy { .. } => None,
            }
        }
        Some(_) if crashes(input, order, seen) >= STARTS => Some(crashed(input, order)),
        Some(_) => None,
        None if !input.app.running => None,
        None if permanent && input.memory.start_failures >= STARTS => Some(crashed(input, order)),
        None if !permanent && crashes(input, order, seen) >= STARTS => Some(crashed(input, order)),
        None => None,
    }
}

/// A verified VM that has stopped responding can be evaluated only by its health checks.
fn hung(input: &Input<'_>, order: &Ordered<'_>) -> Option<Action> {
    if !stays_unknown(input) {
        return None;
    }
    let (_, boot) = verified(input, order)?;
    match input.health.of(boot, input.memory.health_from) {
        Verdict::Unhealthy { check, reason } => {
            Some(order.fail(Failure::Health { check: check.clone(), reason: reason.clone() }))
        }
        Verdict::Unknown | Verdict::Healthy { .. } => None,
    }
}

fn crashed(input: &Input<'_>, order: &Ordered<'_>) -> Failure {
    let (to, accident) = (order.to().clone(), input.memory.accident);
    Failure::VmDied { detail: FactOrText::Fact(Cause::Crashed { to, starts: STARTS, accident }) }
}

/// How often the new version was installed and did not stay up, under this order and host boot. A reboot is
/// not the release's fault, and a failed installation is counted elsewhere.
fn crashes(input: &Input<'_>, order: &Ordered<'_>, seen: &Observation) -> u32 {
    let Some(trial) = input.ledger.trial.as_ref() else { return 0 };
    if trial.generation != order.generation() || trial.host_boot != input.host_boot {
        return 0;
    }
    let ran = matches!(trial.progress, TrialProgress::Verified { .. });
    trial.crashes + u32::from(ran || seen.running == Running::Down)
}

fn verified<'a>(input: &Input<'a>, order: &Ordered<'_>) -> Option<(&'a Trial, &'a BootNonce)> {
    let trial = input.ledger.trial_of(order.assignment.rollout)?;
    match &trial.progress {
        TrialProgress::Verified { boot_nonce } => Some((trial, boot_nonce)),
        TrialProgress::Begun | TrialProgress::Failed { .. } => None,
    }
}

/// Only a verified VM boot is made permanent (S6).
fn make_permanent(input: &Input<'_>, order: &Ordered<'_>, boot: &BootNonce) -> Action {
    if verified(input, order).is_some_and(|(_, verified)| verified == boot) {
        return Effect::Commit { transition: order.transition(order.assignment.method, "commit") }.into();
    }
    let trial = match input.ledger.trial_of(order.assignment.rollout) {
        Some(trial) => Trial { attempt: trial.attempt.max(2), ..trial.clone() },
        None => Trial { attempt: 2, ..order.trial(input, Some(boot)) },
    };
    Attempt::Verify { transition: order.transition(trial.method, "install"), trial, boot: boot.clone() }
        .into()
}

/// Reinstalls the release. Falls back to a restart after one failed hot installation.
fn install(input: &Input<'_>, order: &Ordered<'_>, seen: &Observation) -> Action {
    if !input.memory.placed {
        // Nothing can be placed while RELEASES is torn. Repairing it may restart the app, so that waits
        // unless the app is down.
        let barred = input.memory.place_failed.is_some() && seen.condition.is_torn();
        if barred && seen.running == Running::Down {
            return repair(order);
        }
        return Attempt::Place { release: order.assignment.to.release() }.into();
    }
    let boot = up(&seen.running).map(|(_, boot)| boot);
    let earlier = input.ledger.trial.as_ref().filter(|trial| trial.generation == order.generation());
    let attempt = earlier.map_or(1, |trial| trial.attempt) + 1;
    let crashes = crashes(input, order, seen);
    let hot = order.assignment.method == Method::Hot && boot.is_some() && earlier.is_none();
    let method = match order.assignment.method {
        Method::Hot if hot => Method::Hot,
        // Once the commit is decided, the new version is never health-checked alongside the old one.
        Method::Hot | Method::Restart | Method::Overlap => Method::Restart,
        Method::First => Method::First,
    };
    let what = format!("install-{attempt}");
    Effect::Install {
        transition: order.transition(method, &what),
        trial: Trial { attempt, crashes, method, ..order.trial(input, boot) },
    }
    .into()
}
