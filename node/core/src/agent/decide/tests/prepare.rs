//! Before an upgrade, and without an order.

use super::{Case, seen, torn};
use crate::agent::action::{Action, Attempt, Effect};
use crate::agent::memory::Announcement;
use crate::driver::{Check, CheckResult, Condition, Liveness, Method, Observation, Running};
use crate::samples::version;
use crate::spec::MethodPolicy;
use crate::state::app::Order;
use crate::state::command::Report;
use crate::state::rollout::Step;
use std::time::Duration;

#[test]
fn prepare_places_checks_and_reports_the_remaining_method() {
    let check = |result: CheckResult| vec![Check { name: "P3".into(), result }];
    let not_hot = || CheckResult::NotHot { reason: "no relup".to_owned(), remedy: String::new() };
    let failed = || CheckResult::Failed { reason: "torn".to_owned(), remedy: "build it again".to_owned() };
    let mut case = Case::ordered(Order::Prepare);
    assert_eq!(case.name(), "place");
    case.memory.placed = true;
    assert_eq!(case.name(), "preflight");
    for (result, policy, answer) in [
        (CheckResult::Passed, MethodPolicy::Auto, Some(Method::Hot)),
        (not_hot(), MethodPolicy::Auto, Some(Method::Restart)),
        (not_hot(), MethodPolicy::Hot, None),
        (failed(), MethodPolicy::Auto, None),
    ] {
        case.rollout.spec.upgrade.method = policy;
        case.memory.checks = Some(check(result));
        let Action::Attempt(Attempt::Report { report, .. }) = case.decide() else { panic!() };
        match (report, answer) {
            (Report::Prepared { method, .. }, Some(expected)) => assert_eq!(method, expected),
            (Report::PrepareFailed { .. }, None) => {}
            (report, _) => panic!("{report:?}, not {answer:?}"),
        }
    }
    // Only the check that the policy names becomes a warning.
    for (key, result) in [("P3", None), ("P7", Some(Method::Hot))] {
        let warn = (key.to_owned(), crate::checks::CheckPolicy::Warn);
        case.rollout.spec.upgrade.preflight.checks = [warn].into();
        case.memory.checks = Some(vec![Check { name: "P7 libraries".into(), result: failed() }]);
        let Action::Attempt(Attempt::Report { report, .. }) = case.decide() else { panic!() };
        match (report, result) {
            (Report::Prepared { method, checks }, Some(expected)) => {
                assert_eq!(method, expected);
                assert_eq!(checks[0].result, CheckResult::Warning { reason: "torn".to_owned() });
            }
            (Report::PrepareFailed { .. }, None) => {}
            (report, _) => panic!("{report:?} with {key}"),
        }
    }
    let moved = Case::ordered(Order::Prepare).sees(seen(Some(("0.3.0", "a")), Some("0.3.0")));
    assert_eq!(moved.name(), "PrepareFailed");
    let torn = Case::ordered(Order::Prepare).sees(torn(seen(Some(("0.1.0", "a")), Some("0.1.0"))));
    assert_eq!(torn.name(), "PrepareFailed");
}

#[test]
fn damage_that_hides_the_version_fails_at_once_but_silence_does_not() {
    let mut hidden = torn(seen(None, Some("0.1.0")));
    hidden.running = Running::Unknown { reason: "its modules cannot be read".to_owned() };
    let mut case = Case::ordered(Order::Prepare).sees(hidden);
    case.liveness = Liveness::Up { boot_nonce: crate::samples::boot("a") };
    assert_eq!(case.name(), "PrepareFailed");
    case.liveness = Liveness::Unknown;
    assert_eq!(case.name(), "observe");
}

#[test]
fn a_failed_fetch_is_reported_once_and_retried() {
    let mut case = Case::ordered(Order::Prepare);
    case.memory.cannot_fetch = Some("no peer has it".to_owned());
    assert_eq!(case.name(), "CannotFetch");
    let cannot_fetch = Some("no peer has it".to_owned());
    let mut case = case.at(Step::Preparing { generation: super::GENERATION, cannot_fetch });
    case.memory.cannot_fetch = Some("another reason".to_owned());
    assert_eq!(case.name(), "place");
    (case.memory.cannot_fetch, case.memory.placed) = (None, true);
    assert_eq!(case.name(), "Fetched", "its deadline starts here");
}

/// Why the node cannot prepare with this observation.
fn reason(observed: &Observation) -> String {
    let action = Case::ordered(Order::Prepare).sees(observed.clone()).decide();
    let Action::Attempt(Attempt::Report { report: Report::PrepareFailed { checks }, .. }) = action else {
        panic!("{action:?}")
    };
    match &checks[0].result {
        CheckResult::Failed { reason, .. } => reason.clone(),
        result => panic!("{result:?}"),
    }
}

