//! Formats a plan.

use super::checks::{Grouped, checks_text, reason_text};
use super::{plan_nodes, risks};
use crate::output::{human, table, with_hints};
use relupd_core::checks::CheckName;
use relupd_core::message;
use relupd_proto::api::v1;
use std::time::Duration;

pub(crate) fn would_be_refused(plan: &v1::Plan) -> bool {
    plan.steps.iter().any(|step| has(step, v1::CheckResult::Failed) || cannot_be_hot(step))
}

pub(crate) fn cannot_be_hot(step: &v1::PlanStep) -> bool {
    step.method() == v1::Method::Hot && has(step, v1::CheckResult::NotHot)
}

/// The summary, then each node, then the check results and the risks.
pub(crate) fn plan_text(plan: &v1::Plan, verbose: bool) -> String {
    let head = verdicts(&plan.steps).into_iter().chain([headline(plan)]).collect::<Vec<_>>().join("\n");
    let table = (!plan.steps.is_empty()).then(|| steps_table(&plan.steps));
    let harms = risks::dropped_domains(&plan.dropped_domains).into_iter().chain(risks::lines(&plan.risks));
    [head]
        .into_iter()
        .chain(table)
        .chain(details(plan, verbose))
        .chain(harms)
        .collect::<Vec<_>>()
        .join("\n\n")
}

/// The reasons for restarts, what else the rollout does, and the check results.
pub(crate) fn details(plan: &v1::Plan, verbose: bool) -> Vec<String> {
    let mut parts = plan_nodes::failing_and_skipped(plan);
    parts.extend(rollback_settings(plan).iter().map(|line| with_hints(line)));
    if !plan.steps.is_empty() {
        parts.extend(methods_text(&plan.steps, verbose));
        parts.extend(plan_nodes::holds_and_gaps(plan));
        parts.extend(reasons_text(&plan.steps, verbose));
        parts.extend(plan_nodes::against_overlap(plan));
        parts.extend(tasks(plan));
        parts.extend(super::migrations::plan_text(plan));
        parts.extend(leaving_text(plan));
    }
    if !plan.drained.is_empty() {
        parts.push(format!("skipping drained nodes: {}", plan.drained.join(", ")));
    }
    parts.extend(passed_over(plan));
    // A verdict is not repeated as a check.
    let is_listed = |check: &&v1::Check| {
        CheckName::from_api(&check.name) != CheckName::DERIVED || check.result() == v1::CheckResult::Unknown
    };
    let listed: Vec<Vec<_>> = plan
        .steps
        .iter()
        .map(|step| current_checks(step).iter().filter(is_listed).cloned().collect())
        .collect();
    let checked =
        plan.steps.iter().zip(&listed).map(|(step, checks)| (step.node_name.as_str(), checks.as_slice()));
    parts.extend(checks_text(checked, verbose).map(|text| format!("checks:\n{text}")));
    let silent: Vec<&v1::PlanStep> =
        plan.steps.iter().filter(|step| current_checks(step).is_empty()).collect();
    parts.extend(human::list("not checked", silent.iter().filter_map(|step| no_answer(step))));
    let before = silent.iter().map(|step| (step.node_name.as_str(), step.checks.as_slice()));
    if let Some(text) = checks_text(before, verbose) {
        parts.push(format!("their results from the last rollout of this version:\n{text}"));
    }
    parts
}

/// The reasons of the checks that rule out a hot upgrade.
pub(crate) fn restart_reasons(plan: &v1::Plan) -> Vec<String> {
    let checks = plan.steps.iter().flat_map(current_checks);
    checks
        .filter(|check| check.result() == v1::CheckResult::NotHot)
        .map(|check| check.reason.clone())
        .collect()
}

/// The verdicts on a derived relup. Nodes are named only if their verdicts differ.
pub(crate) fn verdicts(steps: &[v1::PlanStep]) -> Vec<String> {
    let mut grouped = Grouped::default();
    // A check that has not finished can still overrule a hot verdict.
    for step in steps.iter().filter(|step| !step.verdict.is_empty() && !step.method_unknown) {
        grouped.add(step.verdict.clone(), &step.node_name);
    }
    for step in steps.iter().filter(|step| !step.safe_point.is_empty()) {
        grouped.add(format!("safe point: {}", step.safe_point), &step.node_name);
    }
    let line = |(verdict, nodes): (String, Vec<String>)| match nodes.len() == steps.len() {
        true => verdict,
        false => format!("{verdict} ({})", nodes.join(", ")),
    };
    grouped.0.into_iter().map(line).collect()
}

