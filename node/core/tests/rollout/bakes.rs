//! Which nodes `canary_bake` applies to.

use super::world::{AppSpec, World, app, node, spec};
use relupd_core::format::FactOrText;
use relupd_core::rollout::Waiting;
use relupd_core::state::app::failing::Failing;
use relupd_core::state::command::{Command, Report};
use relupd_core::state::rollout::{LeftOut, NodeProgress, Rollout, Stage, Step};
use std::sync::Arc;
use std::time::Duration;

fn with_canary(canary: u32) -> AppSpec {
    let mut spec = spec();
    spec.upgrade.canary = canary;
    spec.upgrade.canary_bake = Some(Duration::from_secs(30));
    spec.upgrade.bake = Duration::from_secs(5);
    spec
}

fn started(nodes: u64, spec: AppSpec) -> Rollout {
    let mut world = World::settled(nodes, spec);
    let id = world.start("0.2.0");
    world.rollout(id).clone()
}

fn bakes(rollout: &Rollout) -> Vec<u64> {
    rollout.nodes.keys().map(|node| rollout.bake_of(*node).as_secs()).collect()
}

fn first_node(rollout: &mut Rollout) -> &mut NodeProgress {
    Arc::make_mut(rollout.nodes.get_mut(&node(1)).unwrap())
}

#[test]
fn every_canary_node_has_the_bake_of_the_canary() {
    for (canary, expected) in [(0, [5, 5, 5]), (1, [30, 5, 5]), (2, [30, 30, 5]), (3, [30, 5, 5])] {
        assert_eq!(bakes(&started(3, with_canary(canary))), expected, "canary = {canary}");
    }
    assert_eq!(bakes(&started(1, with_canary(1))), [30]);
    assert_eq!(bakes(&started(3, spec())), [spec().upgrade.bake.as_secs(); 3]);
}

#[test]
fn the_next_node_replaces_a_skipped_canary() {
    let mut rollout = started(3, with_canary(1));
    first_node(&mut rollout).step = Step::Skipped { reason: FactOrText::Fact(LeftOut::Requested) };
    assert_eq!(bakes(&rollout), [5, 30, 5]);
}

#[test]
fn the_first_node_with_a_working_app_bakes_as_long_as_the_canary() {
    let mut failing = started(3, with_canary(1));
    first_node(&mut failing).failing = Some(Failing::Down);
    assert_eq!(bakes(&failing), [30, 30, 5]);

    let mut new = started(3, with_canary(1));
    Arc::make_mut(&mut new.plan).steps[0].from = None;
    assert_eq!(bakes(&new), [30, 30, 5]);

    let mut world = World::empty(3, with_canary(1));
    let first_installation = world.start("0.1.0");
    assert_eq!(bakes(world.rollout(first_installation)), [30, 5, 5]);
}

#[test]
fn a_rollout_reports_the_bake_of_the_node_that_it_waits_for() {
    let mut world = World::settled(3, with_canary(1));
    let id = world.start("0.2.0");
    for (number, seconds) in [(1, 30), (2, 5), (3, 5)] {
        let node = node(number);
        world.run_until(id, |rollout| {
            matches!(rollout.nodes[&node].step, Step::Upgrading { stage: Stage::Installing, .. })
        });
        let generation = world.rollout(id).nodes[&node].touched.unwrap();
        let report = Report::Stage { stage: Stage::Baking };
        world.apply(Command::Report { node, app: app(), generation, report }).unwrap();
        let waiting = world.assess(id).waiting;
        let is_shown =
            |wait: &Waiting| matches!(wait, Waiting::Baking { bake, .. } if bake.as_secs() == seconds);
        assert!(waiting.iter().any(is_shown), "{waiting:?}");
    }
}
