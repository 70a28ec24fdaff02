//! S5, S9 and S11: eventually every rollout ends, every host runs what the state records, and mixed versions are
//! detected and repaired.

use super::ground_truth::GroundTruth;
use super::settings::KnownSettings;
use super::violation::{Violation, broken};
use crate::host::{ProcessTruth, Truth};
use relupd_core::ids::{AppName, NodeId};
use relupd_core::state::ClusterState;
use relupd_core::state::app::{App, Instance, Order};
use relupd_core::state::release::RevisionId;
use relupd_core::state::rollout::{NodeProgress, Phase, Rollout, Step};
use std::collections::BTreeMap;
use std::time::Duration;

/// S5. Checked when a terminal phase is first applied: it must be true on the hosts at that moment, not only in the
/// state. A VM that is down is checked against the revision that it would boot.
pub(super) fn terminal_means_settled_on_the_hosts(
    before: &ClusterState,
    after: &ClusterState,
    hosts: &dyn GroundTruth,
    settings: &KnownSettings,
) -> Option<Violation> {
    let ended = after.rollouts.values().filter(|rollout| {
        let was = before.rollouts.get(&rollout.id);
        rollout.phase.is_terminal() && was.is_some_and(|was| !was.phase.is_terminal())
    });
    let takes_part = |progress: &NodeProgress| !matches!(progress.step, Step::Skipped { .. });
    for rollout in ended {
        let current = after.apps.get(&rollout.plan.app).and_then(|app| app.current.as_ref());
        if rollout.phase == Phase::Completed && current != Some(&rollout.plan.to) {
            let detail = format!("{} completed, but the app is committed to {current:?}", rollout.id);
            return Some(broken("S5", detail));
        }
        for (node, progress) in rollout.nodes.iter().filter(|(_, progress)| takes_part(progress)) {
            let truth = hosts.truth(*node, &rollout.plan.app);
            let unsettled = truth.and_then(|truth| unsettled(rollout, *node, progress, &truth, settings));
            if let Some(detail) = unsettled.or_else(|| contradicted_by_state(rollout, *node, progress)) {
                let detail = format!("{} {}: node {node} {detail}", rollout.id, rollout.phase.name());
                return Some(broken("S5", detail));
            }
        }
    }
    None
}

/// The node's step must match the phase, too. For a lost host there is nothing else to check.
fn contradicted_by_state(rollout: &Rollout, node: NodeId, progress: &NodeProgress) -> Option<String> {
    let away = progress.touched.is_some() && !progress.is_back();
    let unfinished = !matches!(progress.step, Step::Committed);
    let contradicts = match &rollout.phase {
        Phase::Completed => unfinished,
        Phase::Reverted { .. } => away,
        Phase::Refused { .. } => progress.touched.is_some(),
        Phase::Held { elsewhere, .. } => away && !elsewhere.contains(&node),
        Phase::NeedsOperator { reason, nodes } => {
            let missing = if reason.is_some() { away } else { unfinished };
            missing && !nodes.iter().any(|stranded| stranded.node == node)
        }
        _ => false,
    };
    contradicts.then(|| format!("is at {:?}, but is not listed", progress.step))
}

fn unsettled(
    rollout: &Rollout,
    node: NodeId,
    progress: &NodeProgress,
    truth: &Truth,
    settings: &KnownSettings,
) -> Option<String> {
    let (to, from) = (Some(&rollout.plan.to), rollout.from_of(node));
    let elsewhere =
        |truth: &Truth, should: Option<&RevisionId>| elsewhere(truth, &rollout.plan.app, should, settings);
    let away_from_from = || progress.touched.and_then(|_| elsewhere(truth, from));
    match &rollout.phase {
        Phase::Completed => elsewhere(truth, to),
        Phase::Reverted { .. } => away_from_from(),
        // This rollout touched no node, so it is not responsible for changes made in the meantime.
        Phase::Refused { .. } => progress.touched.map(|by| format!("was touched by {by}")),
        Phase::Held { elsewhere: named, .. } if named.contains(&node) => None,
        Phase::Held { .. } => away_from_from(),
        Phase::NeedsOperator { nodes, .. } if nodes.iter().any(|stranded| stranded.node == node) => None,
        Phase::NeedsOperator { reason: Some(_), .. } => away_from_from(),
        Phase::NeedsOperator { reason: None, .. } => elsewhere(truth, to),
        _ => None,
    }
}

