//! The promises `failing` and `skip`.

use super::*;
use relupd_core::format::FactOrText;
use relupd_core::spec::Unreachable;
use relupd_core::state::app::failing::Failing;
use relupd_core::state::command::Decision;
use relupd_core::state::rollout::purpose::Purpose;
use relupd_core::state::rollout::{Failure, HaltReason, LeftOut, NotReady, Refusal};

const DEAD: LeftOut = LeftOut::OutOfReach { silent_for: Duration::from_secs(20) };

#[test]
fn a_quarantine_for_the_failure_of_a_failing_node_is_found() {
    let is_found = |failing| {
        let failure = Failure::Health { check: "http".to_owned(), reason: "503".to_owned() };
        let halted = Phase::Halted { reason: HaltReason::NodeFailed { node: node(1), failure } };
        let before = with_rollout(state(halted, &healthy()), |rollout| {
            samples::progress(rollout, 1).failing = failing
        });
        let mut after = before.clone();
        let quarantine = Quarantine {
            name: "shop".parse().expect("a name"),
            version: version("2.0.0"),
            rollout: ROLLOUT,
            reason: told("did harm"),
            since: Default::default(),
        };
        after.quarantine.insert(release("2.0.0").manifest, quarantine);
        over(before, after, &Fleet::default()).contains("failing")
    };
    assert!(!is_found(None));
    assert!(is_found(Some(Failing::Unhealthy)));
}

#[test]
fn an_order_to_a_node_that_the_plan_skips_is_found() {
    let is_found = |step| {
        let before = with_rollout(state(Phase::Preparing, &Step::Planned), |rollout| {
            Arc::make_mut(&mut rollout.plan).steps[0].skip = Some(DEAD);
        });
        let after = with_rollout(before.clone(), |rollout| samples::progress(rollout, 1).step = step);
        over(before, after, &Fleet::default()).contains("skip")
    };
    assert!(!is_found(Step::Skipped { reason: FactOrText::Fact(DEAD) }));
    assert!(is_found(Step::Preparing { generation: Generation(1), cannot_fetch: None }));
}

fn is_wrong(decision: &Decision, change: fn(&mut Rollout)) -> bool {
    let preparing = with_rollout(state(Phase::Preparing, &Step::Planned), change);
    let command = Command::Decide { rollout: ROLLOUT, sequence: 1, decisions: vec![decision.clone()] };
    by_command(command, &DONE, preparing.clone(), preparing).contains("skip")
}

fn rolls_back(rollout: &mut Rollout) {
    Arc::make_mut(&mut rollout.plan).purpose = Purpose::Rollback;
    rollout.failing_first = true;
}

fn rolls_back_but_refuses(rollout: &mut Rollout) {
    rolls_back(rollout);
    rollout.spec.upgrade.explicit.unreachable = true;
}

#[test]
fn a_dead_host_that_is_skipped_without_consent_is_found() {
    let skip = Decision::Skip { node: node(1), reason: FactOrText::Fact(DEAD) };
    assert!(is_wrong(&skip, |_| {}));
    assert!(is_wrong(&skip, rolls_back_but_refuses));
    assert!(!is_wrong(&skip, rolls_back));
    assert!(!is_wrong(&skip, |rollout| rollout.spec.upgrade.unreachable = Unreachable::Skip));
    assert!(!is_wrong(&skip, |rollout| Arc::make_mut(&mut rollout.plan).steps[0].skip = Some(DEAD)));
}

#[test]
fn a_dead_host_that_refuses_a_rollback_is_found_unless_the_spec_says_so() {
    let reason = FactOrText::Fact(NotReady::OutOfReach);
    let refusal = Refusal { node: Some(node(1)), check: "reach".to_owned(), reason, remedy: String::new() };
    let refuse = Decision::Refuse { reasons: vec![refusal] };
    assert!(is_wrong(&refuse, rolls_back));
    assert!(!is_wrong(&refuse, rolls_back_but_refuses));
    assert!(!is_wrong(&refuse, |_| {}));
}
