//! Ordered rollbacks.

use super::{Case, GENERATION, ROLLOUT, at, seen, torn, unhealthy};
use crate::agent::action::{Action, Attempt, Effect};
use crate::agent::ledger::{LedgerEntry, OrphanRevert, Rollback, RollbackProgress, TrialProgress};
use crate::driver::{Condition, Method, Observation, RollbackStrategy, Running};
use crate::health::Verdict;
use crate::ids::Generation;
use crate::state::app::Order;
use crate::state::command::Report;
use crate::state::rollout::{Step, TriedStrategy, Turn};
use std::time::Duration;

fn tried(strategy: RollbackStrategy) -> TriedStrategy {
    TriedStrategy { strategy, reason: "no".to_owned() }
}

#[test]
fn a_running_app_rolls_back_in_its_turn() {
    let revert = |turn| {
        Case::ordered(Order::Revert).at(Step::Reverting { generation: GENERATION, turn, tried: vec![] })
    };
    let trial = seen(Some(("0.2.0", "a")), Some("0.1.0"));
    assert_eq!(revert(Turn::Asked).sees(trial.clone()).name(), "wait for Turn");
    assert_eq!(revert(Turn::NotAsked).sees(trial.clone()).name(), "AskTurn", "the turn was revoked");
    assert_eq!(revert(Turn::Given).sees(trial).name(), "roll back by relup down");
    let back = seen(Some(("0.1.0", "a")), Some("0.1.0"));
    assert_eq!(revert(Turn::Asked).sees(back).name(), "Reverted", "there is nothing to do");
}

#[test]
fn an_app_that_is_down_is_started_until_it_has_its_turn_or_does_not_stay_up() {
    let down = |turn, permanent: &str, starts| {
        let step = Step::Reverting { generation: GENERATION, turn, tried: vec![] };
        let mut case = Case::ordered(Order::Revert).at(step).sees(seen(None, Some(permanent)));
        case.memory.start_failures = starts;
        case
    };
    for permanent in ["0.1.0", "0.2.0"] {
        for turn in [Turn::NotAsked, Turn::Asked] {
            assert_eq!(
                down(turn, permanent, 2).decide(),
                Action::Effect(Effect::Start),
                "{turn:?}, {permanent}"
            );
            assert_eq!(down(turn, permanent, 3).name(), "roll back by restart", "{turn:?}, {permanent}");
        }
        assert_eq!(down(Turn::Given, permanent, 0).name(), "roll back by restart", "{permanent}");
    }
    let mut stopped = down(Turn::Asked, "0.2.0", 0);
    stopped.app.running = false;
    assert_eq!(stopped.name(), "roll back by restart", "a stopped app is not started");
    let torn = down(Turn::Asked, "0.1.0", 0).sees(torn(seen(None, Some("0.1.0"))));
    assert_eq!(torn.name(), "roll back by restart", "it cannot be started as it is");
    let nothing = seen(None, None);
    assert_eq!(down(Turn::Asked, "0.1.0", 0).sees(nothing).name(), "roll back by restart");
}

#[test]
fn the_strategy_depends_on_the_observation() {
    let revert = || Case::ordered(Order::Revert);
    let trial = seen(Some(("0.2.0", "a")), Some("0.1.0"));
    for (case, expected) in [
        (revert(), "Reverted"),
        (revert().sees(trial.clone()), "roll back by relup down"),
        (revert().by(Method::Restart).sees(trial.clone()), "roll back by restart"),
        (revert().sees(seen(Some(("0.2.0", "a")), Some("0.2.0"))), "roll back by relup down"),
        (revert().sees(seen(None, Some("0.2.0"))), "roll back by restart"),
        (revert().sees(seen(None, Some("0.1.0"))), "roll back by restart"),
        (revert().sees(torn(trial.clone())), "roll back by restart"),
        (revert().sees(torn(seen(Some(("0.1.0", "a")), Some("0.1.0")))), "roll back by restart"),
        (revert().first(), "Reverted"),
        // The first installation has started, so its files are deleted even if nothing is running.
        (revert().first().trial(TrialProgress::Begun), "roll back by unplace"),
        (revert().first().sees(seen(Some(("0.2.0", "a")), None)), "roll back by unplace"),
        (revert().first().sees(seen(Some(("0.2.0", "a")), Some("0.2.0"))), "roll back by unplace"),
    ] {
        assert_eq!(case.with_health(unhealthy()).name(), expected, "health is not checked");
    }
    let mute = Observation { running: Running::Unknown { reason: "hung".to_owned() }, ..trial };
    let mut hung = revert().sees(mute).with_health(Verdict::Unknown);
    assert_eq!(hung.decide(), Action::Attempt(Attempt::Observe));
    (hung.memory.unknown_observations, hung.memory.unknown_since) = (5, Some(hung.now));
    hung.now = hung.now + Duration::from_secs(1);
    assert_eq!(hung.name(), "observe", "the VM may be reconnecting to a restarted daemon");
    hung.now = hung.now + Duration::from_secs(4);
    assert_eq!(hung.name(), "roll back by restart", "a VM that never answers is restarted");
    assert_eq!(
        hung.unobserved().decide(),
        Action::Attempt(Attempt::Observe),
        "no observation since the last effect"
    );
}