/// The difference between the host and the expected revision. Torn pointers are ignored.
fn elsewhere(
    truth: &Truth,
    app: &AppName,
    should: Option<&RevisionId>,
    settings: &KnownSettings,
) -> Option<String> {
    let should = should.map(RevisionId::revision);
    if truth.pointer_torn_for.is_none() && truth.permanent != should {
        return Some(format!("should boot {should:?}, would boot {:?}", truth.permanent));
    }
    let (version, started_with) = match &truth.process {
        ProcessTruth::None => return None,
        ProcessTruth::Booting(revision) => (&revision.version, revision.settings),
        // S9 covers modules from several versions.
        ProcessTruth::Up(vm) => (vm.code.as_ref()?, vm.settings),
    };
    let is_there = settings.is_run_by(app, should.as_ref(), version, started_with);
    (!is_there).then(|| format!("should run {should:?}, runs {version} with {started_with}"))
}

/// A node that is a member at the end and not lost.
#[derive(Clone, Copy, Debug)]
pub struct Survivor {
    pub node: NodeId,
    /// The last index that it has applied; `None` without a daemon.
    pub applied: Option<u64>,
}

/// S11. Checked at the end, when no fault is left and operators have resumed and promoted all rollouts: a rollout that
/// has not ended by then is stuck.
pub(super) fn every_rollout_has_ended(state: &ClusterState) -> Option<Violation> {
    state.rollouts.values().find(|rollout| !rollout.phase.is_terminal()).map(|rollout| {
        let steps: Vec<_> =
            rollout.nodes.iter().map(|(node, now)| format!("{node}: {:?}", now.step)).collect();
        let detail = format!(
            "{} is still {} (paused: {}): {}",
            rollout.id,
            rollout.phase.name(),
            rollout.paused.is_some(),
            steps.join(", ")
        );
        broken("S11", detail)
    })
}

/// S11. Checked at the end: a CA rotation has ended, unless it waits for a node that is permanently lost.
pub fn every_rotation_has_ended(
    state: &ClusterState,
    survives: impl Fn(NodeId) -> bool,
) -> Option<Violation> {
    let rotation = state.authority.rotation.as_ref()?;
    let pending = state.pending_nodes();
    (rotation.is_urgent() || pending.iter().all(|node| survives(*node))).then(|| {
        broken("S11", format!("the CA rotation is still at {:?}, and waits for {pending:?}", rotation.step))
    })
}

/// S11. Checked at the end: every node that is not lost runs and catches up, not only a majority. `due`: the
/// index that all have had time to apply.
pub(super) fn every_survivor_runs_and_has_caught_up(survivors: &[Survivor], due: u64) -> Option<Violation> {
    survivors.iter().find(|survivor| survivor.applied.is_none_or(|applied| applied < due)).map(|late| {
        let detail = match late.applied {
            None => "runs no daemon".to_owned(),
            Some(applied) => format!("has applied {applied}, but {due} was applied long ago"),
        };
        broken("S11", format!("node {} {detail}", late.node))
    })
}

/// S11. An order to roll back or commit remains when a rollout ends without the node. Once the node returns, it must
/// carry out the order, or be listed as stranded.
pub(super) fn no_survivor_has_a_pending_order(
    state: &ClusterState,
    survivors: &[Survivor],
    hosts: &dyn GroundTruth,
) -> Option<Violation> {
    let survives = |node| survivors.iter().any(|survivor| survivor.node == node);
    pending_order(state, survives, hosts).map(|left| broken("S11", left))
}

/// Describes an order that one of these nodes has yet to carry out, or an app that it has yet to retire.
#[must_use]
pub fn pending_order(
    state: &ClusterState,
    survives: impl Fn(NodeId) -> bool,
    hosts: &dyn GroundTruth,
) -> Option<String> {
    state.apps.iter().find_map(|(name, app)| {
        if let Some(node) = app.instances.keys().find(|node| app.ends_on(**node) && survives(**node)) {
            return Some(format!("{name} is not yet retired on node {node}"));
        }
        let mut waiting = app.instances.iter().filter(|(_, instance)| instance.must_revert_or_commit());
        let (node, instance) = waiting.find(|(node, instance)| {
            survives(**node) && !is_left_to_an_operator(state, name, **node, instance, hosts)
        })?;
        let order = instance.assignment.as_ref().map(|order| (order.rollout, order.order));
        Some(format!("{name} on node {node} has not carried out {order:?}"))
    })
}

