//! Checks how rollouts treat failing nodes and dead hosts, by the table in `docs/reference/rollouts.md`. The order of the nodes is
//! part of S2.

use super::changes::changed_rollouts;
use super::violation::{Violation, broken};
use relupd_core::format::FactOrText;
use relupd_core::spec::{AlreadyUnhealthy, Unreachable};
use relupd_core::state::command::{Command, Decision};
use relupd_core::state::rollout::purpose::Purpose;
use relupd_core::state::rollout::{Because, HaltReason, LeftOut, NotReady, Rollout, Step};
use relupd_core::state::{ClusterState, Outcome};

/// Checked when a rollout starts.
pub(super) fn the_command_and_the_spec_decide_whether_failing_nodes_go_first(
    rollout: &Rollout,
    before: &ClusterState,
) -> Option<Violation> {
    let (plan, policy) = (&rollout.plan, &rollout.spec.upgrade);
    let restarts =
        plan.steps.iter().filter(|step| step.because == FactOrText::Fact(Because::Ordered)).count();
    let is_always = plan.purpose == Purpose::Rollback || restarts == 1;
    let is_default = plan.proposal.is_some() || plan.purpose == Purpose::CatchUp || restarts > 1;
    let is_set = policy.explicit.already_unhealthy || policy.already_unhealthy != AlreadyUnhealthy::Refuse;
    let applies = before.apps.get(&plan.app)?.running;
    let expected = applies && (is_always || (is_default && !is_set));
    (rollout.failing_first != expected).then(|| {
        let detail = format!(
            "{} ({:?}) puts failing nodes first: {}",
            rollout.id, plan.purpose, rollout.failing_first
        );
        broken("failing", detail)
    })
}

/// A node that was failing before the rollout says nothing about the release.
pub(super) fn a_failing_node_quarantines_no_release(
    before: &ClusterState,
    after: &ClusterState,
) -> Option<Violation> {
    let mut new = after.quarantine.iter().filter(|(digest, _)| !before.quarantine.contains_key(*digest));
    new.find_map(|(_, quarantine)| {
        let rollout = after.rollouts.get(&quarantine.rollout)?;
        let HaltReason::NodeFailed { node, .. } = rollout.phase.reason()? else { return None };
        let how = rollout.nodes.get(node)?.failing?;
        Some(broken(
            "failing",
            format!("{} blames its release for node {node}, which was {how:?}", rollout.id),
        ))
    })
}

pub(super) fn a_node_that_the_plan_skips_gets_no_order(
    before: &ClusterState,
    after: &ClusterState,
) -> Option<Violation> {
    changed_rollouts(Some(before), after).find_map(|rollout| {
        rollout.plan.steps.iter().filter(|step| step.skip.is_some()).find_map(|planned| {
            let step = &rollout.nodes.get(&planned.node)?.step;
            (!matches!(step, Step::Planned | Step::Skipped { .. })).then(|| {
                broken("skip", format!("{} skips node {}, which is at {step:?}", rollout.id, planned.node))
            })
        })
    })
}

/// Checked for every accepted decision. A rollback needs no consent, and no dead host refuses it unless the spec says so.
pub(super) fn a_dead_host_is_skipped_only_with_consent(
    command: &Command,
    outcome: &Outcome,
    before: &ClusterState,
) -> Option<Violation> {
    let (Command::Decide { rollout, decisions, .. }, Ok(_)) = (command, outcome) else { return None };
    let rollout = before.rollouts.get(rollout)?;
    let policy = &rollout.spec.upgrade;
    let is_urgent = rollout.plan.purpose == Purpose::Rollback && !policy.explicit.unreachable;
    let wrong = decisions.iter().find(|decision| match decision {
        Decision::Skip { node, reason: FactOrText::Fact(LeftOut::OutOfReach { .. }) } => {
            let is_planned = rollout.planned_step(*node).is_some_and(|step| step.skip.is_some());
            !(is_planned || is_urgent || policy.unreachable == Unreachable::Skip)
        }
        // `failing_first` shows that the format was raised before the leader decided.
        Decision::Refuse { reasons } if is_urgent && rollout.failing_first => {
            reasons.iter().any(|refusal| refusal.reason == FactOrText::Fact(NotReady::OutOfReach))
        }
        _ => false,
    })?;
    Some(broken(
        "skip",
        format!("{} ({:?}, {:?}): {wrong:?}", rollout.id, rollout.plan.purpose, policy.unreachable),
    ))
}
