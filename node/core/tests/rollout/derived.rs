//! Derived relups in the catalog, and in plans.

use super::world::{World, methods, release, spec, version};
use relupd_core::driver::Method;
use relupd_core::format::Format;
use relupd_core::ids::Digest;
use relupd_core::samples::{app, node};
use relupd_core::state::Outcome;
use relupd_core::state::command::{Command, Report};
use relupd_core::state::rejection::Rejection;
use relupd_core::state::release::Attachment;
use relupd_core::state::rollout::{Failure, Step};
use relupd_release::relup::Direction;

fn derive(world: &mut World, from: &str, to: &str, content: &str) -> Outcome {
    let attachment = Attachment::Relup { from: release(from), content: Digest::of(content.as_bytes()) };
    world.apply(Command::AttachToRelease { release: release(to), attachment })
}

fn planned(world: &mut World, text: &str) -> Vec<Method> {
    let plan = world.plan(text).unwrap();
    methods(world, plan)
}

#[test]
fn a_running_release_can_gain_a_relup_but_not_during_a_rollout_that_uses_it() {
    let mut world = World::settled(1, spec());
    world.push("1.0", &[]);
    let rollout = world.start("1.0");
    assert!(matches!(derive(&mut world, "0.1.0", "1.0", "a"), Err(Rejection::RolloutRunning { .. })));
    world.run(rollout);
    world.observe_all();
    assert_eq!(planned(&mut world, "0.1.0"), [Method::Restart]);
    derive(&mut world, "0.1.0", "1.0", "a").unwrap();
    assert_eq!(planned(&mut world, "0.1.0"), [Method::Hot]);
}

#[test]
fn a_pair_has_one_relup_which_goes_with_either_release() {
    let mut world = World::settled(1, spec());
    world.push("1.0", &[]);
    world.push("2.0", &[]);
    let stored = |world: &World| world.state.derived_relup(&spec().release, &version("1.0"), &version("2.0"));
    derive(&mut world, "1.0", "2.0", "up").unwrap();
    let first = stored(&world);
    derive(&mut world, "2.0", "1.0", "down").unwrap();
    assert_eq!(stored(&world), Some((Digest::of(b"down"), Direction::Down)), "the later one replaces it");
    derive(&mut world, "1.0", "2.0", "up").unwrap();
    assert!(first.is_some() && stored(&world) == first);
    world.apply(Command::RemoveRelease { release: release("1.0"), drops_plans: false }).unwrap();
    world.push("1.0", &[]);
    assert_eq!(stored(&world), None);
}

#[test]
fn a_pair_that_failed_hot_is_planned_as_a_restart() {
    let mut world = World::with_releases(Format::NEWEST, spec(), &[Some(version("0.1.0"))]);
    for next in ["1.0", "2.0"] {
        world.push(next, &[]);
        derive(&mut world, "0.1.0", next, next).unwrap();
    }
    let rollout = world.start("1.0");
    world.run_until(rollout, |rollout| matches!(rollout.nodes[&node(1)].step, Step::Upgrading { .. }));
    let Step::Upgrading { generation, .. } = *world.step_of(rollout, 1) else { unreachable!() };
    let failure = Failure::Health { check: "ready".to_owned(), reason: "500".to_owned() };
    world
        .apply(Command::Report { node: node(1), app: app(), generation, report: Report::Failed { failure } })
        .unwrap();
    world.run(rollout);
    world.observe_all();
    world.state.quarantine.clear();
    assert_eq!(planned(&mut world, "1.0"), [Method::Restart]);
    assert_eq!(planned(&mut world, "2.0"), [Method::Hot]);
}
