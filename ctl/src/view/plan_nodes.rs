//! What a plan says about failing and skipped nodes, and about holds and gaps.

use super::checks::Grouped;
use crate::output::{human, with_hints};
use relupd_proto::api::v1;
use std::time::Duration;

pub(crate) fn failing_and_skipped(plan: &v1::Plan) -> Vec<String> {
    let failing = plan.steps.iter().filter_map(|step| {
        let how = match step.failing() {
            v1::Failing::Unspecified => return None,
            v1::Failing::Down => "down",
            v1::Failing::Unresponsive => "not responding",
            v1::Failing::Unhealthy => "unhealthy",
        };
        Some(format!("{} ({how})", step.node_name))
    });
    let failing = match (Vec::from_iter(failing).join(", "), plan.failing_first) {
        (nodes, _) if nodes.is_empty() => None,
        (nodes, true) => Some(format!("failing now, so upgraded first: {nodes}")),
        (nodes, false) => Some(format!("failing now: {nodes}")),
    };
    let skipped = plan.skipped.iter().map(|node| format!("skipping {}: {}", node.node_name, node.reason));
    failing.into_iter().chain(skipped).collect()
}

/// Whether the node may be upgraded during another node's bake.
pub(crate) fn skips_the_queue(plan: &v1::Plan, step: &v1::PlanStep) -> bool {
    plan.failing_first && step.failing() == v1::Failing::Down
}

/// Why the plan stops and starts an app whose spec asks for an overlap.
pub(crate) fn against_overlap(plan: &v1::Plan) -> Option<String> {
    let restarts = plan.steps.iter().any(|step| step.method() == v1::Method::Restart);
    (restarts && !plan.against_overlap.is_empty())
        .then(|| format!("no overlap, because {}", plan.against_overlap))
}

/// What the restarts mean for clients; `None` if no node restarts without an overlap.
pub(crate) fn holds_and_gaps(plan: &v1::Plan) -> Option<String> {
    let mut lines = Grouped::default();
    for step in plan.steps.iter().filter(|step| step.method() == v1::Method::Restart) {
        if let Some(limit) = step.hold_limit.and_then(|limit| Duration::try_from(limit).ok()) {
            let why = human::prefixed("; an overlap is not safe: ", &with_hints(&step.hold_reason));
            let text = if step.fails_over {
                format!(
                    "the proxy forwards requests to a healthy host during the restart, or else holds them{why}"
                )
            } else {
                format!(
                    "the proxy holds requests during the restart, for at most {}{why}",
                    human::span(limit)
                )
            };
            lines.add(text, &step.node_name);
        } else if !step.gap.is_empty() {
            lines.add(format!("there is a gap: {}", step.gap), &step.node_name);
        } else if !step.from.is_empty() && step.failing() != v1::Failing::Down {
            lines.add(
                "there is downtime: the app answers no requests while it restarts".to_owned(),
                &step.node_name,
            );
        }
    }
    lines.text()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restart_names_its_hold_or_its_gap() {
        let step = |name: &str, method: v1::Method| v1::PlanStep {
            node_name: name.to_owned(),
            method: method.into(),
            hold_limit: Duration::from_secs(30).try_into().ok(),
            ..Default::default()
        };
        let steps = vec![
            step("n1", v1::Method::Overlap),
            v1::PlanStep { hold_reason: "no memory".to_owned(), ..step("n2", v1::Method::Restart) },
            v1::PlanStep { hold_limit: None, gap: "it moves".to_owned(), ..step("n3", v1::Method::Restart) },
            v1::PlanStep { hold_limit: None, ..step("n4", v1::Method::Restart) },
        ];
        assert_eq!(
            holds_and_gaps(&v1::Plan { steps, ..Default::default() }).unwrap(),
            "- n2: the proxy holds requests during the restart, for at most 30s; an overlap is not safe: no memory\n\
             - n3: there is a gap: it moves"
        );
    }
}
