//! Checks that a rollout starts with a current plan and a release that is not quarantined, does not continue after a
//! halt (S3, S7), and makes nothing permanent too early (S6). Each check compares the states before and after one
//! entry.

use super::changes::changed_instances;
use super::settings::KnownSettings;
use super::violation::{Violation, broken};
use relupd_core::driver::Revision;
use relupd_core::format::FactOrText;
use relupd_core::ids::{AppName, NodeId, RolloutId};
use relupd_core::spec::Permanent;
use relupd_core::state::app::Order;
use relupd_core::state::command::{Command, Entry};
use relupd_core::state::release::RevisionId;
use relupd_core::state::rollout::{Because, NodeProgress, Phase, PlanStep, Rollout, Step};
use relupd_core::state::{ClusterState, Outcome};
use relupd_core::words::failure;
use std::collections::BTreeSet;

fn begun<'a>(before: &ClusterState, after: &'a ClusterState) -> impl Iterator<Item = &'a Rollout> {
    let known: Vec<_> = before.rollouts.keys().copied().collect();
    let next = before.next.rollout;
    after.rollouts.values().filter(move |now| now.id.0 >= next && !known.contains(&now.id)).map(AsRef::as_ref)
}

/// A plan is stale if the app has changed since.
pub(super) fn a_rollout_starts_from_a_current_plan(
    before: &ClusterState,
    after: &ClusterState,
) -> Option<Violation> {
    begun(before, after).find_map(|rollout| {
        let is = before.apps.get(&rollout.plan.app)?.basis;
        (is != rollout.plan.basis).then(|| {
            let detail = format!("{} was planned on {}, but started on {is}", rollout.id, rollout.plan.basis);
            broken("plan", detail)
        })
    })
}

pub(super) fn no_rollout_deploys_a_quarantined_release(
    before: &ClusterState,
    after: &ClusterState,
) -> Option<Violation> {
    begun(before, after).find_map(|rollout| {
        let manifest = rollout.plan.to.manifest;
        let is_retry =
            rollout.plan.proposal.as_ref().is_some_and(|proposal| proposal.lifts == Some(manifest));
        let known = before.quarantine.get(&manifest).filter(|_| !is_retry)?;
        let detail =
            format!("{} started with {}, which {}", rollout.id, rollout.plan.to, known.reason.words(failure));
        Some(broken("quarantine", detail))
    })
}

/// A restart keeps the current settings, apart from secrets. Settings applied since then were never planned, and would reach only the
/// restarted nodes.
pub(super) fn a_restart_keeps_the_settings(
    before: &ClusterState,
    after: &ClusterState,
    settings: &KnownSettings,
) -> Option<Violation> {
    begun(before, after).find_map(|rollout| {
        let plan = &rollout.plan;
        let is_ordered = |step: &PlanStep| step.because == FactOrText::Fact(Because::Ordered);
        let is_restart = !plan.steps.is_empty() && plan.steps.iter().all(is_ordered);
        let current = before.apps.get(&plan.app)?.current.as_ref().filter(|_| is_restart)?;
        let is_same = settings.start_alike(&plan.app, current.settings, plan.to.settings)
            || after.apps.get(&plan.app)?.is_same_but_for_secrets(current, &plan.to);
        (!is_same).then(|| {
            let detail = format!("{} restarts {} with {}", rollout.id, current.revision(), plan.to.settings);
            broken("plan", detail)
        })
    })
}

const fn goes_forward(phase: &Phase) -> bool {
    matches!(phase, Phase::Preparing | Phase::Rolling | Phase::Committing { .. })
}

fn halted_in<'a>(before: &'a ClusterState, now: &Rollout) -> Option<&'a Rollout> {
    before.rollouts.get(&now.id).map(AsRef::as_ref).filter(|was| !goes_forward(&was.phase))
}