/// No order helps if the release's VM never comes up on that host, because the agent waits for an unresponsive VM. The
/// rollout has listed the node as stranded, and `node remove` resolves it.
fn is_left_to_an_operator(
    state: &ClusterState,
    app: &AppName,
    node: NodeId,
    instance: &Instance,
    hosts: &dyn GroundTruth,
) -> bool {
    let order = instance.assignment.as_ref();
    let ended = order.and_then(|order| state.rollouts.get(&order.rollout)).map(|rollout| &rollout.phase);
    let Some(Phase::NeedsOperator { nodes, .. }) = ended else { return false };
    let truth = hosts.truth(node, app);
    nodes.iter().any(|stranded| stranded.node == node)
        && truth.is_some_and(|truth| matches!(truth.process, ProcessTruth::Booting(_)))
}

/// How soon the cluster must know of mixed versions on a host whose agent could report them: 30 s between observations,
/// 10 s for the VM to respond and 10 s for the cluster, doubled.
const KNOWN_WITHIN: Duration = Duration::from_secs(100);

/// When each host first had mixed versions that it could have reported.
#[derive(Clone, Debug, Default)]
pub(super) struct MixedHosts(BTreeMap<(AppName, NodeId), Duration>);

impl MixedHosts {
    /// S9. Checked every few seconds: the cluster knows of mixed versions that persist.
    pub(super) fn a_persistent_mix_is_reported(
        &mut self,
        now: Duration,
        state: &ClusterState,
        hosts: &dyn GroundTruth,
    ) -> Option<Violation> {
        let mut since = BTreeMap::new();
        for (name, app) in &state.apps {
            for (node, instance) in &app.instances {
                if !hosts.could_report(*node, name) {
                    continue;
                }
                let Some(truth) = hosts.truth(*node, name).filter(|truth| !is_known(truth, instance)) else {
                    continue;
                };
                let key = (name.clone(), *node);
                let began = self.0.get(&key).copied().unwrap_or(now);
                if now.saturating_sub(began) >= KNOWN_WITHIN {
                    return Some(unnoticed_mix(name, *node, &truth, instance));
                }
                since.insert(key, began);
            }
        }
        self.0 = since;
        None
    }
}

/// Whether the cluster knows of the problem. If a relup skipped a process, only health checks show it.
fn is_known(truth: &Truth, instance: &Instance) -> bool {
    let named = instance.observed.as_ref().is_some_and(|seen| seen.condition.is_contradictory());
    (!truth.is_mixed() || named) && (!truth.is_unmigrated() || named || instance.healthy == Some(false))
}

fn unnoticed_mix(name: &AppName, node: NodeId, truth: &Truth, instance: &Instance) -> Violation {
    let seen = instance.observed.as_ref().map(|seen| &seen.condition);
    let healthy = instance.healthy;
    let detail =
        format!("{name} on node {node}: {truth:?}; the cluster knows {seen:?}, healthy: {healthy:?}");
    broken("S9", detail)
}

/// S9. Checked at the end, long after the last fault: mixed versions must have been repaired. They may remain if a
/// terminal rollout left an order for an operator, if the cluster never decided on a version, or if the VM hangs during
/// boot, which only an operator can stop. Even then the cluster must know of them.
pub(super) fn a_mix_of_two_versions_is_known_and_repaired(
    state: &ClusterState,
    hosts: &dyn GroundTruth,
) -> Option<Violation> {
    for (name, app) in &state.apps {
        for (node, instance) in &app.instances {
            let Some(truth) = hosts.truth(*node, name) else { continue };
            if needs_repair(app, instance, &truth) || !is_known(&truth, instance) {
                return Some(unnoticed_mix(name, *node, &truth, instance));
            }
        }
    }
    None
}

/// Whether an agent is changing its host, or has yet to repair mixed versions. An effect can outlast a held rollout, and
/// a repair backs off after failed attempts, even if the fault has ended.
#[must_use]
pub fn has_pending_work(state: &ClusterState, hosts: &dyn GroundTruth) -> bool {
    state.apps.iter().any(|(name, app)| {
        app.instances.iter().any(|(node, instance)| {
            hosts.is_changing(*node, name)
                || hosts.truth(*node, name).is_some_and(|truth| needs_repair(app, instance, &truth))
        })
    })
}

fn needs_repair(app: &App, instance: &Instance, truth: &Truth) -> bool {
    let hangs = matches!(truth.process, ProcessTruth::Booting(_));
    truth.is_mixed() && !hangs && !may_stay(app, instance)
}

fn may_stay(app: &App, instance: &Instance) -> bool {
    let has_open_order = instance
        .assignment
        .as_ref()
        .is_some_and(|order| matches!(order.order, Order::Upgrade | Order::Drain | Order::Revert));
    has_open_order || instance.settled.is_none() || app.rollout.is_some()
}
