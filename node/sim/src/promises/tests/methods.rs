//! The promise `method`.

use super::*;
use relupd_core::checks::CheckName;
use relupd_core::driver::{Check, CheckResult};
use relupd_core::spec::MethodPolicy;

fn not_hot() -> Check {
    let result = CheckResult::NotHot { reason: "a changed record".to_owned(), remedy: String::new() };
    Check { name: CheckName::DERIVED, result }
}

/// Whether this report of a node with a planned hot upgrade breaks the promise.
fn is_wrong(policy: MethodPolicy, report: Report) -> bool {
    let mut rolling =
        with_rollout(state(Phase::Rolling, &healthy()), |rollout| rollout.spec.upgrade.method = policy);
    order(&mut rolling, 1, 3, Order::Upgrade);
    let command = Command::Report { node: node(1), app: app(), generation: Generation(3), report };
    by_command(command, &DONE, rolling.clone(), rolling).contains("method")
}

#[test]
fn a_node_that_stays_hot_against_a_check_is_found() {
    assert!(!is_wrong(MethodPolicy::Auto, Report::Prepared { method: Method::Hot, checks: vec![] }));
    assert!(is_wrong(MethodPolicy::Auto, Report::Prepared { method: Method::Hot, checks: vec![not_hot()] }));
}

#[test]
fn a_restart_against_the_policy_is_found() {
    let early = Report::Prepared { method: Method::Restart, checks: vec![not_hot()] };
    let late = Report::NeedsRestart { method: Method::Restart, check: not_hot() };
    for report in [early, late] {
        assert!(!is_wrong(MethodPolicy::Auto, report.clone()));
        assert!(is_wrong(MethodPolicy::Hot, report));
    }
}

#[test]
fn a_restart_under_an_order_to_upgrade_hot_is_found() {
    let is_found = |method| {
        let transition = Transition { method, ..nodes::transition() };
        let mut auditor = Auditor::new(1);
        let install = action::Effect::Install { transition, trial: nodes::trial(4) };
        nodes::begin(&mut auditor, &install, Some(250), true, Phase::Rolling);
        broken_by(auditor).contains("method")
    };
    assert!(!is_found(Method::Hot));
    assert!(is_found(Method::Restart));
}
