//! Results of actions, and reports.

use super::*;
use crate::agent::decide::tests::ROLLOUT;
use crate::agent::ledger::{OrphanRevert, RollbackProgress, Trial};
use crate::agent::outcome::{FollowUp, PlaceError};
use crate::chain;
use crate::driver::{Condition, Drained, DriverError, Measured, Purge, RollbackStrategy};
use crate::samples::{boot, release};
use crate::spec::OldCode;
use crate::state::rejection::Rejection;
use crate::state::rollout::Notes;

fn failed() -> DriverError {
    DriverError::Failed { what: "step", reason: "no".into() }
}

fn refused() -> DriverError {
    DriverError::refused("step", "no", "do otherwise")
}

fn gone() -> DriverError {
    DriverError::VmGone { what: "step" }
}

#[test]
fn a_lasting_problem_is_logged_once_and_again_when_it_changes_or_returns() {
    fn should_log(script: &mut Script, reason: &str) -> bool {
        script.core.should_log(CANNOT_OBSERVE, reason, script.case.now)
    }
    let mut script = Script::new(Case::idle());
    let observe = script.expect("observe");
    script.ends(&observe, Ended::Observed(Err(gone())));
    assert!(!should_log(&mut script, &chain(&gone())), "it was logged already");
    assert!(should_log(&mut script, "another reason"));
    assert!(!should_log(&mut script, "another reason"));
    script.later(3600);
    assert!(should_log(&mut script, "another reason"), "it persists");
    script.observes(&settled());
    assert!(should_log(&mut script, "another reason"), "the problem had been solved");
}

#[test]
fn placing_is_tried_once_if_the_host_refuses_and_otherwise_three_times() {
    let errors: [(fn() -> DriverError, u32); 3] = [(refused, 1), (failed, 3), (gone, 3)];
    for (error, times) in errors {
        let mut script = Script::new(Case::ordered(Order::Prepare));
        script.observes(&settled());
        for _ in 0..times {
            let place = script.expect("place");
            script.ends(&place, Ended::Placed(Err(PlaceError::Driver(error()))));
            script.later(1);
        }
        script.expect("PrepareFailed");
    }
}

#[test]
fn a_failed_fetch_is_reported_and_does_not_fail_the_node() {
    let mut script = Script::new(Case::ordered(Order::Prepare));
    script.observes(&settled());
    for attempt in 0..5 {
        let place = script.expect("place");
        let reason = "no peer has it".to_owned();
        let error =
            ContextError::Fetch { release: Box::new(release("0.2.0")), reason: reason.as_str().into() };
        script.ends(&place, Ended::Placed(Err(PlaceError::Fetch(error))));
        if attempt == 0 {
            script.reports("CannotFetch");
            script.set_step(Step::Preparing { generation: GENERATION, cannot_fetch: Some(reason) });
        }
        assert_eq!(script.moves(), None, "it is not tried again at once");
        script.later(5);
    }
    let place = script.expect("place");
    script.ends(&place, Ended::Placed(Ok(())));
    script.observes(&settled());
    script.expect("Fetched");
}

#[test]
fn a_failed_preflight_is_reported_and_an_interrupted_one_is_repeated() {
    for (found, expected) in [
        (Ok(vec![]), "Prepared"),
        (Err(failed()), "PrepareFailed"),
        (Err(refused()), "PrepareFailed"),
        (Err(gone()), "preflight"),
    ] {
        let mut case = Case::ordered(Order::Prepare);
        case.memory.placed = true;
        let mut script = Script::new(case);
        script.observes(&settled());
        let preflight = script.expect("preflight");
        script.ends(&preflight, Ended::Checked(found));
        if expected == "preflight" {
            assert_eq!(script.moves(), None, "not at once");
            script.later(1);
        }
        script.expect(expected);
    }
}

#[test]
fn an_app_that_has_run_is_not_started_again_to_prepare() {
    let mut script = Script::new(Case::ordered(Order::Prepare).liveness(Liveness::Unknown));
    script.observes(&settled());
    script.expect("place");
    script.later(30);
    script.observes(&seen(None, Some("0.1.0")));
    script.expect("place");
}

#[test]
fn a_node_with_an_order_sees_the_short_gap_between_two_long_boots() {
    let mut script = Script::new(Case::ordered(Order::Prepare).liveness(Liveness::Unknown));
    let reason = || "its VM has not connected".to_owned();
    let booting = Observation {
        running: Running::Unknown { reason: reason() },
        condition: Condition::Unknown { reason: reason() },
        ..seen(None, Some("0.1.0"))
    };
    for _ in 0..40 {
        script.observes(&booting);
        script.case.now = script.case.now + Duration::from_millis(500);
    }
    script.observes(&seen(None, Some("0.1.0")));
    script.expect("start");
}

