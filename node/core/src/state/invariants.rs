//! Invariants that hold in every state. Each check is named after its invariant.

use super::ClusterState;
use super::app::{Assignment, Order};
use super::rollout::{Phase, Rollout, Stage, Step};
use crate::ids::RolloutId;
use crate::spec::Permanent;
use std::collections::BTreeSet;

/// A broken invariant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// E.g. `S1`.
    pub promise: &'static str,
    pub detail: String,
}

impl ClusterState {
    /// Checks every invariant that can be verified from the state alone.
    #[must_use]
    pub fn violations(&self) -> Vec<Violation> {
        let mut found = Vec::new();
        self.at_most_one_rollout_runs_per_app(&mut found);
        self.a_halt_cancels_unstarted_orders(&mut found);
        self.every_order_has_a_unique_generation(&mut found);
        self.at_most_max_in_flight_are_in_progress(&mut found);
        for rollout in self.rollouts.values() {
            terminal_means_settled(rollout, &mut found);
            nothing_is_permanent_before_the_decision(rollout, &mut found);
            only_touched_nodes_roll_back(rollout, &mut found);
        }
        found
    }

    /// S3: after a halt, the only remaining forward orders are those that may have started.
    fn a_halt_cancels_unstarted_orders(&self, found: &mut Vec<Violation>) {
        for app in self.apps.values() {
            for (node, instance) in &app.instances {
                let Some(order) = &instance.assignment else { continue };
                let Some(rollout) = self.rollouts.get(&order.rollout) else { continue };
                let step = rollout.nodes.get(node).map(|progress| &progress.step);
                if rollout.phase.reason().is_some() && step.is_some_and(|step| is_not_begun(order, step)) {
                    let detail = format!("{}: node {node} still has to {:?}", rollout.id, order.order);
                    found.push(Violation { promise: "S3", detail });
                }
            }
        }
    }

    /// S4: every order has its own generation.
    fn every_order_has_a_unique_generation(&self, found: &mut Vec<Violation>) {
        let mut numbers = BTreeSet::new();
        let instances = self.apps.values().flat_map(|app| app.instances.values());
        for order in instances.filter_map(|instance| instance.assignment.as_ref()) {
            let number = order.generation;
            if !numbers.insert(number) || number.0 >= self.next.generation {
                let detail = format!("{number} was issued twice, or has not been issued yet");
                found.push(Violation { promise: "S4", detail });
            }
        }
    }

    /// S2, across all rollouts of an app. They may have started with different limits, so the highest applies.
    fn at_most_max_in_flight_are_in_progress(&self, found: &mut Vec<Violation>) {
        for (name, app) in &self.apps {
            let mut busy = self.in_flight(app);
            let running = app.rollout.and_then(|id| self.rollouts.get(&id));
            busy.retain(|node| !running.is_some_and(|rollout| rollout.was_down(*node)));
            let of_app = self.rollouts.values().filter(|rollout| rollout.plan.app == *name);
            let limit = of_app.map(|rollout| rollout.spec.upgrade.max_in_flight).max();
            if u32::try_from(busy.len()).is_ok_and(|count| count > limit.unwrap_or(0)) {
                found.push(Violation { promise: "S2", detail: format!("app {name}: {busy:?} in flight") });
            }
        }
    }

    fn at_most_one_rollout_runs_per_app(&self, found: &mut Vec<Violation>) {
        for (name, app) in &self.apps {
            let active: Vec<RolloutId> = self
                .rollouts
                .values()
                .filter(|rollout| rollout.plan.app == *name && !rollout.phase.is_terminal())
                .map(|rollout| rollout.id)
                .collect();
            if active != app.rollout.into_iter().collect::<Vec<_>>() {
                let detail = format!("app {name} records {:?}, but {active:?} are running", app.rollout);
                found.push(Violation { promise: "S1", detail });
            }
        }
    }
}

const fn is_not_begun(order: &Assignment, step: &Step) -> bool {
    match order.order {
        Order::Prepare => true,
        Order::Upgrade => matches!(step, Step::Upgrading { stage: Stage::Assigned, .. }),
        Order::Drain | Order::Commit | Order::Revert => false,
    }
}

