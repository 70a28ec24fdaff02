//! A host with two instances.

use super::{Case, GENERATION, at, healthy, seen, unhealthy};
use crate::agent::action::{Action, Attempt, Effect};
use crate::checks::CheckName;
use crate::driver::{Check, CheckResult, Method, Observation};
use crate::health::Verdict;
use crate::samples::{node, version};
use crate::slots::{OldInstance, Role};
use crate::spec::{Listen, ListenBy, Overlap};
use crate::state::app::{Order, StuckReplacement};
use crate::state::command::Report;
use crate::state::rollout::{Step, Turn};
use std::time::Duration;

/// `current` is `None` if that instance has crashed.
fn two_instances(current: Option<&str>, other: &str, role: Role) -> Observation {
    let old_instance = Some(OldInstance { revision: Some(version(other).into()), role }.into());
    Observation { old_instance, ..seen(current.map(|current| (current, "a")), Some("0.1.0")) }
}

/// Uses a drain of 30 s. Traffic was last switched at second 90.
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

fn reverting(observed: Observation) -> Case {
    let step = Step::Reverting { generation: GENERATION, turn: Turn::Given, tried: vec![] };
    overlapping(Case::ordered(Order::Revert)).by(Method::Overlap).at(step).sees(observed)
}

#[test]
fn only_a_healthy_instance_gets_the_traffic() {
    assert_eq!(on_trial(Role::Serving).name(), "handover");
    assert_eq!(on_trial(Role::Serving).with_health(Verdict::Unknown).name(), "wait for Health");
    assert!(on_trial(Role::Serving).with_health(unhealthy()).name().starts_with("failed"));
}

#[test]
fn the_old_instance_stops_when_it_is_idle_or_its_time_is_up() {
    let mut case = on_trial(Role::Draining);
    case.now = at(119);
    assert_eq!(case.name(), "drainold");
    case.instance.observed = None;
    assert_eq!(case.name(), "announce", "operators see both instances");
    case.now = at(120);
    assert_eq!(case.name(), "endold");
    let mut idle = on_trial(Role::Draining);
    idle.memory.old_is_idle = true;
    assert_eq!(idle.name(), "endold");
    assert_eq!(on_trial(Role::Ending).name(), "endold", "an interrupted stop continues");
}

#[test]
fn the_bake_starts_when_traffic_is_switched() {
    let mut alone = on_trial(Role::Draining).sees(seen(Some(("0.2.0", "a")), Some("0.1.0")));
    alone.memory.handed_over = at(95);
    assert_eq!(alone.with_health(healthy(60)).name(), "wait for Bake");
}

#[test]
fn a_rollback_reuses_the_old_instance_unless_it_is_stopping() {
    for current in [Some("0.2.0"), None] {
        for role in [Role::Serving, Role::Draining] {
            assert_eq!(reverting(two_instances(current, "0.1.0", role)).name(), "roll back by overlap");
        }
        assert_eq!(reverting(two_instances(current, "0.1.0", Role::Ending)).name(), "endold");
    }
}

#[test]
fn the_old_version_must_be_healthy_to_get_the_traffic_back() {
    let restarted = || reverting(two_instances(Some("0.1.0"), "0.2.0", Role::Serving));
    assert_eq!(restarted().name(), "handover");
    assert_eq!(restarted().with_health(Verdict::Unknown).name(), "wait for Recovery");
    assert_eq!(reverting(two_instances(Some("0.1.0"), "0.2.0", Role::Draining)).name(), "drainold");
}

#[test]
fn without_an_order_the_serving_instance_stays() {
    let left = |role| overlapping(Case::idle()).sees(two_instances(Some("0.2.0"), "0.1.0", role)).name();
    assert_eq!(left(Role::Serving), "swapslots");
    assert_eq!(left(Role::Draining), "drainold");
    let died = overlapping(Case::idle()).sees(two_instances(None, "0.1.0", Role::Draining));
    assert_eq!(died.name(), "swapslots", "the only running VM is not stopped");
}

