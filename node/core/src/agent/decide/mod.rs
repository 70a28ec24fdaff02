//! Decides what this node does next for one app, based on the latest order, the ledger and the latest observation. Has
//! no side effects. The agent acts, observes and decides again until the decision is to wait. An unknown state is
//! observed again; it is never treated as healthy or as failed.

mod commit;
mod forward;
mod overlap;
mod revert;
#[cfg(test)]
pub(super) mod tests;

pub use forward::apply_check_policy;

use super::action::{Action, Attempt, Effect, RootFate, WaitingFor};
use super::ledger::LedgerEntry;
use super::memory::{Announcement, Memory};
use crate::clock::Monotonic;
use crate::driver::{Condition, Liveness, Method, Observation, Revision, Running, Transition};
use crate::health::{Health, Verdict};
use crate::ids::{BootNonce, Generation, NodeId};
use crate::spec::AppSpec;
use crate::state::app::{App, Assignment, Instance, Order, Removal};
use crate::state::command::{Noted, Report};
use crate::state::release::RevisionId;
use crate::state::rollout::{Failure, Notes, Phase, Rollout, Step, Turn};
use std::collections::BTreeSet;
use std::time::Duration;

#[derive(Clone, Copy, Debug)]
pub struct Input<'a> {
    pub node: NodeId,
    pub app: &'a App,
    pub instance: &'a Instance,
    /// The rollout of the node's current order.
    pub rollout: Option<&'a Rollout>,
    /// What was started on this host.
    pub ledger: &'a LedgerEntry,
    pub memory: &'a Memory,
    /// Taken after the last effect and the last change of liveness.
    pub observation: Option<&'a Observation>,
    /// When the observation started.
    pub observed_at: Option<Monotonic>,
    /// Pushed by the driver.
    pub liveness: &'a Liveness,
    pub health: &'a Health,
    /// Time since the last message from a leader that had proved its quorum.
    pub contact_age: Duration,
    /// Settings that have changed on this host since the VM started.
    pub differs: &'a BTreeSet<String>,
    /// The app is stopped or being removed, and shares its release root with another app.
    pub shares_root: bool,
    /// The app is deliberately down, and a catch-up is about to replace the version that it would start with.
    pub waits_for_catch_up: bool,
    /// Identifies this boot of the host.
    pub host_boot: &'a str,
    pub now: Monotonic,
}

#[must_use]
pub fn decide(input: &Input<'_>) -> Action {
    let ordered = Ordered::of(input);
    let action = ordered
        .as_ref()
        .and_then(|order| revert::decide_as_orphan(input, order).or_else(|| order.decide(input)));
    let action = action.unwrap_or_else(|| decide_without_order(input, ordered.as_ref()));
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

/// Ends a wait no later than `due`.
fn no_later(action: Action, due: Option<Monotonic>) -> Action {
    match action {
        Action::Wait { until, reason } => Action::Wait { until: until.into_iter().chain(due).min(), reason },
        action => action,
    }
}

/// The observation, unless it could not determine what is running.
fn known<'a>(input: &Input<'a>) -> Option<&'a Observation> {
    input.observation.filter(|seen| {
        let is_unknown = matches!(seen.running, Running::Unknown { .. })
            || matches!(seen.condition, Condition::Unknown { .. });
        !is_unknown || seen.without_relupd().is_some()
    })
}

/// The observation of a running VM whose version is unknown because of repairable damage to RELEASES or the loaded
/// modules. If the VM is merely unresponsive, the node waits.
fn repairable<'a>(input: &Input<'a>) -> Option<&'a Observation> {
    let is_up = matches!(input.liveness, Liveness::Up { .. });
    input.observation.filter(|seen| {
        is_up && !matches!(seen.condition, Condition::Unknown { .. }) && seen.condition.is_torn()
    })
}

/// The number of consecutive unknown observations after which a VM is considered hung.
const HUNG_AFTER: u32 = 5;

/// Whether repeated observations could not determine what is running. False until the first one after an effect.
fn is_hung(input: &Input<'_>) -> bool {
    input.observation.is_some() && known(input).is_none() && input.memory.unknown_observations >= HUNG_AFTER
}

const fn up(running: &Running) -> Option<(&Revision, &BootNonce)> {
    match running {
        Running::Up { version, boot_nonce } => Some((version, boot_nonce)),
        Running::Down | Running::Unknown { .. } => None,
    }
}

/// The number of failed starts or installations after which the node has failed.
const STARTS: u32 = 3;

const fn wait(reason: WaitingFor) -> Action {
    Action::Wait { until: None, reason }
}

/// This node's latest order, and what the cluster knows about its progress.
#[derive(Clone, Debug)]
struct Ordered<'a> {
    assignment: &'a Assignment,
    from: Option<Revision>,
    to: Revision,
    rollout: Option<&'a Rollout>,
    spec: &'a AppSpec,
    step: Option<&'a Step>,
    answered: Option<&'a Report>,
}

