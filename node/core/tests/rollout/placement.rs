//! Where apps run: labels that no longer match, app removal, and release roots.

use super::applying::instance;
use super::settings::{complete, draft, raise_format, start};
use super::world::{
    AppSpec, FORMAT_1, Misbehaviour, World, admission, app, node, observation, revision, spec, version,
};
use relupd_core::agent::action::{Action, Attempt, Effect, RootPolicy};
use relupd_core::agent::core::{Core, Snapshot};
use relupd_core::agent::ledger::LedgerEntry;
use relupd_core::agent::outcome::Ended;
use relupd_core::clock::Monotonic;
use relupd_core::driver::{Liveness, Method};
use relupd_core::format::Format;
use relupd_core::health::Health;
use relupd_core::ids::{AppName, Generation, RolloutId};
use relupd_core::rollout::plan::{self, Goal};
use relupd_core::state::app::{App, Assignment, Order, Removal};
use relupd_core::state::command::Command;
use relupd_core::state::rejection::Rejection;
use relupd_core::state::rollout::Phase;
use std::assert_matches;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

fn shop(world: &World) -> &App {
    &world.state.apps[&app()]
}

fn labels(role: &str) -> BTreeMap<String, String> {
    [("role".to_owned(), role.to_owned())].into()
}

fn label(world: &mut World, number: u64, role: &str) {
    let of = admission(number);
    let (node, address, reads) = (of.id, of.address, of.reads);
    let (labels, daemon_version) = (labels(role), of.daemon_version);
    world.apply(Command::DescribeNode { node, address, labels, daemon_version, reads }).unwrap();
}

/// The app runs on three nodes, but its spec matches only the first two.
fn moved() -> World {
    let mut world = World::settled(3, spec());
    for (number, role) in [(1, "web"), (2, "web"), (3, "db")] {
        label(&mut world, number, role);
    }
    world.apply(Command::ApplyApp { spec: AppSpec { placement: labels("web"), ..spec() } }).unwrap();
    world
}

fn ends(world: &World) -> [bool; 3] {
    [1, 2, 3].map(|number| shop(world).ends_on(node(number)))
}

fn gone(world: &mut World, name: &AppName, number: u64) {
    world.apply(Command::ReportGone { node: node(number), app: name.clone() }).unwrap();
}

fn remove(world: &mut World, name: &AppName, removal: Removal) {
    world.apply(Command::RemoveApp { app: name.clone(), removal }).unwrap();
}

fn run(world: &mut World, name: &AppName, running: bool) -> Result<(), Rejection> {
    world.apply(Command::SetRunning { app: name.clone(), running }).map(drop)
}

/// What the app's agent does on this node after it has seen that 0.1.0 runs.
pub fn next(world: &World, name: &AppName, number: u64) -> Action {
    let (now, slots) = (Monotonic::default(), Liveness::Unknown);
    let snapshot = Snapshot {
        rejoin: None,
        vm_contact: relupd_core::instance::Contact::Normal,
        judgement: None,
        state: Arc::new(world.state.clone()).as_seen_by(node(number)),
        health: Health::UNKNOWN,
        liveness: slots.clone(),
        contact_age: Duration::ZERO,
        differs: BTreeSet::new(),
        has_permit: true,
        now,
    };
    let spec = world.state.apps[name].spec.clone();
    let mut core = Core::new(node(number), spec, "boot".to_owned(), LedgerEntry::default(), slots, now);
    core.refresh(&snapshot);
    let seen = Ended::Observed(Ok(observation(Some(&revision("0.1.0")))));
    let _follow_up = core.take_in(&Attempt::Observe.into(), seen, now, now);
    core.next(&snapshot).unwrap()
}

fn retire(root: RootPolicy) -> Action {
    Effect::Retire { root }.into()
}