#[test]
fn only_the_last_strategy_is_repeated_and_only_a_few_times() {
    let on_fallback = |fallback: RollbackProgress| {
        let mut case = Case::ordered(Order::Revert).sees(seen(Some(("0.2.0", "a")), Some("0.1.0")));
        case.ledger.rollback = Some(Rollback { generation: GENERATION, fallback });
        case
    };
    let fallback = |begun, ended, tried| RollbackProgress { begun, ended, tried };
    let after_restarts = |count| {
        let restarts = std::iter::repeat_n(RollbackStrategy::Restart, count);
        std::iter::once(RollbackStrategy::RelupDown).chain(restarts).map(tried).collect::<Vec<_>>()
    };
    for (noted, expected) in [
        (fallback(None, false, vec![tried(RollbackStrategy::RelupDown)]), "roll back by restart"),
        // The strategy did not help, or was interrupted, so the next one is tried.
        (fallback(Some(RollbackStrategy::RelupDown), true, vec![]), "roll back by restart"),
        (fallback(Some(RollbackStrategy::RelupDown), false, vec![]), "roll back by restart"),
        // The last strategy is repeated after an interruption, and a few times after a failure.
        (
            fallback(Some(RollbackStrategy::Restart), false, vec![tried(RollbackStrategy::RelupDown)]),
            "roll back by restart",
        ),
        (fallback(Some(RollbackStrategy::Restart), true, after_restarts(0)), "roll back by restart"),
        (fallback(None, false, after_restarts(2)), "roll back by restart"),
        (fallback(Some(RollbackStrategy::Restart), false, after_restarts(2)), "roll back by restart"),
        (fallback(Some(RollbackStrategy::Restart), true, after_restarts(2)), "RevertFailed"),
        (fallback(None, false, after_restarts(3)), "RevertFailed"),
    ] {
        assert_eq!(on_fallback(noted.clone()).name(), expected, "{noted:?}");
    }
    let back = on_fallback(fallback(
        Some(RollbackStrategy::Restart),
        true,
        vec![tried(RollbackStrategy::RelupDown)],
    ))
    .sees(seen(Some(("0.1.0", "b")), Some("0.1.0")));
    let Action::Attempt(Attempt::Report { report, .. }) = back.decide() else { panic!() };
    assert_eq!(
        report,
        Report::Reverted {
            by: Some(RollbackStrategy::Restart),
            tried: vec![tried(RollbackStrategy::RelupDown)]
        }
    );
}

#[test]
fn a_lost_ledger_only_forbids_what_it_may_have_held() {
    let entry = LedgerEntry { lost_up_to: Some(GENERATION), ..LedgerEntry::default() };
    let mut revert = Case::ordered(Order::Revert).sees(seen(Some(("0.2.0", "a")), Some("0.1.0")));
    revert.ledger = entry.clone();
    assert_eq!(revert.name(), "roll back by relup down");
    let mut newer = Case::ordered(Order::Upgrade);
    newer.ledger = entry;
    newer.instance.assignment.as_mut().unwrap().generation.0 += 1;
    assert_eq!(newer.name(), "install hot 1");
}

#[test]
fn debris_is_harmless() {
    let mut back = seen(Some(("0.1.0", "a")), Some("0.1.0"));
    back.condition = Condition::Debris { detail: "lib/x".to_owned() };
    assert_eq!(Case::ordered(Order::Revert).sees(back.clone()).name(), "Reverted");
    assert_eq!(Case::ordered(Order::Upgrade).sees(back).name(), "install hot 1");
}

