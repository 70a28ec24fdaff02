//! Formats rollouts for people and for JSON.

use super::checks::{Grouped, checks_text};
use super::plan::{ending, node_name, purpose};
use crate::connection::present;
use crate::error::exit::Exit;
use crate::output::{fields, human, one_line, table, with_hints};
use jiff::Timestamp;
use relupd_core::message;
use relupd_core::message::quoted;
use relupd_proto::api::v1;

/// The name under which the cluster starts catch-ups.
pub(crate) const CLUSTER: &str = "relupd";

pub(crate) fn summary(rollout: &v1::Rollout) -> anyhow::Result<&v1::RolloutSummary> {
    present(rollout.summary.as_ref())
}

/// A table of rollouts, followed by the reasons for those that did not complete.
pub(crate) fn rollouts_text(rollouts: &[v1::RolloutSummary], now: Timestamp) -> String {
    if rollouts.is_empty() {
        return "no rollouts yet; run `relupctl deploy` in your project".to_owned();
    }
    let mut table = table(&["rollout", "app", "version", "phase", "nodes", "started", "duration"]);
    for rollout in rollouts {
        let paused = if rollout.paused_by.is_empty() { "" } else { ", paused" };
        table.add_row([
            rollout.id.clone(),
            rollout.app.clone(),
            rollout.version.clone(),
            format!("{}{paused}", human::phase(rollout.phase())),
            format!("{} of {}", rollout.nodes_done, rollout.nodes_total),
            human::ago(rollout.started_at.as_ref(), now),
            human::took(rollout.started_at.as_ref(), rollout.ended_at.as_ref(), now),
        ]);
    }
    let reasons = rollouts.iter().filter(|rollout| !rollout.reason.is_empty());
    let reasons: Vec<String> =
        reasons.map(|rollout| format!("- {}: {}", rollout.id, with_hints(&rollout.reason))).collect();
    if reasons.is_empty() { table.text() } else { format!("{}\n\n{}", table.text(), reasons.join("\n")) }
}

/// Describes a rollout's phase, e.g. `rollout r2 is rolling, paused by ada`.
pub(crate) fn phase_text(rollout: &v1::RolloutSummary) -> String {
    let phase = match rollout.phase() {
        v1::Phase::NeedsOperator => "needs an operator".to_owned(),
        phase => format!("is {}", human::phase(phase)),
    };
    format!("rollout {} {phase}{}", rollout.id, human::prefixed(", paused by ", &rollout.paused_by))
}

/// Summarizes a rollout, e.g. `rollout r2 is rolling: shop to 0.2.0, 1 of 3 nodes done after 12s`.
fn headline(rollout: &v1::RolloutSummary, now: Timestamp) -> String {
    let took = human::took(rollout.started_at.as_ref(), rollout.ended_at.as_ref(), now);
    let nodes = human::count(rollout.nodes_total as usize, "node");
    let progress = match Exit::of_phase(rollout.phase()) {
        None => format!(", {} of {nodes} done after {took}", rollout.nodes_done),
        Some(_) if rollout.nodes_total == 0 => format!(", ended after {took}"),
        Some(Exit::Done) if rollout.nodes_done < rollout.nodes_total => {
            format!(" on {} of {nodes}, ended after {took}", rollout.nodes_done)
        }
        Some(_) => format!(" on {nodes}, ended after {took}"),
    };
    let purpose = purpose(rollout.goal(), &rollout.app, &rollout.version);
    format!("{}: {purpose}{progress}", phase_text(rollout))
}

/// The reason for the current phase, if any, with its label.
fn reason(rollout: &v1::RolloutSummary) -> Option<(&'static str, String)> {
    let name = if rollout.phase() == v1::Phase::Committing { "state" } else { "reason" };
    (!rollout.reason.is_empty()).then(|| (name, with_crash(rollout, &with_hints(&rollout.reason))))
}

/// Moves the crash that halted the rollout to a line of its own.
pub(crate) fn with_crash(rollout: &v1::RolloutSummary, text: &str) -> String {
    match rollout.finding.as_ref().map(|finding| one_line(&finding.crash)) {
        Some(crash) if !crash.is_empty() => text.replacen(&format!(": {crash}"), &format!("\n  {crash}"), 1),
        Some(_) | None => text.to_owned(),
    }
}

