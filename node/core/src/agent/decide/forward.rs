//! Handles orders to upgrade and drain: installs, verifies and bakes a release, then monitors the trial until
//! the next order. A crashed VM is reported immediately, and an installation never starts twice.

use super::gates;
use super::input::{Input, Ordered, STARTS, announce, known, unresponsive, up, wait};
use super::overlap;
use super::prepare::{LONGEST_REASON, apply_check_policy, choose_with_checks, situation};
use crate::agent::action::{Action, Attempt, Effect, WaitingFor};
use crate::agent::ledger::{Trial, TrialProgress};
use crate::checks::CheckName;
use crate::clock::Monotonic;
use crate::driver::{Check, CheckResult, Condition, Liveness, Method, Observation, Purge, Running};
use crate::format::FactOrText;
use crate::health::Verdict;
use crate::ids::BootNonce;
use crate::method::{Choice, SecondInstance, Situation, choose};
use crate::spec::{AppSpec, MethodPolicy, OldCode};
use crate::state::app::Order;
use crate::state::command::Report;
use crate::state::rollout::{Accident, Cause, Failure, Interruption, Stage, Step};
use std::time::Duration;

pub(super) fn decide(input: &Input<'_>, order: &Ordered<'_>) -> Action {
    if order.reported_failed() {
        return wait(WaitingFor::Order);
    }
    match input.ledger.trial_of(order.assignment.rollout) {
        None => begin(input, order),
        Some(trial) => match &trial.progress {
            TrialProgress::Begun => resume(input, order, trial),
            TrialProgress::Failed { reason, accident } => {
                let rebooted = (trial.host_boot != input.host_boot).then_some(Accident::Host);
                install_failed(
                    order,
                    Cause::Quoted { words: reason.clone(), accident: accident.or(rebooted) },
                )
            }
            // The cluster has accepted that the hot upgrade or the overlap has to be followed by a restart.
            TrialProgress::Verified { boot_nonce }
                if matches!(trial.method, Method::Hot | Method::Overlap)
                    && order.assignment.method != trial.method =>
            {
                let trial = Trial { was_healthy: trial.was_healthy, ..order.trial(input, Some(boot_nonce)) };
                Effect::Install { transition: order.transition(trial.method, "install"), trial }.into()
            }
            TrialProgress::Verified { boot_nonce } => watch(input, order, trial, boot_nonce),
        },
    }
}

/// Starts the installation, which is not in the ledger yet, if the node is still running `from`.
fn begin(input: &Input<'_>, order: &Ordered<'_>) -> Action {
    let hung = if order.may_replace_hung_vm() { unresponsive(input) } else { None };
    let Some(seen) = known(input).or(hung) else { return Attempt::Observe.into() };
    let trial = order.trial(input, up(&seen.running).map(|(_, boot)| boot));
    if let Some((version, boot)) = up(&seen.running)
        && version == order.to()
    {
        return prove(input, order, &trial, boot);
    }
    if order.assignment.order == Order::Drain {
        return vm_died(order, Cause::TrialGone { to: order.to().clone(), seen: Box::new(seen.clone()) });
    }
    if input.ledger.lost(order.generation()) {
        return install_failed(order, Cause::LedgerLost);
    }
    // The rollout shows the operator what to stop. Until then nothing has begun, so an abort has nothing to undo.
    if seen.process_to_stop().is_some() {
        return Attempt::Observe.into();
    }
    let needs_vm = match trial.method {
        Method::Hot => order.failing.is_some() || hung.is_some(),
        Method::Overlap => hung.is_some() && order.rollout.is_some_and(|rollout| rollout.watches_peers),
        Method::Restart | Method::First => false,
    };
    if needs_vm && choose(&situation(input, order)).method() != trial.method {
        return switch_to_restart(input, order, "the app is not running or not responding");
    }
    if is_merely_down(input, order, seen) {
        return Effect::Start.into();
    }
    if !is_fit(order, seen) {
        return install_failed(
            order,
            Cause::Elsewhere { from: order.from().cloned(), seen: Box::new(seen.clone()) },
        );
    }
    match &input.memory.needs_restart {
        Some(reason) if trial.method == Method::Hot => switch_to_restart(input, order, reason),
        Some(_) | None => {
            Effect::Install { transition: order.transition(trial.method, "install"), trial }.into()
        }
    }
}

