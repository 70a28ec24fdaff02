//! Checks what may start a rollout, and what its start changes: freezes, and the spec that a deploy brings. Each check
//! compares the states before and after one entry.

use super::specs::{ended_deploy, is_same};
use super::violation::{Violation, broken};
use relupd_core::format::Format;
use relupd_core::spec::{AppSpec, GateAction, Signal, UpgradePolicy};
use relupd_core::state::command::{Applied, Command};
use relupd_core::state::rejection::Rejection;
use relupd_core::state::rollout::Rollout;
use relupd_core::state::rollout::purpose::Purpose;
use relupd_core::state::{ClusterState, Outcome};

/// The rollout that an entry with this outcome has started.
pub(super) fn started<'a>(outcome: &Outcome, after: &'a ClusterState) -> Option<&'a Rollout> {
    let Ok(Applied::Rollout(id)) = outcome else { return None };
    after.rollout(*id).ok()
}

/// Whether five keys whose defaults changed with 0.4.0 are now set to their earlier values, and nothing else differs.
fn keeps_old_defaults(before: &AppSpec, after: &AppSpec) -> bool {
    let mut expected = before.clone();
    expected.upgrade.explicit = after.upgrade.explicit;
    let gates = expected.upgrade.gates.get_or_insert_default();
    for signal in [Signal::ServerErrors, Signal::Latency] {
        gates.actions.entry(signal).or_insert(GateAction::Warn);
    }
    *after == expected
        && after.upgrade.chosen_for_unhealthy().is_some()
        && after.upgrade.chosen_for_unreachable().is_some()
        && after.upgrade.chosen_for_old_code().is_some()
}

/// A deploy that is only planned, or whose start is rejected, changes nothing. S22 covers the end of a deploy.
pub(super) fn a_spec_changes_only_when_it_is_applied_or_its_deploy_starts(
    command: &Command,
    outcome: &Outcome,
    before: &ClusterState,
    after: &ClusterState,
) -> Option<Violation> {
    let brought = match (command, outcome) {
        (Command::ApplyApp { spec }, Ok(_)) => Some(spec),
        _ => started(outcome, after).and_then(|rollout| Some(&rollout.plan.proposal.as_ref()?.spec)),
    };
    // Which raises keep the old defaults is tested with the state machine.
    let is_raised = !before.is_live() && after.is_live();
    let begins_deriving = before.format < Format::OF_0_7 && after.format >= Format::OF_0_7;
    let matches = |before: &AppSpec, after: &AppSpec| {
        // The raise may change only what the spec leaves to relupd.
        let after = &if begins_deriving { after.as_written().as_explicit() } else { after.clone() };
        is_same(before, after) || (is_raised && keeps_old_defaults(before, after))
    };
    let mut others = after.apps.iter().filter(|(name, _)| ended_deploy(before, after, name).is_none());
    others.find_map(|(name, app)| {
        let expected =
            brought.filter(|spec| spec.name == *name).or_else(|| Some(&before.apps.get(name)?.spec));
        (!expected.is_some_and(|expected| matches(expected, &app.spec)))
            .then(|| broken("proposal", format!("after {command:?}, the spec of {name} is {:?}", app.spec)))
    })
}

pub(super) fn a_deploy_follows_the_spec_that_it_brings(rollout: &Rollout) -> Option<Violation> {
    let proposal = rollout.plan.proposal.as_ref()?;
    let method = proposal.method.unwrap_or(proposal.spec.upgrade.method);
    let policy = UpgradePolicy { method, ..proposal.spec.upgrade.clone() };
    (rollout.spec.upgrade != policy || rollout.spec.environment != proposal.spec.environment).then(|| {
        broken("proposal", format!("{} brings {proposal:?}, but follows {:?}", rollout.id, rollout.spec))
    })
}

/// An operator may override it. Rollbacks and catch-ups restore what has run before, so they are exempt.
pub(super) fn a_freeze_stops_exactly_the_rollouts_of_something_new(
    command: &Command,
    outcome: &Outcome,
    before: &ClusterState,
) -> Option<Violation> {
    let (Command::StartRollout { plan } | Command::OverrideAndStart { plan, .. }) = command else {
        return None;
    };
    let plan = before.plans.get(plan)?;
    let is_frozen = before.apps.get(&plan.app).is_some_and(|app| app.freeze.is_some());
    let must_stop =
        is_frozen && plan.purpose == Purpose::Roll && matches!(command, Command::StartRollout { .. });
    let is_wrong = if must_stop { outcome.is_ok() } else { matches!(outcome, Err(Rejection::Frozen { .. })) };
    is_wrong.then(|| {
        broken(
            "freeze",
            format!("{command:?} ({:?}) returned {outcome:?}; frozen: {is_frozen}", plan.purpose),
        )
    })
}

pub(super) fn a_freeze_lasts_until_an_operator_ends_it(
    command: &Command,
    outcome: &Outcome,
    before: &ClusterState,
    after: &ClusterState,
) -> Option<Violation> {
    after.apps.iter().find_map(|(name, app)| {
        let expected = match command {
            Command::SetFreeze { app: target, reason } if target == name && outcome.is_ok() => {
                reason.is_some()
            }
            _ => before.apps.get(name).is_some_and(|app| app.freeze.is_some()),
        };
        (app.freeze.is_some() != expected)
            .then(|| broken("freeze", format!("after {command:?}, the freeze of {name} is {:?}", app.freeze)))
    })
}
