//! Situations that decide a rollout's course, and that no single command, phase or step shows.

use relupd_core::checks::CheckName;
use relupd_core::driver::{Check, CheckResult};
use relupd_core::format::FactOrText;
use relupd_core::ids::{AppName, NodeId};
use relupd_core::spec::MethodPolicy;
use relupd_core::state::app::failing::Failing;
use relupd_core::state::command::{Applied, Command, Decision, Report};
use relupd_core::state::rejection::Rejection;
use relupd_core::state::rollout::purpose::Purpose;
use relupd_core::state::rollout::{Because, Failure, LeftOut, NotReady, Rollout};
use relupd_core::state::{ClusterState, Outcome};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Situation {
    DeployChangesSpec,
    DeployIsDeclined,
    DeployIsStale,
    DeployCompletes,
    DeployRollsBack,
    NotHotAtPrepareUnderAuto,
    NotHotAtPrepareUnderHot,
    NotHotAtLoadUnderAuto,
    NotHotAtLoadUnderHot,
    RegressionFails,
    RegressionIsTolerated,
    FreezeRefuses,
    FreezeIsOverridden,
    FrozenRollback,
    FrozenCatchUp,
    FrozenRolloutCompletes,
    DownNodeGoesFirst,
    UnhealthyNodeGoesFirst,
    FailingNodeRecovers,
    PlanSkipsDeadHost,
    PlanSkipsNamedHost,
    RolloutSkipsDeadHost,
    DeadHostRefusesDeploy,
}

/// The situations that an applied entry shows. The operators and the agents count the others.
pub(super) fn of(
    command: &Command,
    outcome: &Outcome,
    before: &ClusterState,
    after: &ClusterState,
) -> Vec<Situation> {
    let mut found = Vec::new();
    match (command, outcome) {
        (_, Ok(Applied::Rollout(id))) => {
            found.extend(after.rollout(*id).ok().and_then(|rollout| of_start(rollout, before)));
            let app = after.rollout(*id).ok().map(|rollout| &rollout.plan.app);
            let specs = app.and_then(|app| before.apps.get(app).zip(after.apps.get(app)));
            if specs.is_some_and(|(was, now)| was.spec != now.spec) {
                found.push(Situation::DeployChangesSpec);
            }
        }
        (_, Err(Rejection::Frozen { .. })) => found.push(Situation::FreezeRefuses),
        (Command::StartRollout { plan }, Err(Rejection::StalePlan { .. })) => {
            let is_deploy = before.plans.get(plan).is_some_and(|plan| plan.proposal.is_some());
            found.extend(is_deploy.then_some(Situation::DeployIsStale));
        }
        (Command::Report { node, app, report, .. }, Ok(_)) => {
            let rollout = before.apps.get(app).and_then(|app| before.rollout(app.rollout?).ok());
            found.extend(rollout.and_then(|rollout| of_report(rollout, *node, report)));
        }
        (Command::Decide { rollout, decisions, .. }, Ok(_)) => {
            if let Ok(rollout) = before.rollout(*rollout) {
                found.extend(decisions.iter().filter_map(|decision| of_decision(rollout, decision)));
                let completes =
                    decisions.contains(&Decision::Complete) && rollout.plan.purpose == Purpose::Roll;
                if completes && is_frozen(before, &rollout.plan.app) {
                    found.push(Situation::FrozenRolloutCompletes);
                }
            }
        }
        _ => {}
    }
    found
}

fn is_frozen(state: &ClusterState, app: &AppName) -> bool {
    state.apps.get(app).is_some_and(|app| app.freeze.is_some())
}

fn of_start(rollout: &Rollout, before: &ClusterState) -> Option<Situation> {
    is_frozen(before, &rollout.plan.app).then_some(match rollout.plan.purpose {
        Purpose::Roll => Situation::FreezeIsOverridden,
        Purpose::Rollback => Situation::FrozenRollback,
        Purpose::CatchUp => Situation::FrozenCatchUp,
    })
}

fn of_report(rollout: &Rollout, node: NodeId, report: &Report) -> Option<Situation> {
    let is_derived = matches!(rollout.planned_step(node)?.because, FactOrText::Fact(Because::Derived { .. }));
    let objects = |checks: &[Check]| {
        let is_not_hot = |check: &Check| {
            check.name == CheckName::DERIVED && matches!(check.result, CheckResult::NotHot { .. })
        };
        is_derived && checks.iter().any(is_not_hot)
    };
    match report {
        Report::Prepared { checks, .. } if objects(checks) => Some(Situation::NotHotAtPrepareUnderAuto),
        Report::PrepareFailed { checks }
            if objects(checks) && rollout.spec.upgrade.method == MethodPolicy::Hot =>
        {
            Some(Situation::NotHotAtPrepareUnderHot)
        }
        Report::Failed { failure: Failure::Gate { .. } } => Some(Situation::RegressionFails),
        Report::Healthy { .. } => rollout.nodes.get(&node)?.failing.map(|_| Situation::FailingNodeRecovers),
        _ => None,
    }
}

fn of_decision(rollout: &Rollout, decision: &Decision) -> Option<Situation> {
    let is_deploy = rollout.plan.proposal.is_some();
    match decision {
        Decision::Complete if is_deploy => Some(Situation::DeployCompletes),
        Decision::FinishReverting if is_deploy => Some(Situation::DeployRollsBack),
        Decision::MarkFailing { how: Failing::Down, .. } => Some(Situation::DownNodeGoesFirst),
        Decision::MarkFailing { how: Failing::Unhealthy, .. } => Some(Situation::UnhealthyNodeGoesFirst),
        Decision::Skip { reason: FactOrText::Fact(LeftOut::Requested), .. } => {
            Some(Situation::PlanSkipsNamedHost)
        }
        Decision::Skip { node, reason: FactOrText::Fact(LeftOut::OutOfReach { .. }) } => {
            let is_planned = rollout.planned_step(*node)?.skip.is_some();
            Some(if is_planned { Situation::PlanSkipsDeadHost } else { Situation::RolloutSkipsDeadHost })
        }
        Decision::Refuse { reasons } if is_deploy => {
            let is_dead =
                reasons.iter().any(|refusal| refusal.reason == FactOrText::Fact(NotReady::OutOfReach));
            is_dead.then_some(Situation::DeadHostRefusesDeploy)
        }
        _ => None,
    }
}