/// The summary, then each node, then the next steps.
pub(crate) fn rollout_text(rollout: &v1::Rollout, now: Timestamp, verbose: bool) -> String {
    let mut parts = Vec::new();
    // The remedies of a refused rollout already list each failed check and its reason.
    let is_refused = rollout.summary.as_ref().is_some_and(|summary| summary.phase() == v1::Phase::Refused);
    let only_remedies = is_refused && !rollout.remedies.is_empty() && !verbose;
    if let Some(summary) = &rollout.summary {
        let started = format!(
            "{} by {}, from plan {}",
            human::clock_time(summary.started_at.as_ref()),
            summary.started_by,
            rollout.plan_id
        );
        let reason = if only_remedies { None } else { reason(summary) };
        let facts: Vec<_> = reason.into_iter().chain([("started", started)]).collect();
        parts.push(format!("{}\n{}", headline(summary, now), fields(&facts)));
    }
    parts.extend(rollout.tasks.iter().map(|task| task_text(task, verbose)));
    if !rollout.nodes.is_empty() {
        parts.push(progress_text(&rollout.nodes));
    }
    parts.extend(rollout.summary.as_ref().and_then(|summary| leaving_text(summary, &rollout.leaving)));
    parts.extend(left_behind_text(rollout));
    parts.extend(restored_spec_text(rollout));
    parts.extend(observed_text(&rollout.nodes, verbose));
    parts.extend(warnings_text(&rollout.nodes));
    parts.extend(cost_table(&rollout.nodes, verbose));
    let checks = rollout.nodes.iter().map(|node| (node.node_name.as_str(), node.checks.as_slice()));
    if !only_remedies && let Some(text) = checks_text(checks, verbose) {
        parts.push(format!("checks:\n{text}"));
    }
    parts.extend(remedies_text(&rollout.remedies));
    parts.join("\n\n")
}

/// The result and what it was judged by. `None` unless the rollout has upgraded all of its nodes in the same way.
pub(crate) fn success_text(rollout: &v1::Rollout, now: Timestamp) -> Option<String> {
    let summary = rollout.summary.as_ref().filter(|summary| summary.phase() == v1::Phase::Completed)?;
    let method = rollout.nodes.first()?.method();
    let is_plain = |node: &v1::NodeProgress| {
        node.step() == v1::NodeStep::Committed && node.method() == method && node.detail.is_empty()
    };
    if !rollout.nodes.iter().all(is_plain) || !rollout.remedies.is_empty() {
        return None;
    }
    let how =
        if method == v1::Method::First { String::new() } else { format!(" ({})", human::label(method)) };
    let mut lines = vec![headline(summary, now) + &how];
    lines.extend(leaving_text(summary, &rollout.leaving));
    lines.push(
        observed_text(&rollout.nodes, false)
            .unwrap_or_else(|| "only the health checks verified it".to_owned()),
    );
    let warnings = || rollout.nodes.iter().flat_map(|node| &node.warnings);
    // The counts above show neither trouble on unchanged nodes, nor why a crash in the new code did not halt the rollout. A
    // first installation has no counts.
    let has_own_crash = warnings().any(|warning| warning.in_changed_code);
    if has_own_crash || method == v1::Method::First || warnings().any(|warning| warning.gate == "peers") {
        lines.extend(warnings_text(&rollout.nodes));
    }
    let mut observed = rollout.nodes.iter().filter_map(|node| node.observed.as_ref());
    let has_failed_requests = observed.any(|observed| observed.failed_requests() > 0);
    // After a catch-up, a rollback would remove a revision that the other nodes have run all along.
    let is_catch_up = summary.started_by == CLUSTER;
    let is_upgrade = summary.goal() == v1::PlanGoal::Version && method != v1::Method::First && !is_catch_up;
    if is_upgrade && (has_own_crash || has_failed_requests) {
        let app = &summary.app;
        let what = if has_own_crash {
            "code that this release changes has crashed"
        } else {
            "some requests have failed"
        };
        let warning = message!(
            "warning: {what}, although the gates have passed";
            hint: "see `relupctl app errors {app}`; to undo the deploy, run `relupctl rollback {app}`"
        );
        lines.push(with_hints(&warning.line()));
    }
    let checks = rollout.nodes.iter().map(|node| (node.node_name.as_str(), node.checks.as_slice()));
    lines.extend(checks_text(checks, false).map(|text| format!("checks:\n{text}")));
    Some(lines.join("\n"))
}

/// The state of a task, with its output unless it succeeded.
fn task_text(task: &v1::TaskRun, verbose: bool) -> String {
    if task.state() == v1::TaskState::Done && !verbose {
        return task_state(task);
    }
    let lines: String = quoted(&task.output).lines().map(|line| format!("\n  {line}")).collect();
    let before = match task.output_dropped {
        0 => String::new(),
        dropped => format!("\n  ({dropped} earlier bytes are in {} on {})", task.log, task.node_name),
    };
    format!("{}{before}{lines}", task_state(task))
}

/// Describes a task's state, e.g. `task migrate on web-1: failed: it ended with exit status: 1`.
pub(crate) fn task_state(task: &v1::TaskRun) -> String {
    let state = human::label(task.state());
    let reason = human::prefixed(": ", &with_hints(&task.reason));
    format!("task {} on {}: {state}{reason}", task.name, task.node_name)
}

