//! S2: no more than `max_in_flight` nodes are down or without a verdict because of relupd.

use super::changes::changed_rollouts;
use super::ground_truth::GroundTruth;
use super::violation::{Violation, broken};
use crate::host::{ProcessTruth, Truth};
use relupd_core::agent::action::{Authority, Effect};
use relupd_core::driver::RollbackStrategy;
use relupd_core::ids::{AppName, Generation, NodeId, RolloutId};
use relupd_core::spec::AlreadyUnhealthy;
use relupd_core::state::ClusterState;
use relupd_core::state::rollout::{NodeProgress, Phase, Rollout, Step, Turn};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Nodes whose newest effect had no order: orphans that roll back, which cannot know how many other nodes are in
/// flight, and idle nodes that repair themselves. No leader took these apps down, and neither did a later order that
/// finds the app already down. The same goes for a rollback of an app that has crashed, even if its service manager is
/// booting it again.
#[derive(Clone, Debug, Default)]
pub(super) struct Unordered(BTreeMap<(AppName, NodeId), EffectState>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum EffectState {
    Begun,
    Down,
    UpAgain,
}

impl Unordered {
    pub(super) fn note(&mut self, app: &AppName, node: NodeId, effect: &Effect, truth: &Truth) {
        let key = (app.clone(), node);
        let has_crashed = !truth.down_by_us && !matches!(truth.process, ProcessTruth::Up(_));
        match effect {
            _ if truth.down_by_us && self.0.contains_key(&key) => {}
            Effect::RollBack { .. } if has_crashed => {
                self.0.insert(key, EffectState::Begun);
            }
            Effect::RollBack { by: Authority::Orphan(_), .. }
            | Effect::Repair { by: None, .. }
            | Effect::Replace { .. } => {
                self.0.insert(key, EffectState::Begun);
            }
            Effect::RollBack { by: Authority::Order(_), .. }
            | Effect::Repair { by: Some(_), .. }
            | Effect::Install { .. }
            | Effect::Commit { .. } => {
                self.0.remove(&key);
            }
            _ => {}
        }
    }

    /// Forgets apps that are up again, but not during the effect: a service manager may start an app that the effect is
    /// about to stop.
    pub(super) fn look(&mut self, hosts: &dyn GroundTruth) {
        self.0.retain(|(app, node), known| {
            *known = match (hosts.is_down_by_us(*node, app), *known) {
                (true, _) => EffectState::Down,
                (false, EffectState::Begun) => EffectState::Begun,
                (false, EffectState::Down | EffectState::UpAgain) => EffectState::UpAgain,
            };
            *known != EffectState::UpAgain || hosts.is_changing(*node, app)
        });
    }
}

/// Nodes that have begun a rollback by restart since their last installation.
#[derive(Clone, Debug, Default)]
pub(super) struct Restarted(BTreeSet<(AppName, NodeId)>);

impl Restarted {
    pub(super) fn note(&mut self, app: &AppName, node: NodeId, effect: &Effect) {
        let key = (app.clone(), node);
        match effect {
            Effect::RollBack { strategy: RollbackStrategy::Restart, .. } => {
                self.0.insert(key);
            }
            Effect::Install { .. } => {
                self.0.remove(&key);
            }
            _ => {}
        }
    }
}

/// Nodes that an earlier rollout left down, and that are not up again. How many of them a rollout may include
/// is checked when it starts.
#[derive(Clone, Debug, Default)]
pub(super) struct AlreadyDown(BTreeSet<(RolloutId, NodeId)>);

impl AlreadyDown {
    pub(super) fn note(&mut self, before: &ClusterState, after: &ClusterState, hosts: &dyn GroundTruth) {
        let begun = changed_rollouts(Some(before), after).filter(|rollout| is_begun(before, rollout));
        for rollout in begun {
            let app = &rollout.plan.app;
            let down = rollout.nodes.keys().filter(|node| hosts.is_down_by_us(**node, app));
            self.0.extend(down.map(|node| (rollout.id, *node)));
        }
        let touched = |(rollout, node): &(RolloutId, NodeId)| {
            let progress = after.rollouts.get(rollout).and_then(|rollout| rollout.nodes.get(node));
            progress.is_none_or(|progress| progress.touched.is_some())
        };
        self.0.retain(|key| !touched(key));
    }

    pub(super) fn look(&mut self, state: &ClusterState, hosts: &dyn GroundTruth) {
        self.0.retain(|(rollout, node)| {
            state.rollouts.get(rollout).is_some_and(|rollout| hosts.is_down_by_us(*node, &rollout.plan.app))
        });
    }
}

/// Whether the rollout finishes preparing with this entry.
fn is_begun(before: &ClusterState, rollout: &Rollout) -> bool {
    let was = before.rollouts.get(&rollout.id);
    matches!(rollout.phase, Phase::Rolling) && was.is_some_and(|was| was.phase == Phase::Preparing)
}

/// Nodes that lost their turn because they were silent or made no progress, and nodes that were in progress but
/// unreachable when their rollout started to roll back.
#[derive(Clone, Debug, Default)]
pub(super) struct LostTurns(BTreeSet<(RolloutId, NodeId)>);

impl LostTurns {
    pub(super) fn note(&mut self, before: &ClusterState, after: &ClusterState, hosts: &dyn GroundTruth) {
        for rollout in changed_rollouts(Some(before), after) {
            let Some(was) = before.rollouts.get(&rollout.id).filter(|was| was.sequence != rollout.sequence)
            else {
                continue;
            };
            for (node, now) in &rollout.nodes {
                let key = (rollout.id, *node);
                let before = was.nodes.get(node).map(|progress| &progress.step);
                match (before.and_then(turn_under), turn_under(&now.step)) {
                    (_, Some((_, Turn::Given))) => self.0.remove(&key),
                    (Some((earlier, Turn::Given)), Some((now, _))) if earlier == now => self.0.insert(key),
                    (_, Some(_)) if before.is_some_and(is_active) && hosts.may_be_unreachable(*node) => {
                        self.0.insert(key)
                    }
                    _ => false,
                };
            }
        }
    }
}

/// Includes failed nodes, because their app may be down.
const fn is_active(step: &Step) -> bool {
    step.is_in_flight() || matches!(step, Step::Failed { .. })
}

/// The order and turn of a step that needs one.
const fn turn_under(step: &Step) -> Option<(Generation, Turn)> {
    match step {
        Step::Committing { generation, turn } | Step::Reverting { generation, turn, .. } => {
            Some((*generation, *turn))
        }
        _ => None,
    }
}

/// Nodes that do not count although their app is down.
pub(super) struct Exceptions<'a> {
    pub(super) unordered: &'a Unordered,
    pub(super) restarted: &'a Restarted,
    pub(super) lost_turns: &'a LostTurns,
    pub(super) already_down: &'a AlreadyDown,
}

