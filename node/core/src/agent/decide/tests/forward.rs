//! Upgrading and draining.

use super::{BAKE, Case, at, healthy, seen, torn, unhealthy};
use crate::agent::action::{Action, Attempt, Effect, WaitingFor};
use crate::agent::ledger::TrialProgress;
use crate::agent::memory::Lingering;
use crate::driver::{Condition, Liveness, Measured, Method, Observation, Purge, Running};
use crate::format::FactOrText;
use crate::health::Verdict;
use crate::samples::{boot, told};
use crate::spec::{MethodPolicy, OldCode};
use crate::state::app::Order;
use crate::state::command::Report;
use crate::state::rollout::{Cause, Failure, Notes, Phase, Stage, Step};
use std::time::Duration;

const ORDERS: [Order; 5] = [Order::Prepare, Order::Upgrade, Order::Drain, Order::Commit, Order::Revert];

fn up(nonce: &str) -> Liveness {
    Liveness::Up { boot_nonce: boot(nonce) }
}

#[test]
fn an_unknown_state_is_observed_again_under_every_order() {
    let mute = Running::Unknown { reason: "no answer".to_owned() };
    let unknown = Condition::Unknown { reason: "no answer".to_owned() };
    let usual = seen(Some(("0.1.0", "a")), Some("0.1.0"));
    for order in ORDERS {
        assert_eq!(
            Case::ordered(order).unobserved().decide(),
            Action::Attempt(Attempt::Observe),
            "{order:?}"
        );
        for found in [
            Observation { running: mute.clone(), ..usual.clone() },
            Observation { condition: unknown.clone(), ..usual.clone() },
        ] {
            let mut case = Case::ordered(order).sees(found.clone());
            case.instance.healthy = None;
            assert_eq!(case.decide(), Action::Attempt(Attempt::Observe), "{order:?} {found:?}");
        }
    }
}

#[test]
fn a_verdict_needs_an_observation_that_is_at_least_as_recent() {
    let mut baked = Case::ordered(Order::Upgrade).verified();
    assert_eq!(baked.name(), "Healthy");
    // Healthy since 60, so the bake ends at 70. An observation at 65 is too old.
    baked.observed_at = at(65);
    assert_eq!(baked.name(), "observe");
    baked.observed_at = at(60) + BAKE;
    assert_eq!(baked.name(), "Healthy");
    let mut drained = Case::ordered(Order::Drain).verified();
    drained.memory.drained = Some(boot("a"));
    assert_eq!(drained.name(), "ReadyToCommit");
    assert_eq!(drained.unobserved().name(), "observe");
    let elsewhere = Case::ordered(Order::Upgrade).verified().sees(seen(Some(("0.1.0", "a")), Some("0.1.0")));
    assert_eq!(elsewhere.name(), "observe", "liveness and the observation disagree");
}

#[test]
fn modules_loaded_from_outside_fail_the_node() {
    for order in [Order::Upgrade, Order::Drain] {
        let mixed = Observation {
            running: Running::Unknown { reason: "modules of several releases".to_owned() },
            condition: Condition::MixedCode { detail: "shop is of 0.3.0".to_owned() },
            ..seen(Some(("0.2.0", "a")), Some("0.1.0"))
        };
        assert_eq!(Case::ordered(order).verified().sees(mixed).name(), "failed Verify", "{order:?}");
    }
}

#[test]
fn an_adoption_waits_for_a_process_that_relupd_may_not_stop() {
    let found =
        |reason: String| Observation { running: Running::Unknown { reason }, ..seen(None, Some("0.1.0")) };
    let adopt = |found| Case::ordered(Order::Upgrade).by(Method::Restart).sees(found);
    assert_eq!(adopt(found("process 7 is running".to_owned())).name(), "install restart 1");
    let of_another = found("process 7, started as 0.1.0, is running; relupd may not stop it".to_owned());
    assert_eq!(of_another.process_to_stop(), Some(7));
    assert_eq!(adopt(of_another).decide(), Action::Attempt(Attempt::Observe));
}

