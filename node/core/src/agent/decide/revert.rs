//! Rolls a node back by trying one strategy after another: relup down or overlap, then restart. The observation, mainly
//! the permanent version, determines which strategies apply. Only the last one is tried more than once. After a relup
//! down, the app must be as healthy as before the upgrade; after the last strategy, health is not checked.
//!
//! A second relup in a VM where one has failed proves nothing. The last strategy is retried because its VM may merely
//! have been killed, and an operator could only restart it too. The ledger counts the attempts, so a node cannot loop.
//!
//! The orphan rule: a node on trial that loses contact with a proven leader rolls back automatically after a while.
//! Nodes later in the plan go first, one `stagger` apart, so that no more nodes are down at once than before (S2). The
//! rule never applies once this node has applied `CommitDecided`.
//!
//! A rollback that has started is finished and reported, even if the node's own commit order arrives in the meantime
//! (`permanent = "per-node"`). Its report may already be in transit, and would otherwise be applied to a node that had
//! moved forward again.

use super::input::{Input, Ordered, known, stays_unknown, unknown_for, up, wait};
use super::overlap::{self, Rollback};
use crate::agent::action::{Action, Attempt, Authority, Effect, WaitingFor};
use crate::agent::ledger::{RollbackProgress, TrialProgress};
use crate::clock::Monotonic;
use crate::driver::{Method, Observation, Revision, RollbackStrategy, Running, Transition};
use crate::health::Verdict;
use crate::instance::GRACE;
use crate::method::{Situation, choose};
use crate::spec::{Orphan, Permanent};
use crate::state::app::Order;
use crate::state::command::{OrphanOutcome, Report};
use crate::state::rollout::TriedStrategy;
use crate::state::rollout::kind::RolloutKind;
use crate::words;
use std::time::Duration;

pub(super) fn decide(input: &Input<'_>, order: &Ordered<'_>) -> Option<Action> {
    if order.reported_reverted() {
        return None;
    }
    let fallback = input.ledger.fallback_of(order.generation()).cloned().unwrap_or_default();
    Some(match next_strategy(input, order, &fallback, Authority::Order(order.generation())) {
        NextStrategy::Do(action) => *action,
        NextStrategy::Back => order.report(Report::Reverted { by: fallback.begun, tried: fallback.tried }),
        NextStrategy::Exhausted(tried) => order.report(Report::RevertFailed { tried }),
        NextStrategy::Take(action) => match known(input) {
            Some(seen) => order.in_turn_or_down(input, seen, *action),
            None => order.in_turn(*action),
        },
    })
}

enum NextStrategy {
    /// A step that needs no turn: observe an unknown version, wait for the health of `from` to recover, or get from two
    /// instances to one.
    Do(Box<Action>),
    /// The node runs `from`.
    Back,
    /// Apply a strategy. The action contains the progress to record first.
    Take(Box<Action>),
    Exhausted(Vec<TriedStrategy>),
}