/// The nodes from which the rollout removes the app. That only happens if it completes.
fn leaving_text(rollout: &v1::RolloutSummary, leaving: &[String]) -> Option<String> {
    let ending = ending(&rollout.app, leaving);
    match Exit::of_phase(rollout.phase()) {
        _ if leaving.is_empty() => None,
        None => Some(format!("once every node is done, {ending}")),
        Some(Exit::Done) => Some(ending),
        Some(_) => None,
    }
}

/// What has become of the spec that a failed deploy brought.
pub(crate) fn restored_spec_text(rollout: &v1::Rollout) -> Option<String> {
    let app = &rollout.summary.as_ref()?.app;
    match rollout.spec_restored() {
        v1::SpecRestored::Unspecified => None,
        v1::SpecRestored::Whole => Some("the previous spec is back".to_owned()),
        v1::SpecRestored::ExceptProtection => {
            let note = message!(
                "the previous spec is back, but the site stays private";
                hint: "to open it again, run `relupctl app make-public {app}`"
            );
            Some(with_hints(&note.line()))
        }
    }
}

/// The nodes that a completed rollout did not change, and that have to catch up.
fn left_behind_text(rollout: &v1::Rollout) -> Option<String> {
    rollout.summary.as_ref().filter(|summary| summary.phase() == v1::Phase::Completed)?;
    let skipped = rollout.nodes.iter().filter(|node| {
        node.step() == v1::NodeStep::Skipped && node.detail != relupd_core::words::WITHOUT_DATA
    });
    let names = Vec::from_iter(skipped.map(|node| node.node_name.as_str())).join(", ");
    (!names.is_empty()).then(|| {
        format!(
            "not upgraded: {names}; an unreachable node catches up automatically when it returns, any other once it is healthy; if its checks still fail then, fix the cause and run `relupctl node repair NODE`"
        )
    })
}

/// The step of each node, with longer details below the table.
fn progress_text(nodes: &[v1::NodeProgress]) -> String {
    let mut table = table(&["node", "from", "method", "step"]);
    let mut details = Grouped::default();
    for node in nodes {
        let mut step = human::step(node.step());
        let detail = match node.step() {
            // `by relup down`
            v1::NodeStep::Reverted => {
                step = format!("{step} {}", node.detail).trim_end().to_owned();
                ""
            }
            // The detail only repeats the checks, which are shown separately.
            v1::NodeStep::Prepared | v1::NodeStep::PrepareFailed if !node.checks.is_empty() => "",
            _ => node.detail.as_str(),
        };
        table.add_row([
            node_name(&node.node_name, node.canary),
            human::or_dash(&node.from),
            human::label(node.method()),
            step,
        ]);
        if !detail.is_empty() {
            details.add(detail.to_owned(), &node.node_name);
        }
    }
    table.text() + &human::prefixed("\n\n", &details.text().unwrap_or_default())
}

/// What the gates judged each node by, starting with the canary.
fn observed_text(nodes: &[v1::NodeProgress], verbose: bool) -> Option<String> {
    const SHOWN: usize = 5;
    let line = |node: &v1::NodeProgress| Some(format!("{} {}", node.node_name, node.observed.as_ref()?.text));
    let mut lines: Vec<String> = nodes.iter().filter_map(line).collect();
    if !verbose && lines.len() > SHOWN {
        let others = human::count(lines.len() - SHOWN, "more node");
        lines.truncate(SHOWN);
        lines.push(format!("and {others}, which --verbose shows"));
    }
    lines.extend(exercise_lines(nodes));
    (!lines.is_empty()).then(|| lines.join("\n"))
}

/// Says which changed functions have run. It names the nodes unless there is a single canary.
fn exercise_lines(nodes: &[v1::NodeProgress]) -> Vec<String> {
    let known = Vec::from_iter(nodes.iter().filter_map(|node| Some((node, &node.exercise.as_ref()?.text))));
    match known.as_slice() {
        [(node, text)] if node.canary => vec![format!("the canary {text}")],
        _ => known.iter().map(|(node, text)| format!("{} {text}", node.node_name)).collect(),
    }
}

fn warnings_text(nodes: &[v1::NodeProgress]) -> Option<String> {
    let mut warnings = Grouped::default();
    for node in nodes {
        node.warnings.iter().for_each(|warning| warnings.add(warning.text.clone(), &node.node_name));
    }
    Some(format!("warnings:\n{}", warnings.text()?))
}