#[test]
fn an_upgrade_starts_only_from_the_planned_version() {
    let fit = seen(Some(("0.1.0", "a")), Some("0.1.0"));
    for (found, method, expected) in [
        (fit.clone(), Method::Hot, "install hot 1"),
        (fit.clone(), Method::Restart, "install restart 1"),
        (torn(fit), Method::Hot, "failed Install"),
        // After a reboot the old version may not be up yet.
        (seen(None, Some("0.1.0")), Method::Hot, "start"),
        (seen(None, Some("0.1.0")), Method::Restart, "install restart 1"),
        (seen(Some(("0.3.0", "a")), Some("0.3.0")), Method::Hot, "failed Install"),
        (seen(Some(("0.1.0", "a")), Some("0.2.0")), Method::Hot, "failed Install"),
        // It is already running, e.g. after a crash, so it is verified and not installed.
        (seen(Some(("0.2.0", "a")), Some("0.1.0")), Method::Hot, "verify"),
    ] {
        assert_eq!(
            Case::ordered(Order::Upgrade).by(method).sees(found.clone()).name(),
            expected,
            "{found:?}"
        );
    }
    assert_eq!(Case::ordered(Order::Upgrade).first().name(), "install first 1");
    let down = |found: Observation, start_failures| {
        let mut case = Case::ordered(Order::Upgrade).sees(found);
        case.memory.start_failures = start_failures;
        case.name()
    };
    assert_eq!(down(seen(None, Some("0.1.0")), 2), "start");
    assert_eq!(down(seen(None, Some("0.1.0")), 3), "failed Install", "it does not come up");
    assert_eq!(down(torn(seen(None, Some("0.1.0"))), 0), "failed Install");
    assert_eq!(down(seen(None, Some("0.3.0")), 0), "failed Install");
    let mut lost = Case::ordered(Order::Upgrade);
    lost.ledger.lost_up_to = Some(super::GENERATION);
    assert_eq!(lost.name(), "failed Install", "it may have started before");
}

#[test]
fn the_running_version_shows_how_an_installation_ended() {
    for (found, method, expected) in [
        // Same operation id and same VM boot: the driver attaches.
        (seen(Some(("0.1.0", "a")), Some("0.1.0")), Method::Hot, "install hot 1"),
        (seen(Some(("0.1.0", "b")), Some("0.1.0")), Method::Hot, "failed VmDied"),
        (seen(Some(("0.1.0", "b")), Some("0.1.0")), Method::Restart, "failed VmDied"),
        (seen(None, Some("0.1.0")), Method::Hot, "failed VmDied"),
        (seen(None, Some("0.1.0")), Method::Restart, "install restart 1"),
        (seen(Some(("0.2.0", "a")), Some("0.1.0")), Method::Hot, "verify"),
        (seen(Some(("0.2.0", "b")), Some("0.1.0")), Method::Restart, "verify"),
        (seen(Some(("0.3.0", "a")), Some("0.1.0")), Method::Hot, "failed Verify"),
    ] {
        let case = Case::ordered(Order::Upgrade).by(method).trial(TrialProgress::Begun).sees(found.clone());
        assert_eq!(case.name(), expected, "{method} {found:?}");
    }
    let mut rebooted = Case::ordered(Order::Upgrade).by(Method::Restart).trial(TrialProgress::Begun);
    rebooted.ledger.trial.as_mut().unwrap().host_boot = "an earlier boot".to_owned();
    assert_eq!(rebooted.sees(seen(None, Some("0.1.0"))).name(), "failed VmDied");
    let mut lied = Case::ordered(Order::Upgrade).trial(TrialProgress::Begun);
    lied.memory.installed = true;
    assert_eq!(lied.name(), "failed Verify", "the driver reported success, but the old version runs");
    let refused = TrialProgress::Failed { reason: "no relup".to_owned(), accident: None };
    for found in [seen(Some(("0.1.0", "a")), Some("0.1.0")), seen(Some(("0.2.0", "a")), Some("0.1.0"))] {
        let case = Case::ordered(Order::Upgrade).trial(refused.clone()).sees(found);
        assert_eq!(case.name(), "failed Install", "it is never started again");
    }
}

