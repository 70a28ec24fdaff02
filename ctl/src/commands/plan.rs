//! `relupctl plan`, and how the checks of nodes are shown.

use crate::connection::{Session, answer, present};
use crate::exit::Exit;
use crate::human;
use crate::output::table;
use anyhow::{bail, ensure};
use clap::Args;
use relupd_proto::api::v1;
use std::collections::BTreeMap;
use std::pin::pin;
use std::time::Duration;
use tokio::time::sleep;

/// How long a plan may take: enough for nodes to fetch a release of some hundred megabytes.
const PATIENCE: Duration = Duration::from_secs(120);

/// The time between two questions to nodes that fetch the release.
const PAUSE: Duration = Duration::from_secs(1);

#[derive(Debug, Args)]
pub(crate) struct PlanArgs {
    /// Name of the app
    app: String,
    /// Version to upgrade to [default: the present one, with the settings of the spec]
    #[arg(id = "to", value_name = "VERSION")]
    version: Option<String>,
}

pub(crate) async fn run(args: PlanArgs, session: &Session) -> anyhow::Result<Exit> {
    let PlanArgs { app, version } = args;
    let (goal, command) = match &version {
        Some(version) => (v1::PlanGoal::Version, format!("relupctl plan {app} {version}")),
        None => (v1::PlanGoal::Settings, format!("relupctl plan {app}")),
    };
    let version = version.unwrap_or_default();
    let request = v1::CreatePlanRequest { app, version, goal: goal.into(), ..Default::default() };
    show(request, &command, session).await
}

/// Makes a plan, and shows it with the checks of its nodes. `command` does the same again.
pub(super) async fn show(
    request: v1::CreatePlanRequest,
    command: &str,
    session: &Session,
) -> anyhow::Result<Exit> {
    let patience = session.timeout.unwrap_or(PATIENCE);
    let mut time_is_up = pin!(sleep(patience));
    let making = async { anyhow::Ok(present(answer(session.plans().create_plan(request).await)?.plan)?) };
    let mut plan = tokio::select! {
        made = making => made?,
        () = &mut time_is_up => bail!(
            "no plan within {}. Look with `relupctl status`, or wait longer with --timeout",
            human::span(patience)
        ),
    };
    // The plan exists from here on, and is shown whatever becomes of its checks.
    let hint = tokio::select! {
        completed = complete(session, &mut plan) => match completed {
            Ok(()) => next_command(&plan, command),
            Err(error) => format!("some checks are unknown: {error:#}"),
        },
        () = time_is_up => "some checks are still unknown: run the same command again for them".to_owned(),
    };
    session.format.print(&plan, |plan| plan_text(plan, session.verbose))?;
    session.format.hint(&hint);
    Ok(Exit::Done)
}

/// Asks nodes that are fetching the release again, until they have it and can answer every check.
async fn complete(session: &Session, plan: &mut v1::Plan) -> anyhow::Result<()> {
    let mut told = Vec::new();
    loop {
        let is_fetching = |step: &&v1::PlanStep| step.preflight.as_ref().is_some_and(|found| found.coming);
        let (ids, names): (Vec<_>, Vec<_>) = plan
            .steps
            .iter()
            .filter(is_fetching)
            .map(|step| (step.node_id.clone(), step.node_name.clone()))
            .unzip();
        if ids.is_empty() {
            return Ok(());
        }
        if names != told {
            told = names;
            let nodes = told.join(", ");
            session
                .format
                .hint(&format!("waiting until {nodes} has fetched {} {}", plan.release, plan.version));
        }
        sleep(PAUSE).await;
        let request = v1::GetPlanRequest { id: plan.id.clone(), ask: ids.clone() };
        let asked = present(answer(session.plans().get_plan(request).await)?.plan)?;
        for (step, now) in plan.steps.iter_mut().zip(asked.steps) {
            if ids.contains(&step.node_id) {
                ensure!(now.preflight.is_some(), "the app has changed meanwhile. Plan again");
                *step = now;
            }
        }
    }
}