/// S2. Checked after every event, because an app can go down without an entry. A node counts while its verdict is
/// missing, while it has its turn, and while its app is down because of an order or a relup. It stops counting once it
/// has run out of rollback strategies or lost its turn, so that it does not keep the others on a bad release. A node
/// whose app was down before the rollout does not count.
pub(super) fn at_most_max_in_flight_nodes_are_disrupted(
    state: &ClusterState,
    hosts: &dyn GroundTruth,
    excused: &Exceptions<'_>,
) -> Option<Violation> {
    let mut active = state.rollouts.values().filter(|rollout| is_counted(&rollout.phase));
    active.find_map(|rollout| {
        let limit = rollout.spec.upgrade.max_in_flight;
        let in_progress = in_progress(rollout, hosts, excused);
        (u32::try_from(in_progress.len()).unwrap_or(u32::MAX) > limit).then(|| {
            let detail = format!(
                "{} ({}): {in_progress:?} are down or without a verdict, max_in_flight is {limit}",
                rollout.id,
                rollout.phase.name()
            );
            broken("S2", detail)
        })
    })
}

/// Preparation does not change running apps. After the decision to commit, apps that are down are started immediately,
/// and running ones are reinstalled in turn. The state's own invariants check that.
const fn is_counted(phase: &Phase) -> bool {
    match phase {
        Phase::Rolling
        | Phase::Committing { decided: false }
        | Phase::Halted { .. }
        | Phase::Reverting { .. } => true,
        Phase::Preparing
        | Phase::Committing { decided: true }
        | Phase::Completed
        | Phase::Refused { .. }
        | Phase::Reverted { .. }
        | Phase::Held { .. }
        | Phase::NeedsOperator { .. } => false,
    }
}

fn in_progress(rollout: &Rollout, hosts: &dyn GroundTruth, excused: &Exceptions<'_>) -> BTreeSet<NodeId> {
    let app = &rollout.plan.app;
    rollout
        .nodes
        .iter()
        .filter(|(node, progress)| {
            !matches!(progress.step, Step::Skipped { .. }) && !rollout.was_down(**node)
        })
        .filter(|(node, progress)| {
            let lost_turns = excused.lost_turns.0.contains(&(rollout.id, **node));
            let has_restarted = excused.restarted.0.contains(&(app.clone(), **node));
            let given_up = lost_turns || has_no_strategy_left(progress, has_restarted);
            let down = || {
                let ordered = !excused.unordered.0.contains_key(&(app.clone(), **node));
                let already_down = excused.already_down.0.contains(&(rollout.id, **node));
                ordered && !already_down && hosts.is_down_by_us(**node, app)
            };
            progress.step.is_in_flight() || (!given_up && down())
        })
        .map(|(node, _)| *node)
        .collect()
}

/// If the old version was failing on a node before, its rollback ends with the first restart that fails.
const fn has_no_strategy_left(progress: &NodeProgress, has_restarted: bool) -> bool {
    match progress.step {
        Step::RevertFailed { .. } => true,
        Step::Reverted { by: None } => progress.failing.is_some() && has_restarted,
        _ => false,
    }
}

