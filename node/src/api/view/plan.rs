//! Plans.

use super::release::restart_reason;
use super::{node_name, node_names, settings, time};
use crate::preflight::{PreflightAnswer, expected_situation, is_hot_confirmed};
use relupd_core::checks::CheckName;
use relupd_core::driver::{Check, CheckResult, CheckStatus, Method, PlannedCheck, RollbackStrategy};
use relupd_core::ids::{NodeId, ReleaseVersion, RolloutId};
use relupd_core::method::{Choice, Situation, choose, overlap_risk};
use relupd_core::rollout::gap::gap;
use relupd_core::rollout::plan::drained;
use relupd_core::route::{hold_limit, with_rollback};
use relupd_core::state::ClusterState;
use relupd_core::state::app::App;
use relupd_core::state::app::failing::Failing;
use relupd_core::state::release::RevisionId;
use relupd_core::state::rollout::purpose::Purpose;
use relupd_core::state::rollout::{Plan, PlanStep, Rollout};
use relupd_core::{Message, chain, words};
use relupd_net::membership::StateGossip;
use relupd_proto::api::v1;
use relupd_release::verdict::{Reason, RestartCause};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// Builds the API's view of a plan. `answers` holds the check results of the nodes that were just queried.
/// `emulator_restarts` holds the versions whose relup to the plan's release restarts the emulator.
pub(crate) fn plan(
    state: &ClusterState,
    seen: &super::Observed,
    plan: &Plan,
    answers: &BTreeMap<NodeId, PreflightAnswer>,
    emulator_restarts: &BTreeSet<ReleaseVersion>,
) -> v1::Plan {
    let step = |(order, one): (u32, &PlanStep)| {
        let mut shown = plan_step(state, plan, order, one);
        if let Some(from) = one.from.as_ref().filter(|from| emulator_restarts.contains(&from.version)) {
            shown.because =
                format!("the relup between {} and {} restarts the emulator", from.version, plan.to.version);
        }
        let answer = answers.get(&one.node);
        if let Some(app) = state.apps.get(&plan.app)
            && (answer.is_some() || app.basis == plan.basis)
        {
            let checks = answer.and_then(|answer| answer.as_deref().ok()).unwrap_or_default();
            let is_hung = seen.instance_state(one.node, &plan.app).is_some_and(StateGossip::is_hung);
            let situation = expected_situation(app, plan, one, checks).with_usable_vm(!is_hung);
            let choice = choose(&situation);
            if choice == Choice::Hot && checks.iter().any(|check| check.needs_safe_point) {
                shown.safe_point = words::safe_point(&app.spec, situation);
            }
            if choice == Choice::Hold {
                let risk = |check: &PlannedCheck| overlap_risk(&check.clone().into()).map(Message::from_line);
                shown.hold_reason = Message::join(checks.iter().filter_map(risk), "; ").line();
            }
            show_expected_method(&mut shown, app, choice.method(), checks);
        }
        let Some(answer) = answer else { return shown };
        let verdict = answer.iter().flatten().find_map(|check| verdict(check, &shown)).unwrap_or_default();
        let keeps_code = one.from.as_ref().is_some_and(|from| from.is_of(&plan.to.release()));
        let method_unknown = shown.method() == v1::Method::Hot && !keeps_code && !is_hot_confirmed(answer);
        let reasons = answer.iter().flatten().flat_map(restart_reasons).collect();
        let preflight = preflight(answer, !shown.hold_reason.is_empty());
        v1::PlanStep { preflight: Some(preflight), verdict, reasons, method_unknown, ..shown }
    };
    let steps = (1..).zip(plan.steps.iter().filter(|step| step.skip.is_none())).map(step).collect();
    let skipped = plan.steps.iter().filter_map(|step| {
        let reason = words::left_out(step.skip.as_ref()?);
        Some(v1::SkippedNode {
            node_id: step.node.to_string(),
            node_name: node_name(state, step.node),
            reason,
        })
    });
    let app = state.apps.get(&plan.app);
    let policy = app.map(|app| &app.spec.upgrade);
    let returning = if plan.purpose == Purpose::Rollback { app } else { None };
    let passed_over = returning.and_then(|app| settings::passed_over(state, app, &plan.to));
    v1::Plan {
        id: plan.id.to_string(),
        app: plan.app.to_string(),
        release: plan.to.name.to_string(),
        version: plan.to.version.to_string(),
        manifest: plan.to.manifest.to_string(),
        steps,
        made_by: plan.made_by.words(words::actor),
        made_at: Some(time(plan.made_at)),
        basis: plan.basis,
        catch_up: match plan.purpose {
            Purpose::Roll | Purpose::Rollback => false,
            Purpose::CatchUp => true,
        },
        max_in_flight: policy.map(|policy| policy.max_in_flight).unwrap_or_default(),
        bake: policy.and_then(|policy| policy.bake.try_into().ok()),
        canary_bake: policy.and_then(|policy| policy.canary_bake?.try_into().ok()),
        bake_may_end_early: app.is_some_and(|app| app.spec.bake_may_end_early()),
        goal: settings::goal(plan).into(),
        settings: plan.to.settings.to_string(),
        leaving: node_names(state, &plan.leaving),
        leaves_first: app.is_some_and(App::is_singleton),
        leaving_nodes_forward: plan
            .leaving
            .iter()
            .all(|node| state.present(*node).is_ok_and(|node| node.runs_proxy)),
        passed_over: passed_over.unwrap_or_default(),
        task_mode: app
            .filter(|_| plan.runs_tasks)
            .map(|app| words::task_mode(app.data_policy().tasks))
            .unwrap_or_default()
            .to_owned(),
        against_overlap: app.and_then(App::against_any_overlap).unwrap_or_default(),
        tasks: if plan.runs_tasks { app.map(task_names).unwrap_or_default() } else { Vec::new() },
        restriction: state
            .restricting_app(plan.id)
            .map(|app| crate::window::restriction(app, relupd_sys::clock::wall()))
            .unwrap_or_default(),
        drained: app.map(|app| node_names(state, &drained(state, app))).unwrap_or_default(),
        skipped: skipped.collect(),
        failing_first: app.is_some_and(|app| plan.kind().puts_failing_first(app)),
        last_healthy: Vec::new(),
        migrations: None,
        risks: Vec::new(),
        dropped_domains: Vec::new(),
        rollback_settings: returning.map(|app| super::rollback::settings(state, app, &plan.to)),
    }
}