impl<'a> Ordered<'a> {
    fn of(input: &Input<'a>) -> Option<Self> {
        let assignment = input.instance.assignment.as_ref()?;
        let rollout = input.rollout.filter(|rollout| rollout.id == assignment.rollout);
        Some(Self {
            assignment,
            from: assignment.from.as_ref().map(RevisionId::revision),
            to: assignment.to.revision(),
            rollout,
            spec: rollout.map_or(&input.app.spec, |rollout| &rollout.spec),
            step: rollout.and_then(|rollout| rollout.nodes.get(&input.node)).map(|node| &node.step),
            answered: input.memory.answered.as_ref(),
        })
    }

    /// The action that the order requires, or `None` if the node should manage the app as usual.
    fn decide(&self, input: &Input<'_>) -> Option<Action> {
        match self.assignment.order {
            Order::Prepare if self.is_live() => forward::prepare(input, self),
            Order::Upgrade | Order::Drain if self.is_live() => Some(forward::decide(input, self)),
            // The end of a rollout cancels orders that start a trial,
            Order::Prepare | Order::Upgrade | Order::Drain => None,
            // but not those that end one: a node that reconnects late still carries them out.
            Order::Commit => commit::decide(input, self),
            Order::Revert => revert::decide(input, self),
        }
    }

    /// Whether the rollout is still running, as far as this node knows.
    fn is_live(&self) -> bool {
        self.rollout.is_some_and(|rollout| !rollout.phase.is_terminal())
    }

    /// Whether `CommitDecided` is applied here and the rollout has not halted since.
    fn is_decided(&self) -> bool {
        self.rollout.is_some_and(|rollout| matches!(rollout.phase, Phase::Committing { decided: true }))
    }

    const fn generation(&self) -> Generation {
        self.assignment.generation
    }

    /// The first order in this rollout that put this node on trial.
    fn touched(&self, input: &Input<'_>) -> Option<Generation> {
        self.rollout?.nodes.get(&input.node)?.touched
    }

    const fn from(&self) -> Option<&Revision> {
        self.from.as_ref()
    }

    const fn to(&self) -> &Revision {
        &self.to
    }

    /// Whether the app was healthy on `from` before this rollout installed anything.
    fn was_healthy(&self, input: &Input<'_>) -> bool {
        if let Some(trial) = input.ledger.trial_of(self.assignment.rollout) {
            return trial.was_healthy;
        }
        let runs = known(input).and_then(|seen| up(&seen.running));
        runs.filter(|(version, _)| Some(*version) == self.from()).is_some_and(|(_, boot)| {
            matches!(input.health.of(boot, Monotonic::default()), Verdict::Healthy { .. })
        })
    }

    /// A driver step for this order. The operation id contains the generation, so that a repeated step
    /// attaches to the first one, even after a crash.
    fn transition(&self, method: Method, what: &str) -> Transition {
        Transition {
            from: self.from().cloned(),
            to: self.to().clone(),
            method,
            operation: format!("{}-{}-{what}", self.spec.name, self.generation()),
        }
    }

    /// An action that takes the running app down waits for the node's turn.
    fn in_turn(&self, action: Action) -> Action {
        match self.step.and_then(Step::turn) {
            Some(Turn::Given) => action,
            Some(Turn::NotAsked) => self.report(Report::AskTurn),
            Some(Turn::Asked) => wait(WaitingFor::Turn),
            // Already reported; the leader decides what follows.
            None => wait(WaitingFor::Order),
        }
    }

    /// Like `in_turn`, for an app that may already be down. That needs no turn, but a service manager may be starting
    /// the app at this moment. So a node without a turn starts the app, which stops nothing, until it is clear that the
    /// app does not stay up.
    fn in_turn_or_down(&self, input: &Input<'_>, seen: &Observation, action: Action) -> Action {
        if seen.running != Running::Down || seen.old_instance.is_some() {
            return self.in_turn(action);
        }
        let has_turn = self.step.and_then(Step::turn) == Some(Turn::Given);
        let can_start = input.app.running && seen.permanent.is_some() && !seen.condition.is_torn();
        let starts = can_start && input.memory.start_failures < STARTS;
        if starts && !has_turn { Effect::Start.into() } else { action }
    }

    fn report(&self, report: Report) -> Action {
        Attempt::Report { generation: self.generation(), report }.into()
    }

    fn fail(&self, failure: Failure) -> Action {
        self.report(Report::Failed { failure })
    }

    const fn said_prepared(&self) -> bool {
        matches!(self.answered, Some(Report::Prepared { .. } | Report::PrepareFailed { .. }))
            || matches!(
                self.step,
                Some(Step::Prepared { .. } | Step::PrepareFailed { .. } | Step::Skipped { .. })
            )
    }

    /// Reads the state, because the last report may be outdated.
    const fn said_cannot_fetch(&self) -> bool {
        matches!(self.step, Some(Step::Preparing { cannot_fetch: Some(_), .. }))
    }

    const fn said_failed(&self) -> bool {
        matches!(self.answered, Some(Report::Failed { .. })) || matches!(self.step, Some(Step::Failed { .. }))
    }

