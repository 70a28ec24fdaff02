//! Rollouts.

use super::gates;
use super::plan::{check, method, version_or_nothing};
use super::{node_name, node_names, optional, optional_node_name, settings, time};
use relupd_core::checks::CheckName;
use relupd_core::driver::{Check, CheckResult, Measured};
use relupd_core::format::FactOrText;
use relupd_core::ids::NodeId;
use relupd_core::message::escaped;
use relupd_core::spec::{AppSpec, root_on};
use relupd_core::state::ClusterState;
use relupd_core::state::app::incident::ForcedStop;
use relupd_core::state::app::spec_trial::SpecRestored;
use relupd_core::state::event::EventDetail;
use relupd_core::state::rollout::task::{TaskEnd, TaskRun};
use relupd_core::state::rollout::{
    Because, Failure, HaltReason, NodeProgress, Phase, PlanStep, Refusal, Rollout, Stage, Step,
    TriedStrategy, UnresolvedNode,
};
use relupd_core::{Message, message, words};
use relupd_host::launcher::task::log_of_task;
use relupd_host::service::home;
use relupd_proto::api::v1;
use std::time::Duration;

pub(crate) fn rollout(state: &ClusterState, rollout: &Rollout) -> v1::Rollout {
    // Failing nodes may have moved ahead since the plan, and then they are the canary.
    let mut steps: Vec<&PlanStep> = rollout.plan.steps.iter().collect();
    steps.sort_by_key(|step| rollout.nodes.get(&step.node).map(|progress| progress.position));
    let shown = |(step, place): (&PlanStep, &PlanStep)| v1::NodeProgress {
        canary: place.canary,
        ..node(state, rollout, step)
    };
    let mut nodes = Vec::from_iter(steps.into_iter().zip(&rollout.plan.steps).map(shown));
    for (id, ForcedStop(what)) in forced_stops(state, rollout) {
        if let Some(node) = nodes.iter_mut().find(|node| node.node_id == id.to_string()) {
            node.warnings.push(v1::Finding {
                gate: "stop".to_owned(),
                text: what.to_owned(),
                ..Default::default()
            });
        }
    }
    v1::Rollout {
        summary: Some(summary(state, rollout)),
        revision: rollout.sequence,
        plan_id: rollout.plan.id.to_string(),
        nodes,
        promoted: rollout.promoted,
        remedies: remedies(state, rollout),
        leaving: node_names(state, &rollout.plan.leaving),
        tasks: rollout.tasks.iter().map(|run| task_run(state, &rollout.spec, run)).collect(),
        spec_restored: spec_restored(rollout.spec_restored).into(),
    }
}

const fn spec_restored(restored: Option<SpecRestored>) -> v1::SpecRestored {
    match restored {
        None => v1::SpecRestored::Unspecified,
        Some(SpecRestored::Whole) => v1::SpecRestored::Whole,
        Some(SpecRestored::ExceptProtection) => v1::SpecRestored::ExceptProtection,
    }
}

/// Nodes report these as events of the app, so the rollout's own events show which ones belong to it.
fn forced_stops<'s>(state: &'s ClusterState, rollout: &Rollout) -> Vec<(NodeId, ForcedStop<'s>)> {
    let mut found = Vec::new();
    let mut before_last_event = 0;
    for event in state.events.iter().skip_while(|event| event.rollout != Some(rollout.id)) {
        if event.rollout == Some(rollout.id) {
            before_last_event = found.len();
        } else if let FactOrText::Fact(EventDetail::Incident(incident)) = &event.what
            && event.app.as_ref() == Some(&rollout.plan.app)
        {
            found.extend(event.node.zip(ForcedStop::parse(incident)));
        }
    }
    found.truncate(before_last_event);
    found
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
        finding: gates::halted_by(state, &rollout.phase),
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
            let names = node_names(state, elsewhere);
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
    format!("{at}{}: {}", CheckName::from(refusal.check.as_str()).label(), words::refusal(refusal))
}

fn remedies(state: &ClusterState, rollout: &Rollout) -> Vec<v1::Remedy> {
    let of_node = |(node, reason, remedy): (NodeId, String, String)| v1::Remedy {
        node_id: node.to_string(),
        node_name: node_name(state, node),
        reason,
        remedy,
    };
    let mut remedies: Vec<v1::Remedy> = match &rollout.phase {
        Phase::Refused { reasons } => {
            reasons.iter().map(|refusal| refusal_remedy(state, rollout, refusal)).collect()
        }
        Phase::NeedsOperator { nodes, .. } => nodes.iter().map(|node| unresolved(state, node)).collect(),
        _ => Vec::from_iter(words::still_failing(rollout, state).map(of_node)),
    };
    let stale_state =
        words::stale_state(rollout, state).filter(|(node, ..)| !has_ruled_out_old_state(rollout, *node));
    remedies.extend(stale_state.map(of_node));
    remedies.extend(words::advice(rollout, state).into_iter().map(|advice| v1::Remedy {
        node_id: optional(advice.node.as_ref()),
        node_name: optional_node_name(state, advice.node),
        reason: advice.problem,
        remedy: advice.remedy,
    }));
    remedies
}