#[test]
fn health_must_hold_for_the_whole_bake_after_verification() {
    let baking = |since: u64, health_from: u64| {
        let step = Step::Upgrading { generation: super::GENERATION, stage: Stage::Baking };
        let mut case = Case::ordered(Order::Upgrade).verified().with_health(healthy(since)).at(step);
        case.memory.health_from = at(health_from);
        case.decide()
    };
    let wait = |until: u64| Action::Wait { until: Some(at(until)), reason: WaitingFor::Bake };
    assert_eq!(BAKE.as_secs(), 10);
    assert_eq!(super::name(&baking(90, 50)), "Healthy");
    assert_eq!(baking(91, 50), wait(101));
    assert_eq!(baking(60, 95), wait(105), "health before verification does not count");
    let mut stale = Case::ordered(Order::Upgrade).verified().with_health(unhealthy());
    stale.health.judged_at = at(49);
    assert_eq!(stale.name(), "stage Baking", "the old version's health does not apply");
    assert_eq!(stale.said(Report::Stage { stage: Stage::Baking }).name(), "wait for Health");
}

#[test]
fn a_bake_never_ends_healthy_while_the_newest_round_has_failed() {
    let step = Step::Upgrading { generation: super::GENERATION, stage: Stage::Baking };
    let mut baked = Case::ordered(Order::Upgrade).verified().with_health(healthy(60)).at(step);
    assert_eq!(baked.name(), "Healthy");
    baked.health.failing_since = Some(at(99));
    assert_eq!(baked.name(), "wait for Health", "neither unhealthy yet nor proven healthy");
    let mut ready = Case::ordered(Order::Drain).verified();
    ready.memory.drained = Some(boot("a"));
    ready.health.failing_since = Some(at(99));
    assert_eq!(ready.name(), "wait for Health");
}

#[test]
fn a_dead_vm_is_reported_at_once_in_every_step_that_watches() {
    let healthy_report = Report::Healthy { boot_nonce: boot("a") };
    let ready_report = Report::ReadyToCommit { boot_nonce: boot("a") };
    for (order, said) in [
        (Order::Upgrade, None),
        (Order::Upgrade, Some(healthy_report)),
        (Order::Drain, None),
        (Order::Drain, Some(ready_report)),
    ] {
        for liveness in [Liveness::Down, up("b")] {
            // No observation is needed.
            let mut case = Case::ordered(order).verified().unobserved().liveness(liveness);
            case.memory.answered = said.clone();
            assert_eq!(case.name(), "failed VmDied", "{order:?} {said:?}");
        }
        let mut case = Case::ordered(order).verified().with_health(unhealthy());
        case.memory.answered = said.clone();
        assert_eq!(case.name(), "failed Health", "{order:?} {said:?}");
    }
}

#[test]
fn an_observation_decides_until_liveness_has_shown_the_new_vm_boot() {
    let mut case = Case::ordered(Order::Upgrade).verified().liveness(up("of the old VM")).unobserved();
    case.memory.boot_seen = false;
    assert_eq!(case.decide(), Action::Attempt(Attempt::Observe));
    let case = case.sees(seen(Some(("0.2.0", "a")), Some("0.1.0")));
    assert_ne!(case.name(), "failed VmDied");
    let case = case.sees(seen(Some(("0.1.0", "b")), Some("0.1.0")));
    assert_eq!(case.name(), "failed VmDied");
    let case = Case::ordered(Order::Upgrade).verified().liveness(Liveness::Unknown).unobserved();
    assert_eq!(case.decide(), Action::Attempt(Attempt::Observe));
}

#[test]
fn drain_reports_only_for_the_verified_vm_boot() {
    let mut case = Case::ordered(Order::Drain).verified();
    assert_eq!(case.name(), "drain");
    case.memory.drained = Some(boot("b"));
    assert_eq!(case.name(), "drain");
    case.memory.drained = Some(boot("a"));
    assert_eq!(
        case.decide(),
        Action::Attempt(Attempt::Report {
            generation: super::GENERATION,
            report: Report::ReadyToCommit { boot_nonce: boot("a") },
        })
    );
    let case = Case::ordered(Order::Drain).verified().with_health(Verdict::Unknown);
    assert_eq!(case.name(), "wait for Health");
    assert_eq!(Case::ordered(Order::Drain).name(), "failed VmDied", "the trial is gone");
}