#[test]
fn a_node_that_runs_its_old_version_has_rolled_back() {
    let unchanged = Case::ordered(Order::Revert).trial(TrialProgress::Begun);
    assert_eq!(unchanged.name(), "Reverted");
    // A first installation is rolled back once its files are gone.
    let mut first = Case::ordered(Order::Revert).first().trial(TrialProgress::Begun);
    assert_eq!(first.name(), "roll back by unplace");
    let fallback = RollbackProgress { begun: Some(RollbackStrategy::Unplace), ended: true, tried: vec![] };
    first.ledger.rollback = Some(Rollback { generation: GENERATION, fallback });
    assert_eq!(first.name(), "Reverted");
}

#[test]
fn only_an_installation_that_may_have_begun_with_a_stop_costs_a_restart() {
    type Change = fn(&mut Case);
    let cut_off = || Case::ordered(Order::Revert).by(Method::Restart).trial(TrialProgress::Begun);
    assert_eq!(cut_off().name(), "roll back by restart");
    let cases: [(&str, Change); 4] = [
        ("a relup stops nothing", |case| case.ledger.trial.as_mut().unwrap().method = Method::Hot),
        ("the driver refused", |case| {
            let progress = TrialProgress::Failed { reason: "no".to_owned(), accident: None };
            case.ledger.trial.as_mut().unwrap().progress = progress;
        }),
        ("it was restarted since", |case| {
            case.observation = Some(seen(Some(("0.1.0", "b")), Some("0.1.0")));
        }),
        ("it could not be restarted", |case| {
            let fallback = RollbackProgress {
                begun: None,
                ended: false,
                tried: vec![tried(RollbackStrategy::Restart); 3],
            };
            case.ledger.rollback = Some(Rollback { generation: GENERATION, fallback });
        }),
    ];
    for (why, change) in cases {
        let mut case = cut_off();
        change(&mut case);
        assert_eq!(case.name(), "Reverted", "{why}");
    }
}

#[test]
fn a_lost_ledger_costs_a_restart_if_the_installation_begins_with_a_stop() {
    let upgrade = Generation(GENERATION.0 - 1);
    let lost = |up_to| {
        let mut case = Case::ordered(Order::Revert).by(Method::Restart).touched(upgrade);
        case.ledger.lost_up_to = Some(up_to);
        case
    };
    assert_eq!(lost(upgrade).name(), "roll back by restart");
    assert_eq!(lost(upgrade).by(Method::Hot).name(), "Reverted", "a relup stops nothing");
    assert_eq!(lost(Generation(upgrade.0 - 1)).name(), "Reverted", "it was lost before");
}

#[test]
fn a_ledger_lost_during_a_rollback_costs_one_restart_whatever_the_method() {
    for method in [Method::Hot, Method::Overlap, Method::Restart] {
        let mut case = Case::ordered(Order::Revert).by(method).touched(Generation(GENERATION.0 - 1));
        case.ledger.lost_up_to = Some(GENERATION);
        assert_eq!(case.name(), "roll back by restart", "{method:?}");

        let begun = Some(RollbackStrategy::Restart);
        let fallback = RollbackProgress { begun, ended: true, tried: vec![] };
        case.ledger.rollback = Some(Rollback { generation: GENERATION, fallback });
        assert_eq!(case.name(), "Reverted", "{method:?}");
    }
}

/// 0.1.0 runs again in the VM boot that was hot upgraded. It is permanent, and evaluated from second 90 on.
fn went_back_hot() -> Case {
    let mut case = Case::ordered(Order::Revert).verified().sees(seen(Some(("0.1.0", "a")), Some("0.1.0")));
    case.ledger.trial.as_mut().unwrap().generation = Generation(GENERATION.0 - 1);
    let fallback = RollbackProgress { begun: Some(RollbackStrategy::RelupDown), ended: true, tried: vec![] };
    case.ledger.rollback = Some(Rollback { generation: GENERATION, fallback });
    case.memory.health_from = at(90);
    case
}

#[test]
fn an_app_that_is_unhealthy_after_a_relup_down_restarts_in_its_turn() {
    assert_eq!(went_back_hot().name(), "Reverted", "it is healthy");
    let unhealthy = went_back_hot().with_health(unhealthy());
    let Action::Effect(Effect::RollBack { strategy, fallback, unhealthy: is_unhealthy, .. }) =
        unhealthy.decide()
    else {
        panic!("{:?}", unhealthy.decide())
    };
    assert_eq!((strategy, is_unhealthy), (RollbackStrategy::Restart, true));
    let reason = "it reported success, but health check http failed: 500".to_owned();
    assert_eq!(fallback.tried, [TriedStrategy { strategy: RollbackStrategy::RelupDown, reason }]);
    let waits = unhealthy.at(Step::Reverting { generation: GENERATION, turn: Turn::Asked, tried: vec![] });
    assert_eq!(waits.name(), "wait for Turn");
}