/// Switches a hot upgrade or an overlap to a restart, because the VM has changed since it was checked. The restart is
/// checked like a planned one, and the cluster records the new method before the node acts on it.
fn switch_to_restart(input: &Input<'_>, order: &Ordered<'_>, reason: &str) -> Action {
    switch_to(situation(input, order), input, order, reason)
}

fn switch_to(situation: Situation, input: &Input<'_>, order: &Ordered<'_>, reason: &str) -> Action {
    let situation = Situation { can_be_hot: false, ..situation };
    let choice = choose(&situation);
    let has_begun = input.ledger.trial_of(order.assignment.rollout).is_some();
    let refuse = |why: &str| {
        let words = format!("a restart is needed ({reason}), but {why}");
        install_failed(order, Cause::Quoted { words, accident: (!has_begun).then_some(Accident::NotBegun) })
    };
    if choice == Choice::Refuse {
        return refuse("`--hot` or `method = \"hot\"` forbids it");
    }
    let Some(checks) = &input.memory.checks else {
        return Attempt::Preflight { transition: order.transition(choice.method(), "preflight") }.into();
    };
    let mut checks: Vec<Check> = checks.iter().map(|check| apply_check_policy(order.spec, check)).collect();
    // The trial that these two object to is this rollout's own.
    checks.retain(|check| {
        !has_begun || ![CheckName::CLEAN_STATE, CheckName::START_VERSION].contains(&check.name)
    });
    let method = choose_with_checks(situation, &mut checks).method();
    if method == Method::Restart && order.shortfall(input).is_some() {
        let words = format!(
            "a restart is needed ({reason}), but that would leave fewer healthy instances than `min_healthy`; to \
             accept that, pass `--allow-downtime`"
        );
        return install_failed(order, Cause::Quoted { words, accident: Some(Accident::NotBegun) });
    }
    let failure = checks.into_iter().find_map(|check| match check.result {
        CheckResult::Failed { reason, .. } => Some(reason),
        CheckResult::Passed | CheckResult::NotHot { .. } | CheckResult::Warning { .. } => None,
    });
    let result =
        CheckResult::NotHot { reason: reason.to_owned(), remedy: String::new() }.bounded(LONGEST_REASON);
    let report = Report::NeedsRestart { method, check: Check { name: CheckName::DERIVED, result } };
    match failure {
        Some(failure) => refuse(&failure),
        None if order.said(&report) => wait(WaitingFor::Order),
        None => order.report(report),
    }
}

/// Whether the old version only needs a start. It may not be up yet after a reboot, which says nothing about the new one.
fn is_merely_down(input: &Input<'_>, order: &Ordered<'_>, seen: &Observation) -> bool {
    let is_on_from =
        seen.permanent.is_some() && seen.permanent.as_ref() == order.from() && !seen.condition.is_torn();
    let down = seen.running == Running::Down && order.assignment.method == Method::Hot;
    is_on_from && down && input.app.running && input.memory.start_failures < STARTS
}

fn install_failed(order: &Ordered<'_>, cause: Cause) -> Action {
    order.fail(Failure::Install { reason: FactOrText::Fact(cause) })
}

fn verify_failed(order: &Ordered<'_>, cause: Cause) -> Action {
    order.fail(Failure::Verify { reason: FactOrText::Fact(cause) })
}

fn vm_died(order: &Ordered<'_>, cause: Cause) -> Action {
    order.fail(Failure::VmDied { detail: FactOrText::Fact(cause) })
}

/// Whether the new version can be installed in this state.
fn is_fit(order: &Ordered<'_>, seen: &Observation) -> bool {
    let is_on_from = seen.permanent.as_ref() == order.from() && !seen.condition.is_contradictory();
    let runs = match &seen.running {
        Running::Up { version, .. } => Some(version) == order.from(),
        Running::Down => order.assignment.method != Method::Hot,
        // The app runs without relupd or does not respond, and is stopped before the installation.
        Running::Unknown { .. } => order.assignment.method == Method::Restart,
    };
    is_on_from && runs
}

