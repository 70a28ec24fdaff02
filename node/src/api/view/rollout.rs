//! Plans and rollouts.

use super::gates;
use super::{node_name, node_names, optional, optional_node_name, settings, time};
use crate::preflight::{PreflightAnswer, expected_method};
use relupd_core::check_names::label;
use relupd_core::driver::{Check, CheckResult, Measured, Method, Outlook, PlannedCheck, RollbackStrategy};
use relupd_core::ids::{NodeId, ReleaseVersion, RolloutId};
use relupd_core::rollout::method::rollback;
use relupd_core::rollout::plan::drained;
use relupd_core::spec::{AppSpec, root_on};
use relupd_core::state::ClusterState;
use relupd_core::state::app::App;
use relupd_core::state::purpose::Purpose;
use relupd_core::state::release::RevisionId;
use relupd_core::state::rollout::{
    NodeProgress, Phase, Plan, PlanStep, Refusal, Rollout, Stage, Step, Stranded, TriedStrategy,
};
use relupd_core::state::task::{TaskEnd, TaskRun};
use relupd_core::{hint, words};
use relupd_host::launcher::task::log_of_task;
use relupd_host::service::home;
use relupd_proto::api::v1;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// `answers` holds the check results of the nodes that were just queried. `emulator_restarts` holds the versions whose
/// relup to the plan's release restarts the emulator.
pub(crate) fn plan(
    state: &ClusterState,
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
        let Some(answer) = answers.get(&one.node) else { return shown };
        if let Some((app, checks)) = state.apps.get(&plan.app).zip(answer.as_ref().ok()) {
            show_expected_method(&mut shown, app, expected_method(app, plan, one, checks), checks);
        }
        let verdict = answer.iter().flatten().find_map(verdict).unwrap_or_default();
        v1::PlanStep { preflight: Some(preflight(answer)), verdict, ..shown }
    };
    let steps = (1..).zip(&plan.steps).map(step).collect();
    let app = state.apps.get(&plan.app);
    let policy = app.map(|app| &app.spec.upgrade);
    let returning = app.filter(|_| plan.purpose == Purpose::Return);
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
            Purpose::Roll | Purpose::Return => false,
            Purpose::CatchUp => true,
        },
        max_in_flight: policy.map(|policy| policy.max_in_flight).unwrap_or_default(),
        bake: policy.and_then(|policy| policy.bake.try_into().ok()),
        goal: settings::goal(plan).into(),
        settings: settings::number(state, plan.to.settings),
        leaving: node_names(state, &plan.leaving),
        passed_over: passed_over.unwrap_or_default(),
        tasks: app.filter(|_| plan.runs_tasks).map(task_names).unwrap_or_default(),
        restriction: state
            .restricting_app(plan.id)
            .map(|app| crate::window::restriction(app, relupd_sys::clock::wall()))
            .unwrap_or_default(),
        drained: app.map(|app| node_names(state, &drained(state, app))).unwrap_or_default(),
    }
}

fn verdict(check: &PlannedCheck) -> Option<String> {
    match &check.outlook {
        _ if check.name != Check::DERIVED => None,
        Outlook::Passes { note } => Some(format!("hot: {note}")),
        Outlook::Known(CheckResult::NotHot { reason, .. }) => Some(format!("restart: {reason}")),
        Outlook::Known(_) | Outlook::Unknown { .. } | Outlook::Coming => None,
    }
}

/// The plan is based on the catalog, but the node's checks may already show that it will use another method.
fn show_expected_method(shown: &mut v1::PlanStep, app: &App, expected: Method, checks: &[PlannedCheck]) {
    if shown.method() == method(expected) {
        return;
    }
    let not_hot = checks.iter().find_map(|found| match &found.outlook {
        Outlook::Known(CheckResult::NotHot { reason, .. }) => Some(reason.clone()),
        _ => None,
    });
    shown.because = not_hot
        .unwrap_or_else(|| format!("{}; cannot overlap because the app is not running", shown.because));
    shown.set_method(method(expected));
    shown.way_back = rollback(app, expected).into_iter().map(|found| strategy(found).into()).collect();
}

