//! Plans: the nodes that take part, their starting revisions, the method, and the rollback strategies.

use super::world::{
    World, app, first_revision, methods, node, observation, release, revision, spec, version,
};
use relupd_core::checks::CheckPolicy;
use relupd_core::driver::{Method, RollbackStrategy};
use relupd_core::ids::{Digest, Generation, PlanId, RolloutId};
use relupd_core::rollout::plan;
use relupd_core::samples::{admission, pushed};
use relupd_core::spec::MethodPolicy;
use relupd_core::state::app::{Assignment, Instance, Order};
use relupd_core::state::command::Command;
use relupd_core::state::release::RevisionId;
use relupd_core::state::rollout::PlanStep;
use relupd_core::words;
use std::collections::BTreeMap;
use std::sync::Arc;

fn steps(world: &World, plan: PlanId) -> &[PlanStep] {
    &world.state.plans[&plan].steps
}

fn instance(world: &mut World, number: u64) -> &mut Instance {
    Arc::make_mut(world.state.apps.get_mut(&app()).unwrap().instances.get_mut(&node(number)).unwrap())
}

#[test]
fn a_canary_of_all_nodes_is_reduced_to_one() {
    for (canary, expected) in
        [(0, [false; 3]), (1, [true, false, false]), (2, [true, true, false]), (3, [true, false, false])]
    {
        let mut policy = spec();
        policy.upgrade.canary = canary;
        let mut world = World::settled(3, policy);
        let plan = world.plan("0.2.0").unwrap();
        let canaries: Vec<_> = steps(&world, plan).iter().map(|step| step.canary).collect();
        assert_eq!(canaries, expected, "canary = {canary}");
    }
}

#[test]
fn a_node_that_no_longer_carries_the_labels_is_left_as_it_is() {
    let mut world = World::settled(3, spec());
    let labels = BTreeMap::from([("role".to_owned(), "web".to_owned())]);
    let describe = |number, labels: &BTreeMap<String, String>| {
        let admission = admission(number);
        Command::DescribeNode {
            node: admission.id,
            address: admission.address,
            labels: labels.clone(),
            daemon_version: admission.daemon_version,
            reads: admission.reads,
        }
    };
    for number in 1..=2 {
        world.apply(describe(number, &labels)).unwrap();
    }
    let mut placed = spec();
    placed.placement = labels;
    world.apply(Command::ApplyApp { spec: placed }).unwrap();
    assert!(world.state.apps[&app()].instances.contains_key(&node(3)), "what runs there is known");
    let plan = world.plan("0.2.0").unwrap();
    let nodes: Vec<_> = steps(&world, plan).iter().map(|step| step.node).collect();
    assert_eq!(nodes, [node(1), node(2)]);
}

#[test]
fn a_node_that_never_had_the_app_is_forgotten_with_its_label() {
    let mut world = World::settled(2, spec());
    let labels = BTreeMap::from([("role".to_owned(), "web".to_owned())]);
    let mut placed = spec();
    placed.placement = labels.clone();
    let describe = |number: u64, labels: BTreeMap<String, String>| {
        let of = admission(number);
        let (node, address, reads) = (of.id, of.address, of.reads);
        Command::DescribeNode { node, address, labels, daemon_version: of.daemon_version, reads }
    };
    world.apply(describe(1, labels.clone())).unwrap();
    world.apply(Command::ApplyApp { spec: placed }).unwrap();
    world.join(3);
    let knows = |world: &World, number| world.state.apps[&app()].instances.contains_key(&node(number));
    assert!(!knows(&world, 3));
    world.apply(describe(3, labels)).unwrap();
    assert!(knows(&world, 3));
    world.apply(describe(3, BTreeMap::new())).unwrap();
    assert!(!knows(&world, 3), "nothing is there");
    assert!(knows(&world, 2), "it is settled");

    instance(&mut world, 2).settled = None;
    world.apply(describe(2, BTreeMap::new())).unwrap();
    assert!(knows(&world, 2), "a version is seen on its host");
    instance(&mut world, 2).observed = Some(observation(None));
    instance(&mut world, 2).assignment = Some(Assignment {
        generation: Generation(0),
        rollout: RolloutId(1),
        order: Order::Revert,
        from: None,
        to: revision("0.1.0"),
        method: Method::First,
        position: 0,
    });
    world.apply(describe(2, BTreeMap::new())).unwrap();
    assert!(knows(&world, 2), "an order waits for it");
    instance(&mut world, 2).assignment = None;
    world.apply(describe(2, BTreeMap::new())).unwrap();
    assert!(!knows(&world, 2));
}