fn terminal_means_settled(rollout: &Rollout, found: &mut Vec<Violation>) {
    let bad = |node: &&std::sync::Arc<super::rollout::NodeProgress>| match rollout.phase {
        Phase::Completed => !matches!(node.step, Step::Committed | Step::Skipped { .. }),
        Phase::Reverted { .. } => node.touched.is_some() && !node.is_back(),
        Phase::Refused { .. } => node.touched.is_some(),
        Phase::Preparing
        | Phase::Rolling
        | Phase::Committing { .. }
        | Phase::Halted { .. }
        | Phase::Reverting { .. }
        | Phase::Held { .. }
        | Phase::NeedsOperator { .. } => false,
    };
    if let Some(node) = rollout.nodes.values().find(bad) {
        let detail = format!("{} is {} with a node at {:?}", rollout.id, rollout.phase.name(), node.step);
        found.push(Violation { promise: "S5", detail });
    }
}

fn nothing_is_permanent_before_the_decision(rollout: &Rollout, found: &mut Vec<Violation>) {
    let at_end = rollout.spec.upgrade.permanent == Permanent::AtEnd;
    let committed = |step: &Step| matches!(step, Step::Committing { .. } | Step::Committed);
    if at_end && rollout.goes_forward() && rollout.nodes.values().any(|node| committed(&node.step)) {
        found.push(Violation { promise: "S6", detail: format!("{}: permanent too early", rollout.id) });
    }
}

