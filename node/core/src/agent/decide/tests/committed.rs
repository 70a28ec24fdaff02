//! After the decision to commit.

use super::{Case, GENERATION, healthy, seen, torn, unhealthy};
use crate::agent::action::{Action, Attempt, Effect};
use crate::agent::ledger::TrialProgress;
use crate::driver::{Condition, Liveness, Observation, Running};
use crate::health::Verdict;
use crate::samples::{boot, version};
use crate::state::app::Order;
use crate::state::rollout::{Phase, Step, Turn};
use std::time::Duration;

#[test]
fn a_decided_commit_goes_forward_from_wherever_the_node_is() {
    let verified = TrialProgress::Verified { boot_nonce: boot("a") };
    let trial = seen(Some(("0.2.0", "a")), Some("0.1.0"));
    let done = seen(Some(("0.2.0", "a")), Some("0.2.0"));
    let commit = || Case::ordered(Order::Commit).trial(verified.clone());
    assert_eq!(commit().sees(trial.clone()).name(), "commit");
    assert_eq!(
        commit().sees(done.clone()).with_health(Verdict::Unknown).name(),
        "Committed",
        "that VM was checked"
    );
    assert_eq!(commit().sees(done.clone()).with_health(unhealthy()).name(), "failed Health");
    assert_eq!(commit().sees(seen(None, Some("0.2.0"))).name(), "start");
    assert_eq!(commit().sees(torn(done)).name(), "repair");
    // Another VM boot is verified and health-checked first.
    let unproved = Case::ordered(Order::Commit).sees(trial);
    assert_eq!(unproved.name(), "verify");
    let mut restarted =
        commit().sees(seen(Some(("0.2.0", "b")), Some("0.2.0"))).with_health(Verdict::Unknown);
    restarted.health.boot_nonce = Some(boot("b"));
    restarted.liveness = Liveness::Up { boot_nonce: boot("b") };
    assert_eq!(restarted.name(), "wait for Health");
    assert_eq!(restarted.with_health(healthy(60)).name(), "Committed");
}

#[test]
fn a_torn_releases_file_does_not_stop_a_decided_commit() {
    // Without RELEASES, the running modules cannot be identified.
    let unread = Observation {
        running: Running::Unknown { reason: "modules of no registered release".to_owned() },
        condition: Condition::TornPointers { detail: "RELEASES cannot be read".to_owned() },
        ..seen(Some(("0.2.0", "a")), Some("0.1.0"))
    };
    let mut case = Case::ordered(Order::Commit).sees(unread);
    case.instance.healthy = None;
    assert_eq!(case.name(), "repair");
    assert_eq!(case_in(Turn::NotAsked, &case).name(), "AskTurn", "the repair may restart it");
    assert_eq!(case.liveness(Liveness::Unknown).name(), "observe", "it waits for a silent VM");
}

/// Seed 9002: the host lost power, and RELEASES was torn.
#[test]
fn a_torn_releases_file_is_repaired_first_if_nothing_can_be_placed() {
    let mut case = Case::ordered(Order::Commit).sees(Observation {
        condition: Condition::TornPointers { detail: "RELEASES cannot be read".to_owned() },
        ..seen(None, Some("0.1.0"))
    });
    assert_eq!(case.name(), "place", "it may already be placed");
    case.memory.place_failed = Some("RELEASES cannot be read".to_owned());
    assert_eq!(case.name(), "repair");
    let running = Observation {
        running: Running::Up { version: version("0.1.0").into(), boot_nonce: boot("a") },
        ..case.observation.clone().unwrap()
    };
    assert_eq!(case.sees(running).name(), "place", "a serving app is not taken down");
}

#[test]
fn a_vm_that_hangs_after_the_decision_fails_by_its_health_checks() {
    let verified = TrialProgress::Verified { boot_nonce: boot("a") };
    let mute = Observation {
        running: Running::Unknown { reason: "hung".to_owned() },
        ..seen(Some(("0.2.0", "a")), Some("0.1.0"))
    };
    let hung = |blind: u32, verdict| {
        let mut case =
            Case::ordered(Order::Commit).trial(verified.clone()).sees(mute.clone()).with_health(verdict);
        (case.memory.unknown_observations, case.memory.unknown_since) = (blind, Some(case.now));
        case.now = case.now + Duration::from_secs(5);
        // The cluster knows that nothing can be observed.
        case.instance.healthy = None;
        case
    };
    assert_eq!(hung(4, unhealthy()).decide(), Action::Attempt(Attempt::Observe));
    assert_eq!(hung(5, Verdict::Unknown).decide(), Action::Attempt(Attempt::Observe));
    assert_eq!(hung(5, healthy(60)).decide(), Action::Attempt(Attempt::Observe), "it serves");
    assert_eq!(hung(5, unhealthy()).name(), "failed Health");
}