/// The verdict on a derived relup, if this is its check.
fn verdict(check: &PlannedCheck, step: &v1::PlanStep) -> Option<String> {
    if check.name != CheckName::DERIVED {
        return None;
    }
    match &check.status {
        CheckStatus::Passes { note } if step.method() == v1::Method::Hot => Some(format!("hot: {note}")),
        // Another check can rule out what the comparison of the releases allows.
        CheckStatus::Passes { .. } => Some(format!("restart: {}", step.because)),
        CheckStatus::Known(CheckResult::NotHot { reason, .. }) => Some(format!("restart: {reason}")),
        CheckStatus::Known(_) | CheckStatus::Unknown { .. } | CheckStatus::Fetching => None,
    }
}

/// Why this check rules out a hot upgrade, if it does.
fn restart_reasons(check: &PlannedCheck) -> Vec<v1::RestartReason> {
    let CheckStatus::Known(CheckResult::NotHot { reason, remedy }) = &check.status else { return Vec::new() };
    if check.reasons.is_empty() {
        let only = Reason { module: None, description: reason.clone(), cause: RestartCause::Unknown };
        return vec![v1::RestartReason { remedy: remedy.clone(), ..restart_reason(&check.name, &only) }];
    }
    check.reasons.iter().map(|reason| restart_reason(&check.name, reason)).collect()
}

/// Updates a step to the method that the node's checks predict. The plan is based on the catalog, so it may name another.
fn show_expected_method(shown: &mut v1::PlanStep, app: &App, expected: Method, checks: &[PlannedCheck]) {
    if shown.method() == method(expected) {
        return;
    }
    let not_hot = checks.iter().find_map(|found| match &found.status {
        CheckStatus::Known(CheckResult::NotHot { reason, .. }) => Some(reason.clone()),
        _ => None,
    });
    match not_hot {
        Some(reason) => shown.because = reason,
        None if shown.hold_reason.is_empty() => shown.because += "; the app is not running or not responding",
        None => {}
    }
    shown.set_method(method(expected));
    shown.way_back = choose(&Situation::of_rollback(expected, app.spec.is_behind_proxy()))
        .rollback_strategies()
        .into_iter()
        .map(|found| strategy(found).into())
        .collect();
}