/// Whether a node that failed after its hot upgrade had found no holder, so that old state is no likely cause.
fn has_ruled_out_old_state(rollout: &Rollout, node: NodeId) -> bool {
    let (upgrade, hot) = (&rollout.spec.upgrade, &rollout.spec.upgrade.hot);
    let accepts_none =
        hot.safe_modules.is_empty() && hot.restart_children.is_empty() && hot.after_load.is_none();
    let is_derived = |step: &PlanStep| matches!(step.because, FactOrText::Fact(Because::Derived { .. }));
    // A failed installation may have been a failed conversion.
    let was_installed = matches!(
        rollout.phase.reason(),
        Some(HaltReason::NodeFailed { failure: Failure::Health { .. } | Failure::Gate { .. }, .. })
    );
    hot.for_rollout(upgrade.hot_options().is_required).accepted().refuses_state
        && accepts_none
        && was_installed
        && rollout.planned_step(node).is_some_and(is_derived)
}

fn refusal_remedy(state: &ClusterState, rollout: &Rollout, refusal: &Refusal) -> v1::Remedy {
    v1::Remedy {
        node_id: optional(refusal.node.as_ref()),
        node_name: optional_node_name(state, refusal.node),
        reason: format!("{}: {}", CheckName::from(refusal.check.as_str()).label(), words::refusal(refusal)),
        remedy: words::refusal_remedy(refusal, rollout, state),
    }
}

fn unresolved(state: &ClusterState, unresolved: &UnresolvedNode) -> v1::Remedy {
    v1::Remedy {
        node_id: unresolved.node.to_string(),
        node_name: node_name(state, unresolved.node),
        reason: words::unresolved(unresolved),
        remedy: words::unresolved_remedy(unresolved, state),
    }
}

fn node(state: &ClusterState, rollout: &Rollout, planned: &PlanStep) -> v1::NodeProgress {
    let progress = rollout.nodes.get(&planned.node);
    let (step, detail) = progress.map_or((v1::NodeStep::Planned, String::new()), |found| step(found));
    let detail = manual_stop(state, rollout, planned.node).unwrap_or(detail);
    v1::NodeProgress {
        node_id: planned.node.to_string(),
        node_name: node_name(state, planned.node),
        from: version_or_nothing(planned),
        to: rollout.plan.to.version.to_string(),
        method: method(progress.map_or(planned.method, |found| found.method)).into(),
        canary: planned.canary,
        touched: progress.is_some_and(|progress| progress.touched.is_some()),
        step: step.into(),
        detail,
        checks: progress.map(|found| found.preflight()).unwrap_or_default().iter().map(check).collect(),
        measured: progress.and_then(|progress| progress.notes.measured.as_ref()).map(measured),
        old_code: progress.map(|found| old_code_processes(found).to_vec()).unwrap_or_default(),
        warnings: progress.map(|found| gates::warnings(state, found)).unwrap_or_default(),
        observed: progress.and_then(|found| found.notes.observed.as_ref()).map(gates::observed),
        exercise: progress.and_then(|found| found.notes.exercise.as_ref()).map(gates::exercise),
    }
}

/// What the operator must do, if it is this node's turn and relupd may not stop the process that runs the app there.
pub(crate) fn manual_stop(state: &ClusterState, rollout: &Rollout, node: NodeId) -> Option<String> {
    let is_due = matches!(rollout.nodes.get(&node)?.step, Step::Upgrading { stage: Stage::Assigned, .. });
    let instance = state.apps.get(&rollout.plan.app)?.instances.get(&node)?;
    if !is_due || rollout.phase.is_terminal() {
        return None;
    }
    let pid = instance.observed.as_ref()?.process_to_stop()?;
    Some(
        message!(
            "waiting for you to stop process {pid}";
            hint: "run `kill {pid}` as root on {}, or stop and disable its unit", node_name(state, node)
        )
        .line(),
    )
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
        Step::Upgrading { stage: Stage::Baking, .. } => (v1::NodeStep::Baking, old_code(progress)),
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
    let waits = matches!(progress.step, Step::Draining { .. } | Step::Upgrading { stage: Stage::Baking, .. });
    if waits { &progress.notes.old_code } else { &[] }
}

fn old_code(progress: &NodeProgress) -> String {
    let processes = old_code_processes(progress);
    if processes.is_empty() {
        String::new()
    } else {
        format!("still in old code: {}", escaped(&processes.join("; ")))
    }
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
        let name = message!("{}: {kind}", check.name.label());
        Some(Message::join([name, Message::from_line(reason)], "").with_hint(remedy))
    };
    Message::join(checks.iter().filter_map(text), "; ").line()
}

fn tried_strategies(tried: &[TriedStrategy]) -> String {
    let lines: Vec<String> = tried.iter().map(|one| format!("{}: {}", one.strategy, one.reason)).collect();
    lines.join("; ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use relupd_core::driver::Method;
    use relupd_core::ids::Generation;
    use relupd_core::samples;
    use relupd_core::state::rollout::Notes;

    fn lingering(step: Step) -> NodeProgress {
        NodeProgress {
            position: 0,
            method: Method::Hot,
            touched: Some(Generation(1)),
            had_its_turn: false,
            failing: None,
            harms: Vec::new(),
            has_failed: false,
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