#[test]
fn after_its_report_an_order_causes_no_more_actions() {
    let failed = || Report::Failed { failure: Failure::Commit { reason: told("") } };
    for (case, expected) in [
        (Case::ordered(Order::Prepare).at(Step::Prepared { checks: vec![] }), "wait for Nothing"),
        (Case::ordered(Order::Prepare).at(Step::PrepareFailed { checks: vec![] }), "wait for Nothing"),
        (
            Case::ordered(Order::Upgrade).verified().at(Step::Healthy { boot_nonce: boot("a") }),
            "wait for Order",
        ),
        (Case::ordered(Order::Upgrade).verified().said(failed()), "wait for Order"),
        (
            Case::ordered(Order::Drain).verified().at(Step::ReadyToCommit { boot_nonce: boot("a") }),
            "wait for Order",
        ),
        (
            Case::ordered(Order::Commit).sees(seen(Some(("0.2.0", "a")), Some("0.2.0"))).at(Step::Committed),
            "wait for Nothing",
        ),
        (Case::ordered(Order::Revert).at(Step::Reverted { by: None }), "wait for Nothing"),
        (Case::idle(), "wait for Nothing"),
    ] {
        assert_eq!(case.name(), expected);
    }
}

#[test]
fn the_end_of_a_rollout_cancels_orders_that_start_a_trial() {
    for order in [Order::Prepare, Order::Upgrade, Order::Drain] {
        let ended = Case::ordered(order).in_phase(Phase::Completed);
        assert_eq!(ended.name(), "wait for Nothing", "{order:?}");
    }
}

fn milliseconds(count: u64) -> Duration {
    Duration::from_millis(count)
}

#[test]
fn a_restart_that_follows_a_hot_upgrade_replaces_the_vm_that_runs_the_new_version() {
    let mut case = Case::ordered(Order::Upgrade).verified();
    case.instance.assignment.as_mut().unwrap().method = Method::Restart;
    let Action::Effect(Effect::Install { trial, .. }) = case.decide() else { panic!("{}", case.name()) };
    assert!(trial.replaces(&boot("a")));
    // The daemon has crashed before it stopped the VM.
    case.ledger.trial = Some(trial);
    assert!(matches!(case.decide(), Action::Effect(Effect::Install { .. })), "{}", case.name());
}

#[test]
fn without_the_proxy_a_slow_client_in_old_code_gets_the_whole_progress_deadline() {
    let is_waiting = |spec: &str| {
        let mut case = Case::ordered(Order::Upgrade).verified().with_health(healthy(30));
        let text = format!("name = 'shop'\nupgrade.bake = '1s'\nupgrade.old_code_wait = '10s'\n{spec}");
        case.rollout.spec = crate::spec::parse(&text).unwrap();
        case.memory.health_from = at(30);
        case.memory.drained = None;
        case.memory.lingering = Some(Lingering { since: at(45), processes: vec!["a client".to_owned()] });
        !matches!(case.decide(), Action::Attempt(Attempt::Preflight { .. }))
    };
    assert!(is_waiting(""));
    assert!(!is_waiting("upgrade.progress_deadline = '50s'"));
    assert!(
        !is_waiting("upgrade.progress_deadline = '70s'\nhealth.start_grace = '1s'"),
        "the leader would halt first"
    );
    assert!(!is_waiting("proxy.ports = [4000]"));
}

/// A draining node at second 100; a process has run old code since second 90.
fn draining(policy: OldCode, wait: Duration) -> Case {
    let mut case = Case::ordered(Order::Drain).verified();
    let processes = vec!["<0.1.0> in shop_routes".to_owned()];
    case.rollout.spec.upgrade.hot.old_code = policy;
    case.rollout.spec.upgrade.hot.old_code_wait = wait;
    case.memory.lingering = Some(Lingering { since: at(90), processes });
    case
}