/// When the app is removed from the nodes that it leaves.
pub(crate) fn leaving_text(plan: &v1::Plan) -> Option<String> {
    (!plan.leaving.is_empty()).then(|| match plan.leaves_first {
        true => format!(
            "first, {} stops on {}, because `instances = 1` allows no second instance",
            plan.app,
            plan.leaving.join(", ")
        ),
        false => format!("after the rollout, {}", ending(&plan.app, &plan.leaving)),
    })
}

/// Says which nodes lose the app, e.g. `shop is removed from web-3, which its spec no longer matches`.
pub(crate) fn ending(app: &str, leaving: &[String]) -> String {
    format!("{app} is removed from {}, which its spec no longer matches", leaving.join(", "))
}

/// Names a revision, e.g. `0.2.0 with settings s12`, followed by the reason if it cannot be a rollback target.
pub(crate) fn revision_text(past: &v1::PastPair) -> String {
    format!("{} with settings {}{}", past.version, past.settings, human::prefixed(": ", &past.unusable))
}

/// The revisions that a rollback skips, one per line.
pub(crate) fn passed_over(plan: &v1::Plan) -> Option<String> {
    human::list("skipped revisions", plan.passed_over.iter().map(revision_text))
}

/// The settings that a rollback restores and keeps. The secrets that it restores are among its risks.
pub(crate) fn rollback_settings(plan: &v1::Plan) -> Vec<String> {
    let Some(v1::RollbackSettings { restored, kept, kept_secrets, earlier_settings, .. }) =
        &plan.rollback_settings
    else {
        return Vec::new();
    };
    let mut lines = Vec::new();
    if !restored.is_empty() {
        lines.push(format!("these settings go back too: {}", restored.join(", ")));
    }
    if !kept.is_empty() {
        lines.push(format!("these have changed since, and do not go back: {}", kept.join(", ")));
    }
    if !kept_secrets.is_empty() {
        let note = message!(
            "these secrets have changed since, and keep their running values: {}", kept_secrets.join(", ");
            hint: "if the release needs its earlier values after this rollback, run `relupctl rollback {} --settings {earlier_settings}`", plan.app
        );
        lines.push(note.line());
    }
    lines
}

/// What a plan or a rollout is for, e.g. `shop to 0.2.0`.
pub(crate) fn purpose(goal: v1::PlanGoal, app: &str, version: &str) -> String {
    match goal {
        v1::PlanGoal::Unspecified | v1::PlanGoal::Version => format!("{app} to {version}"),
        v1::PlanGoal::Settings => format!("new settings for {app} {version}"),
        v1::PlanGoal::Restart => format!("restart of {app} {version}"),
        v1::PlanGoal::Earlier => format!("{app} back to {version}"),
        v1::PlanGoal::Adopt => format!("adoption of {app} {version}"),
    }
}

/// The target of a rollback.
pub(crate) fn destination(plan: &v1::Plan) -> String {
    format!("{} with settings {}", purpose(plan.goal(), &plan.app, &plan.version), plan.settings)
}

/// Summarizes a plan, e.g. `plan p2: shop to 0.2.0 on 3 nodes, hot, one at a time, at least 30s; all checks passed`.
fn headline(plan: &v1::Plan) -> String {
    let v1::Plan { id, app, version, .. } = plan;
    if plan.steps.is_empty() {
        return format!("plan {id}: {}", ending(app, &plan.leaving));
    }
    let purpose = match plan.goal() {
        v1::PlanGoal::Earlier => destination(plan),
        goal => purpose(goal, app, version),
    };
    let nodes = human::count(plan.steps.len(), "node");
    // For a plain restart, the purpose already states the method.
    let is_plain =
        plan.steps.iter().all(|step| step.method() != v1::Method::Overlap && step.hold_limit.is_none());
    let methods =
        if plan.goal() == v1::PlanGoal::Restart && is_plain { String::new() } else { methods(plan) };
    format!("plan {id}: {purpose} on {nodes}{methods}{}{}", pace(plan), verdict(plan))
}