fn next_strategy(
    input: &Input<'_>,
    order: &Ordered<'_>,
    fallback: &RollbackProgress,
    by: Authority,
) -> NextStrategy {
    let seen = known(input);
    let until = input.memory.health_from + recovery_time(order);
    let failed_in_overlap = match overlap::rollback(input, order, until) {
        Some(Rollback::Do(action)) => return NextStrategy::Do(action),
        Some(Rollback::Failed(reason)) => Some(reason),
        None if seen.is_none() && (!stays_unknown(input) || may_be_booting(input, order)) => {
            return NextStrategy::Do(Box::new(Attempt::Observe.into()));
        }
        Some(Rollback::TryStrategy) | None => None,
    };
    // The old version was failing on this node before, so a rollback cannot be expected to bring it up.
    let should_run = input.app.running && !(order.failing.is_some() && input.memory.restarted_old);
    let restored = seen.filter(|seen| is_restored(order.from(), seen, should_run));
    let kept = if is_to_be_cleared(input, order, fallback) { None } else { restored };
    let unhealthy = match kept {
        None => failed_in_overlap,
        Some(seen) if may_be_stopping(input, order, fallback, seen) => {
            Some("an interrupted step may be stopping the app".to_owned())
        }
        Some(seen) => match after_relup_down(input, order, fallback, seen) {
            Verdict::Healthy { .. } => return NextStrategy::Back,
            Verdict::Unhealthy { .. } if order.is_failure_shared(input) => return NextStrategy::Back,
            Verdict::Unhealthy { check, reason } => Some(format!("health check {check} failed: {reason}")),
            Verdict::Unknown if input.now < until => {
                let wait = Action::Wait { until: Some(until), reason: WaitingFor::Recovery };
                return NextStrategy::Do(Box::new(wait));
            }
            // Unknown health is not a failure.
            Verdict::Unknown => return NextStrategy::Back,
        },
    };
    let strategies = strategies(input, order, unhealthy.is_some());
    let mut noted = RollbackProgress { begun: None, ended: false, tried: fallback.tried.clone() };
    if let Some(begun) = fallback.begun.filter(|begun| !fallback.is_exhausted(*begun)) {
        // After an interruption, the last strategy is retried and an overlap resumes. A relup down falls back to the
        // next strategy.
        let resumes = strategies.last() == Some(&begun)
            || (begun == RollbackStrategy::Overlap && strategies.contains(&begun));
        if fallback.ended || !resumes {
            let how = if fallback.ended { "reported success" } else { "was interrupted" };
            let found = unhealthy.clone().or_else(|| seen.map(words::seen));
            let found = found.unwrap_or_else(|| "the app could not be observed".to_owned());
            noted.tried.push(TriedStrategy { strategy: begun, reason: format!("it {how}, but {found}") });
        }
    }
    match strategies.into_iter().find(|strategy| !noted.is_exhausted(*strategy)) {
        Some(strategy) => {
            noted.begun = Some(strategy);
            let transition = transition(order, by, strategy);
            let revert = Effect::RollBack {
                transition,
                strategy,
                fallback: noted,
                by,
                unhealthy: unhealthy.is_some(),
            };
            NextStrategy::Take(Box::new(revert.into()))
        }
        None => NextStrategy::Exhausted(noted.tried),
    }
}

/// Whether the restarted old version may still be booting. On a slow host, that can take longer than the driver waits, and
/// another restart would never let it finish. A version that was failing gets less time, as its fix waits for this rollout.
fn may_be_booting(input: &Input<'_>, order: &Ordered<'_>) -> bool {
    let time = recovery_time(order);
    let time = if order.failing.is_some() { time.min(GRACE) } else { time };
    input.memory.restarted_old && unknown_for(input) < time
}

/// Whether the app may be stopping even though it is still running. An installation by restart begins with a stop, and
/// so does a restart of the old version. That stop continues after an interruption or a daemon crash, and no
/// observation shows it. Only a different VM boot is safe.
fn may_be_stopping(
    input: &Input<'_>,
    order: &Ordered<'_>,
    fallback: &RollbackProgress,
    seen: &Observation,
) -> bool {
    let Some((_, boot)) = up(&seen.running) else { return false };
    let begun = match input.ledger.trial_of(order.assignment.rollout) {
        Some(trial) => {
            let installing = trial.method == Method::Restart && trial.progress == TrialProgress::Begun;
            let restarting = fallback.begun == Some(RollbackStrategy::Restart) && !fallback.ended;
            trial.boot_before.as_ref() == Some(boot) && (installing || restarting)
        }
        // The ledger is lost, and with it the earlier VM boot. Only a restart is safe.
        None => {
            let may_have_begun_rollback = input.ledger.lost(order.generation());
            (order.assignment.method == Method::Restart || may_have_begun_rollback)
                && !fallback.ended
                && order.touched(input).is_some_and(|upgrade| input.ledger.lost(upgrade))
        }
    };
    begun && !fallback.is_exhausted(RollbackStrategy::Restart)
}