/// S3. After a halt, the only new orders are rollbacks.
pub(super) fn nothing_forward_is_ordered_after_a_halt(
    before: &ClusterState,
    after: &ClusterState,
) -> Option<Violation> {
    for app in after.apps.values() {
        for (node, instance) in changed_instances(Some(before), app) {
            let Some(order) = &instance.assignment else { continue };
            if order.generation.0 < before.next.generation || order.order == Order::Revert {
                continue;
            }
            let halted = before.rollouts.get(&order.rollout).is_some_and(|was| !goes_forward(&was.phase));
            if halted {
                let detail = format!("{}: node {node} was ordered to {:?}", order.rollout, order.order);
                return Some(broken("S3", detail));
            }
        }
    }
    None
}

/// S3. Checked for every entry: a leader's decisions are void if the rollout has changed since. It may have
/// been paused or aborted, or a node may have failed.
pub(super) fn decisions_apply_only_to_their_sequence(
    entry: &Entry,
    outcome: &Outcome,
    before: &ClusterState,
) -> Option<Violation> {
    let Command::Decide { rollout, sequence, .. } = &entry.command else { return None };
    let is = before.rollouts.get(rollout)?.sequence;
    (outcome.is_ok() && is != *sequence).then(|| {
        broken("S3", format!("{rollout} was at sequence {is}, but decisions for {sequence} were applied"))
    })
}

/// S7. A halted rollout never continues, and a terminal phase is final.
pub(super) fn a_rollback_is_never_reversed(before: &ClusterState, after: &ClusterState) -> Option<Violation> {
    after.rollouts.values().find_map(|now| {
        let was = halted_in(before, now)?;
        let ended = was.phase.is_terminal() && was.phase != now.phase;
        (ended || goes_forward(&now.phase)).then(|| {
            broken("S7", format!("{} went from {} to {}", now.id, was.phase.name(), now.phase.name()))
        })
    })
}

/// Nodes that were ever healthy in a rollout, and nodes that were ever ordered to commit.
#[derive(Clone, Debug, Default)]
pub(super) struct Verdicts {
    healthy: BTreeSet<(RolloutId, NodeId)>,
    ordered: BTreeSet<(RolloutId, NodeId)>,
}

impl Verdicts {
    pub(super) fn note<'a>(
        &mut self,
        rollout: RolloutId,
        nodes: impl Iterator<Item = (&'a NodeId, &'a NodeProgress)>,
    ) {
        for (node, progress) in nodes {
            if matches!(progress.step, Step::Healthy { .. } | Step::ReadyToCommit { .. }) {
                self.healthy.insert((rollout, *node));
            }
            if is_ordered(&progress.step) {
                self.ordered.insert((rollout, *node));
            }
        }
    }
}

const fn is_ordered(step: &Step) -> bool {
    matches!(step, Step::Committing { .. } | Step::Committed)
}

/// S6. Checked when a host's pointer changes, because from then on a reboot does not return to the old release. Uses
/// the newest state of all nodes, because this node may not have applied the decision yet. A node that was removed
/// during its commit still counts as ordered to commit.
pub(super) fn nothing_is_permanent_before_its_verdict_and_the_decision(
    node: NodeId,
    app: &AppName,
    to: &Revision,
    state: &ClusterState,
    judged: &Verdicts,
) -> Option<Violation> {
    let rollout = state.apps.get(app)?.rollout.and_then(|id| state.rollout(id).ok())?;
    let from = rollout.from_of(node).map(RevisionId::revision);
    if rollout.plan.to.revision() != *to || from.as_ref() == Some(to) || !rollout.nodes.contains_key(&node) {
        return None;
    }
    let step = &rollout.nodes.get(&node)?.step;
    let removed = matches!(step, Step::Skipped { .. });
    let ordered = is_ordered(step) || (removed && judged.ordered.contains(&(rollout.id, node)));
    let decided = match rollout.spec.upgrade.permanent {
        Permanent::AtEnd => {
            !matches!(rollout.phase, Phase::Preparing | Phase::Rolling | Phase::Committing { decided: false })
        }
        Permanent::PerNode => ordered || !matches!(rollout.phase, Phase::Preparing | Phase::Rolling),
    };
    let healthy = judged.healthy.contains(&(rollout.id, node));
    (!decided || !healthy).then(|| {
        let detail = format!(
            "{} ({}): {to} is permanent on node {node} at {step:?}; was healthy: {healthy}",
            rollout.id,
            rollout.phase.name()
        );
        broken("S6", detail)
    })
}