/// Lists the methods: `, hot`, or `, 2 hot, 1 by restart`. Empty if a node has no method that is both possible and allowed.
pub(crate) fn methods(plan: &v1::Plan) -> String {
    if plan.steps.iter().any(cannot_be_hot) {
        return String::new();
    }
    let mut methods: Vec<(&str, usize)> = Vec::new();
    for step in &plan.steps {
        let method = match step.method() {
            v1::Method::Unspecified => continue,
            v1::Method::Hot if step.method_unknown => "by a method that is not known yet",
            v1::Method::Hot => "hot",
            v1::Method::Restart if step.hold_limit.is_some() => "by restart with requests held",
            v1::Method::Restart if !step.gap.is_empty() => "by restart with a gap",
            v1::Method::Restart => "by restart",
            v1::Method::Overlap => "by overlap",
            v1::Method::First => "installed for the first time",
        };
        match methods.iter_mut().find(|(known, _)| *known == method) {
            Some((_, count)) => *count += 1,
            None => methods.push((method, 1)),
        }
    }
    match methods.as_slice() {
        [(method, _)] => format!(", {method}"),
        several => several.iter().map(|(method, count)| format!(", {count} {method}")).collect(),
    }
}

/// The concurrency and the total bake time. The duration of the other steps is not known in advance.
pub(crate) fn pace(plan: &v1::Plan) -> String {
    let at_a_time = usize::try_from(plan.max_in_flight).unwrap_or(usize::MAX);
    if at_a_time == 0 {
        return String::new();
    }
    let canaries = plan.steps.iter().filter(|step| step.canary).count();
    let others =
        plan.steps.iter().filter(|step| !step.canary && !plan_nodes::skips_the_queue(plan, step)).count();
    let order = match at_a_time {
        _ if plan.steps.len() == 1 => String::new(),
        _ if canaries + others < plan.steps.len() => {
            ", those that are down together once the first is healthy".to_owned()
        }
        1 => ", one at a time".to_owned(),
        several => format!(", up to {several} at a time"),
    };
    let bake = plan.bake.and_then(|bake| Duration::try_from(bake).ok()).unwrap_or_default();
    let canary_bake = plan.canary_bake.and_then(|bake| Duration::try_from(bake).ok()).unwrap_or(bake);
    let rounds = |nodes: usize| u32::try_from(nodes.div_ceil(at_a_time)).unwrap_or(u32::MAX);
    let least =
        if canaries + others == 0 { bake } else { canary_bake * rounds(canaries) + bake * rounds(others) };
    let may_be_less =
        plan.bake_may_end_early && plan.steps.iter().any(|step| step.method() == v1::Method::Hot);
    match human::span(least) {
        _ if least.is_zero() => order,
        span if may_be_less => format!("{order}, {span} of bake or less with enough evidence"),
        span => format!("{order}, at least {span}"),
    }
}

/// The overall result of the checks; empty if none were run.
pub(crate) fn verdict(plan: &v1::Plan) -> String {
    if plan.steps.iter().all(|step| step.preflight.is_none()) {
        return String::new();
    }
    let names = |matches: &dyn Fn(&v1::PlanStep) -> bool| {
        let matching = plan.steps.iter().filter(|step| matches(step));
        matching.map(|step| step.node_name.as_str()).collect::<Vec<_>>()
    };
    let failed = names(&|step| has(step, v1::CheckResult::Failed));
    if !failed.is_empty() {
        return format!("; would be refused: checks failed on {}", failed.join(", "));
    }
    let not_hot = names(&cannot_be_hot);
    if !not_hot.is_empty() {
        return format!(
            "; would be refused: {} cannot be hot-upgraded, and a restart is not allowed",
            not_hot.join(", ")
        );
    }
    let is_unknown =
        |step: &v1::PlanStep| current_checks(step).is_empty() || has(step, v1::CheckResult::Unknown);
    if plan.steps.iter().any(is_unknown) {
        "; some check results are unknown".to_owned()
    } else if plan.steps.iter().any(|step| has(step, v1::CheckResult::Warning)) {
        "; checks passed with warnings".to_owned()
    } else {
        "; all checks passed".to_owned()
    }
}

pub(crate) fn tasks(v1::Plan { tasks, task_mode, .. }: &v1::Plan) -> Option<String> {
    let count = human::count(tasks.len(), "task");
    // A 0.6.0 daemon does not say where.
    let place = if task_mode.is_empty() { "on one node" } else { task_mode };
    (!tasks.is_empty()).then(|| format!("{count} will run {place} before any upgrade: {}", tasks.join(", ")))
}

/// Whether any of the node's current checks has this result.
fn has(step: &v1::PlanStep, result: v1::CheckResult) -> bool {
    current_checks(step).iter().any(|check| check.result() == result)
}

