//! Labels that operators set, and what they do to apps.

use super::settings::{complete, draft};
use super::world::{AppSpec, World, admission, app, node, spec};
use relupd_core::format::Format;
use relupd_core::rollout::plan::Goal;
use relupd_core::state::ClusterState;
use relupd_core::state::command::Command;
use relupd_core::state::node::Drain;
use relupd_core::state::rejection::Rejection;
use relupd_core::words;
use std::collections::BTreeMap;

fn labels(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
    pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
}

fn set(world: &mut World, number: u64, key: &str, value: Option<&str>) -> Result<(), Rejection> {
    let changes = [(key.to_owned(), value.map(str::to_owned))].into();
    world.apply(Command::SetNodeLabels { node: node(number), changes }).map(drop)
}

/// The node's daemon starts with these labels in its file.
fn describe(world: &mut World, number: u64, pairs: &[(&str, &str)]) {
    let of = admission(number);
    let (node, address, reads) = (of.id, of.address, of.reads);
    let (labels, daemon_version) = (labels(pairs), of.daemon_version);
    world.apply(Command::DescribeNode { node, address, labels, daemon_version, reads }).unwrap();
}

fn web() -> AppSpec {
    AppSpec { placement: labels(&[("role", "web")]), ..spec() }
}

/// The app runs on the first two of three nodes. Their files have the labels `role` and `zone`.
fn cluster(applied: AppSpec) -> World {
    let mut world = World::empty(3, AppSpec { placement: BTreeMap::new(), ..applied.clone() });
    for (number, role) in [(1, "web"), (2, "web"), (3, "db")] {
        describe(&mut world, number, &[("role", role), ("zone", "a")]);
    }
    world.apply(Command::ApplyApp { spec: applied }).unwrap();
    let rollout = world.start("0.1.0");
    world.run(rollout);
    world
}

#[test]
fn changes_override_the_file_after_a_rename_a_snapshot_and_a_restart() {
    let mut world = cluster(web());
    set(&mut world, 3, "role", Some("cache")).unwrap();
    set(&mut world, 3, "zone", None).unwrap();
    let events = world.state.next.event;
    set(&mut world, 3, "role", Some("cache")).unwrap();
    set(&mut world, 3, "rack", None).unwrap();
    assert_eq!(world.state.next.event, events, "nothing has changed");
    let event = world.state.events.back().unwrap();
    assert_eq!(words::event(event, &world.state), "labels changed: zone removed");

    world.apply(Command::RenameNode { node: node(3), name: "cache-1".to_owned() }).unwrap();
    world.state = ClusterState::decode(&world.state.encode(), Format::NEWEST).unwrap();
    describe(&mut world, 3, &[("role", "db"), ("zone", "b"), ("rack", "r1")]);
    assert_eq!(world.state.nodes[&node(3)].labels, labels(&[("role", "cache"), ("rack", "r1")]));
}

#[test]
fn a_node_gets_the_app_automatically_and_loses_it_only_by_a_rollout() {
    let mut world = cluster(web());
    set(&mut world, 3, "role", Some("web")).unwrap();
    world.observe_all();
    let rollout = world.catch_up().unwrap();
    world.run(rollout);
    assert!(world.state.apps[&app()].instances[&node(3)].settled.is_some());

    set(&mut world, 1, "role", None).unwrap();
    assert!(!world.state.apps[&app()].ends_on(node(1)));
    assert_eq!(draft(&world, &Goal::Settings).unwrap().leaving, [node(1)]);
    complete(&mut world, &Goal::Settings);
    assert!(world.state.apps[&app()].ends_on(node(1)));
}

#[test]
fn an_app_keeps_a_node_in_service() {
    let mut world = cluster(web());
    let drain = Drain { until: None, keeps_apps: false };
    world.apply(Command::DrainNode { node: node(2), drain, unavailable: None }).unwrap();
    let refusal = Err(Rejection::LastMatchingNode { app: app(), node: node(1) });
    assert_eq!(set(&mut world, 1, "role", Some("db")), refusal);
    set(&mut world, 2, "role", Some("db")).unwrap();
    assert_eq!(set(&mut world, 1, "role", None), refusal);
}

#[test]
fn only_a_change_that_affects_the_app_stales_its_plan_or_waits_for_its_rollout() {
    let mut world = cluster(web());
    let plan = world.plan("0.2.0").unwrap();
    set(&mut world, 2, "role", Some("db")).unwrap();
    assert!(matches!(world.start_plan(plan), Err(Rejection::StalePlan { .. })));
    set(&mut world, 2, "role", Some("web")).unwrap();

    let plan = world.plan("0.2.0").unwrap();
    set(&mut world, 1, "zone", Some("b")).unwrap();
    let rollout = world.start_plan(plan).unwrap();
    assert_eq!(set(&mut world, 1, "role", None), Err(Rejection::RolloutRunning { app: app(), rollout }));
    set(&mut world, 1, "zone", Some("c")).unwrap();
    set(&mut world, 3, "role", Some("web")).unwrap();
}

#[test]
fn a_label_that_an_app_depends_on_stays() {
    let in_use = Err(Rejection::LabelInUse { app: app(), node: node(1), label: "zone".to_owned() });
    let mut world = cluster(AppSpec { root: "/opt/{{node.labels.zone}}".to_owned(), ..web() });
    assert_eq!(set(&mut world, 1, "zone", Some("b")), in_use);
    set(&mut world, 3, "zone", Some("b")).unwrap();

    let mut world = cluster(AppSpec { environment: labels(&[("ZONE", "{{node.labels.zone}}")]), ..web() });
    set(&mut world, 1, "zone", Some("b")).unwrap();
    world.apply(Command::ApplyApp { spec: web() }).unwrap();
    assert_eq!(set(&mut world, 1, "zone", None), in_use, "the running settings still use it");
}

#[test]
fn a_label_never_brings_two_apps_into_one_root() {
    let mut world = cluster(web());
    let other = AppSpec { name: "blog".parse().unwrap(), placement: labels(&[("blog", "yes")]), ..spec() };
    set(&mut world, 3, "blog", Some("yes")).unwrap();
    world.apply(Command::ApplyApp { spec: other }).unwrap();
    let nodes = world.state.nodes.clone();
    assert!(matches!(set(&mut world, 1, "blog", Some("yes")), Err(Rejection::RootTaken { .. })));
    assert_eq!(world.state.nodes, nodes);
}
