//! The `Preparing` phase: every node fetches, places and checks the release. Any problem ends the rollout as `Refused`,
//! with nothing changed. Only a rollback continues with the nodes that are ready.

use super::assessment::{Assessment, View, Waiting, no_nodes_left, paused, refusal};
use super::{failing, quorum, tasks, unreachable};
use crate::driver::{Check, CheckResult, Running};
use crate::format::FactOrText;
use crate::ids::NodeId;
use crate::lease::EXPIRES_AFTER;
use crate::spec::{AlreadyUnhealthy, MethodPolicy, Unreachable};
use crate::state::app::Order;
use crate::state::command::Decision;
use crate::state::rollout::purpose::Purpose;
use crate::state::rollout::{LeftOut, NodeProgress, NotReady, Refusal, Step};
use std::time::Duration;

/// How long a rollback waits for a node once another one is ready. The node catches up afterwards.
const ROLLBACK_PATIENCE: Duration = Duration::from_secs(60);

enum Readiness {
    Ready,
    Leave(Decision),
    Wait(Waiting),
    Refuse(Vec<Refusal>),
}

pub(super) fn step(view: &View<'_>) -> Assessment {
    if !view.rollout.tasks.is_empty() {
        return tasks::step(view);
    }
    let mut assessment = Assessment::default();
    let mut reasons = Vec::new();
    if view.elapsed.rollout >= view.rollout.spec.upgrade.rollout_deadline {
        reasons.push(refusal(None, "rollout_deadline", NotReady::RolloutDeadline));
        reasons.extend(view.in_order().into_iter().filter_map(|(node, progress)| match &progress.step {
            Step::Preparing { cannot_fetch: Some(reason), .. } => {
                let reason = reason.clone();
                Some(refusal(Some(node), "fetch", NotReady::CannotFetch { reason }))
            }
            _ => None,
        }));
    }
    for (node, progress) in view.in_order() {
        match readiness(view, node, progress) {
            Readiness::Ready => {}
            Readiness::Leave(decision) => assessment.push(decision),
            Readiness::Wait(waiting) => assessment.wait(waiting),
            Readiness::Refuse(refusals) => reasons.extend(refusals),
        }
    }
    reasons.extend(too_many_unhealthy(view));
    if !reasons.is_empty() {
        return Assessment::decide(Decision::Refuse { reasons });
    }
    if let Some(pause) = paused(view) {
        assessment.decisions.retain(|decision| !matches!(decision, Decision::Assign { .. }));
        assessment.waiting.insert(0, pause);
        return assessment;
    }
    if assessment.decisions.is_empty() && assessment.waiting.is_empty() {
        if let Some(refusal) = quorum::refuse(view) {
            return Assessment::decide(Decision::Refuse { reasons: vec![refusal] });
        }
        if view.rollout.has_participants() {
            return tasks::step(view);
        }
        assessment.push(no_nodes_left());
    }
    assessment
}

