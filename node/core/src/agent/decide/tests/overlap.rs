//! A host with two lives.

use super::{Case, GENERATION, at, healthy, seen, unhealthy};
use crate::driver::{Method, Observation};
use crate::health::Verdict;
use crate::samples::version;
use crate::slots::{OldInstance, Role};
use crate::spec::Overlap;
use crate::state::app::Order;
use crate::state::rollout::{Step, Turn};
use std::time::Duration;

/// `current` is `None` if that life has died.
fn two_instances(current: Option<&str>, other: &str, role: Role) -> Observation {
    let old_instance = Some(OldInstance { revision: Some(version(other).into()), role }.into());
    Observation { old_instance, ..seen(current.map(|current| (current, "a")), Some("0.1.0")) }
}

/// With a drain of 30 s. The connections were last handed over at second 90.
fn overlapping(mut case: Case) -> Case {
    for spec in [&mut case.app.spec, &mut case.rollout.spec] {
        spec.upgrade.overlap = Some(Overlap { drain: Duration::from_secs(30) }.into());
    }
    case.memory.handed_over = at(90);
    case
}

fn on_trial(role: Role) -> Case {
    let case = overlapping(Case::ordered(Order::Upgrade)).by(Method::Overlap).verified().baking();
    case.sees(two_instances(Some("0.2.0"), "0.1.0", role))
}

fn reverting(slots: Observation) -> Case {
    let step = Step::Reverting { generation: GENERATION, turn: Turn::Given, tried: vec![] };
    overlapping(Case::ordered(Order::Revert)).by(Method::Overlap).at(step).sees(slots)
}

#[test]
fn only_a_healthy_life_gets_the_connections() {
    assert_eq!(on_trial(Role::Serving).name(), "handover");
    assert_eq!(on_trial(Role::Serving).feels(Verdict::Unknown).name(), "wait for Health");
    assert!(on_trial(Role::Serving).feels(unhealthy()).name().starts_with("failed"));
}

#[test]
fn the_old_life_ends_when_it_is_idle_or_its_time_is_up() {
    let mut case = on_trial(Role::Draining);
    case.now = at(119);
    assert_eq!(case.name(), "drainbeside");
    case.instance.observed = None;
    assert_eq!(case.name(), "announce", "operators see both lives");
    case.now = at(120);
    assert_eq!(case.name(), "endbeside");
    let mut idle = on_trial(Role::Draining);
    idle.memory.old_is_idle = true;
    assert_eq!(idle.name(), "endbeside");
    assert_eq!(on_trial(Role::Ending).name(), "endbeside", "a stop that was cut off goes on");
}

#[test]
fn the_bake_counts_from_the_hand_over() {
    let mut alone = on_trial(Role::Draining).sees(seen(Some(("0.2.0", "a")), Some("0.1.0")));
    alone.memory.handed_over = at(95);
    assert_eq!(alone.feels(healthy(60)).name(), "wait for Bake");
}

#[test]
fn the_way_back_takes_the_old_life_if_it_was_not_told_to_stop() {
    for current in [Some("0.2.0"), None] {
        for role in [Role::Serving, Role::Draining] {
            assert_eq!(reverting(two_instances(current, "0.1.0", role)).name(), "roll back by overlap");
        }
        assert_eq!(reverting(two_instances(current, "0.1.0", Role::Ending)).name(), "endbeside");
    }
}

#[test]
fn the_old_version_is_judged_before_it_gets_the_connections_back() {
    let beside_the_new = || reverting(two_instances(Some("0.1.0"), "0.2.0", Role::Serving));
    assert_eq!(beside_the_new().name(), "handover");
    assert_eq!(beside_the_new().feels(Verdict::Unknown).name(), "wait for Recovery");
    assert_eq!(reverting(two_instances(Some("0.1.0"), "0.2.0", Role::Draining)).name(), "drainbeside");
}

#[test]
fn without_an_order_the_life_that_serves_stays() {
    let left = |role| overlapping(Case::idle()).sees(two_instances(Some("0.2.0"), "0.1.0", role)).name();
    assert_eq!(left(Role::Serving), "swaplives");
    assert_eq!(left(Role::Draining), "drainbeside");
    let died = overlapping(Case::idle()).sees(two_instances(None, "0.1.0", Role::Draining));
    assert_eq!(died.name(), "swaplives", "the only VM that lives is not ended");
}
