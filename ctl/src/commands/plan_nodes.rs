//! What a plan says about failing and skipped nodes.

use relupd_proto::api::v1;

pub(super) fn failing_and_skipped(plan: &v1::Plan) -> Vec<String> {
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
pub(super) fn skips_the_queue(plan: &v1::Plan, step: &v1::PlanStep) -> bool {
    plan.failing_first && step.failing() == v1::Failing::Down
}
