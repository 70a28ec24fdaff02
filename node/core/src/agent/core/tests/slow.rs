//! A slow host finishes its steps (S15).

use super::*;
use crate::agent::decide::tests::at;
use crate::driver::{Condition, Method};
use crate::state::app::failing::Failing;

fn silent() -> Observation {
    let reason = "its VM has not connected".to_owned();
    Observation {
        running: Running::Unknown { reason: reason.clone() },
        condition: Condition::Unknown { reason },
        ..settled()
    }
}

/// A script whose agent has just begun to place the release.
fn placing() -> (Script, Action) {
    let mut script = Script::new(Case::ordered(Order::Prepare));
    script.observes(&settled());
    let place = script.expect("place");
    (script, place)
}

fn continues(script: &mut Script, running: &Action) -> bool {
    let snapshot = script.snapshot();
    script.core.continues(running, &snapshot)
}

#[test]
fn a_running_step_outlasts_its_observation() {
    let mut script = Script::new(Case::ordered(Order::Upgrade).trial(TrialProgress::Begun));
    script.observes(&trial());
    let verify = script.expect("verify");
    script.later(600);
    assert!(continues(&mut script, &verify));
    script.expect("observe");
}

#[test]
fn preparing_outlasts_a_crash_of_the_vm_but_not_its_order() {
    let (mut script, place) = placing();
    script.case.liveness = Liveness::Down;
    assert!(continues(&mut script, &place));
    script.receives(Order::Prepare);
    assert!(!continues(&mut script, &place));
}

#[test]
fn a_slow_observation_is_not_too_old_on_arrival() {
    let mut script = Script::new(Case::ordered(Order::Prepare));
    let observe = script.expect("observe");
    script.later(45);
    let _follow = script.core.take_in(&observe, Ended::Observed(Ok(settled())), at(100), script.case.now);
    script.expect("place");
}

/// A script whose rollback by restart has ended with this error.
fn restarted(failing: Option<Failing>, error: DriverError) -> Script {
    let mut case = Case::ordered(Order::Revert).by(Method::Restart);
    Arc::make_mut(case.rollout.nodes.get_mut(&node(2)).expect("it takes part")).failing = failing;
    case.rollout.spec.upgrade.progress_deadline = Duration::from_secs(300);
    case.rollout.spec.upgrade.revert_deadline = Duration::from_secs(600);
    let mut script = Script::new(case);
    script.observes(&trial());
    let back = script.begins("roll back by restart");
    let noted = script.core.note(&back).expect("it is not recorded yet");
    script.core.noted(noted);
    script.core.acted();
    script.ends(&back.into(), Ended::Done(Err(error)));
    script.later(1);
    script
}

#[test]
fn a_rollback_lets_the_old_version_finish_a_slow_boot() {
    let mut script = restarted(None, DriverError::TimedOut { what: "boot", after: Duration::from_secs(60) });
    let snapshot = |script: &Script| script.core.next(&script.snapshot()).as_ref().map(name);
    for _ in 0..10 {
        script.core.observation = None;
        script.observes(&silent());
        script.later(10);
    }
    assert_eq!(snapshot(&script).as_deref(), Some("observe"));
    script.later(200);
    assert_eq!(snapshot(&script).as_deref(), Some("roll back by restart"), "now it counts as hung");
}

#[test]
fn a_node_that_was_down_is_rolled_back_even_if_the_old_version_still_does_not_start() {
    let exited = || DriverError::Failed { what: "boot", reason: "the VM exited".into() };
    let refused = || DriverError::refused("boot", "", "");
    for (failing, error, expected) in [
        (Some(Failing::Down), exited(), "Reverted"),
        (Some(Failing::Down), refused(), "roll back by restart"),
        (None, exited(), "roll back by restart"),
    ] {
        let mut script = restarted(failing, error);
        script.observes(&seen(None, Some("0.1.0")));
        script.expect(expected);
    }
}

#[test]
fn only_a_rollout_that_accepts_failing_nodes_prepares_a_vm_that_hangs() {
    for (failing_first, waited, expected) in
        [(true, 59, "observe"), (true, 60, "place"), (false, 600, "observe")]
    {
        let mut case = Case::ordered(Order::Prepare).sees(silent());
        case.rollout.failing_first = failing_first;
        case.memory.unknown_since = Some(case.now);
        case.now = case.now + Duration::from_secs(waited);
        assert_eq!(case.name(), expected);
    }
}

#[test]
fn a_node_that_keeps_crashing_is_restarted_even_if_its_vm_is_up_at_the_moment() {
    for (how, expected) in [(Failing::Down, "NeedsRestart"), (Failing::Unhealthy, "install hot 1")] {
        let mut case = Case::ordered(Order::Upgrade);
        case.rollout.failing_first = true;
        Arc::make_mut(case.rollout.nodes.get_mut(&node(2)).expect("it takes part")).failing = Some(how);
        case.memory.checks = Some(Vec::new());
        assert_eq!(case.name(), expected);
    }
}