/// Resumes an installation that was about to start. What is running shows how it ended.
fn resume(input: &Input<'_>, order: &Ordered<'_>, trial: &Trial) -> Action {
    let Some(seen) = known(input) else { return Attempt::Observe.into() };
    let rebooted = trial.host_boot != input.host_boot;
    let cut_off = |by| {
        let by = if rebooted { Interruption::HostRebooted } else { by };
        vm_died(order, Cause::CutOff { to: order.to().clone(), by, seen: Box::new(seen.clone()) })
    };
    let other_runs = |seemed_well| {
        verify_failed(
            order,
            Cause::NotRunning { to: order.to().clone(), seemed_well, seen: Box::new(seen.clone()) },
        )
    };
    // With the same operation id, the driver attaches to an installation that is still in progress.
    let again = || {
        Action::Effect(Effect::Install {
            transition: order.transition(trial.method, "install"),
            trial: trial.clone(),
        })
    };
    match &seen.running {
        Running::Up { version, boot_nonce }
            if version == order.to() && trial.replaces(boot_nonce) && !input.memory.installed =>
        {
            again()
        }
        Running::Up { version, boot_nonce } if version == order.to() => {
            prove(input, order, trial, boot_nonce)
        }
        Running::Up { version, .. } if Some(version) != order.from() => other_runs(false),
        Running::Up { boot_nonce, .. } if Some(boot_nonce) != trial.boot_before.as_ref() => {
            cut_off(Interruption::VmRestarted)
        }
        Running::Up { .. } | Running::Down if input.memory.installed => other_runs(true),
        Running::Up { .. } => again(),
        Running::Down if trial.method == Method::Hot || rebooted => cut_off(Interruption::VmDied),
        // An installation by restart stops the VM before it starts it, and only this node starts it.
        Running::Down => again(),
        Running::Unknown { .. } => again(),
    }
}

fn prove(input: &Input<'_>, order: &Ordered<'_>, trial: &Trial, boot: &BootNonce) -> Action {
    match &input.memory.verify_failed {
        Some(cause) => verify_failed(order, cause.clone()),
        None => Attempt::Verify {
            transition: order.transition(trial.method, "install"),
            trial: trial.clone(),
            boot: boot.clone(),
        }
        .into(),
    }
}

/// Monitors the trial's VM and its health until the next order.
fn watch(input: &Input<'_>, order: &Ordered<'_>, trial: &Trial, boot: &BootNonce) -> Action {
    match vital(input, trial, boot) {
        Vital::Alive => {}
        Vital::Unsure => return Attempt::Observe.into(),
        Vital::Gone(cause) => return vm_died(order, cause),
    }
    // This comes first, because the lost process may be why the checks fail.
    if let Some(action) = restart_for_lost_name(input, order, trial) {
        return action;
    }
    let health_from = input.memory.health_from;
    if let Verdict::Unhealthy { check, reason } = input.health.of(boot, health_from)
        && !order.accepts_unhealthy()
    {
        let failure = Failure::Health { check: check.clone(), reason: reason.clone() };
        return gates::with_evidence(input, order, order.fail(failure));
    }
    if let Some(condition) = mixed(input).cloned() {
        return verify_failed(order, Cause::Mixed { to: order.to().clone(), condition });
    }
    if let Some(cause) = suspended_too_long(order, trial) {
        return verify_failed(order, cause);
    }
    if let Some(failure) = gates::failure(input, order) {
        return gates::with_evidence(input, order, order.fail(failure));
    }
    let since = order.passes_since(input, boot);
    if trial.method == Method::Overlap
        && let Some(action) = overlap::forward(input, order, since.is_some())
    {
        return if matches!(action, Action::Effect(_)) { action } else { progress(order, action) };
    }
    // Only the time in which the version receives traffic counts toward the bake.
    let since = since.map(|since| since.max(overlap::serves_since(input)));
    if order.assignment.order == Order::Drain {
        return drain(input, order, boot, since.is_some());
    }
    if order.reported_healthy(boot) {
        return wait(WaitingFor::Order);
    }
    match (since, gates::bake(input, order)) {
        (Some(since), Some(bake)) if input.now.since(since) >= bake => {
            let healthy = Report::Healthy { boot_nonce: boot.clone() };
            let report = || {
                gates::with_evidence(input, order, observe_then_report(input, order, since + bake, healthy))
            };
            refuse_local_data(input, order)
                .or_else(|| restart_if_stuck(input, order, trial, boot))
                .unwrap_or_else(report)
        }
        (Some(since), bake) => {
            progress(order, Action::Wait { until: bake.map(|bake| since + bake), reason: WaitingFor::Bake })
        }
        (None, _) => progress(order, wait(WaitingFor::Health)),
    }
}

