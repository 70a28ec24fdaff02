//! Says which trials the gates judge, and what their judgement means for the bake.

use super::input::{Input, Ordered, announcement_with};
use crate::agent::action::Action;
use crate::agent::ledger::TrialProgress;
use crate::driver::{Liveness, Method, Revision};
use crate::gates::{Activity, FIRST_JUDGEMENT_WITHIN, Judgement, Rejoin, Subject};
use crate::spec::{DriverKind, GateAction};
use crate::state::app::Order;
use crate::state::rollout::Failure;
use crate::state::rollout::purpose::Purpose;
use std::sync::Arc;
use std::time::Duration;

/// The least bake of the first node that rolls back across migrations. Health checks rarely use the changed tables, so
/// it takes real requests to show that the old code fails on them.
const BAKE_ACROSS_MIGRATIONS: Duration = Duration::from_secs(10);

/// What the app's samples mean now.
#[must_use]
pub fn activity(input: &Input<'_>) -> Activity {
    let running = || {
        let known = input.memory.last_running.as_ref();
        known.map_or(Activity::Unknown, |revision| Activity::Running(revision.version.clone()))
    };
    let Some(order) = Ordered::of(input) else { return running() };
    let id = order.assignment.rollout;
    let changing = || Activity::Changing(order.to().version.clone());
    let trial = input.ledger.trial_of(id);
    let progress = trial.map(|trial| &trial.progress);
    match (order.assignment.order, progress, &order.assignment.from) {
        (Order::Revert, ..) => changing(),
        (Order::Prepare, ..) | (_, None, _) => running(),
        _ if !order.is_live() => running(),
        _ if input.ledger.orphaned(id).is_some() => changing(),
        (_, Some(TrialProgress::Begun | TrialProgress::Failed { .. }), _) => changing(),
        (_, _, Some(from)) if is_judged(input, &order) => {
            let releases = [from.release(), order.assignment.to.release()];
            let is_hot = trial.is_some_and(|trial| trial.method == Method::Hot);
            let bake = planned_bake(input, &order);
            let mut subject = Subject { is_hot, bake, ..Subject::new(id, releases, order.spec) };
            if goes_back(input, &order) {
                subject = subject.going_back(order.allows_downtime());
            }
            if input.app.maintenance.is_some() {
                // No client reaches the app, which must not fail its release.
                subject.gates.min_requests = 0;
            }
            Activity::Trial(Arc::new(subject))
        }
        (_, _, None) if input.app.current.is_none() && !order.is_decided() => {
            let release = order.assignment.to.release();
            let subject = Subject::new(id, [release.clone(), release], order.spec);
            Activity::Trial(Arc::new(Subject { is_first: true, ..subject }))
        }
        _ => Activity::Running(order.to().version.clone()),
    }
}

/// Whether the gates judge this trial, which they do until the decision to commit. A catch-up or a plain restart brings
/// nothing new, and a node that was failing has nothing to lose by going back.
fn is_judged(input: &Input<'_>, order: &Ordered<'_>) -> bool {
    let (Some(rollout), Some(from)) = (order.rollout, &order.assignment.from) else { return false };
    rollout.plan.purpose != Purpose::CatchUp
        && order.is_live()
        && !order.is_decided()
        && !input.app.is_same(from, &order.assignment.to)
        && !(order.failing.is_some() && goes_back(input, order))
}

/// Whether the node returns to an earlier revision or release, by a rollback or by a deploy.
fn goes_back(input: &Input<'_>, order: &Ordered<'_>) -> bool {
    let is_earlier = |from: &Revision| input.app.was_committed_before(&order.to().version, &from.version);
    order.is_rollback() || order.from().is_some_and(is_earlier)
}

fn judgement<'a>(input: &Input<'a>, order: &Ordered<'_>) -> Option<&'a Judgement> {
    input
        .judgement
        .filter(|judgement| judgement.rollout == order.assignment.rollout && is_judged(input, order))
}

