//! Regressions that the simulator found, with their seeds.

use super::*;
use crate::agent::action::Authority;
use crate::agent::decide::tests::{ROLLOUT, healthy};
use crate::agent::ledger::{LedgerEntry, OrphanRevert, RollbackProgress};
use crate::driver::{Condition, DriverError, Method, Running};
use crate::health::Verdict;
use crate::samples::boot;
use crate::spec::Orphan;
use crate::state::command::Report;
use crate::state::rollout::{Phase, Stage};

/// Seed 3857: without a quorum, the node kept reporting itself healthy, based on an observation from before other
/// modules were loaded.
#[test]
fn a_verdict_that_is_reported_again_needs_a_new_observation() {
    let step = Step::Upgrading { generation: GENERATION, stage: Stage::Baking };
    let trial = seen(Some(("0.2.0", "a")), Some("0.1.0"));
    let mut script = Script::new(Case::ordered(Order::Upgrade).verified().at(step));
    script.observes(&trial);
    script.fails_to_report("Healthy");
    assert_eq!(script.moves(), None, "it is not repeated immediately");
    script.later(1);
    let mut patched = trial;
    patched.condition = Condition::MixedCode { detail: "modules of no registered release".to_owned() };
    script.observes(&patched);
    script.expect("failed Verify");
}

/// Seed 6507: the pointers were torn between the last observation and the rollback order.
#[test]
fn an_order_needs_an_observation_from_after_its_arrival() {
    let unchanged = seen(Some(("0.1.0", "a")), Some("0.1.0"));
    let mut script = Script::new(Case::idle());
    script.observes(&unchanged);
    assert_eq!(script.moves(), None);
    script.later(20);
    let ordered = Case::ordered(Order::Revert);
    script.case.instance.assignment = ordered.instance.assignment;
    script.case.rollout = ordered.rollout;
    let mut torn = unchanged;
    torn.permanent = None;
    torn.condition = Condition::TornPointers { detail: "start_erl.data cannot be read".to_owned() };
    script.observes(&torn);
    script.expect("roll back by restart");
}

/// Seed 6201061: an orphan had rolled back, but could not reach a leader for 30 seconds. Meanwhile its pointers were
/// torn, and it responded to its rollback order with the old observation.
#[test]
fn an_orphan_observes_again_before_each_report() {
    let mut case = Case::ordered(Order::Revert).verified().sees(settled());
    case.ledger.orphan = Some(OrphanRevert { rollout: ROLLOUT, fallback: RollbackProgress::default() });
    case.rollout.spec.upgrade.orphan =
        Orphan::Revert { after: Duration::from_secs(60), stagger: Duration::ZERO };
    case.contact_age = Duration::from_secs(60);
    let mut script = Script::new(case);
    script.observes(&settled());
    script.fails_to_report("reportorphan");
    assert_eq!(script.moves(), None, "it is not repeated immediately");
    script.later(1);
    script.observes(&settled());
    script.reports("reportorphan");
    script.case.contact_age = Duration::ZERO;
    let mut torn = settled();
    torn.permanent = None;
    torn.condition = Condition::TornPointers { detail: "start_erl.data cannot be read".to_owned() };
    script.observes(&torn);
    script.expect("roll back by restart");
}

/// Seed 6521414: an orphan that had rolled back received a rollback order before it regained contact. Meanwhile other
/// modules were loaded, and it responded to the order with the old observation.
#[test]
fn a_node_observes_again_after_a_wait_before_it_reports_success() {
    let mut orphan = Case::ordered(Order::Revert).verified().sees(settled());
    orphan.ledger.orphan = Some(OrphanRevert { rollout: ROLLOUT, fallback: RollbackProgress::default() });
    orphan.memory.orphan_reported = Some(ROLLOUT);
    orphan.rollout.spec.upgrade.orphan =
        Orphan::Revert { after: Duration::from_secs(60), stagger: Duration::ZERO };
    orphan.contact_age = Duration::from_secs(60);
    let runs = seen(Some(("0.2.0", "b")), Some("0.2.0"));
    let late = Case::ordered(Order::Commit).sees(runs.clone()).with_health(Verdict::Unknown);
    for (case, observed, claim) in [(orphan, settled(), "Reverted"), (late, runs, "Committed")] {
        let mut script = Script::new(case);
        script.observes(&observed);
        assert_eq!(script.moves(), None, "it waits for contact, or for its health");
        script.case.contact_age = Duration::ZERO;
        script.case.health.boot_nonce = Some(boot("b"));
        script.case.health.verdict = healthy(99);
        script.case.instance.healthy = Some(true);
        script.observes(&observed);
        script.expect(claim);
    }
}

/// Seed 8898: the decision was applied while the node was recording its rollback in the ledger.
#[test]
fn an_orphan_does_not_roll_back_if_the_decision_arrives_during_the_ledger_write() {
    let mut case = Case::ordered(Order::Drain).verified();
    case.rollout.spec.upgrade.orphan =
        Orphan::Revert { after: Duration::from_secs(60), stagger: Duration::ZERO };
    case.contact_age = Duration::from_secs(60);
    let mut script = Script::new(case);
    script.observes(&seen(Some(("0.2.0", "a")), Some("0.1.0")));
    let back = script.begins("roll back by relup down");
    assert!(matches!(back, Effect::RollBack { by: Authority::Orphan(_), .. }));
    let noted = script.core.note(&back).expect("it is not recorded yet");
    script.core.noted(noted);
    assert!(script.core.may_begin(&back, &script.state()));

    script.case.rollout.phase = Phase::Committing { decided: true };
    assert!(!script.core.may_begin(&back, &script.state()));
    script.case.rollout.phase = Phase::Committing { decided: false };
    script.receives(Order::Revert);
    assert!(!script.core.may_begin(&back, &script.state()), "there is a leader again");
    // The record is removed, so the rollback does not start later either.
    assert!(script.core.withdraw(&back, LedgerEntry::default()));
    assert_eq!(script.core.ledger().orphan, None);
}

