//! Applies node reports. A report is accepted only for the node's newest order (S4).

use crate::driver::Method;
use crate::format::FactOrText;
use crate::ids::{AppName, Generation, NodeId, RolloutId};
use crate::spec::Permanent;
use crate::state::app::{Assignment, Order};
use crate::state::apply::about::About;
use crate::state::apply::{Context, DONE};
use crate::state::command::{OrphanOutcome, Report};
use crate::state::event::EventDetail;
use crate::state::migrate::first;
use crate::state::rejection::{Rejection, Superseded};
use crate::state::release::RevisionId;
use crate::state::rollout::{Cause, Failure, NodeProgress, Step};
use crate::state::{ClusterState, Outcome};
use std::sync::Arc;

/// The effect of a report on the node's order and settled revision.
enum Effect {
    /// The order stays in force.
    Stays,
    /// The order stays in force, with this method.
    Switches(Method),
    /// The order is done.
    Done,
    /// The order is done, and the node is settled on this revision.
    Settled(Option<RevisionId>),
    /// The node is settled on this revision, but the order stays until the rollout ends, because a failure may still
    /// trigger a rollback.
    Watched(RevisionId),
}

impl ClusterState {
    pub(in crate::state) fn report(
        &mut self,
        context: Context<'_>,
        node: NodeId,
        name: &AppName,
        generation: Generation,
        report: &Report,
    ) -> Outcome {
        let instance = self.app(name)?.instances.get(&node).ok_or(Rejection::NoSuchNode(node))?;
        let newest = instance.assignment.as_ref();
        let Some(assignment) = newest.filter(|newest| newest.generation == generation).cloned() else {
            let newest = newest.map(|newest| newest.generation);
            return Err(Rejection::StaleGeneration { node, reported: generation, newest });
        };
        let id = assignment.rollout;
        let another_vm = self.fact_or_text(Cause::AnotherVm, first::another_vm);
        if let Report::NeedsRestart { method, .. } = report {
            let rollout = self.rollout(id)?;
            let may_switch = assignment.method == Method::Hot || rollout.watches_peers;
            // Two nodes may ask at the same time, each before it knows of the other.
            let stops_too_many =
                *method == Method::Restart && rollout.shortfall_of_fallback(self.app(name)?, node).is_some();
            if !may_switch || stops_too_many {
                return Err(Rejection::Superseded(Superseded::Report { order: assignment.order }));
            }
        }
        let rollout = self.rollout_mut(id)?;
        let ended = rollout.phase.is_terminal();
        let progress = rollout.nodes.get_mut(&node).map(Arc::make_mut).ok_or(Rejection::NoSuchNode(node))?;
        let effect = take_report(progress, &assignment, report, ended, another_vm)?;
        rollout.sequence += 1;
        if let Some(instance) =
            self.apps.get_mut(name).and_then(|app| app.instances.get_mut(&node).map(Arc::make_mut))
        {
            let (over, settled) = match effect {
                Effect::Stays => (false, None),
                Effect::Switches(method) => {
                    instance.assignment = Some(Assignment { method, ..assignment });
                    (false, None)
                }
                Effect::Done => (true, None),
                Effect::Settled(release) => (true, Some(release)),
                // If the rollout has already ended, nothing else would clear the order.
                Effect::Watched(release) => (ended, Some(Some(release))),
            };
            if over {
                instance.assignment = None;
            }
            if let Some(release) = settled {
                instance.settled = release;
                // The observation predates the change.
                instance.observed = None;
                instance.healthy = None;
            }
        }
        self.add_event(context, About::step(name, id, node), EventDetail::Answered { answer: report.into() });
        DONE
    }