/// S2. Checked for every entry: nodes that are down before a rollout starts are unhealthy, and its policy limits how
/// many of them it may include. An app that is not installed is not unhealthy.
pub(super) fn a_rollout_includes_no_more_down_nodes_than_its_policy_allows(
    before: &ClusterState,
    after: &ClusterState,
    hosts: &dyn GroundTruth,
) -> Option<Violation> {
    let begun = after.rollouts.values().map(AsRef::as_ref).filter(|rollout| is_begun(before, rollout));
    begun.filter(|rollout| !rollout.plan.kind().is_remedy() && !rollout.failing_first).find_map(|rollout| {
        let policy = &rollout.spec.upgrade;
        let limit =
            if policy.already_unhealthy == AlreadyUnhealthy::Count { policy.max_unavailable } else { 0 };
        let takes_part = rollout.nodes.iter().filter(|(_, now)| !matches!(now.step, Step::Skipped { .. }));
        let down: Vec<_> = takes_part
            .map(|(node, _)| *node)
            .filter(|node| rollout.from_of(*node).is_some() && hosts.is_down_by_us(*node, &rollout.plan.app))
            .collect();
        (u32::try_from(down.len()).unwrap_or(u32::MAX) > limit).then(|| {
            broken(
                "S2",
                format!("{} starts although {down:?} are down; its policy allows {limit}", rollout.id),
            )
        })
    })
}

/// S2. Checked for every entry: a rollout changes no working node while a failing one has yet to recover.
pub(super) fn failing_nodes_go_first(before: &ClusterState, after: &ClusterState) -> Option<Violation> {
    changed_rollouts(Some(before), after).find_map(|rollout| {
        let was = before.rollouts.get(&rollout.id)?;
        let (node, _) = rollout.nodes.iter().find(|(node, now)| {
            // The failing nodes may need it for a quorum, and it has nothing to lose.
            let is_new_member = rollout.spec.min_healthy.is_some() && rollout.from_of(**node).is_none();
            now.failing.is_none()
                && !is_new_member
                && now.touched.is_some()
                && was.nodes[node].touched.is_none()
        })?;
        let is_open = |step: &Step| !step.is_proved() && !matches!(step, Step::Skipped { .. });
        let (other, _) = rollout.nodes.iter().find(|(_, now)| now.failing.is_some() && is_open(&now.step))?;
        Some(broken(
            "S2",
            format!("{} upgrades {node} before {other}, which is failing, has recovered", rollout.id),
        ))
    })
}

/// How long a running effect has to finish after a newer order has arrived, or its turn was revoked.
const TIME_TO_END: Duration = Duration::from_secs(30);

/// S2. Checked when an agent cancels an effect: it must first have had time to finish.
#[must_use]
pub fn an_effect_has_half_a_minute_to_end(node: NodeId, ran_for: Duration) -> Option<Violation> {
    (ran_for < TIME_TO_END).then(|| broken("S2", format!("node {node} drops an effect after {ran_for:?}")))
}

/// S2. Checked while an effect keeps running after a newer order has arrived. `ends_after`: the time from that order
/// until the effect is cancelled; `None` means never.
#[must_use]
pub fn an_effect_does_not_outlast_a_newer_order(
    node: NodeId,
    ends_after: Option<Duration>,
) -> Option<Violation> {
    ends_after.is_none_or(|after| after > TIME_TO_END).then(|| {
        broken("S2", format!("node {node} has a newer order, and drops its effect after {ends_after:?}"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use relupd_core::ids::Generation;
    use relupd_core::samples;
    use relupd_core::spec::MinHealthy;
    use relupd_core::state::app::failing::Failing;
    use relupd_core::state::rollout::Phase;
    use std::sync::Arc;

    /// Whether the second node may be changed while the first is failing.
    fn is_allowed(min_healthy: Option<MinHealthy>, is_installed: bool) -> bool {
        let mut rollout = samples::rollout(Phase::Rolling, [Step::Planned, Step::Planned]);
        rollout.spec.min_healthy = min_healthy;
        if !is_installed {
            Arc::make_mut(&mut rollout.plan).steps[1].from = None;
        }
        Arc::make_mut(rollout.nodes.get_mut(&samples::node(1)).unwrap()).failing = Some(Failing::Unhealthy);
        Arc::make_mut(rollout.nodes.get_mut(&samples::node(2)).unwrap()).touched = None;
        let before = samples::cluster_with(rollout.clone());
        Arc::make_mut(rollout.nodes.get_mut(&samples::node(2)).unwrap()).touched = Some(Generation(1));
        failing_nodes_go_first(&before, &samples::cluster_with(rollout)).is_none()
    }

    #[test]
    fn only_a_new_member_of_a_quorum_may_go_before_a_failing_node() {
        assert!(is_allowed(Some(MinHealthy::Majority), false));
        assert!(!is_allowed(Some(MinHealthy::Majority), true));
        assert!(!is_allowed(None, false));
    }
}