#[test]
fn old_code_is_drained_in_the_verified_vm_boot() {
    for (drained, expected) in [
        (Ok(Drained::Clear(boot("a"))), "ReadyToCommit"),
        (Ok(Drained::Clear(boot("b"))), "drain"),
        (Err(failed()), "failed Commit"),
        (Err(refused()), "failed Commit"),
        (Err(gone()), "drain"),
    ] {
        let mut script = Script::new(Case::ordered(Order::Drain).verified());
        let drain = script.expect("drain");
        script.ends(&drain, Ended::Drained(drained));
        script.later(1);
        if expected == "ReadyToCommit" {
            script.observes(&trial());
        }
        script.expect(expected);
    }
}

#[test]
fn the_wait_for_old_code_begins_with_the_first_process_seen() {
    let mut case = Case::ordered(Order::Drain).verified();
    case.rollout.spec.upgrade.hot.old_code = OldCode::Kill;
    case.rollout.spec.upgrade.hot.old_code_wait = Duration::from_secs(10);
    let mut script = Script::new(case);
    for (wait, names) in [(9, "<0.1.0>"), (1, "<0.1.0>, <0.2.0>")] {
        let drain = script.expect("drain");
        assert!(matches!(drain, Action::Attempt(Attempt::Drain { purge: Purge::Soft, .. })));
        script.ends(&drain, Ended::Drained(Ok(Drained::Lingering(vec![names.to_owned()]))));
        if script.core.observation.is_none() {
            script.observes(&trial());
        }
        script.reports("announce");
        script.later(wait);
    }
    assert!(matches!(script.expect("drain"), Action::Attempt(Attempt::Drain { purge: Purge::Brutal, .. })));
}

#[test]
fn a_failed_installation_is_recorded() {
    let mut script = Script::new(Case::ordered(Order::Upgrade));
    script.observes(&settled());
    let install = script.expect("install hot 1");
    let now = script.case.now;
    let follow = script.core.take_in(&install, Ended::Done(Err(failed())), now, now);
    assert_eq!(follow, FollowUp { store: true, prompt_health: false });
    let Action::Effect(Effect::Install { trial, .. }) = install else { panic!() };
    let progress = TrialProgress::Failed { reason: "step failed: no".to_owned(), accident: None };
    assert_eq!(script.core.ledger().trial, Some(Trial { progress, ..trial }));
}

/// A verified installation, and what follows from it.
fn proved() -> (Script, FollowUp) {
    let mut script =
        Script::new(Case::ordered(Order::Upgrade).trial(TrialProgress::Begun).sees(trial()).baking());
    script.observes(&trial());
    let verify = script.expect("verify");
    let measured = Measured { suspended: 3, ..Measured::default() };
    let now = script.case.now;
    let follow = script.core.take_in(&verify, Ended::Proved(Ok(Some(measured))), now, now);
    (script, follow)
}

#[test]
fn a_verification_is_recorded_with_its_vm_boot_and_the_measured_cost() {
    let (script, follow) = proved();
    assert_eq!(follow, FollowUp { store: true, prompt_health: true });
    let noted = script.core.ledger().trial.clone().expect("it was recorded");
    assert_eq!(noted.progress, TrialProgress::Verified { boot_nonce: boot("a") });
    assert_eq!(noted.measured.expect("it was measured").suspended, 3);
}

#[test]
fn health_from_before_verification_does_not_end_a_bake() {
    let (mut script, _) = proved();
    script.reports("announce");
    assert_eq!(script.moves(), None, "it waits for health");
}

#[test]
fn the_end_of_a_verified_vm_boot_is_reported_without_an_observation() {
    let (mut script, _) = proved();
    script.reports("announce");
    script.case.liveness = Liveness::Down;
    script.expect("failed VmDied");
}

/// From the crash matrix: a VM that died during an observation stayed down until the next one.
#[test]
fn an_observation_from_before_the_vm_died_is_repeated() {
    let mut case = Case::idle();
    case.app.rollout = None;
    let mut script = Script::new(case);
    let (observe, began) = (script.expect("observe"), script.case.now);
    script.later(1);
    script.case.liveness = Liveness::Down;
    assert_eq!(script.moves().as_ref(), Some(&observe), "it keeps observing");
    let _follow = script.core.take_in(&observe, Ended::Observed(Ok(settled())), began, script.case.now);
    script.observes(&seen(None, Some("0.1.0")));
    script.expect("start");
}