#[test]
fn a_node_on_another_version_reports_it() {
    for (running, permanent, expected) in [
        (
            Some(("0.3.0", "a")),
            Some("0.3.0"),
            "the plan starts from 0.1.0, but 0.3.0 is running (boot nonce a), 0.3.0 is permanent",
        ),
        (None, None, "the plan starts from 0.1.0, but nothing is running, nothing is permanent"),
        (
            Some(("0.2.0", "a")),
            Some("0.1.0"),
            "expected 0.1.0 to be running, but 0.2.0 is running (boot nonce a), 0.1.0 is permanent",
        ),
    ] {
        assert_eq!(reason(&seen(running, permanent)), expected);
    }
    let mismatched = torn(seen(Some(("0.1.0", "a")), Some("0.1.0")));
    assert_eq!(reason(&mismatched), "mismatched app environment: env of 0.2.0");
}

#[test]
fn after_a_reboot_the_app_is_started_once_before_it_is_checked() {
    let down = || Case::ordered(Order::Prepare).sees(seen(None, Some("0.1.0")));
    assert_eq!(down().name(), "start");
    let mut tried = down();
    tried.memory.start_failures = 1;
    assert_eq!(tried.name(), "place");
    let mut crashed = down();
    crashed.memory.seen_up = true;
    assert_eq!(crashed.name(), "place");
}

#[test]
fn the_app_is_kept_in_its_decided_state() {
    let settled = seen(Some(("0.1.0", "a")), Some("0.1.0"));
    let stopped = || Case::idle().sees(seen(None, Some("0.1.0"))).liveness(Liveness::Down);
    assert_eq!(Case::idle().name(), "wait for Nothing");
    assert_eq!(stopped().name(), "start");
    assert_eq!(Case::idle().sees(seen(None, None)).name(), "wait for Nothing", "there is nothing to start");
    let mut torn = Case::idle().sees(torn(settled));
    assert_eq!(torn.name(), "wait for Nothing", "a rollout holds the app");
    torn.app.rollout = None;
    assert_eq!(torn.name(), "repair");

    let mut unwanted = stopped();
    unwanted.app.running = false;
    assert_eq!(unwanted.name(), "wait for Nothing");
    let mut running = Case::idle();
    running.app.running = false;
    assert_eq!(running.name(), "wait for Nothing", "a rollout holds the app");
    running.app.rollout = None;
    assert_eq!(running.name(), "stop");
}

#[test]
fn a_repair_is_carried_out_once_for_each_order() {
    let mut case = Case::idle();
    case.instance.repair = 2;
    let decided = Some(version("0.1.0").into());
    assert_eq!(
        case.decide(),
        Action::Effect(Effect::Repair { decided, ordered: Some(2), by: None, overlaps: false })
    );
    case.ledger.repaired = 2;
    assert_eq!(case.name(), "wait for Nothing");
}

#[test]
fn damage_is_repaired_even_if_it_hides_the_running_version() {
    let reason = "modules of no registered release".to_owned();
    let hidden = Observation {
        permanent: Some(version("0.1.0").into()),
        running: Running::Unknown { reason },
        condition: Condition::TornPointers { detail: "RELEASES cannot be read".to_owned() },
        old_instance: None,
    };
    let mut case = Case::idle().sees(hidden);
    case.app.rollout = None;
    assert_eq!(case.name(), "repair");
    case.liveness = Liveness::Unknown;
    assert_ne!(case.name(), "repair", "the agent waits for the VM to connect");
}

#[test]
fn an_ordered_repair_waits_for_a_boot_but_not_for_a_hung_vm() {
    let mute = || "the VM has not connected".to_owned();
    let hung = Observation {
        running: Running::Unknown { reason: mute() },
        condition: Condition::Unknown { reason: mute() },
        ..seen(None, Some("0.1.0"))
    };
    let mut case = Case::idle().sees(hung);
    (case.instance.healthy, case.instance.repair) = (None, 1);
    (case.memory.unknown_observations, case.memory.unknown_since) = (20, Some(case.now));
    case.now = case.now + Duration::from_secs(59);
    assert_eq!(case.name(), "observe");
    case.now = case.now + Duration::from_secs(1);
    assert_eq!(case.name(), "repair");
    case.ledger.repaired = 1;
    assert_eq!(case.name(), "observe", "once for each order");
}

#[test]
fn a_change_is_reported_once() {
    let other: Observation = seen(Some(("0.1.0", "b")), Some("0.1.0"));
    let mut case = Case::idle();
    case.observation = Some(other.clone());
    let (observation, healthy) = (other, Some(true));
    let report = Action::Attempt(Attempt::Announce {
        observation: observation.clone(),
        healthy,
        noted: None,
        differs: [].into(),
    });
    assert_eq!(case.decide(), report);
    case.memory.announced = Some(Announcement { observation, healthy, noted: None, differs: [].into() });
    assert_eq!(case.name(), "wait for Nothing");
    case.instance.healthy = None;
    assert_eq!(Case::idle().unobserved().decide(), Action::Attempt(Attempt::Observe));
}