fn next_command(plan: &v1::Plan, command: &str) -> String {
    if plan.steps.iter().any(|step| has(step, v1::CheckResult::Failed)) {
        format!("nothing has changed; correct what has failed, and run `{command}` again")
    } else {
        format!("nothing has changed yet; start it with `relupctl rollout start {} --watch`", plan.id)
    }
}

/// The answer first, then each node, then what speaks against the plan.
fn plan_text(plan: &v1::Plan, verbose: bool) -> String {
    let mut parts = vec![headline(plan)];
    if !plan.steps.is_empty() {
        parts.push(steps_table(&plan.steps));
        parts.extend(reasons_text(&plan.steps, verbose));
        if !plan.tasks.is_empty() {
            let tasks = human::count(plan.tasks.len(), "task");
            parts.push(format!(
                "before any node changes, one of them runs {tasks}: {}",
                plan.tasks.join(", ")
            ));
        }
        if !plan.leaving.is_empty() {
            parts.push(format!("after the rollout, {}", ending(&plan.app, &plan.leaving)));
        }
    }
    if !plan.drained.is_empty() {
        parts.push(format!("left out, because drained: {}", plan.drained.join(", ")));
    }
    parts.extend(passed_over(plan));
    let checked = plan.steps.iter().map(|step| (step.node_name.as_str(), checks_now(step)));
    if let Some(text) = checks_text(checked, verbose) {
        parts.push(format!("checks:\n{text}"));
    }
    let silent: Vec<&v1::PlanStep> = plan.steps.iter().filter(|step| checks_now(step).is_empty()).collect();
    let unchecked: Vec<String> = silent.iter().filter_map(|step| no_answer(step)).collect();
    if !unchecked.is_empty() {
        parts.push(format!("not checked now:\n{}", unchecked.join("\n")));
    }
    let before = silent.iter().map(|step| (step.node_name.as_str(), step.checks.as_slice()));
    if let Some(text) = checks_text(before, verbose) {
        parts.push(format!("their checks in the last rollout to this version:\n{text}"));
    }
    parts.join("\n\n")
}

/// `shop ends on web-3, which its spec no longer matches`
pub(super) fn ending(app: &str, leaving: &[String]) -> String {
    format!("{app} ends on {}, which its spec no longer matches", leaving.join(", "))
}

/// `0.2.0 with settings s12`, and why no rollback leads there.
pub(super) fn past_pair(past: &v1::PastPair) -> String {
    let reason = if past.unusable.is_empty() { String::new() } else { format!(": {}", past.unusable) };
    format!("{} with settings {}{reason}", past.version, past.settings)
}

/// The pairs that a rollback does not lead to, one a line.
pub(super) fn passed_over(plan: &v1::Plan) -> Option<String> {
    let passed: Vec<String> = plan.passed_over.iter().map(|past| format!("- {}", past_pair(past))).collect();
    (!passed.is_empty()).then(|| format!("passed over:\n{}", passed.join("\n")))
}

/// What a plan or a rollout is for, e.g. `shop to 0.2.0`.
pub(super) fn purpose(goal: v1::PlanGoal, app: &str, version: &str) -> String {
    match goal {
        v1::PlanGoal::Unspecified | v1::PlanGoal::Version => format!("{app} to {version}"),
        v1::PlanGoal::Settings => format!("new settings for {app} {version}"),
        v1::PlanGoal::Restart => format!("restart of {app} {version}"),
        v1::PlanGoal::Earlier => format!("{app} back to {version}"),
        v1::PlanGoal::Adopt => format!("{app} {version} taken over by relupd"),
    }
}

/// Where a rollback leads.
pub(super) fn destination(plan: &v1::Plan) -> String {
    format!("{} with settings {}", purpose(plan.goal(), &plan.app, &plan.version), plan.settings)
}

/// `plan p2: shop to 0.2.0 on 3 nodes, hot, one after the other, in at least 30s; nothing speaks against it`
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
    // A restart has said so already.
    let overlaps = plan.steps.iter().any(|step| step.method() == v1::Method::Overlap);
    let methods =
        if plan.goal() == v1::PlanGoal::Restart && !overlaps { String::new() } else { methods(plan) };
    format!("plan {id}: {purpose} on {nodes}{methods}{}{}", pace(plan), verdict(plan))
}

