//! S19 to S21: a rollout treats its app as one cluster. They are checked for every accepted decision, against the state
//! before it.

use super::ground_truth::GroundTruth;
use super::violation::{Violation, broken};
use relupd_core::driver::{Method, RollbackStrategy};
use relupd_core::ids::{NodeId, RolloutId};
use relupd_core::spec::{GateAction, MinHealthy};
use relupd_core::state::app::{App, Order};
use relupd_core::state::command::{Command, Decision, Report};
use relupd_core::state::rollout::harm::{Harm, Symptom};
use relupd_core::state::rollout::purpose::Purpose;
use relupd_core::state::rollout::{HaltReason, Rollout, Step};
use relupd_core::state::{ClusterState, Outcome};
use std::collections::BTreeMap;
use std::time::Duration;

/// One accepted decision.
struct Decided<'a> {
    at: Duration,
    decision: &'a Decision,
    /// The decisions before it in the same entry.
    earlier: &'a [Decision],
    rollout: &'a Rollout,
    app: &'a App,
    state: &'a ClusterState,
    hosts: &'a dyn GroundTruth,
}

#[derive(Debug, Default)]
pub(super) struct ClusterRules {
    /// When each node reported a rollback by restart.
    restarted: BTreeMap<(RolloutId, NodeId), Duration>,
}

impl ClusterRules {
    pub(super) fn check(
        &mut self,
        at: Duration,
        (command, outcome): (&Command, &Outcome),
        state: &ClusterState,
        hosts: &dyn GroundTruth,
    ) -> Option<Violation> {
        outcome.as_ref().ok()?;
        if let Command::Report { node, app, report: Report::Reverted { by, .. }, .. } = command
            && *by == Some(RollbackStrategy::Restart)
        {
            let order = state.apps.get(app)?.instances.get(node)?.assignment.as_ref()?;
            self.restarted.insert((order.rollout, *node), at);
        }
        let Command::Decide { rollout, decisions, .. } = command else { return None };
        let rollout = state.rollout(*rollout).ok().filter(|rollout| rollout.watches_peers)?;
        let app = state.apps.get(&rollout.plan.app)?;
        decisions.iter().enumerate().find_map(|(index, decision)| {
            let decided = Decided { at, decision, earlier: &decisions[..index], rollout, app, state, hosts };
            let (promise, problem) = the_gate_peers_halts_a_harmful_rollout_and_no_other(&decided)
                .or_else(|| healthy_nodes_wait_for_one_that_has_begun_to_fail(&decided))
                .or_else(|| no_upgrade_leaves_fewer_than_min_healthy(&decided))
                .or_else(|| self.a_rollback_waits_for_the_instance_that_it_has_restarted(&decided))?;
            Some(broken(promise, format!("{}: {problem}: {decision:?}", rollout.id)))
        })
    }

    /// The leader's timer starts no earlier than this one, but its clock may be slightly fast.
    fn a_rollback_waits_for_the_instance_that_it_has_restarted(
        &self,
        decided: &Decided<'_>,
    ) -> Option<Broken> {
        let Decided { at, decision: Decision::GiveTurn { node }, rollout, app, .. } = decided else {
            return None;
        };
        let progress = rollout.nodes.get(node)?;
        let is_blamed =
            matches!(rollout.phase.reason()?, HaltReason::NodeFailed { node: failed, .. } if failed == node);
        let must_wait = rollout.spec.upgrade.max_in_flight == 1
            && app.running
            && progress.method == Method::Restart
            && !(is_blamed || progress.has_failed || matches!(progress.step, Step::Failed { .. }))
            && decided.is_healthy(*node)
            && !progress.step.is_in_flight();
        let is_starting = rollout.nodes.iter().any(|(other, progress)| {
            let since = self.restarted.get(&(rollout.id, *other)).map(|restarted| *at - *restarted);
            let has_time = since.is_some_and(|since| since < rollout.spec.health.start_grace.mul_f64(0.99));
            let is_unhealthy =
                app.instances.get(other).is_some_and(|instance| instance.healthy != Some(true));
            has_time
                && is_unhealthy
                && progress.failing.is_none()
                && matches!(progress.step, Step::Reverted { .. })
        });
        (must_wait && is_starting)
            .then_some(("S21", "the instance that was restarted before is not healthy yet"))
    }
}

/// A promise, and how it was broken.
type Broken = (&'static str, &'static str);

