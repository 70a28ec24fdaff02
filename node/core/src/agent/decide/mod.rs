//! Decides what this node does next for one app, based on the latest order, the ledger and the latest observation. Has
//! no side effects. The agent acts, observes and decides again until the decision is to wait. An unknown state is
//! observed again; it is never treated as healthy or as failed.

mod commit;
mod forward;
mod gates;
pub(crate) mod input;
mod lease;
mod overlap;
mod prepare;
mod repair;
mod revert;
#[cfg(test)]
pub(super) mod tests;

pub use gates::activity;
pub use prepare::apply_check_policy;

use super::action::{Action, Attempt, Effect, RootPolicy, WaitingFor};
use crate::driver::{Revision, Running};
use crate::state::app::{Order, Removal};
use crate::state::release::RevisionId;
pub use input::Input;
use input::{Ordered, announce, announcement, known, no_later, repairable, unresponsive, wait};

#[must_use]
pub fn decide(input: &Input<'_>) -> Action {
    let ordered = Ordered::of(input);
    let action = ordered
        .as_ref()
        .and_then(|order| revert::decide_as_orphan(input, order).or_else(|| order.decide(input)));
    let action = action.unwrap_or_else(|| decide_without_order(input, ordered.as_ref()));
    let action = lease::restrain(input, action);
    if !matches!(action, Action::Wait { .. }) {
        return action;
    }
    let due = ordered.and_then(|order| revert::orphan_due(input, &order));
    announce(input).unwrap_or_else(|| no_later(action, due))
}

/// Reports the observation if it differs from the cluster's. Used while another action is delayed.
#[must_use]
pub fn announce_seen(input: &Input<'_>) -> Option<Action> {
    announcement(input, input.observation?)
}

/// Stops the app permanently, and reports that.
fn retire(input: &Input<'_>) -> Action {
    if input.memory.retired {
        return Attempt::ReportGone.into();
    }
    // The lease is released once the app has stopped, and a run needs its release until it ends.
    let has_run = input.app.open_runs().any(|(_, run)| run.node == input.node);
    if has_run || input.app.placement.leases.contains_key(&input.node) {
        return match input.observation.map(|seen| &seen.running) {
            None => Attempt::Observe.into(),
            Some(Running::Down) => wait(WaitingFor::Lease),
            Some(Running::Up { .. } | Running::Unknown { .. }) => Effect::Stop.into(),
        };
    }
    let root = match input.app.removal {
        _ if input.shares_root => RootPolicy::Inherited,
        Some(Removal::Purge) => RootPolicy::Purged,
        Some(Removal::KeepFiles) | None => RootPolicy::Kept,
    };
    Effect::Retire { root }.into()
}

fn decide_without_order(input: &Input<'_>, order: Option<&Ordered<'_>>) -> Action {
    if input.app.ends_on(input.node) {
        return retire(input);
    }
    if input.app.is_stopped_for_task(input.rollout, input.node) {
        return wait(WaitingFor::Order);
    }
    if input.shares_root {
        // The other app starts from this root when the host boots, and nothing may prevent that.
        return match known(input).map(|seen| &seen.running) {
            None | Some(Running::Unknown { .. }) => Attempt::Observe.into(),
            Some(Running::Up { .. }) => Effect::Retire { root: RootPolicy::Inherited }.into(),
            Some(Running::Down) => wait(WaitingFor::Nothing),
        };
    }
    let is_to_stop = !input.app.running && input.app.rollout.is_none();
    if let Some(action) = overlap::settle(input, order) {
        return if is_to_stop { Effect::Stop.into() } else { action };
    }
    let decided = decided_revision(input, order);
    let seen = known(input).or_else(|| repairable(input));
    // A requested repair restarts a VM that does not respond, so it first gives the VM time to boot or reconnect.
    if input.instance.repair > input.ledger.repaired && seen.or_else(|| unresponsive(input)).is_some() {
        return repair::begin(input, seen, decided, Some(input.instance.repair));
    }
    if is_to_stop && seen.is_none() && unresponsive(input).is_some() {
        return Effect::Stop.into();
    }
    let Some(seen) = seen else { return Attempt::Observe.into() };
    // During a rollout, its orders decide what happens to a trial; afterwards, an operator does. Nothing is repaired
    // automatically in either case.
    let held = order.is_some_and(|order| matches!(order.assignment.order, Order::Upgrade | Order::Drain));
    if seen.condition.is_torn() && decided.is_some() && !held && input.app.rollout.is_none() {
        return repair::begin(input, Some(seen), decided, None);
    }
    match &seen.running {
        Running::Down if input.waits_for_catch_up => wait(WaitingFor::Order),
        Running::Down if input.app.running && seen.permanent.is_some() => Effect::Start.into(),
        Running::Up { .. } if is_to_stop => Effect::Stop.into(),
        // It has just crashed. Its service manager would restart it, and so would the next boot.
        Running::Down if is_to_stop && seen.permanent.is_some() && !input.memory.stays_stopped => {
            Effect::Stop.into()
        }
        Running::Unknown { .. } => Attempt::Observe.into(),
        Running::Down | Running::Up { .. } => wait(WaitingFor::Nothing),
    }
}

/// The revision that the cluster decided on for this node.
fn decided_revision(input: &Input<'_>, order: Option<&Ordered<'_>>) -> Option<Revision> {
    let settled = input.instance.settled.as_ref().map(RevisionId::revision);
    match order.map(|order| (order, order.assignment.order)) {
        Some((order, Order::Commit)) => Some(order.to.clone()),
        Some((order, Order::Revert)) => order.from.clone(),
        Some((_, Order::Prepare | Order::Upgrade | Order::Drain)) | None => settled,
    }
}

impl Ordered<'_> {
    /// The action that the order requires, or `None` if the node should manage the app as usual.
    fn decide(&self, input: &Input<'_>) -> Option<Action> {
        match self.assignment.order {
            Order::Prepare if self.is_live() => prepare::prepare(input, self),
            Order::Upgrade | Order::Drain if self.is_live() => Some(forward::decide(input, self)),
            // The end of a rollout cancels orders that start a trial,
            Order::Prepare | Order::Upgrade | Order::Drain => None,
            // but not those that end one: a node that reconnects late still carries them out.
            Order::Commit => commit::decide(input, self),
            Order::Revert => revert::decide(input, self),
        }
    }
}