pub(crate) fn steps_table(steps: &[v1::PlanStep]) -> String {
    let mut table = table(&["node", "from", "method", "rollback"]);
    for step in steps {
        let is_refused = cannot_be_hot(step);
        let strategies: Vec<&str> =
            if is_refused { Vec::new() } else { step.way_back().map(strategy_name).collect() };
        let method = match (is_refused, step.method_unknown) {
            (true, _) => "refused".to_owned(),
            (false, true) => "not known yet".to_owned(),
            (false, false) => human::label(step.method()),
        };
        table.add_row([
            node_name(&step.node_name, step.canary),
            human::or_dash(&step.from),
            method,
            human::or_dash(&strategies.join(", else ")),
        ]);
    }
    table.text()
}

const fn strategy_name(strategy: v1::Rung) -> &'static str {
    match strategy {
        v1::Rung::Unspecified => "unknown",
        v1::Rung::KeepInstance => "keeping the instance",
        v1::Rung::RelupDown => "relup down",
        v1::Rung::Restart => "restart",
        v1::Rung::Overlap => "overlap",
        v1::Rung::Unplace => "removal",
    }
}

pub(crate) fn node_name(name: &str, is_canary: bool) -> String {
    if is_canary { format!("{name} (canary)") } else { name.to_owned() }
}

/// Why nodes need a restart; with `--verbose`, the reason for every node's method.
fn methods_text(steps: &[v1::PlanStep], verbose: bool) -> Option<String> {
    let restarts = |step: &v1::PlanStep| matches!(step.method(), v1::Method::Restart | v1::Method::Overlap);
    let mut reasons = Grouped::default();
    let known = steps.iter().filter(|step| !step.method_unknown && !cannot_be_hot(step));
    for step in known.filter(|step| verbose || (restarts(step) && step.verdict.is_empty())) {
        let method = if restarts(step) { v1::Method::Restart } else { step.method() };
        reasons.add(format!("{}: {}", human::label(method), step.because), &step.node_name);
    }
    for step in steps.iter().filter(|step| step.method() == v1::Method::Overlap) {
        let passed = current_checks(step).iter().filter(|check| check.result() == v1::CheckResult::Passed);
        let figures =
            passed.filter(|check| !check.reason.is_empty()).map(|check| format!("; {}", check.reason));
        reasons.add(format!("overlap{}", figures.collect::<String>()), &step.node_name);
    }
    reasons.text()
}

/// With `--verbose`, every reason that rules out a hot upgrade. Otherwise, how to see what a verdict leaves out.
fn reasons_text(steps: &[v1::PlanStep], verbose: bool) -> Option<String> {
    if !verbose {
        let has_more = steps.iter().any(|step| {
            step.reasons.len() > 1 || step.reasons.iter().any(|reason| !reason.remedy.is_empty())
        });
        return has_more
            .then(|| "add --verbose to see every reason, and what would make the upgrade hot".to_owned());
    }
    let mut reasons = Grouped::default();
    for step in steps {
        step.reasons.iter().for_each(|reason| reasons.add(reason_text(reason), &step.node_name));
    }
    reasons.text().map(|text| format!("reasons for a restart:\n{text}"))
}

/// The checks that the node ran for this plan, as opposed to those of an earlier rollout.
fn current_checks(step: &v1::PlanStep) -> &[v1::Check] {
    step.preflight.as_ref().map(|found| found.checks.as_slice()).unwrap_or_default()
}

fn no_answer(step: &v1::PlanStep) -> Option<String> {
    let reason = match step.preflight.as_ref()?.no_answer.as_str() {
        "" => "its driver has no preflight checks",
        reason => reason,
    };
    Some(format!("{}: {reason}", step.node_name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_least_time_counts_the_bake_of_the_canary_separately() {
        let seconds = |seconds| Duration::from_secs(seconds).try_into().ok();
        for (canaries, canary_bake, expected) in
            [(1, seconds(30), "40s"), (2, seconds(20), "45s"), (0, seconds(30), "15s"), (1, None, "15s")]
        {
            let steps = (0..3).map(|index| v1::PlanStep { canary: index < canaries, ..Default::default() });
            let plan = v1::Plan {
                steps: steps.collect(),
                max_in_flight: 1,
                bake: seconds(5),
                canary_bake,
                ..Default::default()
            };
            assert_eq!(pace(&plan), format!(", one at a time, at least {expected}"));
        }
    }
}
