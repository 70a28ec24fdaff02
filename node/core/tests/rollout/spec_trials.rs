//! A deploy's spec commits with its rollout.

use super::proposals::propose;
use super::world::{AppSpec, Misbehaviour, World, app, node, parse};
use relupd_core::format::Format;
use relupd_core::ids::RolloutId;
use relupd_core::spec::Proxy;
use relupd_core::state::app::spec_trial::SpecRestored;
use relupd_core::state::command::Command;
use relupd_core::state::rejection::Rejection;
use relupd_core::state::rollout::{AbortMode, Phase};
use std::collections::BTreeMap;
use std::time::Duration;

const OLD: &str = "keep = 5\nproxy.domains = ['old.example']";
const NEW: &str = "keep = 1\nupgrade.bake = '7s'\nproxy.domains = ['new.example']";
const PRIVATE: &str = "\nproxy.allow = ['10.0.0.0/8']";

fn spec_of(name: &str, keys: &str) -> AppSpec {
    parse(&format!("name = '{name}'\nroot = '/opt/{name}'\nrelease = 'shop'\nproxy.ports = [4000]\n{keys}"))
        .unwrap()
}

fn deploying(old: &str, new: &str) -> (World, RolloutId) {
    let mut world = World::settled(2, spec_of("shop", old));
    let plan = propose(&mut world, &spec_of("shop", new), None).unwrap();
    let rollout = world.start_plan(plan).unwrap();
    (world, rollout)
}

fn fail(world: &mut World, rollout: RolloutId) {
    world.misbehave.insert((node(1), "upgrade"), Misbehaviour::Fails);
    world.run(rollout);
    assert!(matches!(world.rollout(rollout).phase, Phase::Reverted { .. }));
}

/// What the proxy of a node that runs the committed revision serves.
fn served(world: &World) -> Proxy {
    let app = &world.state.apps[&app()];
    *app.spec_with(app.current.as_ref().unwrap().settings).proxy.unwrap()
}

#[test]
fn both_domains_are_served_until_the_deploy_completes() {
    let (mut world, rollout) = deploying(OLD, NEW);
    assert_eq!(Vec::from_iter(served(&world).domains), ["new.example", "old.example"]);
    assert_eq!(world.rollout(rollout).spec, spec_of("shop", NEW));
    world.run(rollout);
    assert_eq!(world.state.apps[&app()].spec, spec_of("shop", NEW));
    assert_eq!(Vec::from_iter(served(&world).domains), ["new.example"]);
    assert_eq!(world.rollout(rollout).spec_restored, None);
}

#[test]
fn a_refusal_a_rollback_and_an_abort_each_restore_the_spec() {
    let private = format!("{OLD}{PRIVATE}");
    let refuse = |world: &mut World, rollout| {
        world.silence.insert(node(1), Duration::from_secs(600));
        world.run(rollout);
        assert!(matches!(world.rollout(rollout).phase, Phase::Refused { .. }));
    };
    let hold = |world: &mut World, rollout| {
        world.run_until(rollout, |rollout| rollout.has_touched(node(1)));
        world.apply(Command::Abort { rollout, mode: AbortMode::Hold }).unwrap();
        world.run(rollout);
    };
    for end in [refuse, fail, hold] {
        let (mut world, rollout) = deploying(&private, NEW);
        assert!(served(&world).is_private());
        end(&mut world, rollout);
        assert_eq!(world.state.apps[&app()].spec, spec_of("shop", &private));
        assert_eq!(served(&world), *spec_of("shop", &private).proxy.unwrap());
        assert_eq!(world.rollout(rollout).spec_restored, Some(SpecRestored::Whole));
    }
}

#[test]
fn added_protection_applies_at_once_and_stays() {
    let (mut world, rollout) = deploying(OLD, &format!("{NEW}{PRIVATE}"));
    assert!(served(&world).is_private());
    fail(&mut world, rollout);
    assert_eq!(world.state.apps[&app()].spec, spec_of("shop", &format!("{OLD}{PRIVATE}")));
    assert_eq!(world.rollout(rollout).spec_restored, Some(SpecRestored::ExceptProtection));
}

#[test]
fn what_the_previous_spec_needs_cannot_be_taken_meanwhile() {
    let mut world = World::settled(1, spec_of("shop", OLD));
    let name = || "DOOR".to_owned();
    world
        .apply(Command::SetSecret { app: app(), name: name(), value: vec![1], keys: BTreeMap::new() })
        .unwrap();
    let spec = spec_of("shop", &format!("{OLD}\nproxy.password = '{{{{secret.DOOR}}}}'"));
    world.apply(Command::ApplyApp { spec }).unwrap();
    let plan = propose(&mut world, &spec_of("shop", NEW), None).unwrap();
    world.start_plan(plan).unwrap();
    let taken = world.apply(Command::ApplyApp { spec: spec_of("blog", OLD) });
    assert!(matches!(taken, Err(Rejection::DomainTaken { .. })), "{taken:?}");
    let removed = world.apply(Command::RemoveSecret { app: app(), name: name() });
    assert!(matches!(removed, Err(Rejection::SecretInUse { .. })), "{removed:?}");
}

#[test]
fn a_node_that_only_the_failed_spec_selects_does_not_get_the_app() {
    let first_only = format!("{OLD}\nnodes.labels.role = 'web'");
    let mut world = World::settled(1, spec_of("shop", OLD));
    let changes = [("role".to_owned(), Some("web".to_owned()))].into();
    world.apply(Command::SetNodeLabels { node: node(1), changes }).unwrap();
    world.apply(Command::ApplyApp { spec: spec_of("shop", &first_only) }).unwrap();
    world.join(2);
    let plan = propose(&mut world, &spec_of("shop", OLD), None).unwrap();
    let rollout = world.start_plan(plan).unwrap();
    assert_eq!(world.state.apps[&app()].instances.len(), 2);
    fail(&mut world, rollout);
    assert_eq!(Vec::from_iter(world.state.apps[&app()].instances.keys()), [&node(1)]);
}

#[test]
fn the_previous_format_keeps_the_spec_of_a_failed_deploy() {
    let mut world = World::in_format(Format::OLDEST_LIVE, 1, spec_of("shop", OLD));
    let first = world.start("0.1.0");
    world.run(first);
    let plan = propose(&mut world, &spec_of("shop", NEW), None).unwrap();
    let rollout = world.start_plan(plan).unwrap();
    assert_eq!(world.state.apps[&app()].spec_trial, None);
    fail(&mut world, rollout);
    assert_eq!(world.state.apps[&app()].spec, spec_of("shop", NEW));
}