    /// Records that a node rolled back on its own. Ignored after `CommitDecided`: the order to commit stays, and the
    /// node installs again. Also ignored if the rollout has rolled back since that decision, or if the node has an
    /// order to roll back, which it reports on instead.
    pub(in crate::state) fn report_orphan(
        &mut self,
        context: Context<'_>,
        node: NodeId,
        name: &AppName,
        id: RolloutId,
        outcome: &OrphanOutcome,
    ) -> Outcome {
        let order = self.apps.get(name).and_then(|app| app.instances.get(&node)?.assignment.as_ref());
        let was_to_commit = order.is_some_and(|order| order.order == Order::Commit);
        let rollout = self.rollout_mut(id)?;
        if rollout.phase.is_terminal() {
            return DONE;
        }
        let from = rollout.from_of(node).cloned();
        let decided = matches!(rollout.phase, crate::state::rollout::Phase::Committing { decided: true });
        let at_end = rollout.spec.upgrade.permanent == Permanent::AtEnd;
        let progress = rollout.nodes.get_mut(&node).map(Arc::make_mut).ok_or(Rejection::NoSuchNode(node))?;
        // A removed node is not part of the rollout and cannot halt it.
        let over = match progress.step {
            Step::Skipped { .. }
            | Step::Reverting { .. }
            | Step::Reverted { .. }
            | Step::RevertFailed { .. }
            | Step::Committed => true,
            Step::Committing { .. } => at_end,
            Step::Failed { .. } => was_to_commit,
            Step::Planned
            | Step::Preparing { .. }
            | Step::Prepared { .. }
            | Step::PrepareFailed { .. }
            | Step::Upgrading { .. }
            | Step::Healthy { .. }
            | Step::Draining { .. }
            | Step::ReadyToCommit { .. } => false,
        };
        if decided || over {
            return DONE;
        }
        progress.orphaned = true;
        let back = match outcome {
            OrphanOutcome::Back { .. } => {
                progress.step = Step::Reverted { by: None };
                true
            }
            OrphanOutcome::Stuck { tried } => {
                progress.step = Step::RevertFailed { tried: tried.clone() };
                false
            }
        };
        rollout.sequence += 1;
        if let Some(instance) =
            self.apps.get_mut(name).and_then(|app| app.instances.get_mut(&node).map(Arc::make_mut))
        {
            if instance.assignment.as_ref().is_some_and(|assignment| assignment.rollout == id) {
                instance.assignment = None;
            }
            instance.observed = None;
            instance.healthy = None;
            if back {
                instance.settled = from;
            }
        }
        self.add_event(context, About::step(name, id, node), EventDetail::Orphaned { back });
        DONE
    }
}

fn take_report(
    progress: &mut NodeProgress,
    assignment: &Assignment,
    report: &Report,
    ended: bool,
    another_vm: FactOrText<Cause>,
) -> Result<Effect, Rejection> {
    let (next, effect) = match (assignment.order, report, &progress.step) {
        (Order::Prepare, Report::CannotFetch { reason }, Step::Preparing { generation, .. }) => {
            let cannot_fetch = Some(reason.clone());
            (Step::Preparing { generation: *generation, cannot_fetch }, Effect::Stays)
        }
        (Order::Prepare, Report::Fetched, Step::Preparing { generation, .. }) => {
            (Step::Preparing { generation: *generation, cannot_fetch: None }, Effect::Stays)
        }
        (Order::Prepare, Report::Prepared { method, checks }, Step::Preparing { .. }) => {
            progress.method = *method;
            (Step::Prepared { checks: checks.clone() }, Effect::Done)
        }
        (Order::Prepare, Report::PrepareFailed { checks }, Step::Preparing { .. }) => {
            (Step::PrepareFailed { checks: checks.clone() }, Effect::Done)
        }
        (Order::Upgrade, Report::Stage { stage }, Step::Upgrading { generation, stage: known }) => {
            (Step::Upgrading { generation: *generation, stage: *stage.max(known) }, Effect::Stays)
        }
        (Order::Upgrade, Report::NeedsRestart { method, check }, step @ Step::Upgrading { .. })
            if matches!(assignment.method, Method::Hot | Method::Overlap) =>
        {
            progress.method = *method;
            progress.checks.retain(|known| known.name.key() != check.name.key());
            progress.checks.push(check.clone());
            (step.clone(), Effect::Switches(*method))
        }
        (Order::Upgrade, Report::Healthy { boot_nonce }, Step::Upgrading { .. }) => {
            (Step::Healthy { boot_nonce: boot_nonce.clone() }, Effect::Stays)
        }
        (Order::Drain, Report::ReadyToCommit { boot_nonce }, Step::Draining { boot_nonce: judged, .. }) => {
            let next = if boot_nonce == judged {
                Step::ReadyToCommit { boot_nonce: boot_nonce.clone() }
            } else {
                Step::Failed { failure: Failure::VmDied { detail: another_vm } }
            };
            (next, Effect::Stays)
        }
        (Order::Commit, Report::Committed, Step::Committing { .. }) => {
            (Step::Committed, Effect::Watched(assignment.to.clone()))
        }
        (Order::Revert, Report::Reverted { by, .. }, Step::Reverting { .. }) => {
            (Step::Reverted { by: *by }, Effect::Settled(assignment.from.clone()))
        }
        (Order::Revert, Report::RevertFailed { tried }, Step::Reverting { .. }) => {
            // A failed rollback does not change which revision the node should run.
            (Step::RevertFailed { tried: tried.clone() }, Effect::Settled(assignment.from.clone()))
        }
        (
            Order::Commit | Order::Revert,
            Report::AskTurn,
            step @ (Step::Committing { .. } | Step::Reverting { .. }),
        ) => (step.asked(), Effect::Stays),
        (Order::Commit, Report::Failed { failure }, _) if ended => {
            (Step::Failed { failure: failure.clone() }, Effect::Done)
        }
        (Order::Upgrade | Order::Drain | Order::Commit, Report::Failed { failure }, _) => {
            (Step::Failed { failure: failure.clone() }, Effect::Stays)
        }
        (order, _, _) => return Err(Rejection::Superseded(Superseded::Report { order })),
    };
    progress.step = next;
    Ok(effect)
}