/// Only a first deploy's own VM can show that an app with `instances` has local data.
fn refuse_local_data(input: &Input<'_>, order: &Ordered<'_>) -> Option<Action> {
    let refusal = input.app.against_instances(&input.app.spec).filter(|_| input.app.current.is_none())?;
    Some(verify_failed(order, Cause::Quoted { words: refusal.line(), accident: Some(Accident::NotBegun) }))
}

fn drain(input: &Input<'_>, order: &Ordered<'_>, boot: &BootNonce, healthy: bool) -> Action {
    if order.reported_ready(boot) {
        return wait(WaitingFor::Order);
    }
    if let Some(cause) = &input.memory.drain_failed {
        return order.fail(Failure::Commit { reason: FactOrText::Fact(cause.clone()) });
    }
    if !healthy {
        return wait(WaitingFor::Health);
    }
    match &input.memory.drained {
        // Draining clears earlier observations, so this one is new.
        Some(drained) if drained == boot => {
            let ready = Report::ReadyToCommit { boot_nonce: boot.clone() };
            observe_then_report(input, order, input.memory.health_from, ready)
        }
        Some(_) | None => leave_old_code(input, order),
    }
}

/// Waits for processes to leave old code, then restarts into the new release, unless the spec says what to do. That has to
/// be decided while the node still counts against the batch. `None` if nothing is left to wait for.
fn restart_if_stuck(
    input: &Input<'_>,
    order: &Ordered<'_>,
    trial: &Trial,
    boot: &BootNonce,
) -> Option<Action> {
    let (policy, memory) = (&order.spec.upgrade, input.memory);
    let applies = trial.method == Method::Hot
        && policy.chosen_for_old_code().is_none()
        && policy.method != MethodPolicy::Hot
        && order.from().is_some_and(|from| from.version != order.to().version);
    if !applies || memory.drained.as_ref() == Some(boot) || memory.drain_failed.is_some() {
        return None;
    }
    let drain =
        || Attempt::Drain { transition: order.transition(trial.method, "drain"), purge: Purge::Soft }.into();
    let Some(lingering) = &memory.lingering else { return Some(drain()) };
    if input.now < restart_at(order.spec, lingering.since, memory.health_from) {
        return Some(announce(input).unwrap_or_else(drain));
    }
    let reason =
        format!("processes still ran old code after the upgrade: {}", lingering.processes.join("; "));
    // An overlap would keep this VM to roll back to, although it no longer runs the old release.
    let situation = Situation { second_instance: SecondInstance::NotAllowed, ..situation(input, order) };
    Some(switch_to(situation, input, order, &reason))
}

/// Restarts the new instance of an overlap, which then registers the global name that it found taken at its first boot.
fn restart_for_lost_name(input: &Input<'_>, order: &Ordered<'_>, trial: &Trial) -> Option<Action> {
    let lost = input.app.learned.lost_names.get(&input.node)?;
    let is_of_trial = trial.method == Method::Overlap && lost.rollout == Some(order.assignment.rollout);
    (is_of_trial && order.assignment.order == Order::Upgrade).then(|| {
        let situation = Situation { second_instance: SecondInstance::NotAllowed, ..situation(input, order) };
        switch_to(situation, input, order, &format!("no process took over the global name {}", lost.name))
    })
}

/// When to stop waiting for processes in old code. Without the proxy, a restart drops other requests too, so the node
/// waits for as long as the leader lets it.
fn restart_at(spec: &AppSpec, lingers_since: Monotonic, installed_at: Monotonic) -> Monotonic {
    let policy = &spec.upgrade;
    let earliest = lingers_since + policy.hot.old_code_wait;
    if spec.is_behind_proxy() {
        return earliest;
    }
    let time_for_checks = Duration::from_secs(30).min(spec.verdict_deadline() / 2);
    let latest = installed_at + spec.verdict_deadline().saturating_sub(time_for_checks);
    (lingers_since + policy.progress_deadline).min(latest).max(earliest)
}