fn task_names(app: &App) -> Vec<String> {
    app.spec.programs.tasks.iter().map(|task| task.name.clone()).collect()
}

fn plan_step(state: &ClusterState, plan: &Plan, order: u32, step: &PlanStep) -> v1::PlanStep {
    let checked = last_preflight(state, plan, step);
    let (hold_limit, gap) = hold_or_gap(state, plan, step).unwrap_or_default();
    v1::PlanStep {
        order,
        node_id: step.node.to_string(),
        node_name: node_name(state, step.node),
        from: version_or_nothing(step),
        to: plan.to.version.to_string(),
        method: method(step.method).into(),
        because: because(state, plan, step),
        way_back: step.rollback.iter().map(|found| strategy(*found).into()).collect(),
        canary: step.canary,
        checks: checked.map(|(_, checks)| checks.iter().map(check).collect()).unwrap_or_default(),
        checked_by: checked.map(|(rollout, _)| rollout.to_string()).unwrap_or_default(),
        failing: failing(state, plan, step.node).into(),
        hold_limit: hold_limit.and_then(|limit| limit.try_into().ok()),
        gap: gap.unwrap_or_default(),
        fails_over: state
            .apps
            .get(&plan.app)
            .is_some_and(|app| app.has_failover() && app.instances.len() > 1 && !app.is_singleton()),
        ..Default::default()
    }
}

/// How long the proxy would hold requests during a restart, or else who is refused. `None` for a first installation.
fn hold_or_gap(
    state: &ClusterState,
    plan: &Plan,
    step: &PlanStep,
) -> Option<(Option<Duration>, Option<String>)> {
    let (app, from) = state.apps.get(&plan.app).zip(step.from.as_ref())?;
    let next = app.spec_with(plan.to.settings);
    let gap = gap(app.deployed_settings(from.settings), &next);
    Some(((next.is_behind_proxy() && gap.is_none()).then(|| with_rollback(hold_limit(&next))), gap))
}

fn failing(state: &ClusterState, plan: &Plan, node: NodeId) -> v1::Failing {
    let app = state.apps.get(&plan.app).filter(|app| app.running);
    match app.and_then(|app| app.instances.get(&node)?.failing()) {
        None => v1::Failing::Unspecified,
        Some(Failing::Down) => v1::Failing::Down,
        Some(Failing::Unresponsive) => v1::Failing::Unresponsive,
        Some(Failing::Unhealthy) => v1::Failing::Unhealthy,
    }
}

/// The reason for the method, including why a restart cannot overlap although the spec enables overlap.
fn because(state: &ClusterState, plan: &Plan, step: &PlanStep) -> String {
    let because = step.because.words(words::because);
    let app = state.apps.get(&plan.app).filter(|app| app.spec.upgrade.overlap.is_some());
    let against = if step.method == Method::Restart { app.zip(step.from.as_ref()) } else { None };
    match against.and_then(|(app, from)| app.against_overlap(from.settings, &app.spec_with(plan.to.settings)))
    {
        Some(against) => format!("{because}; cannot overlap this time because {against}"),
        None => because,
    }
}

/// The results of the latest preflight that prepared this node for the same upgrade.
fn last_preflight<'a>(
    state: &'a ClusterState,
    plan: &Plan,
    step: &PlanStep,
) -> Option<(RolloutId, &'a [Check])> {
    let is_same = |rollout: &&Arc<Rollout>| {
        rollout.plan.app == plan.app
            && rollout.plan.to.release() == plan.to.release()
            && rollout.from_of(step.node).map(RevisionId::release)
                == step.from.as_ref().map(RevisionId::release)
    };
    let checks = |rollout: &'a Arc<Rollout>| {
        let checks = rollout.nodes.get(&step.node)?.preflight();
        (!checks.is_empty()).then_some((rollout.id, checks))
    };
    state.rollouts.values().rev().filter(is_same).find_map(checks)
}