fn readiness(view: &View<'_>, node: NodeId, progress: &NodeProgress) -> Readiness {
    let deadline = view.rollout.spec.upgrade.progress_deadline;
    if let Some(readiness) = absent(view, node, progress).or_else(|| left_behind(view, node, progress)) {
        return readiness;
    }
    let failing_first = view.rollout.failing_first;
    let may_restart = view.rollout.spec.upgrade.method != MethodPolicy::Hot;
    let has_failed = |check: &Check| matches!(check.result, CheckResult::Failed { .. });
    match &progress.step {
        Step::Planned if !view.app.opens_on(node, view.rollout.plan.to.settings) => {
            Readiness::Wait(Waiting::Secrets { node })
        }
        Step::Planned => Readiness::Leave(Decision::Assign { node, order: Order::Prepare }),
        Step::Preparing { cannot_fetch, .. } => preparing(view, node, cannot_fetch.as_deref()),
        Step::PrepareFailed { checks } => Readiness::Refuse(
            checks
                .iter()
                .filter_map(|check| match &check.result {
                    CheckResult::Passed | CheckResult::Warning { .. } => None,
                    // The node would have restarted, so this is not why it is refused.
                    CheckResult::NotHot { .. } if may_restart && checks.iter().any(has_failed) => None,
                    CheckResult::NotHot { reason, remedy } => {
                        let not_hot = NotReady::NotHot { reason: reason.clone(), remedy: remedy.clone() };
                        Some(refusal(Some(node), &check.name.to_string(), not_hot))
                    }
                    CheckResult::Failed { reason, remedy } => Some(Refusal {
                        node: Some(node),
                        check: check.name.to_string(),
                        reason: FactOrText::Text(reason.clone()),
                        remedy: remedy.clone(),
                    }),
                })
                .collect(),
        ),
        Step::Prepared { .. } if view.app.is_singleton() && !view.app.placement.is_sole_holder(node) => {
            await_lease(view, node)
        }
        Step::Prepared { .. } if progress.failing.is_some() => Readiness::Ready,
        Step::Prepared { .. } if failing_first && let Some(mark) = failing::mark(view, node, progress) => {
            Readiness::Leave(mark)
        }
        Step::Prepared { .. } => match health_before(view, node) {
            HealthBefore::Good => Readiness::Ready,
            HealthBefore::Unknown if view.stalled_for(node) < deadline => {
                let waited = view.stalled_for(node);
                Readiness::Wait(Waiting::FirstHealth { node, waited, deadline })
            }
            HealthBefore::Unknown | HealthBefore::Unhealthy if failing_first => Readiness::Ready,
            HealthBefore::Unknown => unhealthy(view, node, NotReady::HealthUnknown, LeftOut::HealthUnknown),
            HealthBefore::Unhealthy => unhealthy(view, node, NotReady::Unhealthy, LeftOut::Unhealthy),
        },
        Step::Skipped { .. } => Readiness::Ready,
        // No node reaches these steps before Rolling.
        Step::Upgrading { .. }
        | Step::Healthy { .. }
        | Step::Failed { .. }
        | Step::Draining { .. }
        | Step::ReadyToCommit { .. }
        | Step::Committing { .. }
        | Step::Committed
        | Step::Reverting { .. }
        | Step::Reverted { .. }
        | Step::RevertFailed { .. } => Readiness::Ready,
    }
}

fn await_lease(view: &View<'_>, node: NodeId) -> Readiness {
    let holders = view.app.placement.leases.keys().copied().filter(|holder| *holder != node).collect();
    match view.stalled_for(node) < view.rollout.spec.upgrade.progress_deadline + EXPIRES_AFTER {
        true => Readiness::Wait(Waiting::Lease { node, holders }),
        false => Readiness::Refuse(vec![refusal(Some(node), "lease", NotReady::NoLease)]),
    }
}

/// Handles a node that the plan skips, or that is not worth waiting for.
fn absent(view: &View<'_>, node: NodeId, progress: &NodeProgress) -> Option<Readiness> {
    if matches!(progress.step, Step::Skipped { .. }) {
        return None;
    }
    if progress.step == Step::Planned
        && let Some(reason) = view.rollout.planned_step(node).and_then(|step| step.skip)
    {
        return Some(Readiness::Leave(Decision::Skip { node, reason: FactOrText::Fact(reason) }));
    }
    if !view.is_unreachable(node) {
        return None;
    }
    let (deadline, then) = unreachable::shortcut(view)?;
    let silent_for = view.silent_for(node);
    Some(match silent_for < deadline {
        true => Readiness::Wait(Waiting::OutOfReach { node, silent_for, deadline }),
        false => give_up(node, silent_for, then),
    })
}

/// Handles a node that would block a rollback, for example because its disk is full.
fn left_behind(view: &View<'_>, node: NodeId, progress: &NodeProgress) -> Option<Readiness> {
    if view.rollout.plan.purpose != Purpose::Rollback {
        return None;
    }
    let patience = ROLLBACK_PATIENCE.min(view.rollout.spec.upgrade.progress_deadline);
    let has_failed = matches!(progress.step, Step::PrepareFailed { .. });
    let is_late = matches!(progress.step, Step::Preparing { .. })
        && !view.is_unreachable(node)
        && view.stalled_for(node) >= patience;
    if !has_failed && !is_late {
        return None;
    }
    let steps = || view.rollout.nodes.values().map(|other| &other.step);
    if steps().any(|step| matches!(step, Step::Prepared { .. })) {
        return Some(Readiness::Leave(Decision::Skip {
            node,
            reason: FactOrText::Fact(LeftOut::NotPrepared),
        }));
    }
    // The rollout is waiting for those nodes, and is refused only if they fail too.
    if has_failed && steps().any(|step| matches!(step, Step::Planned | Step::Preparing { .. })) {
        return Some(Readiness::Ready);
    }
    None
}

