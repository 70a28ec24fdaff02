//! Handles the order to prepare: places and checks a release, and chooses the method that the checks allow.

use super::input::{Input, Ordered, announcement, known, repairable, unresponsive, up};
use super::overlap;
use crate::agent::action::{Action, Attempt, Effect};
use crate::checks::{CheckName, CheckPolicy};
use crate::driver::{Check, CheckResult, Observation, Running};
use crate::method::{Choice, Situation, choose, overlap_risk};
use crate::spec::{AppSpec, MethodPolicy};
use crate::state::app::failing::Failing;
use crate::state::command::Report;
use crate::words;

/// Places and checks the release. Loads no code and does not affect the running app.
pub(super) fn prepare(input: &Input<'_>, order: &Ordered<'_>) -> Option<Action> {
    // A task of an earlier rollout may still have the app's data.
    let is_stopped = input.app.is_stopped_for_task(input.rollout, input.node);
    if order.reported_prepared() || is_stopped || overlap::old_instance(input).is_some() {
        return None;
    }
    // Nothing is repaired during a rollout, so waiting would not make damage go away.
    let seen = known(input).or_else(|| repairable(input));
    let hung = if order.accepts_failing() { unresponsive(input) } else { None };
    let Some(seen) = seen.or(hung) else {
        return Some(Attempt::Observe.into());
    };
    // After a reboot of the host, this daemon may have to start the app.
    let fresh = !input.memory.seen_up && input.memory.start_failures == 0 && !input.waits_for_catch_up;
    if fresh && seen.running == Running::Down && seen.permanent.is_some() && input.app.running {
        return Some(Effect::Start.into());
    }
    if let Some(check) = check_start(order, seen) {
        return Some(order.report(Report::PrepareFailed { checks: vec![check] }));
    }
    if let Some(reason) = &input.memory.place_failed {
        let remedy = "fix the problem in the release root, then plan again".to_owned();
        let result = CheckResult::Failed { reason: reason.clone(), remedy };
        let checks = vec![Check { name: CheckName::PLACE_RELEASE, result }];
        return Some(order.report(Report::PrepareFailed { checks }));
    }
    // Reported only once, even if the reason changes.
    let reported = order.reported_cannot_fetch();
    if let (Some(reason), false) = (&input.memory.cannot_fetch, reported) {
        return Some(order.report(Report::CannotFetch { reason: reason.clone() }));
    }
    if !input.memory.placed {
        return Some(Attempt::Place { release: order.assignment.to.release() }.into());
    }
    if reported {
        return Some(order.report(Report::Fetched));
    }
    Some(match &input.memory.checks {
        None => {
            Attempt::Preflight { transition: order.transition(order.assignment.method, "preflight") }.into()
        }
        // The leader decides whether an unhealthy node may take part, so it needs the latest observation first.
        Some(checks) => {
            announcement(input, seen).unwrap_or_else(|| order.report(report_of(input, order, checks)))
        }
    })
}

/// The method that the checks allow, or a failure.
fn report_of(input: &Input<'_>, order: &Ordered<'_>, checks: &[Check]) -> Report {
    let mut checks: Vec<Check> = checks.iter().map(|check| apply_check_policy(order.spec, check)).collect();
    let choice = choose_with_checks(situation(input, order), &mut checks);
    let failed = checks.iter().any(|check| matches!(check.result, CheckResult::Failed { .. }));
    if failed || choice == Choice::Refuse {
        return Report::PrepareFailed { checks };
    }
    Report::Prepared { method: choice.method(), checks }
}

/// What this node knows about its step, apart from the checks.
pub(super) fn situation(input: &Input<'_>, order: &Ordered<'_>) -> Situation {
    // The app is down on purpose, so there is no state that `method = "hot"` could preserve.
    let policy = if input.waits_for_catch_up { MethodPolicy::Auto } else { order.spec.upgrade.method };
    let from = order.from().map(|from| from.settings);
    // A VM that keeps crashing may be up at this moment.
    let keeps_crashing = order.failing == Some(Failing::Down);
    let is_up = known(input).is_some_and(|seen| up(&seen.running).is_some());
    Situation::of_step(input.app, policy, order.assignment.method, from, order.to().settings)
        .with_usable_vm(is_up && !keeps_crashing)
}

/// Also drops the checks of an overlap if they do not matter, and turns those that cause a hold into warnings.
pub(super) fn choose_with_checks(situation: Situation, checks: &mut Vec<Check>) -> Choice {
    let situation = situation.with_checks(checks);
    if !situation.depends_on_overlap_checks() {
        checks.retain(|check| !check.name.is_about_overlap());
    }
    let choice = choose(&situation);
    for check in checks {
        if choice == Choice::Hold
            && let Some(reason) = overlap_risk(check)
        {
            let reason = format!("the proxy holds requests, because an overlap is not safe: {reason}");
            check.result = CheckResult::Warning { reason };
        }
    }
    choice
}

/// The state keeps the checks of every node, and a reason could list a thousand modules.
pub(super) const LONGEST_REASON: usize = 400;

/// Applies the app's policy to a check, which may turn a failure into a warning.
#[must_use]
pub fn apply_check_policy(spec: &AppSpec, check: &Check) -> Check {
    // A node checks the running VM, and does not know the mode that the rollout will apply.
    let is_moot = check.name == CheckName::CLOSED && spec.distribution.mode.is_closed();
    let result = match spec.upgrade.preflight.of(&check.name) {
        _ if is_moot => CheckResult::Passed,
        CheckPolicy::Warn => check.result.clone().into_warning(),
        CheckPolicy::Refuse => check.result.clone(),
    };
    Check { name: check.name.clone(), result: result.bounded(LONGEST_REASON) }
}

/// Fails if the node is not running what the plan expects, or needs a repair.
fn check_start(order: &Ordered<'_>, seen: &Observation) -> Option<Check> {
    let failed = |name: CheckName, reason: String, remedy: &str| {
        let result = CheckResult::Failed { reason, remedy: remedy.to_owned() };
        Some(Check { name, result })
    };
    if seen.condition.is_contradictory()
        && let Some(reason) = words::torn(&seen.condition)
    {
        return failed(
            CheckName::CONSISTENCY,
            reason,
            "run `relupctl node repair NODE --app APP`, then plan again",
        );
    }
    if seen.permanent.as_ref() != order.from() {
        let wanted = order.from().map_or_else(|| "nothing".to_owned(), ToString::to_string);
        let reason = format!("the plan starts from {wanted}, but {}", words::seen(seen));
        let on_trial = matches!(&seen.running, Running::Up { version, .. } if Some(version) == order.from());
        let remedy = if on_trial {
            "run `relupctl node repair NODE --app APP` to end the leftover trial, then plan again"
        } else {
            "plan again, because the node's version has changed"
        };
        return failed(CheckName::START_VERSION, reason, remedy);
    }
    // The leader's policy decides whether a node that is down or unhealthy may take part.
    match (&seen.running, order.from()) {
        (Running::Up { version, .. }, Some(from)) if version != from => {
            let reason = format!("expected {from} to be running, but {}", words::seen(seen));
            failed(
                CheckName::START_VERSION,
                reason,
                "run `relupctl node repair NODE --app APP`, then plan again",
            )
        }
        (Running::Unknown { reason }, None) => {
            failed(CheckName::START_VERSION, reason.clone(), "fix this, then plan again")
        }
        (Running::Up { .. } | Running::Down | Running::Unknown { .. }, _) => None,
    }
}