/// Lists a node's checks. A hold needs none of the checks of an overlap, so they are left out.
fn preflight(answer: &PreflightAnswer, is_hold: bool) -> v1::Preflight {
    let is_needed = |check: &&PlannedCheck| !(is_hold && check.name.is_about_overlap());
    match answer {
        Ok(found) => v1::Preflight {
            checks: found.iter().filter(is_needed).map(planned_checks).collect(),
            no_answer: String::new(),
            coming: found.iter().any(|found| found.status == CheckStatus::Fetching),
        },
        Err(reason) => v1::Preflight { checks: Vec::new(), no_answer: chain(reason), coming: false },
    }
}

fn planned_checks(found: &PlannedCheck) -> v1::Check {
    let unknown = |reason: &str| v1::Check {
        name: found.name.api_name(),
        result: v1::CheckResult::Unknown.into(),
        reason: reason.to_owned(),
        remedy: String::new(),
    };
    match &found.status {
        CheckStatus::Known(result) => check(&Check { name: found.name.clone(), result: result.clone() }),
        CheckStatus::Passes { note } => v1::Check { result: v1::CheckResult::Passed.into(), ..unknown(note) },
        CheckStatus::Unknown { reason } => unknown(reason),
        CheckStatus::Fetching => unknown("this node is still fetching or checking the release"),
    }
}

pub(super) fn check(check: &Check) -> v1::Check {
    let (result, reason, remedy) = match &check.result {
        CheckResult::Passed => (v1::CheckResult::Passed, "", ""),
        CheckResult::NotHot { reason, remedy } => (v1::CheckResult::NotHot, reason.as_str(), remedy.as_str()),
        CheckResult::Warning { reason } => (v1::CheckResult::Warning, reason.as_str(), ""),
        CheckResult::Failed { reason, remedy } => (v1::CheckResult::Failed, reason.as_str(), remedy.as_str()),
    };
    v1::Check {
        name: check.name.api_name(),
        result: result.into(),
        reason: reason.to_owned(),
        remedy: remedy.to_owned(),
    }
}

/// The version that a step upgrades from; empty if nothing is installed.
pub(super) fn version_or_nothing(step: &PlanStep) -> String {
    step.from.as_ref().map(|from| from.version.to_string()).unwrap_or_default()
}

pub(super) const fn method(method: Method) -> v1::Method {
    match method {
        Method::Hot => v1::Method::Hot,
        Method::Restart => v1::Method::Restart,
        Method::Overlap => v1::Method::Overlap,
        Method::First => v1::Method::First,
    }
}

const fn strategy(strategy: RollbackStrategy) -> v1::Rung {
    match strategy {
        RollbackStrategy::KeepInstance => v1::Rung::KeepInstance,
        RollbackStrategy::RelupDown => v1::Rung::RelupDown,
        RollbackStrategy::Restart => v1::Rung::Restart,
        RollbackStrategy::Overlap => v1::Rung::Overlap,
        RollbackStrategy::Unplace => v1::Rung::Unplace,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_that_restarts_overrules_a_hot_verdict() {
        let check =
            PlannedCheck::new(CheckName::DERIVED, CheckStatus::Passes { note: "1 module".to_owned() });
        let step = |method: v1::Method| v1::PlanStep {
            method: method.into(),
            because: "a new NIF".to_owned(),
            ..Default::default()
        };
        assert_eq!(verdict(&check, &step(v1::Method::Hot)).unwrap(), "hot: 1 module");
        assert_eq!(verdict(&check, &step(v1::Method::Restart)).unwrap(), "restart: a new NIF");
    }

    #[test]
    fn a_hold_lists_no_check_of_an_overlap() {
        let passed = |name| PlannedCheck::new(name, CheckStatus::Known(CheckResult::Passed));
        let answer = Ok([CheckName::SAME_ERTS, CheckName::MEMORY].map(passed).to_vec());
        let names =
            |is_hold| Vec::from_iter(preflight(&answer, is_hold).checks.into_iter().map(|check| check.name));
        assert_eq!(names(false), ["same-erts same ERTS", "memory memory for a second instance"]);
        assert_eq!(names(true), ["same-erts same ERTS"]);
    }
}