/// The new version's health says nothing about the old one, and the report needs an observation that is at least as
/// recent as the health result.
#[test]
fn after_a_relup_down_the_old_version_is_checked_again_even_by_a_new_daemon() {
    for restarted in [false, true] {
        let mut case = Case::ordered(Order::Revert).verified();
        case.ledger.trial.as_mut().expect("it was installed").generation.0 -= 1;
        let mut script = Script::new(case);
        script.observes(&trial());
        let back = script.begins("roll back by relup down");
        let noted = script.core.note(&back).expect("it is not recorded yet");
        script.core.noted(noted.clone());
        script.core.acted();
        script.later(1);
        if restarted {
            (script.case.ledger, script.case.memory) = (noted, Memory::new(script.case.now));
            script = Script::new(script.case);
        } else {
            script.ends(&back.into(), Ended::Done(Ok(())));
        }
        let (observe, now) = (script.expect("observe"), script.case.now);
        let follow = script.core.take_in(&observe, Ended::Observed(Ok(settled())), now, now);
        assert_eq!(follow.prompt_health, !restarted, "a new daemon checks immediately anyway");
        script.reports("announce");
        assert_eq!(script.moves(), None, "it waits for health");
        script.later(5);
        script.case.health.judged_at = script.case.now;
        script.observes(&settled());
        script.expect("Reverted");
    }
}

/// The cluster's record of this node.
type Known = (Instance, Notes);

fn known(script: &Script) -> Known {
    (script.case.instance.clone(), script.case.rollout.nodes[&node(2)].notes.clone())
}

fn knows(script: &mut Script, (instance, notes): Known) {
    script.case.instance = instance;
    script.case.note(notes);
}

/// Cases with something to report: another VM boot, unknown health, and the cost of an installation.
fn news() -> [(Script, Observation); 3] {
    let mut unhealthy = Case::idle();
    unhealthy.instance.healthy = None;
    let mut measured = Case::ordered(Order::Upgrade).verified().baking();
    measured.rollout.spec.upgrade.bake = Duration::from_secs(1000);
    let cost = Measured { suspended: 3, ..Measured::default() };
    measured.ledger.trial.as_mut().expect("it is on trial").measured = Some(Box::new(cost));
    [
        (Script::new(Case::idle()), seen(Some(("0.1.0", "b")), Some("0.1.0"))),
        (Script::new(unhealthy), settled()),
        (Script::new(measured), trial()),
    ]
}

#[test]
fn an_accepted_report_is_repeated_only_if_the_state_loses_it() {
    for (mut script, observed) in news() {
        script.observes(&observed);
        let before = known(&script);
        let Action::Attempt(Attempt::Announce { observation, healthy, noted, differs: _ }) =
            script.reports("announce")
        else {
            panic!()
        };
        assert_eq!(script.moves(), None, "{observed:?}: not applied here yet");
        let notes = noted.map_or_else(|| before.1.clone(), |noted| noted.notes);
        let instance = Instance { observed: Some(observation), healthy, ..before.0.clone() };
        knows(&mut script, (instance, notes));
        assert_eq!(script.moves(), None, "{observed:?}: applied");
        knows(&mut script, before);
        script.expect("announce");
    }
}

#[test]
fn a_report_is_not_repeated_even_if_the_cluster_rejected_it() {
    for outcome in [Ok(Applied::Done), Err(Rejection::NoSuchApp(spec().name))] {
        let mut script = Script::new(Case::ordered(Order::Upgrade).verified().baking());
        script.observes(&trial());
        let healthy = script.expect("Healthy");
        script.ends(&healthy, Ended::Answered(Ok(outcome)));
        assert_eq!(script.moves(), None);
    }
}

#[test]
fn an_orphan_reports_its_rollback_once() {
    let mut case = Case::ordered(Order::Upgrade).verified().sees(settled());
    let fallback = RollbackProgress { begun: Some(RollbackStrategy::RelupDown), ended: true, tried: vec![] };
    case.ledger.orphan = Some(OrphanRevert { rollout: ROLLOUT, fallback });
    let mut script = Script::new(case);
    script.observes(&settled());
    script.reports("reportorphan");
    assert_eq!(script.moves(), None);
}

#[test]
fn a_request_for_a_turn_is_repeated_without_a_new_observation() {
    let step = Step::Reverting { generation: GENERATION, turn: Turn::NotAsked, tried: vec![] };
    let mut script = Script::new(Case::ordered(Order::Revert).at(step));
    script.observes(&trial());
    script.fails_to_report("AskTurn");
    assert_eq!(script.moves(), None, "it is not repeated immediately");
    script.later(1);
    script.expect("AskTurn");
}