#[test]
fn a_plan_starts_from_the_version_that_the_host_boots() {
    let mut world = World::settled(3, spec());
    instance(&mut world, 1).settled = Some(revision("0.2.0"));
    instance(&mut world, 2).settled = None;
    instance(&mut world, 2).observed = Some(observation(Some(&revision("0.2.0"))));
    let plan = world.plan("0.2.0").unwrap();
    let from: Vec<_> = steps(&world, plan).iter().map(|step| (step.node, step.from.clone())).collect();
    let expected = [
        (node(1), Some(first_revision("0.1.0"))),
        // The node boots 0.2.0 already, but the cluster has not settled it there.
        (node(2), Some(revision("0.2.0"))),
        (node(3), Some(first_revision("0.1.0"))),
    ];
    assert_eq!(from, expected);
}

#[test]
fn a_node_starts_from_the_content_that_it_was_settled_on() {
    let mut world = World::settled(1, spec());
    let before = RevisionId { manifest: Digest::of(b"before its relup was made"), ..first_revision("0.1.0") };
    instance(&mut world, 1).settled = Some(before.clone());
    let plan = world.plan("0.2.0").unwrap();
    assert_eq!(steps(&world, plan)[0].from, Some(before));
}

#[test]
fn the_rollback_is_planned_with_the_upgrade() {
    let rollback = |world: &World, plan| steps(world, plan)[0].rollback.clone();
    let mut world = World::empty(1, spec());
    let first = world.plan("0.1.0").unwrap();
    assert_eq!(rollback(&world, first), [RollbackStrategy::Unplace]);
    let mut world = World::settled(1, spec());
    let hot = world.plan("0.2.0").unwrap();
    assert_eq!(rollback(&world, hot), [RollbackStrategy::RelupDown, RollbackStrategy::Restart]);
    let mut policy = spec();
    policy.upgrade.method = MethodPolicy::Restart;
    world.apply(Command::ApplyApp { spec: policy }).unwrap();
    let restart = world.plan("0.2.0").unwrap();
    assert_eq!(rollback(&world, restart), [RollbackStrategy::Restart]);
}

/// Preflight rejects a relup that cannot downgrade, unless the policy sets `relup-down` (P3b) to `warn`.
#[test]
fn a_relup_that_cannot_downgrade_is_planned_hot_and_the_plan_notes_that_preflight_rejects_it() {
    let one_way = |allowed: bool| {
        let mut policy = spec();
        if allowed {
            policy.upgrade.preflight.checks.insert("P3b".to_owned(), CheckPolicy::Warn);
        }
        let mut world = World::settled(1, policy);
        let mut up = pushed("0.3.0", &["0.1.0"]);
        up.hot_down_to.clear();
        let mut other = pushed("0.0.9", &[]);
        other.hot_down_to.clear();
        world.apply(Command::RegisterRelease { release: up, replaces: false }).unwrap();
        world.apply(Command::RegisterRelease { release: other, replaces: false }).unwrap();
        world
    };
    for allowed in [true, false] {
        let assert_explained = |world: &World, plan: PlanId| {
            assert_eq!(methods(world, plan), [Method::Hot]);
            let because = world.state.plans[&plan].steps[0].because.words(words::because);
            assert!(because.contains("but cannot downgrade"), "{because}");
            assert_eq!(because.contains("preflight rejects"), !allowed, "{because}");
        };
        let mut world = one_way(allowed);
        let plan = world.plan("0.3.0").unwrap();
        assert_explained(&world, plan);
        // The relup of the running version downgrades to 0.0.9, but cannot upgrade again. That is not an error.
        let mut world = one_way(allowed);
        let releases = Arc::make_mut(&mut world.state.releases).get_mut(&release("0.1.0").name).unwrap();
        Arc::make_mut(releases.get_mut(&version("0.1.0")).unwrap()).hot_down_to.insert(version("0.0.9"));
        let plan = world.plan("0.0.9").unwrap();
        assert_eq!(methods(&world, plan), [if allowed { Method::Hot } else { Method::Restart }]);
    }
}

#[test]
fn idle_nodes_come_last_once_there_is_enough_traffic_to_tell() {
    let world = World::settled(3, spec());
    for (requests, expected) in [([0, 0, 900], [3, 1, 2]), ([2, 700, 900], [2, 3, 1]), ([0, 0, 1], [1, 2, 3])]
    {
        let goal = plan::Goal::Version(version("0.2.0"));
        let draft = plan::draft(&world.state, &app(), &goal).unwrap();
        let draft = draft.with_idle_nodes_last(&(1..).map(node).zip(requests).collect());
        assert_eq!(Vec::from_iter(draft.steps.iter().map(|step| step.node)), expected.map(node));
    }
}