/// Reports processes that run old code, and waits for them as long as the policy allows.
fn leave_old_code(input: &Input<'_>, order: &Ordered<'_>) -> Action {
    let drain = |purge| {
        Attempt::Drain { transition: order.transition(order.assignment.method, "drain"), purge }.into()
    };
    let Some(lingering) = &input.memory.lingering else { return drain(Purge::Soft) };
    let policy = &order.spec.upgrade.hot;
    let is_over = input.now.since(lingering.since) >= policy.old_code_wait;
    match policy.old_code {
        OldCode::Kill if is_over => drain(Purge::Brutal),
        OldCode::Revert if is_over => {
            let (after, processes) = (policy.old_code_wait, lingering.processes.clone());
            order.fail(Failure::Commit { reason: FactOrText::Fact(Cause::OldCode { after, processes }) })
        }
        OldCode::Wait | OldCode::Kill | OldCode::Revert => {
            announce(input).unwrap_or_else(|| drain(Purge::Soft))
        }
    }
}

/// Fails the node if the hot upgrade suspended a process for longer than the policy allows.
fn suspended_too_long(order: &Ordered<'_>, trial: &Trial) -> Option<Cause> {
    if trial.method != Method::Hot {
        return None;
    }
    let limit = order.spec.upgrade.hot.max_suspend?;
    let longest = trial.measured.as_deref().map(|measured| measured.longest_suspend);
    longest.is_none_or(|longest| longest > limit).then_some(Cause::Suspended { longest, limit })
}

/// Reports `verdict` once an observation from after `from` shows the new version. Health checks alone do not detect modules
/// that were loaded from outside relupd.
fn observe_then_report(input: &Input<'_>, order: &Ordered<'_>, from: Monotonic, verdict: Report) -> Action {
    let seen = if input.observed_at.is_some_and(|at| at >= from) { known(input) } else { None };
    match seen.map(|seen| up(&seen.running)) {
        Some(Some((version, _))) if version == order.to() => order.report(verdict),
        Some(_) | None => Attempt::Observe.into(),
    }
}

/// The condition, if it shows that code or configuration from two versions is mixed.
fn mixed<'a>(input: &Input<'a>) -> Option<&'a Condition> {
    let condition = &input.observation?.condition;
    matches!(condition, Condition::MixedCode { .. } | Condition::HalfEnvironment { .. }).then_some(condition)
}

/// Reports the stage `baking` once, when there is nothing more urgent.
fn progress(order: &Ordered<'_>, otherwise: Action) -> Action {
    let baking = Report::Stage { stage: Stage::Baking };
    let behind = matches!(order.step, Some(Step::Upgrading { stage, .. }) if *stage < Stage::Baking);
    if behind && !order.said(&baking) { order.report(baking) } else { otherwise }
}

enum Vital {
    Alive,
    Unsure,
    Gone(Cause),
}

/// Whether the verified VM is still running. Once liveness has reported this VM boot, it alone decides. Until then it
/// may still describe the previous boot, so an observation decides.
fn vital(input: &Input<'_>, trial: &Trial, boot: &BootNonce) -> Vital {
    let gone = |next: Option<&BootNonce>| {
        let rebooted = trial.host_boot != input.host_boot;
        Vital::Gone(Cause::VmEnded { boot: boot.clone(), next: next.cloned(), rebooted })
    };
    let pushed = match input.liveness {
        Liveness::Up { boot_nonce } if boot_nonce == boot => return Vital::Alive,
        Liveness::Up { boot_nonce } => Some(gone(Some(boot_nonce))),
        Liveness::Down => Some(gone(None)),
        Liveness::Unknown => None,
    };
    match (pushed, known(input)) {
        (Some(gone), _) if input.memory.boot_seen => gone,
        (_, None) => Vital::Unsure,
        (pushed, Some(seen)) => match up(&seen.running) {
            Some((_, seen)) if seen == boot => Vital::Alive,
            running => pushed.unwrap_or_else(|| gone(running.map(|(_, boot)| boot))),
        },
    }
}