pub(super) fn failure(input: &Input<'_>, order: &Ordered<'_>) -> Option<Failure> {
    let judged = judgement(input, order).and_then(|judgement| judgement.failure.clone());
    let fails_unconnected = order.rollout.is_some_and(|rollout| rollout.rejoin_gate() == GateAction::Fail);
    let unconnected =
        if fails_unconnected { rejoin(input, order).and_then(|rejoin| rejoin.finding.clone()) } else { None };
    Some(Failure::Gate { finding: Box::new(judged.or(unconnected)?) })
}

/// The result for the VM that runs now.
fn rejoin<'a>(input: &Input<'a>, order: &Ordered<'_>) -> Option<&'a Rejoin> {
    let Liveness::Up { boot_nonce } = input.liveness else { return None };
    input.rejoin.filter(|rejoin| rejoin.rollout == order.assignment.rollout && rejoin.boot == *boot_nonce)
}

fn awaits_connections(input: &Input<'_>, order: &Ordered<'_>) -> bool {
    let is_checked = order.rollout.is_some_and(|rollout| rollout.rejoin_gate() != GateAction::Ignore);
    is_checked && order.from().is_some() && rejoin(input, order).is_none()
}

/// Tells the cluster what the gates judged this node by, before `verdict` ends its bake.
pub(super) fn with_evidence(input: &Input<'_>, order: &Ordered<'_>, verdict: Action) -> Action {
    let observed = judgement(input, order).and_then(|judgement| judgement.observed);
    let is_unconnected = rejoin(input, order).is_some_and(|rejoin| rejoin.finding.is_some());
    let seen = if observed.is_some() || is_unconnected { input.observation } else { None };
    seen.and_then(|seen| announcement_with(input, seen, observed)).unwrap_or(verdict)
}

fn planned_bake(input: &Input<'_>, order: &Ordered<'_>) -> Duration {
    let Some(rollout) = order.rollout else { return order.spec.upgrade.bake };
    let is_first = rollout.touched_newest_first().last() == Some(&input.node);
    let tries_schema = order.is_rollback() && rollout.plan.exemptions.migrates && is_first;
    let planned = rollout.bake_of(input.node);
    if tries_schema && is_judged(input, order) { planned.max(BAKE_ACROSS_MIGRATIONS) } else { planned }
}

/// The length of the bake, or `None` while a gate lacks its result.
pub(super) fn bake(input: &Input<'_>, order: &Ordered<'_>) -> Option<Duration> {
    let (policy, has_vm) = (&order.spec.upgrade, order.spec.driver == DriverKind::Erlang);
    if awaits_connections(input, order) {
        return None;
    }
    let planned = planned_bake(input, order);
    match judgement(input, order) {
        Some(Judgement { is_pending: true, .. }) => None,
        // A suspicious crash needs as much time on any node as on the canary, but must not run into the deadline.
        Some(Judgement { is_undecided: true, .. }) => {
            Some(planned + policy.longest_bake().min(policy.progress_deadline / 2))
        }
        None if policy.gates.as_ref().is_some_and(|gates| gates.need_a_result())
            && is_judged(input, order)
            && !goes_back(input, order) =>
        {
            None
        }
        // Even without a bake, what happened at the load has to be judged.
        None if is_judged(input, order) && has_vm => Some(planned.max(FIRST_JUDGEMENT_WITHIN)),
        Some(judgement) => {
            Some(shortest_bake(input, order, judgement).map_or(planned, |bake| bake.min(planned)))
        }
        None => Some(planned),
    }
}

/// The bake that the evidence allows, unless some node has a warning.
fn shortest_bake(input: &Input<'_>, order: &Ordered<'_>, judgement: &Judgement) -> Option<Duration> {
    let rollout = order.rollout?;
    let others =
        || rollout.nodes.iter().filter(|(node, _)| **node != input.node).map(|(_, progress)| progress);
    let is_shown = others().any(|other| other.notes.observed.is_some_and(|observed| observed.is_conclusive));
    let has_warning = others().any(|other| !other.notes.warnings.is_empty() || !other.harms.is_empty());
    judgement.evidence.shortest_bake(rollout.acts_as_canary(input.node), is_shown).filter(|_| !has_warning)
}