    /// Whether this VM boot was reported healthy.
    fn said_healthy(&self, boot: &BootNonce) -> bool {
        matches!(self.answered, Some(Report::Healthy { boot_nonce }) if boot_nonce == boot)
            || matches!(self.step, Some(Step::Healthy { boot_nonce }) if boot_nonce == boot)
    }

    fn said_ready(&self, boot: &BootNonce) -> bool {
        matches!(self.answered, Some(Report::ReadyToCommit { boot_nonce }) if boot_nonce == boot)
            || matches!(self.step, Some(Step::ReadyToCommit { boot_nonce }) if boot_nonce == boot)
    }

    const fn said_committed(&self) -> bool {
        matches!(self.answered, Some(Report::Committed)) || matches!(self.step, Some(Step::Committed))
    }

    const fn said_reverted(&self) -> bool {
        matches!(self.answered, Some(Report::Reverted { .. } | Report::RevertFailed { .. }))
            || matches!(self.step, Some(Step::Reverted { .. } | Step::RevertFailed { .. }))
    }

    /// Whether the cluster has this report.
    fn said(&self, report: &Report) -> bool {
        self.answered == Some(report)
    }
}

/// Stops the app permanently, and reports that.
fn retire(input: &Input<'_>) -> Action {
    if input.memory.retired {
        return Attempt::ReportGone.into();
    }
    let root = match input.app.removal {
        _ if input.shares_root => RootFate::Inherited,
        Some(Removal::Purge) => RootFate::Purged,
        Some(Removal::KeepFiles) | None => RootFate::Kept,
    };
    Effect::Retire { root }.into()
}

fn decide_without_order(input: &Input<'_>, order: Option<&Ordered<'_>>) -> Action {
    if input.app.ends_on(input.node) {
        return retire(input);
    }
    if input.shares_root {
        // The other app starts from this root when the host boots, and nothing may prevent that.
        return match known(input).map(|seen| &seen.running) {
            None | Some(Running::Unknown { .. }) => Attempt::Observe.into(),
            Some(Running::Up { .. }) => Effect::Retire { root: RootFate::Inherited }.into(),
            Some(Running::Down) => wait(WaitingFor::Nothing),
        };
    }
    let is_to_stop = !input.app.running && input.app.rollout.is_none();
    if let Some(action) = overlap::settle(input, order) {
        return if is_to_stop { Effect::Stop.into() } else { action };
    }
    let decided = decided_revision(input, order);
    let seen = known(input).or_else(|| repairable(input));
    // A requested repair runs even if the VM is hung.
    if input.instance.repair > input.ledger.repaired && (seen.is_some() || is_hung(input)) {
        return Effect::Repair { decided, ordered: Some(input.instance.repair), by: None }.into();
    }
    let Some(seen) = seen else { return Attempt::Observe.into() };
    // During a rollout, its orders decide what happens to a trial; afterwards, an operator does. Nothing is repaired
    // automatically in either case.
    let held = order.is_some_and(|order| matches!(order.assignment.order, Order::Upgrade | Order::Drain));
    if seen.condition.is_torn() && decided.is_some() && !held && input.app.rollout.is_none() {
        return Effect::Repair { decided, ordered: None, by: None }.into();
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

/// Reports the observation if it differs from the cluster's.
fn announce(input: &Input<'_>) -> Option<Action> {
    match input.observation {
        None => Some(Attempt::Observe.into()),
        Some(seen) => announcement(input, seen),
    }
}

fn announcement(input: &Input<'_>, seen: &Observation) -> Option<Action> {
    let is_ours = known(input).is_some_and(|seen| seen.without_relupd().is_none());
    let healthy = if is_ours { input.health.flag() } else { None };
    let noted = noted(input);
    let differs = input.differs.clone();
    let instance = input.instance;
    let known = instance.observed.as_ref() == Some(seen)
        && instance.healthy == healthy
        && instance.differs == differs;
    let announcement = Announcement { observation: seen.clone(), healthy, noted, differs };
    if (known && announcement.noted.is_none()) || input.memory.announced.as_ref() == Some(&announcement) {
        return None;
    }
    let Announcement { observation, healthy, noted, differs } = announcement;
    Some(Attempt::Announce { observation, healthy, noted, differs }.into())
}

/// Notes on this node's part of the rollout, if they differ from the cluster's.
fn noted(input: &Input<'_>) -> Option<Box<Noted>> {
    let rollout = input.rollout?;
    let known = &rollout.nodes.get(&input.node)?.notes;
    let measured = input.ledger.trial_of(rollout.id).and_then(|trial| trial.measured.as_deref());
    let lingering = input.memory.lingering.as_ref();
    let notes = Notes {
        measured: measured.or(known.measured.as_ref()).cloned(),
        old_code: lingering.map(|lingering| lingering.processes.clone()).unwrap_or_default(),
    };
    (notes != *known).then(|| Box::new(Noted { rollout: rollout.id, notes }))
}