#[test]
fn a_node_that_no_longer_matches_loses_the_app_when_a_rollout_completes() {
    let mut world = moved();
    assert_eq!(world.state.misplaced(shop(&world)), [node(3)]);
    world.misbehave.insert((node(2), "upgrade"), Misbehaviour::Fails);
    let failed = start(&mut world, &Goal::Version(version("0.2.0")));
    assert_eq!(world.rollout(failed).plan.leaving, [node(3)]);
    world.run(failed);
    assert_eq!(ends(&world), [false; 3], "it serves until the others are done");
    world.misbehave.clear();
    let digest = world.state.quarantine.keys().next().copied().unwrap();
    world.apply(Command::LiftQuarantine { digest }).unwrap();
    complete(&mut world, &Goal::Version(version("0.2.0")));
    assert_eq!(ends(&world), [false, false, true]);
    assert!(world.state.misplaced(shop(&world)).is_empty());
    assert_eq!(next(&world, &app(), 3), retire(RootPolicy::Kept));
    gone(&mut world, &app(), 3);
    assert!(!shop(&world).instances.contains_key(&node(3)));
    assert_eq!(plan::catch_ups(&world.state, &world.silence).next(), None);
}

#[test]
fn a_plan_may_consist_of_removing_the_app_from_a_node() {
    let mut world = moved();
    let rollout = start(&mut world, &Goal::Settings);
    assert_eq!(world.rollout(rollout).phase, Phase::Completed);
    assert_eq!(ends(&world), [false, false, true]);
    assert_eq!(shop(&world).current.as_ref().map(|current| &current.version), Some(&version("0.1.0")));
    label(&mut world, 3, "web");
    gone(&mut world, &app(), 3);
    assert_eq!(ends(&world), [false; 3]);
    assert!(shop(&world).instances.contains_key(&node(3)), "its label is back, so the order is void");
}

#[test]
fn a_plan_that_only_removes_the_app_commits_no_other_version() {
    let mut world = moved();
    for number in [1, 2] {
        instance(&mut world, number).assignment = Some(Assignment {
            generation: Generation(0),
            rollout: RolloutId(1),
            order: Order::Revert,
            from: Some(revision("0.1.0")),
            to: revision("0.2.0"),
            method: Method::Hot,
            position: 0,
        });
    }
    let planned = draft(&world, &Goal::Version(version("0.2.0")));
    assert!(matches!(planned, Err(Rejection::NothingToDo { .. })), "no node would run it: {planned:?}");
}

#[test]
fn a_removed_app_ends_on_each_node_and_is_forgotten() {
    for (removal, root) in [(Removal::KeepFiles, RootPolicy::Kept), (Removal::Purge, RootPolicy::Purged)] {
        let mut world = World::settled(2, spec());
        remove(&mut world, &app(), removal);
        let refused = Rejection::BeingRemoved { app: app(), nodes: vec![node(1), node(2)] };
        assert_eq!(world.apply(Command::ApplyApp { spec: spec() }), Err(refused));
        assert_eq!(next(&world, &app(), 1), retire(root));
        gone(&mut world, &app(), 1);
        assert!(world.state.apps.contains_key(&app()));
        gone(&mut world, &app(), 2);
        assert!(!world.state.apps.contains_key(&app()));
        world.apply(Command::ApplyApp { spec: spec() }).unwrap();
        assert_eq!(shop(&world).current, None, "it starts from scratch");
    }
}

#[test]
fn an_app_that_is_being_removed_is_neither_planned_nor_caught_up() {
    let mut world = World::settled(2, spec());
    world.join(3);
    world.observe_all();
    assert!(plan::catch_ups(&world.state, &world.silence).next().is_some());
    remove(&mut world, &app(), Removal::KeepFiles);
    assert_eq!(plan::catch_ups(&world.state, &world.silence).next(), None);
    let planned = draft(&world, &Goal::Version(version("0.2.0")));
    assert_matches!(planned, Err(Rejection::BeingRemoved { .. }));
}

#[test]
fn a_removal_does_not_wait_for_a_node_that_has_left_the_cluster() {
    let mut world = World::settled(2, spec());
    remove(&mut world, &app(), Removal::KeepFiles);
    gone(&mut world, &app(), 1);
    world.apply(Command::RemoveNode { node: node(2), unavailable: None }).unwrap();
    assert!(!world.state.apps.contains_key(&app()));
}