fn reported(case: &Case) -> Notes {
    match case.decide() {
        Action::Attempt(Attempt::Announce { noted: Some(noted), .. }) => noted.notes,
        action => panic!("{action:?}"),
    }
}

#[test]
fn processes_in_old_code_are_reported_once_and_waited_for() {
    for policy in [OldCode::Wait, OldCode::Revert, OldCode::Kill] {
        let mut case = draining(policy, Duration::from_secs(11));
        // The report needs an observation from after the order.
        let found = case.observation.take();
        assert_eq!(case.decide(), Action::Attempt(Attempt::Observe));
        case.observation = found;
        let notes = reported(&case);
        assert_eq!(notes.old_code, ["<0.1.0> in shop_routes"]);
        case.note(notes);
        assert!(
            matches!(case.decide(), Action::Attempt(Attempt::Drain { purge: Purge::Soft, .. })),
            "{policy:?}"
        );
    }
}

#[test]
fn after_old_code_wait_the_policy_decides_about_processes_in_old_code() {
    let over = Duration::from_secs(10);
    let mut waits = draining(OldCode::Wait, over);
    waits.note(reported(&waits));
    assert!(matches!(waits.decide(), Action::Attempt(Attempt::Drain { purge: Purge::Soft, .. })));
    assert!(matches!(
        draining(OldCode::Kill, over).decide(),
        Action::Attempt(Attempt::Drain { purge: Purge::Brutal, .. })
    ));
    match draining(OldCode::Revert, over).decide() {
        Action::Attempt(Attempt::Report {
            report: Report::Failed { failure: Failure::Commit { reason } },
            ..
        }) => {
            let processes = vec!["<0.1.0> in shop_routes".to_owned()];
            assert_eq!(reason, FactOrText::Fact(Cause::OldCode { after: over, processes }));
        }
        action => panic!("{action:?}"),
    }
}

#[test]
fn a_node_that_suspended_a_process_for_too_long_has_failed() {
    for (measured, limit, expected) in [
        (Some(51), Some(50), "failed Verify"),
        (Some(50), Some(50), "wait for Bake"),
        (Some(5000), None, "wait for Bake"),
        // An unknown suspension may have been too long.
        (None, Some(50), "failed Verify"),
        (None, None, "wait for Bake"),
    ] {
        let mut case = Case::ordered(Order::Upgrade).verified();
        let longest = |ms| Measured { longest_suspend: milliseconds(ms), ..Measured::default() };
        let measured = measured.map(longest);
        case.rollout.spec.upgrade.bake = Duration::from_secs(1000);
        case.rollout.spec.upgrade.hot.max_suspend = limit.map(milliseconds);
        case.ledger.trial.as_mut().unwrap().measured = measured.clone().map(Box::new);
        case.note(Notes { measured: measured.clone(), ..Notes::default() });
        assert_eq!(case.baking().name(), expected, "{measured:?} {limit:?}");
    }
}

#[test]
fn the_measured_cost_is_reported_and_kept() {
    let measured = Measured { suspended: 3, ..Measured::default() };
    let mut case = Case::ordered(Order::Upgrade).verified().baking();
    case.rollout.spec.upgrade.bake = Duration::from_secs(1000);
    case.ledger.trial.as_mut().unwrap().measured = Some(Box::new(measured.clone()));
    let notes = reported(&case);
    assert_eq!(notes.measured, Some(measured));
    // Without its ledger the node has nothing better to report.
    case.note(notes);
    case.ledger.trial.as_mut().unwrap().measured = None;
    assert_eq!(case.name(), "wait for Bake");
}

#[test]
fn a_hot_upgrade_that_is_declined_late_is_checked_and_reported_as_a_restart() {
    let mut case = Case::ordered(Order::Upgrade);
    case.memory.needs_restart = Some("a process loops".to_owned());
    let action = case.decide();
    assert!(
        matches!(&action, Action::Attempt(Attempt::Preflight { transition }) if transition.method == Method::Restart)
    );
    case.memory.checks = Some(Vec::new());
    assert_eq!(case.name(), "NeedsRestart");
    case.rollout.spec.upgrade.method = MethodPolicy::Hot;
    assert_eq!(case.name(), "failed Install");
}
