//! What a deploy says before it asks.

use super::{migrations, plan, plan_nodes, risks};
use crate::output::{human, with_hints};
use relupd_proto::api::v1;
use serde::Serialize;
use std::collections::BTreeSet;

/// What a deploy would do. The first line of its JSON output.
#[derive(Serialize)]
pub(crate) struct Preview {
    pub(crate) release: v1::Release,
    /// `None` if no node would change.
    pub(crate) plan: Option<v1::Plan>,
    /// The keys in which the spec differs from the applied one.
    pub(crate) changed_keys: Vec<String>,
    /// The values that relupd chooses differently than before.
    pub(crate) derived: Vec<v1::DerivedValue>,
    /// The names that the proxy no longer serves with the new spec.
    pub(crate) dropped_domains: Vec<String>,
    pub(crate) warnings: Vec<String>,
    /// Including those that a flag accepts.
    pub(crate) risks: Vec<v1::Risk>,
}

/// `app` is the app before the deploy.
pub(crate) fn preview(
    Preview { plan, changed_keys, derived, dropped_domains, warnings, risks, .. }: &Preview,
    app: Option<&v1::App>,
    verbose: bool,
) -> String {
    let mut lines = match (plan, app) {
        // No host has the app yet, so most checks cannot run.
        (Some(plan), None) if !verbose && !plan::would_be_refused(plan) => {
            let steps = plan.steps.iter().map(|step| v1::PlanStep { preflight: None, ..step.clone() });
            let plan = v1::Plan { steps: steps.collect(), ..plan.clone() };
            let headline = format!("{}; the rollout runs the checks first", headline(&plan));
            [
                vec![headline],
                plan_nodes::failing_and_skipped(&plan),
                Vec::from_iter(plan::tasks(&plan)),
                migrations::plan_text(&plan),
            ]
            .concat()
        }
        (Some(plan), _) if !plan.steps.is_empty() => {
            let kinds = plan.steps.iter().map(|step| (step.method, step.method_unknown, &step.from));
            let is_mixed = BTreeSet::from_iter(kinds).len() > 1;
            let table = Vec::from_iter((verbose || is_mixed).then(|| plan::steps_table(&plan.steps)));
            [vec![headline(plan)], plan::verdicts(&plan.steps), table, plan::details(plan, verbose)].concat()
        }
        (Some(plan), _) => {
            vec![format!("No instance restarts, but {}", plan::ending(&plan.app, &plan.leaving))]
        }
        (None, _) if !changed_keys.is_empty() => {
            vec!["No instance restarts; the new spec takes effect immediately".to_owned()]
        }
        (None, Some(v1::App { name, running: false, .. })) => {
            vec![format!("Nothing to do, but {name} is stopped\n  hint: run `relupctl app start {name}`")]
        }
        (None, _) => vec!["Nothing to do: this release and spec are deployed".to_owned()],
    };
    let is_derived = |key: &str| {
        derived.iter().any(|one| {
            key.starts_with(&one.key)
                || key.strip_prefix("secret.").is_some_and(|name| one.key == format!("environment.{name}"))
        })
    };
    let written = Vec::from_iter(changed_keys.iter().map(String::as_str).filter(|key| !is_derived(key)));
    if !written.is_empty() {
        lines.push(format!("spec changes: {}", written.join(", ")));
    }
    lines.extend(super::app::derived_text(derived).map(|text| format!("relupd sets:\n{text}")));
    lines.extend(risks::dropped_domains(dropped_domains));
    lines.extend(warnings.iter().map(|warning| format!("warning: {}", with_hints(warning))));
    lines.extend(risks::lines(risks));
    lines.join("\n")
}

/// `Hot upgrade from 1.4.0 on 3 nodes, one at a time, at least 1m 30s; all checks passed`
fn headline(plan: &v1::Plan) -> String {
    let from =
        BTreeSet::from_iter(plan.steps.iter().map(|step| step.from.as_str()).filter(|from| !from.is_empty()));
    let (from, nodes) = (Vec::from_iter(from).join(" and "), human::count(plan.steps.len(), "node"));
    let what = match Vec::from_iter(BTreeSet::from_iter(plan.steps.iter().map(v1::PlanStep::method)))[..] {
        [v1::Method::First] => format!("First installation on {nodes}"),
        [v1::Method::Hot] if from == plan.version => {
            format!("New health checks on {nodes}, without a restart")
        }
        _ if from == plan.version => format!("New settings on {nodes}{}", plan::methods(plan)),
        [v1::Method::Hot]
            if !plan.steps.iter().any(|step| step.method_unknown || plan::cannot_be_hot(step)) =>
        {
            format!("Hot upgrade from {from} on {nodes}")
        }
        _ => format!("Upgrade from {from} on {nodes}{}", plan::methods(plan)),
    };
    format!("{what}{}{}", plan::pace(plan), plan::verdict(plan))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deploy_that_must_be_hot_but_cannot_is_not_called_hot() {
        let check = v1::Check { result: v1::CheckResult::NotHot.into(), ..Default::default() };
        let step = v1::PlanStep {
            node_name: "web-1".to_owned(),
            from: "1.0.0".to_owned(),
            method: v1::Method::Hot.into(),
            preflight: Some(v1::Preflight { checks: vec![check], ..Default::default() }),
            ..Default::default()
        };
        assert_eq!(
            headline(&v1::Plan { steps: vec![step], ..Default::default() }),
            "Upgrade from 1.0.0 on 1 node; would be refused: web-1 cannot be hot-upgraded, and a restart is not allowed"
        );
    }
}