/// Seeds 6301 and 100078: an app did not start after a repair. The cluster still considered it healthy, and a rollout
/// took another node down.
#[test]
fn an_app_that_does_not_start_is_reported_between_its_starts() {
    let down = seen(None, Some("0.1.0"));
    let mut case = Case::idle().liveness(Liveness::Down);
    case.app.rollout = None;
    let mut script = Script::new(case);
    script.observes(&down);
    let start = script.expect("start");
    script.core.acted();
    let ended = DriverError::Failed { what: "start", reason: "it exited during boot".into() };
    script.ends(&start, Ended::Done(Err(ended)));
    script.observes(&down);
    let sent = script.expect("announce");
    assert!(matches!(sent, Action::Attempt(Attempt::Announce { observation, .. }) if observation == down));
    script.later(1);
    script.expect("start");
}

/// Seed 193: an orphan could not determine what was running. It tried to report that before the next observation, could
/// not reach a leader, and did not roll back for minutes.
#[test]
fn an_orphan_keeps_observing_without_contact() {
    let mut case = Case::ordered(Order::Upgrade).verified();
    case.rollout.spec.upgrade.orphan =
        Orphan::Revert { after: Duration::from_secs(60), stagger: Duration::ZERO };
    case.contact_age = Duration::from_secs(60);
    let mut script = Script::new(case);
    let mute = || "modules of no registered release".to_owned();
    let blind = Observation {
        running: Running::Unknown { reason: mute() },
        condition: Condition::TornPointers { detail: "RELEASES cannot be read".to_owned() },
        ..seen(None, Some("0.1.0"))
    };
    for _ in 0..4 {
        script.observes(&blind);
        script.fails_to_report("announce");
        script.later(10);
    }
    script.observes(&blind);
    script.expect("roll back by restart");
}

/// Seed 5002456: an app was killed during another node's turn. The node rolled back without a turn, and stopped the app
/// that its service manager was just starting.
#[test]
fn an_app_that_was_killed_while_it_waits_for_its_turn_is_started_and_never_stopped() {
    let asked = Step::Reverting { generation: GENERATION, turn: Turn::Asked, tried: vec![] };
    let mut script = Script::new(Case::ordered(Order::Revert).verified().at(asked));
    script.observes(&trial());
    assert_eq!(script.moves(), None, "it waits for its turn");
    script.case.liveness = Liveness::Down;
    script.observes(&seen(None, Some("0.1.0")));
    let start = script.expect("start");
    assert!(!start.needs_barrier(), "it needs no confirmation");
    script.core.acted();
    script.ends(&start, Ended::Done(Ok(())));
    script.observes(&seen(Some(("0.1.0", "b")), Some("0.1.0")));
    script.expect("Reverted");
}

/// Seed 6508689: a daemon crashed while stopping its app for an installation. The next daemon found the app running and
/// reported success, so another node was taken down while the stop completed.
#[test]
fn an_app_that_may_be_stopping_has_rolled_back_only_after_a_restart() {
    let upgrade = Generation(GENERATION.0 - 1);
    let begun = Case::ordered(Order::Revert).by(Method::Restart).trial(TrialProgress::Begun).ledger;
    let lost = LedgerEntry { lost_up_to: Some(upgrade), ..LedgerEntry::default() };
    for ledger in [begun, lost] {
        let mut case = Case::ordered(Order::Revert).by(Method::Restart).touched(upgrade);
        case.ledger = ledger;
        let mut script = Script::new(case);
        script.observes(&settled());
        let back = script.begins("roll back by restart");
        assert!(
            matches!(back, Effect::RollBack { unhealthy: true, .. }),
            "the driver would treat it as done"
        );
        let noted = script.core.note(&back).expect("it is not recorded yet");
        script.core.noted(noted);
        script.core.acted();
        script.ends(&back.into(), Ended::Done(Ok(())));
        script.observes(&seen(Some(("0.1.0", "b")), Some("0.1.0")));
        script.expect("Reverted");
    }
}

#[test]
fn a_node_reports_its_observation_before_it_reports_prepared() {
    let down = seen(None, Some("0.1.0"));
    let mut case = Case::ordered(Order::Prepare).liveness(Liveness::Down);
    (case.memory.placed, case.memory.seen_up, case.memory.checks) = (true, true, Some(vec![]));
    let mut script = Script::new(case);
    script.observes(&down);
    let announce = script.expect("announce");
    script.case.instance.observed = Some(down);
    script.case.instance.healthy = script.case.health.flag();
    script.ends(&announce, Ended::Answered(Ok(Ok(Applied::Done))));
    let prepared = script.expect("Prepared");
    assert!(matches!(prepared, Action::Attempt(Attempt::Report { report: Report::Prepared { .. }, .. })));
}