fn give_up(node: NodeId, silent_for: Duration, policy: Unreachable) -> Readiness {
    match policy {
        Unreachable::Skip => {
            let reason = FactOrText::Fact(LeftOut::OutOfReach { silent_for });
            Readiness::Leave(Decision::Skip { node, reason })
        }
        Unreachable::Refuse => Readiness::Refuse(vec![refusal(Some(node), "reach", NotReady::OutOfReach)]),
    }
}

fn preparing(view: &View<'_>, node: NodeId, cannot_fetch: Option<&str>) -> Readiness {
    let policy = &view.rollout.spec.upgrade;
    let (stalled, deadline) = (view.stalled_for(node), policy.progress_deadline);
    let silent_for = view.silent_for(node);
    if let (Some(reason), false) = (cannot_fetch, view.is_unreachable(node)) {
        // This is not the node's fault, so it retries until the rollout deadline.
        let reason = reason.to_owned();
        return Readiness::Wait(Waiting::Fetching { node, waited: stalled, reason });
    }
    match (view.is_unreachable(node), stalled < deadline) {
        (true, true) => Readiness::Wait(Waiting::OutOfReach { node, silent_for, deadline }),
        (true, false) => give_up(node, silent_for, policy.unreachable),
        (false, true) => Readiness::Wait(Waiting::Preparing { node, waited: stalled, deadline }),
        (false, false) => Readiness::Refuse(vec![refusal(Some(node), "progress_deadline", NotReady::Slow)]),
    }
}

enum HealthBefore {
    Good,
    Unhealthy,
    Unknown,
}

/// The app's health before the rollout changes anything. An app that is not installed cannot be unhealthy.
fn health_before(view: &View<'_>, node: NodeId) -> HealthBefore {
    if view.rollout.from_of(node).is_none() {
        return HealthBefore::Good;
    }
    let plan = &view.rollout.plan;
    if plan.kind().is_remedy() {
        return HealthBefore::Good;
    }
    let Some(instance) = view.instance(node) else { return HealthBefore::Unknown };
    if plan.purpose == Purpose::CatchUp && instance.settled.is_none() {
        // Leftovers from an earlier app say nothing about this app's health.
        return HealthBefore::Good;
    }
    // An app that runs without relupd has had no health checks.
    if instance.observed.as_ref().is_some_and(|seen| seen.without_relupd().is_some()) {
        return HealthBefore::Good;
    }
    let down = instance.observed.as_ref().is_some_and(|observed| observed.running == Running::Down);
    match instance.healthy {
        // Its agent waits for the catch-up before it starts the app.
        _ if down && plan.purpose == Purpose::CatchUp => HealthBefore::Good,
        _ if down => HealthBefore::Unhealthy,
        Some(true) => HealthBefore::Good,
        Some(false) => HealthBefore::Unhealthy,
        None => HealthBefore::Unknown,
    }
}

fn unhealthy(view: &View<'_>, node: NodeId, unready: NotReady, left_out: LeftOut) -> Readiness {
    match view.rollout.spec.upgrade.already_unhealthy {
        AlreadyUnhealthy::Refuse => Readiness::Refuse(vec![refusal(Some(node), "health before", unready)]),
        AlreadyUnhealthy::Skip => {
            Readiness::Leave(Decision::Skip { node, reason: FactOrText::Fact(left_out) })
        }
        AlreadyUnhealthy::Count => Readiness::Ready,
    }
}

fn too_many_unhealthy(view: &View<'_>) -> Option<Refusal> {
    let policy = &view.rollout.spec.upgrade;
    if policy.already_unhealthy != AlreadyUnhealthy::Count {
        return None;
    }
    let unhealthy = view
        .in_order()
        .into_iter()
        .filter(|(node, progress)| {
            matches!(progress.step, Step::Prepared { .. })
                && match health_before(view, *node) {
                    HealthBefore::Good => false,
                    HealthBefore::Unknown => view.stalled_for(*node) >= policy.progress_deadline,
                    HealthBefore::Unhealthy => true,
                }
        })
        .count();
    let (unhealthy, limit) = (u32::try_from(unhealthy).unwrap_or(u32::MAX), policy.max_unavailable);
    (unhealthy > limit)
        .then(|| refusal(None, "max_unavailable", NotReady::TooManyUnhealthy { unhealthy, limit }))
}