#[test]
fn a_node_on_the_old_version_after_the_decision_installs_again() {
    let mut case = Case::ordered(Order::Commit).sees(seen(Some(("0.1.0", "b")), Some("0.1.0")));
    assert_eq!(case.name(), "place");
    case.memory.placed = true;
    assert_eq!(case.name(), "install hot 2");
    let Action::Effect(Effect::Install { trial, .. }) = case.decide() else { panic!() };
    case.ledger.trial = Some(trial);
    assert_eq!(case.name(), "install restart 3", "hot was tried under this order");
    for (turn, expected) in [(Turn::NotAsked, "AskTurn"), (Turn::Asked, "wait for Turn")] {
        let case = case_in(turn, &case);
        assert_eq!(case.name(), expected, "other nodes may have reconnected at the same time");
    }
    let mut down = Case::ordered(Order::Commit).sees(seen(None, Some("0.1.0")));
    down.memory.placed = true;
    assert_eq!(down.name(), "install restart 2");
    down = down.at(Step::Committing { generation: GENERATION, turn: Turn::NotAsked });
    assert_eq!(down.name(), "install restart 2", "an app that is down needs no turn");
    down = down.in_phase(Phase::NeedsOperator { reason: None, nodes: vec![] });
    assert_eq!(down.name(), "install restart 2", "the commit is decided and overdue");
    // Before the decision, the app first starts as the old version.
    assert_eq!(down.in_phase(Phase::Rolling).decide(), Action::Effect(Effect::Start));
}

#[test]
fn an_app_that_does_not_stay_up_after_the_decision_eventually_fails() {
    // If it is permanent already, it is started three times.
    let mut permanent = Case::ordered(Order::Commit).sees(seen(None, Some("0.2.0")));
    permanent.memory.start_failures = 2;
    assert_eq!(permanent.name(), "start");
    permanent.memory.start_failures = 3;
    assert_eq!(permanent.name(), "failed VmDied");
    assert_eq!(permanent.at(Step::Committed).name(), "failed VmDied");
    // If it is not, it is installed three times.
    let mut case = Case::ordered(Order::Commit).sees(seen(None, Some("0.1.0")));
    case.memory.placed = true;
    for attempt in 2..=4 {
        assert_eq!(case.name(), format!("install restart {attempt}"));
        let Action::Effect(Effect::Install { mut trial, .. }) = case.decide() else { panic!() };
        trial.progress = TrialProgress::Verified { boot_nonce: boot("x") };
        case.ledger.trial = Some(trial);
    }
    assert_eq!(case.name(), "failed VmDied");
    // A host reboot is not a failure of the app.
    case.ledger.trial.as_mut().unwrap().host_boot = "an earlier boot".to_owned();
    assert_eq!(case.name(), "install restart 5");
}

#[test]
fn a_committed_node_is_monitored_until_its_rollout_ends() {
    let committed = || {
        Case::ordered(Order::Commit)
            .sees(seen(Some(("0.2.0", "a")), Some("0.2.0")))
            .at(Step::Committed)
            .with_health(unhealthy())
    };
    assert_eq!(committed().name(), "failed Health");
    assert_eq!(committed().in_phase(Phase::Rolling).name(), "failed Health", "committed per node");
    assert_eq!(committed().in_phase(Phase::Completed).name(), "wait for Nothing");
}

fn case_in(turn: Turn, like: &Case) -> Case {
    let mut case = Case::ordered(Order::Commit).sees(like.observation.clone().unwrap());
    case.ledger = like.ledger.clone();
    case.memory.placed = true;
    case.at(Step::Committing { generation: GENERATION, turn })
}

/// 0.2.0 is recorded as verified in VM boot `a`.
fn commit() -> Case {
    Case::ordered(Order::Commit).trial(TrialProgress::Verified { boot_nonce: boot("a") })
}

#[test]
fn only_a_verified_vm_boot_of_the_new_version_can_fail_its_health() {
    let trial = |nonce| seen(Some(("0.2.0", nonce)), Some("0.1.0"));
    assert_eq!(commit().sees(trial("a")).with_health(unhealthy()).name(), "failed Health");
    // An unverified VM boot is verified before its health is checked.
    let mut unproved = commit().sees(trial("b")).with_health(unhealthy());
    unproved.health.boot_nonce = Some(boot("b"));
    assert_eq!(unproved.name(), "verify");
    let Action::Attempt(Attempt::Verify { trial, .. }) = unproved.decide() else { panic!() };
    assert_eq!(trial.attempt, 2, "it needs a health check, unlike the VM from before the decision");
    let old = seen(Some(("0.1.0", "a")), Some("0.2.0"));
    assert_eq!(commit().sees(old).with_health(unhealthy()).name(), "place", "the old one may be unhealthy");
}

#[test]
fn a_stopped_app_is_committed_without_running() {
    let mut stopped = commit().sees(seen(None, Some("0.2.0")));
    stopped.app.running = false;
    stopped.memory.start_failures = 3;
    assert_eq!(stopped.name(), "Committed");
}

#[test]
fn a_crash_counts_as_a_failed_start() {
    let down = || seen(None, Some("0.1.0"));
    let old = || seen(Some(("0.1.0", "b")), Some("0.1.0"));
    let ran = || TrialProgress::Verified { boot_nonce: boot("a") };
    let refused = || TrialProgress::Failed { reason: "no relup".to_owned(), accident: None };
    for (crashes, progress, observed, expected) in [
        (2, ran(), old(), "failed VmDied"),
        (2, ran(), down(), "failed VmDied"),
        (2, TrialProgress::Begun, down(), "failed VmDied"),
        (1, ran(), down(), "install restart 2"),
        (1, ran(), old(), "install restart 2"),
        // The old version kept running.
        (2, refused(), old(), "install restart 2"),
    ] {
        let mut case = Case::ordered(Order::Commit).trial(progress.clone()).sees(observed.clone());
        case.ledger.trial.as_mut().unwrap().crashes = crashes;
        case.memory.placed = true;
        assert_eq!(case.name(), expected, "{crashes} {progress:?} {observed:?}");
    }
}