#[test]
fn the_instance_of_a_repair_gets_the_traffic_only_if_it_is_healthy() {
    let repairing = |current: Option<&str>| {
        let old_instance = Some(OldInstance { revision: None, role: Role::Serving }.into());
        let mut case = overlapping(Case::idle());
        let listen =
            Listen { address: "127.0.0.1:4000".to_owned(), by: ListenBy::Proxy, ports: [4001, 4002] };
        case.app.spec.listen = Some(listen.into());
        case.sees(Observation { old_instance, ..two_instances(current, "0.1.0", Role::Serving) })
    };
    assert_eq!(repairing(Some("0.1.0")).with_health(healthy(60)).name(), "handover");
    assert_eq!(repairing(Some("0.1.0")).with_health(unhealthy()).name(), "swapslots");
    assert_eq!(repairing(Some("0.2.0")).with_health(healthy(60)).name(), "swapslots");
    assert_eq!(repairing(None).name(), "swapslots");
}

#[test]
fn a_stuck_instance_is_replaced_once_and_only_by_its_own_order() {
    let decided = |repair, repaired| {
        let mut case = Case::idle().with_health(unhealthy());
        case.app.rollout = None;
        case.instance.repair = 2;
        case.ledger.repaired = repaired;
        case.app.instances.insert(node(2), case.instance.clone().into());
        case.app.stuck_replacement = Some(StuckReplacement { node: node(2), repair });
        case.decide()
    };
    assert!(matches!(decided(2, 1), Action::Effect(Effect::Replace { ordered: 2, overlaps: false, .. })));
    assert!(matches!(decided(1, 1), Action::Effect(Effect::Repair { .. })));
    assert!(matches!(decided(2, 2), Action::Wait { .. }));
}

#[test]
fn an_unsafe_overlap_becomes_a_hold_only_behind_the_proxy() {
    let failed = || CheckResult::Failed { reason: "no".to_owned(), remedy: String::new() };
    let warning = || CheckResult::Warning { reason: "no".to_owned() };
    for (by, name, result, expected) in [
        (ListenBy::Proxy, CheckName::MEMORY, CheckResult::Passed, Some(Method::Overlap)),
        (ListenBy::Proxy, CheckName::MEMORY, failed(), Some(Method::Restart)),
        (ListenBy::Proxy, CheckName::SECOND_INSTANCE, failed(), Some(Method::Restart)),
        (ListenBy::Proxy, CheckName::SHARES_NO_FILES, warning(), Some(Method::Restart)),
        (ListenBy::Proxy, CheckName::PROXY, warning(), Some(Method::Overlap)),
        (ListenBy::Proxy, CheckName::PROXY, failed(), None),
        (ListenBy::Socket, CheckName::MEMORY, failed(), None),
        (ListenBy::Socket, CheckName::SHARES_NO_FILES, warning(), Some(Method::Overlap)),
    ] {
        let mut case = overlapping(Case::ordered(Order::Prepare)).by(Method::Overlap);
        case.app.spec.listen =
            Some(Listen { address: "127.0.0.1:4000".to_owned(), by, ports: [4001, 4002] }.into());
        (case.memory.placed, case.memory.checks) = (true, Some(vec![Check { name, result }]));
        let method = match case.decide() {
            Action::Attempt(Attempt::Report { report: Report::Prepared { method, .. }, .. }) => Some(method),
            Action::Attempt(Attempt::Report { report: Report::PrepareFailed { .. }, .. }) => None,
            other => panic!("{other:?}"),
        };
        assert_eq!(method, expected, "{by:?}: {:?}", case.memory.checks);
    }
}

#[test]
fn a_hold_is_rolled_back_by_a_hold() {
    let case = reverting(seen(Some(("0.2.0", "a")), Some("0.1.0"))).by(Method::Restart);
    assert_eq!(case.name(), "roll back by restart");
}