/// Hot upgrade timings, for the nodes that measured them.
fn cost_table(nodes: &[v1::NodeProgress], verbose: bool) -> Option<String> {
    let measured: Vec<(&str, &v1::Measured)> =
        nodes.iter().filter_map(|node| Some((node.node_name.as_str(), node.measured.as_ref()?))).collect();
    if !measured.iter().any(|(_, measured)| verbose || measured.suspended > 0) {
        return None;
    }
    let mut table =
        table(&["node", "duration", "suspended", "longest", "code_change", "longest", "max queue"]);
    for (node, measured) in measured {
        let processes = if measured.suspended == 1 { "process" } else { "processes" };
        table.add_row([
            node.to_owned(),
            human::micros(measured.took_us),
            format!("{} {processes}", measured.suspended),
            human::micros(measured.longest_suspend_us),
            format!("{} in {}", measured.code_changes, human::micros(measured.code_change_us)),
            human::micros(measured.longest_code_change_us),
            measured.longest_queue.to_string(),
        ]);
    }
    Some(table.text())
}

fn remedies_text(remedies: &[v1::Remedy]) -> Option<String> {
    let line = |remedy: &v1::Remedy| {
        let at = if remedy.node_name.is_empty() { String::new() } else { format!("{}: ", remedy.node_name) };
        format!("{at}{}\n  hint: {}", with_hints(&remedy.reason), with_hints(&remedy.remedy))
    };
    human::list("problems", remedies.iter().map(line))
}

pub(crate) fn why_text(explained: &v1::ExplainRolloutResponse, now: Timestamp) -> String {
    let rollout = explained.rollout.as_ref();
    let summary = rollout.and_then(|rollout| rollout.summary.as_ref());
    let mut lines: Vec<String> = summary.iter().map(|summary| headline(summary, now)).collect();
    lines.extend(summary.and_then(reason).map(|(name, reason)| format!("{name}: {reason}")));
    let waits = explained.waiting_for.iter().map(|condition| with_hints(&condition.text));
    let finished = summary.filter(|summary| Exit::of_phase(summary.phase()).is_some());
    lines.push(human::list("waiting for", waits).unwrap_or_else(|| match finished {
        Some(summary) => format!("the rollout has finished; see `relupctl rollout show {}`", summary.id),
        None => "not waiting for anything".to_owned(),
    }));
    lines.extend(
        explained.troubles.iter().map(|e| format!("last error on {}: {}", e.node_name, with_hints(&e.text))),
    );
    lines.extend(rollout.and_then(|rollout| remedies_text(&rollout.remedies)));
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deploy_that_completes_with_a_crash_or_failed_requests_says_how_to_undo_it() {
        let text = |in_changed_code, failed, goal: v1::PlanGoal, started_by: &str| {
            let warning =
                v1::Finding { text: "all from one client".to_owned(), in_changed_code, ..Default::default() };
            let node = v1::NodeProgress {
                step: v1::NodeStep::Committed.into(),
                warnings: vec![warning],
                observed: Some(v1::Observed { failed_requests: Some(failed), ..Default::default() }),
                ..Default::default()
            };
            let summary = v1::RolloutSummary {
                app: "shop".to_owned(),
                phase: v1::Phase::Completed.into(),
                goal: goal.into(),
                started_by: started_by.to_owned(),
                ..Default::default()
            };
            let rollout = v1::Rollout { summary: Some(summary), nodes: vec![node], ..Default::default() };
            success_text(&rollout, Timestamp::UNIX_EPOCH).unwrap()
        };
        let own = text(true, 0, v1::PlanGoal::Version, "admin");
        assert!(own.contains("all from one client") && own.contains("relupctl rollback shop"), "{own}");
        let failed = text(false, 3, v1::PlanGoal::Version, "admin");
        assert!(
            failed.contains("requests have failed") && failed.contains("relupctl rollback shop"),
            "{failed}"
        );
        assert!(!text(false, 0, v1::PlanGoal::Version, "admin").contains("warning"));
        assert!(!text(true, 0, v1::PlanGoal::Earlier, "admin").contains("relupctl rollback"));
        assert!(!text(true, 3, v1::PlanGoal::Version, CLUSTER).contains("relupctl rollback"));
    }

    #[test]
    fn only_judged_nodes_say_what_they_saw() {
        let node = |number: u8| v1::NodeProgress {
            node_name: format!("n{number}"),
            observed: (number < 7)
                .then(|| v1::Observed { text: "saw no traffic".to_owned(), ..Default::default() }),
            ..Default::default()
        };
        let rollout = v1::Rollout { nodes: (1..=7).map(node).collect(), ..Default::default() };
        let text = |verbose| rollout_text(&rollout, Timestamp::UNIX_EPOCH, verbose);
        assert!(text(false).ends_with("n5 saw no traffic\nand 1 more node, which --verbose shows"));
        assert!(text(true).ends_with("n5 saw no traffic\nn6 saw no traffic"));
        assert_eq!(observed_text(&[node(7)], true), None);
    }
}