/// The health of a node that runs `from` again. Values that the app set with `application:set_env` at startup are lost
/// after a relup up and down, and a restart restores them. So health is checked only if the same VM boot went up and
/// down, was healthy before, and can still be restarted. Otherwise the node is considered healthy.
fn after_relup_down(
    input: &Input<'_>,
    order: &Ordered<'_>,
    fallback: &RollbackProgress,
    seen: &Observation,
) -> Verdict {
    let (rollout, health_from) = (order.assignment.rollout, input.memory.health_from);
    let matters = !fallback.is_exhausted(RollbackStrategy::Restart) && !is_reported(input, order);
    match up(&seen.running) {
        Some((_, boot)) if matters && input.ledger.went_back_hot(rollout, boot) => {
            input.health.of(boot, health_from).clone()
        }
        Some(_) | None => Verdict::Healthy { since: health_from },
    }
}

/// The time allowed for a node's first health result, capped so that the node does not lose its turn.
fn recovery_time(order: &Ordered<'_>) -> Duration {
    let policy = &order.spec.upgrade;
    policy.progress_deadline.min(policy.revert_deadline / 2)
}

/// Whether the node has reached the target of the rollback.
fn is_restored(from: Option<&Revision>, seen: &Observation, should_run: bool) -> bool {
    if seen.permanent.as_ref() != from || seen.condition.is_torn() || seen.old_instance.is_some() {
        return false;
    }
    match (&seen.running, from) {
        (Running::Up { version, .. }, Some(from)) => version == from,
        (Running::Down, Some(_)) => !should_run,
        (Running::Down, None) => true,
        // The app runs without relupd, still or again.
        (Running::Unknown { .. }, Some(_)) => true,
        (Running::Up { .. } | Running::Unknown { .. }, None) => false,
    }
}

/// Whether a first installation may have left files behind, even if nothing is running and nothing would boot.
fn is_to_be_cleared(input: &Input<'_>, order: &Ordered<'_>, fallback: &RollbackProgress) -> bool {
    order.from().is_none() && !fallback.ended && input.ledger.trial_of(order.assignment.rollout).is_some()
}

/// The strategies that suit the observation, least disruptive first.
fn strategies(input: &Input<'_>, order: &Ordered<'_>, is_unhealthy: bool) -> Vec<RollbackStrategy> {
    let method = if order.from().is_some() { order.assignment.method } else { Method::First };
    let whole = known(input).is_some_and(|seen| seen.is_consistent() && seen.revision() == Some(order.to()));
    if whole && overlap::old_instance(input).is_none() && restarted_same_revision(input, order) {
        return vec![RollbackStrategy::KeepInstance, RollbackStrategy::Restart];
    }
    let is_usable = match method {
        Method::Overlap => !is_unhealthy && (whole || overlap::old_instance(input).is_some()),
        Method::Hot | Method::Restart | Method::First => whole,
    };
    let situation = Situation::of_rollback(method, order.spec.is_behind_proxy());
    choose(&situation.with_usable_vm(is_usable)).rollback_strategies()
}

/// Whether another restart would only start again what runs already.
fn restarted_same_revision(input: &Input<'_>, order: &Ordered<'_>) -> bool {
    let kind = order.rollout.map(|rollout| rollout.plan.kind());
    matches!(kind, Some(RolloutKind::Restart | RolloutKind::RestartOne))
        && order.assignment.from.as_ref().is_some_and(|from| input.app.is_same(from, &order.assignment.to))
}

fn transition(order: &Ordered<'_>, by: Authority, strategy: RollbackStrategy) -> Transition {
    let name = match strategy {
        RollbackStrategy::RelupDown => "relup-down",
        RollbackStrategy::Restart => "restart",
        RollbackStrategy::Unplace => "unplace",
        RollbackStrategy::KeepInstance => "keep",
        RollbackStrategy::Overlap => "overlap",
    };
    let what = match by {
        Authority::Order(_) => name.to_owned(),
        Authority::Orphan(rollout) => format!("orphan-{rollout}-{name}"),
    };
    order.transition(order.assignment.method, &what)
}

