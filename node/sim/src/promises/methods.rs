//! Checks what happens when a node cannot take the hot upgrade that its plan names.

use super::agents::BegunEffect;
use super::violation::{Violation, broken};
use relupd_core::agent::action::Effect;
use relupd_core::driver::{CheckResult, Method};
use relupd_core::spec::MethodPolicy;
use relupd_core::state::app::Order;
use relupd_core::state::command::{Command, Report};
use relupd_core::state::rollout::purpose::Purpose;
use relupd_core::state::{ClusterState, Outcome};

/// Checked for every accepted report: no node stays hot against a check, and none restarts against `method = "hot"`.
pub(super) fn a_method_follows_the_checks_and_the_policy(
    command: &Command,
    outcome: &Outcome,
    before: &ClusterState,
) -> Option<Violation> {
    let (Command::Report { node, app, report, .. }, Ok(_)) = (command, outcome) else { return None };
    let order = before.apps.get(app)?.instances.get(node)?.assignment.as_ref()?;
    let rollout = before.rollouts.get(&order.rollout)?;
    let policy = rollout.spec.upgrade.method;
    let must_stay_hot = policy == MethodPolicy::Hot && order.method == Method::Hot;
    let is_wrong = match report {
        Report::Prepared { method: Method::Hot, checks } => {
            checks.iter().any(|check| matches!(check.result, CheckResult::NotHot { .. }))
        }
        // A node that catches up before it starts the app has no VM to keep.
        Report::Prepared { .. } => must_stay_hot && rollout.plan.purpose != Purpose::CatchUp,
        Report::NeedsRestart { .. } => must_stay_hot,
        _ => false,
    };
    is_wrong.then(|| broken("method", format!("{} ({policy:?}): node {node} reports {report:?}", rollout.id)))
}

/// Checked when an effect starts. Otherwise the cluster would show a hot upgrade, and plan a hot rollback.
pub(super) fn a_node_restarts_only_after_the_cluster_has_recorded_that(
    effect: &BegunEffect,
) -> Option<Violation> {
    let Effect::Install { transition, .. } = &effect.action else { return None };
    let order = effect.applied.apps.get(&effect.app)?.instances.get(&effect.node)?.assignment.as_ref()?;
    // After the order to commit, a lost trial is installed again by any method.
    (order.order == Order::Upgrade && order.method == Method::Hot && transition.method != Method::Hot).then(
        || {
            broken(
                "method",
                format!("node {} is ordered to upgrade hot, but uses {:?}", effect.node, transition.method),
            )
        },
    )
}