/// `, hot`, or `, 2 hot, 1 by restart`
fn methods(plan: &v1::Plan) -> String {
    let mut methods: Vec<(&str, usize)> = Vec::new();
    for step in &plan.steps {
        let method = match step.method() {
            v1::Method::Unspecified => continue,
            v1::Method::Hot => "hot",
            v1::Method::Restart => "by restart",
            v1::Method::Overlap => "by restart, overlapping",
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

/// How many nodes work at a time, and how long the rollout bakes in all. What else it takes is not known before.
fn pace(plan: &v1::Plan) -> String {
    let at_a_time = usize::try_from(plan.max_in_flight).unwrap_or(usize::MAX);
    if at_a_time == 0 {
        return String::new();
    }
    let canaries = plan.steps.iter().filter(|step| step.canary).count();
    let others = plan.steps.len() - canaries;
    let rounds = canaries.div_ceil(at_a_time) + others.div_ceil(at_a_time);
    let order = match at_a_time {
        _ if plan.steps.len() == 1 => String::new(),
        1 => ", one after the other".to_owned(),
        several => format!(", up to {several} at a time"),
    };
    let bake = plan.bake.and_then(|bake| Duration::try_from(bake).ok()).unwrap_or_default();
    let least = bake * u32::try_from(rounds).unwrap_or(u32::MAX);
    let least = if least.is_zero() { String::new() } else { format!(", in at least {}", human::span(least)) };
    order + &least
}

/// What the checks say to the plan as a whole; nothing if no node was asked.
fn verdict(plan: &v1::Plan) -> String {
    if plan.steps.iter().all(|step| step.preflight.is_none()) {
        return String::new();
    }
    let names = |is_meant: &dyn Fn(&v1::PlanStep) -> bool| {
        let meant = plan.steps.iter().filter(|step| is_meant(step));
        meant.map(|step| step.node_name.as_str()).collect::<Vec<_>>()
    };
    let failed = names(&|step| has(step, v1::CheckResult::Failed));
    if !failed.is_empty() {
        return format!("; it would be refused now, because of {}", failed.join(", "));
    }
    let not_hot = names(&|step| step.method() == v1::Method::Hot && has(step, v1::CheckResult::NotHot));
    if !not_hot.is_empty() {
        return format!(
            "; it would be refused now: {} cannot be upgraded hot, and the spec allows no restart",
            not_hot.join(", ")
        );
    }
    let is_unknown = |step: &v1::PlanStep| checks_now(step).is_empty() || has(step, v1::CheckResult::Unknown);
    if plan.steps.iter().any(is_unknown) {
        "; some checks are unknown".to_owned()
    } else if plan.steps.iter().any(|step| has(step, v1::CheckResult::Warning)) {
        "; nothing but warnings speaks against it".to_owned()
    } else {
        "; nothing speaks against it".to_owned()
    }
}

/// Whether a check of the node has this result now.
fn has(step: &v1::PlanStep, result: v1::CheckResult) -> bool {
    checks_now(step).iter().any(|check| check.result() == result)
}

fn steps_table(steps: &[v1::PlanStep]) -> String {
    let mut table = table(&["node", "from", "method", "reverts by"]);
    for step in steps {
        let reverts_by: Vec<&str> = step.way_back().map(way_back).collect();
        table.add_row([
            node_name(&step.node_name, step.canary),
            human::or_dash(&step.from),
            human::label(step.method()),
            human::or_dash(&reverts_by.join(", else ")),
        ]);
    }
    table.text()
}

const fn way_back(strategy: v1::Rung) -> &'static str {
    match strategy {
        v1::Rung::Unspecified => "unknown",
        v1::Rung::RelupDown => "relup down",
        v1::Rung::Restart => "restart",
        v1::Rung::Overlap => "overlap",
        v1::Rung::Unplace => "removal",
    }
}

pub(super) fn node_name(name: &str, is_canary: bool) -> String {
    if is_canary { format!("{name} (canary)") } else { name.to_owned() }
}

/// Why nodes are upgraded by restart; with `--verbose`, why each goes as it does.
fn reasons_text(steps: &[v1::PlanStep], verbose: bool) -> Option<String> {
    let restarts = |step: &v1::PlanStep| matches!(step.method(), v1::Method::Restart | v1::Method::Overlap);
    let mut reasons = Grouped::default();
    for step in steps.iter().filter(|step| verbose || restarts(step)) {
        let method = if restarts(step) { v1::Method::Restart } else { step.method() };
        reasons.add(format!("{}: {}", human::label(method), step.because), &step.node_name);
    }
    for step in steps.iter().filter(|step| step.method() == v1::Method::Overlap) {
        let passed = checks_now(step).iter().filter(|check| check.result() == v1::CheckResult::Passed);
        let figures =
            passed.filter(|check| !check.reason.is_empty()).map(|check| format!("; {}", check.reason));
        reasons.add(format!("restart, overlapping{}", figures.collect::<String>()), &step.node_name);
    }
    reasons.text()
}

/// What the node has found when it was asked for this plan.
fn checks_now(step: &v1::PlanStep) -> &[v1::Check] {
    step.preflight.as_ref().map(|found| found.checks.as_slice()).unwrap_or_default()
}

fn no_answer(step: &v1::PlanStep) -> Option<String> {
    let reason = match step.preflight.as_ref()?.no_answer.as_str() {
        "" => "its driver has no checks before a rollout",
        reason => reason,
    };
    Some(format!("- {}: {reason}", step.node_name))
}

/// The worst findings first, and equal ones once for all their nodes. Checks that passed are shown with `--verbose` only.
pub(super) fn checks_text<'a>(
    nodes: impl Iterator<Item = (&'a str, &'a [v1::Check])>,
    verbose: bool,
) -> Option<String> {
    use v1::CheckResult::{Failed, NotHot, Passed, Unknown, Unspecified, Warning};
    let nodes: Vec<(&str, &[v1::Check])> = nodes.collect();
    let mut found = Grouped::default();
    for result in [Failed, NotHot, Unspecified, Warning] {
        for (node, checks) in &nodes {
            for check in checks.iter().filter(|check| check.result() == result) {
                let mut text = format!("{}: {}", check.name, human::label(result));
                for more in [&check.reason, &check.remedy].into_iter().filter(|more| !more.is_empty()) {
                    text += &format!("\n  {more}");
                }
                found.add(text, node);
            }
        }
    }
    for (node, checks) in &nodes {
        let unknown = checks.iter().filter(|check| check.result() == Unknown);
        for (reason, keys) in keys_by_reason(unknown) {
            found.add(format!("{}: unknown\n  {reason}", keys.join(", ")), node);
        }
    }
    if verbose {
        for (node, checks) in &nodes {
            let passed = checks.iter().filter(|check| check.result() == Passed);
            for keys in keys_by_reason(passed).into_values() {
                found.add(format!("{}: passed", keys.join(", ")), node);
            }
        }
    }
    found.text()
}

/// The keys (`P3`) of checks that have the same reason.
fn keys_by_reason<'a>(checks: impl Iterator<Item = &'a v1::Check>) -> BTreeMap<&'a str, Vec<&'a str>> {
    let mut reasons: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for check in checks {
        let key = check.name.split(' ').next().unwrap_or(&check.name);
        let keys = reasons.entry(&check.reason).or_default();
        if !keys.contains(&key) {
            keys.push(key);
        }
    }
    reasons
}

/// Texts in the order in which they came, each with all the nodes that it is about.
#[derive(Default)]
pub(super) struct Grouped(Vec<(String, Vec<String>)>);

impl Grouped {
    pub(super) fn add(&mut self, text: String, node: &str) {
        match self.0.iter_mut().find(|(known, _)| *known == text) {
            Some((_, nodes)) => nodes.push(node.to_owned()),
            None => self.0.push((text, vec![node.to_owned()])),
        }
    }

    /// `- web-1, web-2: TEXT`, one a line; `None` if there is no text.
    pub(super) fn text(&self) -> Option<String> {
        let lines: Vec<String> =
            self.0.iter().map(|(text, nodes)| format!("- {}: {text}", nodes.join(", "))).collect();
        (!lines.is_empty()).then(|| lines.join("\n"))
    }
}
