//! Releases that are removed, explicitly or by `keep`, and those that must stay.

use super::world::{World, app, node, spec, version};
use relupd_core::spec::AppSpec;
use relupd_core::state::Outcome;
use relupd_core::state::command::Command;
use relupd_core::state::node::Drain;
use relupd_core::state::rejection::Rejection;
use relupd_core::state::release::{Need, ReleaseRecord};

fn record(world: &World, text: &str) -> ReleaseRecord {
    world.state.release(&spec().release, &version(text)).unwrap().clone()
}

fn remove(world: &mut World, text: &str, drops_plans: bool) -> Outcome {
    world.apply(Command::RemoveRelease { release: record(world, text).id, drops_plans })
}

fn needed(text: &str, need: Need) -> Outcome {
    Err(Rejection::ReleaseNeeded { version: version(text), app: app(), need })
}

fn roll(world: &mut World, versions: &[&str]) {
    for text in versions {
        world.push(text, &[]);
        let rollout = world.start(text);
        world.run(rollout);
        world.observe_all();
    }
}

fn keep(world: &mut World, keep: u32) {
    world.apply(Command::ApplyApp { spec: AppSpec { keep: Some(keep), ..spec() } }).unwrap();
}

fn catalog(world: &World) -> Vec<String> {
    world.state.releases[&spec().release].keys().map(ToString::to_string).collect()
}

#[test]
fn running_releases_and_targets_of_rollbacks_and_plans_stay() {
    let mut world = World::settled(2, spec());
    roll(&mut world, &["1.0", "2.0", "3.0"]);
    assert_eq!(remove(&mut world, "3.0", true), needed("3.0", Need::Use { node: Some(node(1)) }));
    assert_eq!(remove(&mut world, "2.0", true), needed("2.0", Need::Rollback));
    let plan = world.plan("1.0").unwrap();
    assert_eq!(remove(&mut world, "1.0", false), needed("1.0", Need::Plan(plan)));
    remove(&mut world, "1.0", true).unwrap();
    assert_eq!(world.start_plan(plan), Err(Rejection::NoSuchPlan(plan)));

    world.push("4.0", &[]);
    world.start("4.0");
    assert!(matches!(
        remove(&mut world, "4.0", true),
        Err(Rejection::ReleaseNeeded { need: Need::Use { .. }, .. })
    ));
}

#[test]
fn a_version_that_has_run_comes_back_only_with_the_same_content() {
    let mut world = World::settled(1, spec());
    roll(&mut world, &["1.0", "2.0", "3.0"]);
    let same = ReleaseRecord { has_run: false, ..record(&world, "1.0") };
    remove(&mut world, "1.0", false).unwrap();
    let mut other = same.clone();
    other.id.manifest = record(&world, "2.0").id.manifest;
    let refused = world.apply(Command::RegisterRelease { release: other, replaces: true });
    assert!(matches!(refused, Err(Rejection::ReleaseRan { .. })));
    world.apply(Command::RegisterRelease { release: same, replaces: false }).unwrap();
    assert!(record(&world, "1.0").has_run && world.state.removed.is_empty());
}

#[test]
fn keep_spares_newer_releases_the_rollback_target_and_what_a_drained_node_runs() {
    let mut world = World::settled(3, spec());
    world.push("9.0", &[]);
    roll(&mut world, &["1.0"]);
    world
        .apply(Command::DrainNode {
            node: node(3),
            drain: Drain { until: None, keeps_apps: true },
            unavailable: None,
        })
        .unwrap();
    roll(&mut world, &["2.0", "3.0", "4.0", "5.0"]);
    assert!(world.state.removed.is_empty(), "nothing is removed without `keep`");
    keep(&mut world, 3);
    assert_eq!(catalog(&world), ["1.0", "3.0", "4.0", "5.0", "9.0"]);
    keep(&mut world, 1);
    roll(&mut world, &["6.0"]);
    assert_eq!(catalog(&world), ["1.0", "5.0", "6.0", "9.0"]);
}

#[test]
fn another_app_of_the_same_release_keeps_all_by_default() {
    let mut world = World::settled(1, spec());
    let other = AppSpec { name: "other".parse().unwrap(), root: "/opt/other".to_owned(), ..spec() };
    roll(&mut world, &["1.0", "2.0", "3.0"]);
    world.apply(Command::ApplyApp { spec: other }).unwrap();
    keep(&mut world, 1);
    assert!(world.state.removed.is_empty());
}