fn task_names(app: &App) -> Vec<String> {
    app.spec.programs.tasks.iter().map(|task| task.name.clone()).collect()
}

fn plan_step(state: &ClusterState, plan: &Plan, order: u32, step: &PlanStep) -> v1::PlanStep {
    let checked = last_preflight(state, plan, step);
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
        preflight: None,
        verdict: String::new(),
    }
}

/// The reason for the method, including why a restart cannot overlap although the spec enables overlap.
fn because(state: &ClusterState, plan: &Plan, step: &PlanStep) -> String {
    let because = step.because.words(words::because);
    let app = state.apps.get(&plan.app).filter(|app| app.spec.upgrade.overlap.is_some());
    let against = app.zip(step.from.as_ref()).filter(|_| step.method == Method::Restart);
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

fn preflight(answer: &PreflightAnswer) -> v1::Preflight {
    match answer {
        Ok(found) => v1::Preflight {
            checks: found.iter().map(planned_checks).collect(),
            no_answer: String::new(),
            coming: found.iter().any(|found| found.outlook == Outlook::Coming),
        },
        Err(reason) => v1::Preflight { checks: Vec::new(), no_answer: reason.to_string(), coming: false },
    }
}

fn planned_checks(found: &PlannedCheck) -> v1::Check {
    let unknown = |reason: &str| v1::Check {
        name: found.name.clone(),
        result: v1::CheckResult::Unknown.into(),
        reason: reason.to_owned(),
        remedy: String::new(),
    };
    match &found.outlook {
        Outlook::Known(result) => check(&Check { name: found.name.clone(), result: result.clone() }),
        Outlook::Passes { note } => v1::Check { result: v1::CheckResult::Passed.into(), ..unknown(note) },
        Outlook::Unknown { reason } => unknown(reason),
        Outlook::Coming => unknown("this node is still fetching the release"),
    }
}

fn check(check: &Check) -> v1::Check {
    let (result, reason, remedy) = match &check.result {
        CheckResult::Passed => (v1::CheckResult::Passed, "", ""),
        CheckResult::NotHot { reason, remedy } => (v1::CheckResult::NotHot, reason.as_str(), remedy.as_str()),
        CheckResult::Warning { reason } => (v1::CheckResult::Warning, reason.as_str(), ""),
        CheckResult::Failed { reason, remedy } => (v1::CheckResult::Failed, reason.as_str(), remedy.as_str()),
    };
    v1::Check {
        name: check.name.clone(),
        result: result.into(),
        reason: reason.to_owned(),
        remedy: remedy.to_owned(),
    }
}

/// The version that a step upgrades from; empty if nothing is installed.
fn version_or_nothing(step: &PlanStep) -> String {
    step.from.as_ref().map(|from| from.version.to_string()).unwrap_or_default()
}

const fn method(method: Method) -> v1::Method {
    match method {
        Method::Hot => v1::Method::Hot,
        Method::Restart => v1::Method::Restart,
        Method::Overlap => v1::Method::Overlap,
        Method::First => v1::Method::First,
    }
}

const fn strategy(strategy: RollbackStrategy) -> v1::Rung {
    match strategy {
        RollbackStrategy::RelupDown => v1::Rung::RelupDown,
        RollbackStrategy::Restart => v1::Rung::Restart,
        RollbackStrategy::Overlap => v1::Rung::Overlap,
        RollbackStrategy::Unplace => v1::Rung::Unplace,
    }
}

pub(crate) fn rollout(state: &ClusterState, rollout: &Rollout) -> v1::Rollout {
    let nodes = rollout.plan.steps.iter().map(|step| node(state, rollout, step)).collect();
    v1::Rollout {
        summary: Some(summary(state, rollout)),
        revision: rollout.sequence,
        plan_id: rollout.plan.id.to_string(),
        nodes,
        promoted: rollout.promoted,
        remedies: remedies(state, &rollout.phase),
        leaving: node_names(state, &rollout.plan.leaving),
        tasks: rollout.tasks.iter().map(|run| task_run(state, &rollout.spec, run)).collect(),
    }
}

fn task_run(state: &ClusterState, spec: &AppSpec, run: &TaskRun) -> v1::TaskRun {
    let root = state.nodes.get(&run.node).and_then(|node| root_on(spec, node)).unwrap_or_default();
    let home = home(&spec.service, &spec.name, &root);
    let (task_state, reason) = match &run.end {
        None => (v1::TaskState::Running, String::new()),
        Some(TaskEnd::Done) => (v1::TaskState::Done, String::new()),
        Some(TaskEnd::Failed { reason }) => (v1::TaskState::Failed, reason.clone()),
        Some(end @ TaskEnd::NotBegun) => (v1::TaskState::Failed, words::task_end(end)),
        Some(end) => (v1::TaskState::Unknown, words::task_end(end)),
    };
    v1::TaskRun {
        id: run.id.to_string(),
        name: run.name.clone(),
        node_name: node_name(state, run.node),
        started_at: Some(time(run.at)),
        state: task_state.into(),
        reason,
        output: run.output.kept.clone(),
        output_dropped: run.output.dropped,
        log: log_of_task(&home, run.id).display().to_string(),
    }
}

pub(crate) fn summary(state: &ClusterState, rollout: &Rollout) -> v1::RolloutSummary {
    let done = rollout.nodes.values().filter(|node| node.step.is_proved()).count();
    v1::RolloutSummary {
        id: rollout.id.to_string(),
        app: rollout.plan.app.to_string(),
        version: rollout.plan.to.version.to_string(),
        phase: phase(&rollout.phase).into(),
        reason: reason(state, &rollout.phase),
        paused_by: rollout.paused.as_ref().map(|paused| paused.by.words(words::actor)).unwrap_or_default(),
        nodes_done: u32::try_from(done).unwrap_or(u32::MAX),
        nodes_total: u32::try_from(rollout.plan.steps.len()).unwrap_or(u32::MAX),
        started_by: rollout.started_by.words(words::actor),
        started_at: Some(time(rollout.started_at)),
        ended_at: rollout.ended_at.map(time),
        goal: settings::goal(&rollout.plan).into(),
        finding: gates::halted_by(&rollout.phase),
    }
}

const fn phase(phase: &Phase) -> v1::Phase {
    match phase {
        Phase::Preparing => v1::Phase::Preparing,
        Phase::Rolling => v1::Phase::Rolling,
        Phase::Committing { .. } => v1::Phase::Committing,
        Phase::Halted { .. } => v1::Phase::Halted,
        Phase::Reverting { .. } => v1::Phase::Reverting,
        Phase::Completed => v1::Phase::Completed,
        Phase::Refused { .. } => v1::Phase::Refused,
        Phase::Reverted { .. } => v1::Phase::Reverted,
        Phase::Held { .. } => v1::Phase::Held,
        Phase::NeedsOperator { .. } => v1::Phase::NeedsOperator,
    }
}

/// The reason for the phase; empty if the phase is self-explanatory.
fn reason(state: &ClusterState, phase: &Phase) -> String {
    match phase {
        Phase::Preparing | Phase::Rolling | Phase::Completed => String::new(),
        Phase::Committing { decided: false } => "waiting for all nodes; nothing is permanent yet".into(),
        Phase::Committing { decided: true } => "nodes are making the release permanent".into(),
        Phase::Halted { reason } | Phase::Reverting { reason } | Phase::Reverted { reason } => {
            words::halt_reason(reason, state)
        }
        Phase::Refused { reasons } => {
            let lines: Vec<String> = reasons.iter().map(|refusal| refusal_text(state, refusal)).collect();
            lines.join("; ")
        }
        Phase::Held { reason, elsewhere } => {
            let names: Vec<String> = elsewhere.iter().map(|node| node_name(state, *node)).collect();
            let left = if names.is_empty() {
                "every node runs its previous version".to_owned()
            } else {
                format!(
                    "not on their previous version: {} (`relupctl node repair NODE` ends a trial)",
                    names.join(", ")
                )
            };
            format!("{}; {left}", words::halt_reason(reason, state))
        }
        Phase::NeedsOperator { reason, .. } => {
            reason.as_ref().map(|reason| words::halt_reason(reason, state)).unwrap_or_default()
        }
    }
}

fn refusal_text(state: &ClusterState, refusal: &Refusal) -> String {
    let at = refusal.node.map(|node| format!("{}: ", node_name(state, node))).unwrap_or_default();
    format!("{at}{}: {}", label(&refusal.check), words::refusal(refusal))
}

fn remedies(state: &ClusterState, phase: &Phase) -> Vec<v1::Remedy> {
    match phase {
        Phase::Refused { reasons } => reasons.iter().map(|refusal| refusal_remedy(state, refusal)).collect(),
        Phase::NeedsOperator { nodes, .. } => nodes.iter().map(|node| stranded(state, node)).collect(),
        _ => Vec::new(),
    }
}

fn refusal_remedy(state: &ClusterState, refusal: &Refusal) -> v1::Remedy {
    v1::Remedy {
        node_id: optional(refusal.node.as_ref()),
        node_name: optional_node_name(state, refusal.node),
        reason: format!("{}: {}", label(&refusal.check), words::refusal(refusal)),
        remedy: words::refusal_remedy(refusal),
    }
}

fn stranded(state: &ClusterState, stranded: &Stranded) -> v1::Remedy {
    v1::Remedy {
        node_id: stranded.node.to_string(),
        node_name: node_name(state, stranded.node),
        reason: words::stranded(stranded),
        remedy: words::stranded_remedy(stranded, state),
    }
}

fn node(state: &ClusterState, rollout: &Rollout, planned: &PlanStep) -> v1::NodeProgress {
    let progress = rollout.nodes.get(&planned.node);
    let (step, detail) = progress.map_or((v1::NodeStep::Planned, String::new()), |found| step(found));
    v1::NodeProgress {
        node_id: planned.node.to_string(),
        node_name: node_name(state, planned.node),
        from: version_or_nothing(planned),
        to: rollout.plan.to.version.to_string(),
        method: method(progress.map_or(planned.method, |found| found.method)).into(),
        canary: planned.canary,
        touched: progress.is_some_and(|progress| is_touched(progress)),
        step: step.into(),
        detail,
        checks: progress.map(|found| found.preflight()).unwrap_or_default().iter().map(check).collect(),
        measured: progress.and_then(|progress| progress.notes.measured.as_ref()).map(measured),
        old_code: progress.map(|found| old_code_processes(found).to_vec()).unwrap_or_default(),
        warnings: progress.iter().flat_map(|found| &found.notes.warnings).map(gates::finding).collect(),
    }
}

fn measured(measured: &Measured) -> v1::Measured {
    let micros = |duration: Duration| u64::try_from(duration.as_micros()).unwrap_or(u64::MAX);
    v1::Measured {
        took_us: micros(measured.took),
        suspended: measured.suspended,
        longest_suspend_us: micros(measured.longest_suspend),
        code_changes: measured.code_changes,
        code_change_us: micros(measured.code_change_time),
        longest_code_change_us: micros(measured.longest_code_change),
        longest_queue: measured.longest_queue,
    }
}

const fn is_touched(progress: &NodeProgress) -> bool {
    progress.touched.is_some()
}

/// A step and its details.
fn step(progress: &NodeProgress) -> (v1::NodeStep, String) {
    match &progress.step {
        Step::Planned => (v1::NodeStep::Planned, String::new()),
        Step::Preparing { .. } => (v1::NodeStep::Preparing, String::new()),
        Step::Prepared { checks } => (v1::NodeStep::Prepared, not_passed(checks)),
        Step::PrepareFailed { checks } => (v1::NodeStep::PrepareFailed, not_passed(checks)),
        Step::Skipped { reason } => (v1::NodeStep::Skipped, reason.words(words::left_out)),
        Step::Upgrading { stage: Stage::Assigned, .. } => (v1::NodeStep::Assigned, String::new()),
        Step::Upgrading { stage: Stage::Installing, .. } => (v1::NodeStep::Installing, String::new()),
        Step::Upgrading { stage: Stage::Baking, .. } => (v1::NodeStep::Baking, String::new()),
        Step::Healthy { .. } => (v1::NodeStep::Healthy, String::new()),
        Step::Failed { failure } => (v1::NodeStep::Failed, failure.to_string()),
        Step::Draining { .. } => (v1::NodeStep::Draining, old_code(progress)),
        Step::ReadyToCommit { .. } => (v1::NodeStep::ReadyToCommit, String::new()),
        Step::Committing { .. } => (v1::NodeStep::Committing, String::new()),
        Step::Committed => (v1::NodeStep::Committed, String::new()),
        Step::Reverting { tried, .. } => (v1::NodeStep::Reverting, tried_strategies(tried)),
        Step::Reverted { by } => {
            (v1::NodeStep::Reverted, by.map(|strategy| format!("by {strategy}")).unwrap_or_default())
        }
        Step::RevertFailed { tried } => (v1::NodeStep::RevertFailed, tried_strategies(tried)),
    }
}

/// The processes that still run old code. Checks the step, because the note can outlive the drain.
fn old_code_processes(progress: &NodeProgress) -> &[String] {
    if matches!(progress.step, Step::Draining { .. }) { &progress.notes.old_code } else { &[] }
}

fn old_code(progress: &NodeProgress) -> String {
    let processes = old_code_processes(progress);
    if processes.is_empty() { String::new() } else { format!("still in old code: {}", processes.join("; ")) }
}

/// The checks that did not pass, followed by their remedies.
fn not_passed(checks: &[Check]) -> String {
    let text = |check: &Check| {
        let (kind, reason, remedy) = match &check.result {
            CheckResult::Passed => return None,
            CheckResult::NotHot { reason, remedy } => ("not hot: ", reason, remedy.as_str()),
            CheckResult::Warning { reason } => ("warning: ", reason, ""),
            CheckResult::Failed { reason, remedy } => ("", reason, remedy.as_str()),
        };
        let marker = if remedy.is_empty() { "" } else { "; hint: " };
        Some(format!("{}: {kind}{reason}{marker}{remedy}", label(&check.name)))
    };
    hint::join(checks.iter().filter_map(text), "; ")
}

fn tried_strategies(tried: &[TriedStrategy]) -> String {
    let lines: Vec<String> = tried.iter().map(|one| format!("{}: {}", one.strategy, one.reason)).collect();
    lines.join("; ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use relupd_core::ids::Generation;
    use relupd_core::samples;
    use relupd_core::state::rollout::Notes;

    fn lingering(step: Step) -> NodeProgress {
        NodeProgress {
            position: 0,
            method: Method::Hot,
            touched: Some(Generation(1)),
            had_its_turn: false,
            orphaned: false,
            step,
            checks: Vec::new(),
            notes: Notes { old_code: vec!["<0.7.0> in shop".to_owned()], ..Notes::default() },
        }
    }

    #[test]
    fn processes_in_old_code_are_named_only_while_the_node_drains() {
        let boot_nonce = samples::boot("1-1");
        let draining = lingering(Step::Draining { generation: Generation(2), boot_nonce });
        assert_eq!(old_code_processes(&draining), ["<0.7.0> in shop"]);
        assert_eq!(step(&draining).1, "still in old code: <0.7.0> in shop");
        assert!(old_code_processes(&lingering(Step::Committed)).is_empty());
    }
}
