//! Nodes that are drained while their hosts are serviced.

use super::applying::basis;
use super::placement::next;
use super::settings::{complete, draft, start};
use super::world::{Misbehaviour, World, app, node, spec, version};
use relupd_core::agent::action::Effect;
use relupd_core::rollout::plan::{self, Goal};
use relupd_core::state::command::Command;
use relupd_core::state::node::Drain;
use relupd_core::state::rejection::Rejection;
use relupd_core::state::rollout::Phase;
use relupd_core::state::{ClusterState, Outcome};

fn drain(world: &mut World, number: u64, keeps_apps: bool) -> Outcome {
    world.apply(Command::DrainNode {
        node: node(number),
        drain: Drain { until: None, keeps_apps },
        unavailable: None,
    })
}

fn undrain(world: &mut World, number: u64) {
    world.apply(Command::UndrainNode { node: node(number), due: None }).unwrap();
}

fn to(text: &str) -> Goal {
    Goal::Version(version(text))
}

#[test]
fn a_drained_node_stops_its_apps_and_is_skipped_until_it_is_undrained() {
    let mut world = World::settled(3, spec());
    let before = basis(&world);
    drain(&mut world, 2, false).unwrap();
    assert!(basis(&world) > before, "earlier plans are stale");
    assert_eq!(next(&world, &app(), 2), Effect::Stop.into());
    assert_ne!(next(&world, &app(), 1), Effect::Stop.into());

    let nodes: Vec<_> = draft(&world, &to("0.2.0")).unwrap().steps.iter().map(|step| step.node).collect();
    assert_eq!(nodes, [node(1), node(3)]);
    let rollout = start(&mut world, &to("0.2.0"));
    assert_eq!(next(&world, &app(), 2), Effect::Stop.into(), "a rollout elsewhere does not matter");
    world.run(rollout);
    assert_eq!(world.rollout(rollout).phase, Phase::Completed);
    assert_eq!(plan::catch_ups(&world.state, &world.silence).next(), None);
    let refused = Rejection::Drained { app: app(), nodes: vec![node(2)] };
    assert_eq!(draft(&world, &to("0.2.0")), Err(refused));

    undrain(&mut world, 2);
    let caught_up = world.catch_up().unwrap();
    assert_eq!(Vec::from_iter(world.rollout(caught_up).nodes.keys().copied()), [node(2)]);
    world.run(caught_up);
    assert_eq!(
        draft(&world, &to("0.2.0")).map(drop),
        Err(Rejection::NothingToDo { app: app(), version: version("0.2.0") })
    );
}

#[test]
fn a_drained_node_may_keep_its_apps() {
    let mut world = World::settled(2, spec());
    drain(&mut world, 1, true).unwrap();
    assert_ne!(next(&world, &app(), 1), Effect::Stop.into());
    complete(&mut world, &to("0.2.0"));
    assert_eq!(plan::drained(&world.state, &world.state.apps[&app()]), [node(1)]);
}

#[test]
fn a_node_is_not_drained_in_a_rollout_nor_with_a_pending_order() {
    let mut world = World::settled(2, spec());
    let rollout = start(&mut world, &to("0.2.0"));
    let refused = Rejection::RolloutRunning { app: app(), rollout };
    assert_eq!(drain(&mut world, 2, true), Err(refused));
    world.misbehave.insert((node(1), "commit"), Misbehaviour::Silent);
    world.run_without(rollout, 1);
    assert!(matches!(world.rollout(rollout).phase, Phase::NeedsOperator { .. }));
    assert_eq!(drain(&mut world, 1, false), Err(Rejection::PendingOrder { app: app(), node: node(1) }));
    drain(&mut world, 1, true).unwrap();
    drain(&mut world, 2, false).unwrap();
}

#[test]
fn a_drain_ends_at_its_own_time_only() {
    let mut world = World::settled(1, spec());
    let is_drained = |state: &ClusterState| state.present(node(1)).unwrap().drain.is_some();
    let at = "2026-01-02T00:00:00Z".parse().unwrap();
    let later = "2026-01-03T00:00:00Z".parse().unwrap();
    let until = Drain { until: Some(later), keeps_apps: false };
    world.apply_at(at, Command::DrainNode { node: node(1), drain: until, unavailable: None }).unwrap();
    for (now, due) in [(later, at), (at, later)] {
        world.apply_at(now, Command::UndrainNode { node: node(1), due: Some(due) }).unwrap();
        assert!(is_drained(&world.state));
    }
    world.apply_at(later, Command::UndrainNode { node: node(1), due: Some(later) }).unwrap();
    assert!(!is_drained(&world.state));
}

#[test]
fn of_two_drains_or_removals_that_passed_the_quorum_check_together_the_second_is_rejected() {
    let drain = |number, unavailable| Command::DrainNode {
        node: node(number),
        drain: Drain { until: None, keeps_apps: false },
        unavailable,
    };
    let remove = |number, unavailable| Command::RemoveNode { node: node(number), unavailable };
    for (first, second) in [(true, true), (true, false), (false, true), (false, false)] {
        let command =
            |is_drain, number, seen| if is_drain { drain(number, seen) } else { remove(number, seen) };
        let mut world = World::settled(5, spec());
        let seen = Some(world.state.unavailable());
        world.apply(command(first, 2, seen.clone())).unwrap();
        assert_eq!(world.apply(command(second, 3, seen)), Err(Rejection::StaleQuorumCheck));
        assert_eq!(world.state.unavailable(), [node(2)].into());
        world.apply(command(second, 3, Some(world.state.unavailable()))).unwrap();
    }
}