fn only_touched_nodes_roll_back(rollout: &Rollout, found: &mut Vec<Violation>) {
    let back = |step: &Step| {
        matches!(step, Step::Reverting { .. } | Step::Reverted { .. } | Step::RevertFailed { .. })
    };
    if rollout.nodes.values().any(|node| node.touched.is_none() && back(&node.step)) {
        found.push(Violation {
            promise: "S7",
            detail: format!("{}: an untouched node rolls back", rollout.id),
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::Generation;
    use crate::samples::{
        aborted, app, boot, cluster_with, node, ordered, phases, progress, rollout, steps, told,
    };
    use crate::state::rollout::Turn;
    use std::sync::Arc;

    const FIRST: RolloutId = RolloutId(1);
    const SECOND: RolloutId = RolloutId(2);

    fn broken(state: &ClusterState) -> BTreeSet<&'static str> {
        state.violations().into_iter().map(|violation| violation.promise).collect()
    }

    fn nothing() -> BTreeSet<&'static str> {
        BTreeSet::new()
    }

    fn healthy() -> Step {
        Step::Healthy { boot_nonce: boot("a") }
    }

    fn skipped() -> Step {
        Step::Skipped { reason: told("") }
    }

    fn upgrading(stage: Stage) -> Step {
        Step::Upgrading { generation: Generation(2), stage }
    }

    /// Two rollouts of the app: the first on node 1, the second on nodes 1 and 2.
    fn two(first: Rollout, second: Rollout) -> ClusterState {
        let active_id =
            [(FIRST, &first), (SECOND, &second)].into_iter().find(|(_, of)| !of.phase.is_terminal());
        let active_id = active_id.map(|(id, _)| id);
        let mut state = cluster_with(second);
        let mut second = (*state.rollouts[&FIRST]).clone();
        second.id = SECOND;
        state.rollouts.insert(SECOND, Arc::new(second));
        state.rollouts.insert(FIRST, Arc::new(first));
        state.apps.get_mut(&app()).unwrap().rollout = active_id;
        state
    }

    #[test]
    fn s1_a_second_running_rollout_is_found() {
        let rolling = || rollout(Phase::Rolling, [healthy()]);
        let completed = || rollout(Phase::Completed, [Step::Committed]);
        assert_eq!(broken(&two(completed(), rolling())), nothing());
        assert_eq!(broken(&two(completed(), completed())), nothing());
        assert_eq!(broken(&two(rolling(), rolling())), BTreeSet::from(["S1"]));
    }

    #[test]
    fn s1_an_app_names_its_running_rollout_and_no_ended_one() {
        let recording = |phase, step, recorded| {
            let mut state = cluster_with(rollout(phase, [step]));
            state.apps.get_mut(&app()).unwrap().rollout = recorded;
            broken(&state)
        };
        assert_eq!(recording(Phase::Rolling, healthy(), Some(FIRST)), nothing());
        assert_eq!(recording(Phase::Rolling, healthy(), None), BTreeSet::from(["S1"]));
        assert_eq!(recording(Phase::Completed, Step::Committed, None), nothing());
        assert_eq!(recording(Phase::Completed, Step::Committed, Some(FIRST)), BTreeSet::from(["S1"]));
    }

    #[test]
    fn s1_rollouts_of_other_apps_do_not_count() {
        let mut of_another = rollout(Phase::Rolling, [healthy()]);
        Arc::make_mut(&mut of_another.plan).app = "bank".parse().unwrap();
        let mut state = two(of_another, rollout(Phase::Rolling, [healthy()]));
        state.apps.get_mut(&app()).unwrap().rollout = Some(SECOND);
        assert_eq!(broken(&state), nothing());
    }

    #[test]
    fn s2_at_most_max_in_flight_nodes_are_in_progress() {
        let busy = |limit| {
            let mut rolling =
                rollout(Phase::Rolling, [upgrading(Stage::Installing), upgrading(Stage::Baking)]);
            rolling.spec.upgrade.max_in_flight = limit;
            let state = ordered(cluster_with(rolling), 1, Order::Upgrade, 1, FIRST);
            broken(&ordered(state, 2, Order::Upgrade, 2, FIRST))
        };
        assert_eq!(busy(1), BTreeSet::from(["S2"]));
        assert_eq!(busy(2), nothing());
        assert_eq!(busy(3), nothing());
    }

    #[test]
    fn s2_pending_work_of_an_ended_rollout_counts_and_the_higher_limit_applies() {
        let busy = |limit| {
            let given = Step::Reverting { generation: Generation(1), turn: Turn::Given, tried: vec![] };
            let mut left = rollout(Phase::NeedsOperator { reason: Some(aborted()), nodes: vec![] }, [given]);
            left.spec.upgrade.max_in_flight = limit;
            let next = rollout(Phase::Rolling, [skipped(), upgrading(Stage::Installing)]);
            let state = ordered(two(left, next), 1, Order::Revert, 1, FIRST);
            broken(&ordered(state, 2, Order::Upgrade, 2, SECOND))
        };
        assert_eq!(busy(1), BTreeSet::from(["S2"]));
        assert_eq!(busy(2), nothing());
    }

    #[test]
    fn s3_a_halt_cancels_a_forward_order_that_has_not_started() {
        let upgrade = |phase: Phase, stage| {
            let state = cluster_with(rollout(phase, [upgrading(stage)]));
            broken(&ordered(state, 1, Order::Upgrade, 1, FIRST)).contains("S3")
        };
        let found: Vec<_> =
            phases().into_iter().filter(|phase| upgrade(phase.clone(), Stage::Assigned)).collect();
        assert_eq!(
            found,
            [
                Phase::Halted { reason: aborted() },
                Phase::Reverting { reason: aborted() },
                Phase::Reverted { reason: aborted() },
                Phase::Held { reason: aborted(), elsewhere: vec![] },
                Phase::NeedsOperator { reason: Some(aborted()), nodes: vec![] },
            ]
        );
        let halted = || Phase::Halted { reason: aborted() };
        assert!(!upgrade(halted(), Stage::Installing), "it may have started; the next order supersedes it");
        assert!(!upgrade(halted(), Stage::Baking));
    }

    #[test]
    fn s3_after_a_halt_only_unstarted_orders_are_violations() {
        let found = |order, step| {
            let halted = rollout(Phase::Halted { reason: aborted() }, [step]);
            broken(&ordered(cluster_with(halted), 1, order, 1, FIRST))
        };
        assert_eq!(found(Order::Prepare, Step::Planned), BTreeSet::from(["S3"]));
        for order in [Order::Upgrade, Order::Drain, Order::Commit, Order::Revert] {
            assert_eq!(found(order, healthy()), nothing(), "{order:?}");
        }
    }

    #[test]
    fn s4_two_orders_with_the_same_generation_are_found() {
        let orders = |first, second| {
            let state = cluster_with(rollout(Phase::Committing { decided: false }, [healthy(), healthy()]));
            assert_eq!(state.next.generation, 10);
            let state = ordered(state, 1, Order::Drain, first, FIRST);
            broken(&ordered(state, 2, Order::Drain, second, FIRST))
        };
        assert_eq!(orders(8, 9), nothing());
        assert_eq!(orders(8, 8), BTreeSet::from(["S4"]), "issued twice");
        assert_eq!(orders(8, 10), BTreeSet::from(["S4"]), "would be issued again");
    }

    #[test]
    fn s5_an_ended_rollout_leaves_no_node_in_between() {
        let settled = |phase: Phase, touched: bool, step: &Step| {
            let mut ended = rollout(phase, [step.clone()]);
            if !touched {
                progress(&mut ended, 1).touched = None;
            }
            !broken(&cluster_with(ended)).contains("S5")
        };
        let reverted = || Phase::Reverted { reason: aborted() };
        let refused = || Phase::Refused { reasons: vec![] };
        for step in steps() {
            let is_left_out = matches!(step, Step::Skipped { .. });
            let is_back = is_left_out || matches!(step, Step::Reverted { .. });
            let is_there = is_left_out || step == Step::Committed;
            assert_eq!(settled(Phase::Completed, true, &step), is_there, "{step:?}");
            assert_eq!(settled(reverted(), true, &step), is_back, "{step:?}");
            assert!(settled(reverted(), false, &step), "it never changed: {step:?}");
            assert!(settled(refused(), false, &step), "{step:?}");
            assert!(!settled(refused(), true, &step), "nothing has changed: {step:?}");
        }
    }

    #[test]
    fn s5_ignores_running_rollouts_and_those_that_need_an_operator() {
        for phase in phases() {
            let applies = matches!(phase, Phase::Completed | Phase::Refused { .. } | Phase::Reverted { .. });
            let found = broken(&cluster_with(rollout(phase.clone(), [healthy()])));
            assert_eq!(found.contains("S5"), applies, "{phase:?}");
        }
    }

    #[test]
    fn s6_nothing_is_permanent_before_the_decision() {
        let early = |phase: &Phase, permanent, step: &Step| {
            let mut rollout = rollout(phase.clone(), [healthy(), step.clone()]);
            rollout.spec.upgrade.permanent = permanent;
            broken(&cluster_with(rollout)).contains("S6")
        };
        let before = [Phase::Preparing, Phase::Rolling, Phase::Committing { decided: false }];
        for phase in phases() {
            for step in steps() {
                let permanent = matches!(step, Step::Committing { .. } | Step::Committed);
                let found = early(&phase, Permanent::AtEnd, &step);
                assert_eq!(found, permanent && before.contains(&phase), "{phase:?}: {step:?}");
                assert!(!early(&phase, Permanent::PerNode, &step), "per node: {phase:?}: {step:?}");
            }
        }
    }

    #[test]
    fn s7_only_touched_nodes_roll_back() {
        for step in steps() {
            let mut reverting = rollout(Phase::Reverting { reason: aborted() }, [skipped(), step.clone()]);
            let back =
                matches!(step, Step::Reverting { .. } | Step::Reverted { .. } | Step::RevertFailed { .. });
            assert!(!broken(&cluster_with(reverting.clone())).contains("S7"), "{step:?}");
            progress(&mut reverting, 2).touched = None;
            assert_eq!(broken(&cluster_with(reverting)).contains("S7"), back, "{step:?}");
        }
    }

    #[test]
    fn a_violation_includes_its_location() {
        let mut untouched = rollout(Phase::Reverting { reason: aborted() }, [Step::Reverted { by: None }]);
        progress(&mut untouched, 1).touched = None;
        let found = cluster_with(untouched).violations();
        assert_eq!(
            found,
            [Violation { promise: "S7", detail: "r1: an untouched node rolls back".to_owned() }]
        );
        let state = cluster_with(rollout(Phase::Halted { reason: aborted() }, [Step::Planned]));
        let found = ordered(state, 1, Order::Prepare, 1, FIRST).violations();
        assert_eq!(found[0].detail, format!("r1: node {} still has to Prepare", node(1)));
    }
}