#[test]
fn an_interrupted_restart_is_repeated_while_the_old_vm_boot_still_runs() {
    let mut case = went_back_hot();
    let restart = |ended| RollbackProgress {
        begun: Some(RollbackStrategy::Restart),
        ended,
        tried: vec![tried(RollbackStrategy::RelupDown)],
    };
    case.ledger.rollback.as_mut().unwrap().fallback = restart(false);
    assert_eq!(case.name(), "roll back by restart", "it is healthy, and may be stopping");
    case.ledger.rollback.as_mut().unwrap().fallback = restart(true);
    assert_eq!(case.name(), "Reverted");
    case.ledger.rollback.as_mut().unwrap().fallback = restart(false);
    assert_eq!(case.sees(seen(Some(("0.1.0", "b")), Some("0.1.0"))).name(), "Reverted");
}

#[test]
fn unknown_health_after_a_relup_down_causes_a_wait_and_not_a_failure() {
    let mut case = went_back_hot().with_health(unhealthy());
    case.memory.health_from = case.now;
    let deadline = case.rollout.spec.upgrade.progress_deadline;
    let until = case.now + deadline;
    assert_eq!(case.name(), "wait for Recovery", "that result was for 0.2.0");
    assert!(matches!(case.decide(), Action::Wait { until: Some(end), .. } if end == until));
    case.rollout.spec.upgrade.revert_deadline = deadline;
    let half = case.now + deadline / 2;
    assert!(
        matches!(case.decide(), Action::Wait { until: Some(end), .. } if end == half),
        "it would lose its turn"
    );
    case.now = half;
    assert_eq!(case.name(), "Reverted");
}

#[test]
fn health_matters_only_after_a_relup_down_that_may_have_harmed_it() {
    type Change = fn(&mut Case);
    let cases: [(&str, Change); 6] = [
        ("it was unhealthy before", |case| case.ledger.trial.as_mut().unwrap().was_healthy = false),
        ("it was restarted since", |case| {
            case.observation = Some(seen(Some(("0.1.0", "b")), Some("0.1.0")));
        }),
        ("nothing was rolled back", |case| case.ledger.rollback = None),
        ("that was an earlier rollback", |case| {
            case.ledger.rollback.as_mut().unwrap().generation = Generation(GENERATION.0 - 1);
        }),
        ("it could not be restarted", |case| {
            case.ledger.rollback.as_mut().unwrap().fallback.tried = vec![tried(RollbackStrategy::Restart); 3];
        }),
        ("its orphan rollback was reported", |case| case.memory.orphan_reported = Some(ROLLOUT)),
    ];
    for (why, change) in cases {
        let mut case = went_back_hot().with_health(unhealthy());
        change(&mut case);
        assert_eq!(case.name(), "Reverted", "{why}");
    }
    // The driver reported a failure, but the relup down succeeded after all.
    let mut late = went_back_hot().with_health(unhealthy());
    let fallback =
        RollbackProgress { begun: None, ended: false, tried: vec![tried(RollbackStrategy::RelupDown)] };
    late.ledger.rollback.as_mut().unwrap().fallback = fallback;
    assert_eq!(late.name(), "roll back by restart");
    // The node rolled back as an orphan, then received a rollback order.
    let mut orphan = went_back_hot().with_health(unhealthy());
    let fallback = orphan.ledger.rollback.take().unwrap().fallback;
    orphan.ledger.orphan = Some(OrphanRevert { rollout: ROLLOUT, fallback });
    assert_eq!(orphan.name(), "roll back by restart");
}

#[test]
fn earlier_health_is_recorded_before_the_first_installation_of_a_rollout() {
    let noted = |case: &Case| match case.decide() {
        Action::Effect(Effect::Install { trial, .. }) => trial.was_healthy,
        other => panic!("{other:?}"),
    };
    assert!(noted(&Case::ordered(Order::Upgrade)));
    assert!(!noted(&Case::ordered(Order::Upgrade).with_health(unhealthy())));
    assert!(!noted(&Case::ordered(Order::Upgrade).with_health(Verdict::Unknown)));
    let mut again = Case::ordered(Order::Commit).trial(TrialProgress::Begun).with_health(Verdict::Unknown);
    again.memory.placed = true;
    assert!(noted(&again), "it was healthy before the lost trial");
}