#[test]
fn a_removal_ends_the_orders_of_ended_rollouts_and_waits_for_running_ones() {
    let mut world = World::settled(2, spec());
    world.misbehave.insert((node(2), "commit"), Misbehaviour::Silent);
    let rollout = world.start("0.2.0");
    world.run(rollout);
    let removal = || Command::RemoveApp { app: app(), removal: Removal::KeepFiles };
    assert_eq!(world.apply(removal()), Err(Rejection::RolloutRunning { app: app(), rollout }));
    let deadline = spec().upgrade.rollout_deadline;
    world.elapsed.rollout = deadline;
    world.silence.insert(node(2), deadline);
    world.stalled.insert(node(2), deadline);
    world.run(rollout);
    assert!(world.rollout(rollout).needs_leader());
    world.apply(removal()).unwrap();
    assert!(!world.rollout(rollout).needs_leader());
    assert!(shop(&world).instances.values().all(|instance| instance.assignment.is_none()));
}

/// A copy of the spec, with another name and the same root.
fn copy(name: &AppName) -> AppSpec {
    AppSpec { name: name.clone(), ..spec() }
}

#[test]
fn a_release_root_belongs_to_one_app() {
    let mut world = World::settled(2, spec());
    let staging: AppName = "staging".parse().unwrap();
    let taken = Rejection::RootTaken { app: app(), node: node(1), root: "/opt/shop".to_owned() };
    assert_eq!(world.apply(Command::ApplyApp { spec: copy(&staging) }), Err(taken));
    let elsewhere = AppSpec { root: "/opt/staging".to_owned(), ..copy(&staging) };
    world.apply(Command::ApplyApp { spec: elsewhere }).unwrap();
}

#[test]
fn an_app_gets_another_name_while_it_is_stopped() {
    let mut world = World::settled(2, spec());
    let webshop: AppName = "webshop".parse().unwrap();
    run(&mut world, &app(), false).unwrap();
    world.apply(Command::ApplyApp { spec: copy(&webshop) }).unwrap();
    world.apply(Command::ApplyApp { spec: spec() }).unwrap();
    let taken = Rejection::RootTaken { app: webshop.clone(), node: node(1), root: "/opt/shop".to_owned() };
    assert_eq!(run(&mut world, &app(), true), Err(taken));
    remove(&mut world, &app(), Removal::Purge);
    assert_eq!(next(&world, &app(), 1), retire(RootPolicy::Inherited), "the files belong to webshop");
    run(&mut world, &webshop, false).unwrap();
    assert_eq!(next(&world, &app(), 1), retire(RootPolicy::Inherited), "even while that one is stopped");
    gone(&mut world, &app(), 1);
    gone(&mut world, &app(), 2);
    assert_eq!(world.state.apps.keys().collect::<Vec<_>>(), [&webshop]);
}

/// shop and staging have shared a root since format 1.
fn sharing(staging: &AppName) -> World {
    let mut world = World::with_releases(FORMAT_1, spec(), &[Some(version("0.1.0"))]);
    world.observe_all();
    world.apply(Command::ApplyApp { spec: copy(staging) }).unwrap();
    raise_format(&mut world, Format::NEWEST);
    world
}

#[test]
fn apps_that_have_always_shared_a_root_keep_working() {
    let staging: AppName = "staging".parse().unwrap();
    let mut world = sharing(&staging);
    let other = world.state.shares_root_with(shop(&world), node(1)).map(App::name);
    assert_eq!(other, Some(&staging));
    let mut changed = copy(&staging);
    changed.upgrade.canary += 1;
    world.apply(Command::ApplyApp { spec: changed }).unwrap();
}

#[test]
fn an_app_that_shares_its_root_ends_alone() {
    let staging: AppName = "staging".parse().unwrap();
    let mut world = sharing(&staging);
    run(&mut world, &staging, false).unwrap();
    assert_eq!(next(&world, &staging, 1), retire(RootPolicy::Inherited), "shop still starts at a boot");
    let mut world = sharing(&staging);
    remove(&mut world, &staging, Removal::Purge);
    assert_eq!(next(&world, &staging, 1), retire(RootPolicy::Inherited), "shop runs from these files");
}