impl Decided<'_> {
    /// The node that this decision orders to upgrade.
    const fn upgrades(&self) -> Option<NodeId> {
        match self.decision {
            Decision::Assign { node, order: Order::Upgrade } => Some(*node),
            _ => None,
        }
    }

    fn is_healthy(&self, node: NodeId) -> bool {
        let is_in_service = self.state.present(node).is_ok_and(|record| record.drain.is_none());
        is_in_service && self.app.instances.get(&node).is_some_and(|instance| instance.is_healthy())
    }
}

/// S19. Crashes are left out where the spec tolerates them.
fn the_gate_peers_halts_a_harmful_rollout_and_no_other(decided: &Decided<'_>) -> Option<Broken> {
    let Decided { decision, rollout, .. } = decided;
    let gate = rollout.spec.upgrade.gates.as_ref().and_then(|gates| gates.peers);
    let may_halt = gate == Some(GateAction::Fail) && rollout.plan.purpose == Purpose::Roll;
    let may_halt = may_halt && !rollout.plan.exemptions.migrates;
    let is_beyond_doubt = |harm: &Harm| harm.excuse.is_none() && !matches!(harm.symptom, Symptom::Crash(_));
    let is_harmful = rollout.nodes.values().any(|progress| progress.harms.iter().any(is_beyond_doubt));
    let goes_on = decided.upgrades().is_some() || **decision == Decision::CommitDecided;
    match decision {
        Decision::Halt { reason: HaltReason::PeersFailed { .. } } if !may_halt => {
            Some(("S19", "trouble on unchanged nodes must only warn"))
        }
        _ if goes_on && may_halt && is_harmful => Some(("S19", "it continues although it has harmed a node")),
        _ => None,
    }
}

/// S19
fn healthy_nodes_wait_for_one_that_has_begun_to_fail(decided: &Decided<'_>) -> Option<Broken> {
    let Decided { rollout, app, hosts, .. } = decided;
    let node = decided.upgrades()?;
    let is_canary = rollout.plan.steps.iter().any(|step| step.canary) && !rollout.promoted;
    let is_promoted = decided.earlier.contains(&Decision::Promote);
    let has_canary_passed = rollout.plan.steps.iter().filter(|step| step.canary).count()
        <= rollout.nodes.values().filter(|progress| progress.step.is_proved()).count();
    let is_working = rollout.nodes.get(&node)?.failing.is_none() && decided.is_healthy(node);
    let is_another_failing = rollout.nodes.iter().any(|(other, progress)| {
        let is_failing = app.instances.get(other).is_some_and(|instance| instance.failing().is_some());
        is_failing && matches!(progress.step, Step::Prepared { .. }) && !hosts.may_be_unreachable(*other)
    });
    let applies = (!is_canary || is_promoted) && has_canary_passed && app.running;
    (applies && is_working && is_another_failing)
        .then_some(("S19", "another node is failing, and has to go first"))
}

/// S20
fn no_upgrade_leaves_fewer_than_min_healthy(decided: &Decided<'_>) -> Option<Broken> {
    let Decided { rollout, app, earlier, .. } = decided;
    let node = decided.upgrades()?;
    let restarts =
        |node: &NodeId| rollout.nodes.get(node).is_some_and(|progress| progress.method == Method::Restart);
    let installed = app.instances.values().filter(|instance| instance.settled.is_some()).count();
    let required = match app.spec.min_healthy? {
        MinHealthy::Count(count) => count.into(),
        MinHealthy::Majority if installed >= 3 => installed / 2 + 1,
        MinHealthy::Majority => 0,
    };
    let stays = |other: &&NodeId| {
        let is_ordered = earlier.contains(&Decision::Assign { node: **other, order: Order::Upgrade });
        **other != node && decided.is_healthy(**other) && !(is_ordered && restarts(other))
    };
    let stops_healthy =
        restarts(&node) && decided.is_healthy(node) && !rollout.plan.exemptions.allows_downtime;
    let left = app.instances.keys().filter(stays).count();
    (stops_healthy && left < required).then_some(("S20", "too few instances stay healthy"))
}

/// S18. Checked when a node replaces its instance, against its own state.
#[must_use]
pub fn an_instance_is_not_replaced_during_its_upgrade(app: &App, node: NodeId) -> Option<Violation> {
    let order =
        app.instances.get(&node)?.assignment.as_ref().filter(|order| order.order != Order::Prepare)?;
    Some(broken("S18", format!("node {node} replaces its instance despite the order {:?}", order.order)))
}