pub(super) fn decide_as_orphan(input: &Input<'_>, order: &Ordered<'_>) -> Option<Action> {
    if !order.is_live() || order.is_decided() {
        return None;
    }
    let rollout = order.assignment.rollout;
    let begun = input.ledger.orphaned(rollout);
    match order.assignment.order {
        Order::Upgrade | Order::Drain => {}
        Order::Commit if begun.is_some() && is_per_node(order) && !order.reported_committed() => {}
        // As long as a leader can confirm it, a rollback order is handled as a normal order.
        Order::Revert if input.contact_age >= contact_deadline(order)? && !order.reported_reverted() => {}
        Order::Prepare | Order::Commit | Order::Revert => return None,
    }
    if begun.is_none() && (input.contact_age < contact_deadline(order)? || !may_hold_trial(input, order)) {
        return None;
    }
    let fallback = begun.cloned().unwrap_or_default();
    if begun.is_none() && known(input).is_some_and(|seen| is_restored(order.from(), seen, input.app.running))
    {
        return None;
    }
    let outcome = match next_strategy(input, order, &fallback, Authority::Orphan(rollout)) {
        NextStrategy::Take(action) | NextStrategy::Do(action) => return Some(*action),
        NextStrategy::Back => OrphanOutcome::Back { version: order.from().cloned() },
        NextStrategy::Exhausted(tried) => OrphanOutcome::Stuck { tried },
    };
    let reported = is_reported(input, order);
    Some(if reported { wait(WaitingFor::Order) } else { Attempt::ReportOrphan { rollout, outcome }.into() })
}

/// Whether the cluster knows about this node's orphan rollback.
fn is_reported(input: &Input<'_>, order: &Ordered<'_>) -> bool {
    input.memory.orphan_reported == Some(order.assignment.rollout)
        || order.rollout.and_then(|rollout| rollout.nodes.get(&input.node)).is_some_and(|node| node.orphaned)
}

/// Whether the spec has `permanent = "per-node"`. A commit order then applies to this node only and is not a cluster-wide
/// decision. With `at-end`, such an order exists only after [`Ordered::is_decided`], and the rollout may have halted since.
fn is_per_node(order: &Ordered<'_>) -> bool {
    order.spec.upgrade.permanent == Permanent::PerNode
}

/// When the orphan rule will apply, unless contact is restored first.
pub(super) fn orphan_due(input: &Input<'_>, order: &Ordered<'_>) -> Option<Monotonic> {
    let upgraded = matches!(order.assignment.order, Order::Upgrade | Order::Drain);
    if !upgraded || !order.is_live() || order.is_decided() || !may_hold_trial(input, order) {
        return None;
    }
    let left = contact_deadline(order)?.checked_sub(input.contact_age)?;
    // At the deadline itself, the rule has already acted or has nothing to do, so there is nothing to wait for.
    (!left.is_zero()).then(|| input.now + left)
}

fn may_hold_trial(input: &Input<'_>, order: &Ordered<'_>) -> bool {
    input.ledger.trial_of(order.assignment.rollout).is_some() || input.ledger.lost(order.generation())
}

/// How long a trial waits for contact; `None` means forever.
fn contact_deadline(order: &Ordered<'_>) -> Option<Duration> {
    match order.spec.upgrade.orphan {
        Orphan::Hold => None,
        Orphan::Revert { after, stagger } => {
            let places = order.rollout.map_or(0, |rollout| rollout.plan.steps.len());
            let last = u32::try_from(places).unwrap_or(u32::MAX).saturating_sub(1);
            let behind = last.saturating_sub(order.assignment.position);
            Some(after.saturating_add(stagger.saturating_mul(behind)))
        }
    }
}
