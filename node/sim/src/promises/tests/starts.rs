//! The promises `proposal` and `freeze`.

use super::*;
use relupd_core::ids::PlanId;
use relupd_core::spec::{AppSpec, MethodPolicy};
use relupd_core::state::app::Freeze;
use relupd_core::state::rejection::Rejection;
use relupd_core::state::rollout::Proposal;
use relupd_core::state::rollout::purpose::Purpose;

const START: Command = Command::StartRollout { plan: PlanId(1) };
const STARTED: Outcome = Ok(Applied::Rollout(ROLLOUT));

/// The states before and after the start of the changed rollout.
fn around_start(change: impl FnOnce(&mut Rollout)) -> (ClusterState, ClusterState) {
    let after = with_rollout(state(Phase::Preparing, &Step::Planned), change);
    let mut before = after.clone();
    before.plans.insert(PlanId(1), Arc::clone(&after.rollouts[&ROLLOUT].plan));
    before.rollouts.clear();
    before.apps.get_mut(&app()).expect("the app").rollout = None;
    (before, after)
}

fn with_spec(mut state: ClusterState, spec: &AppSpec) -> ClusterState {
    state.apps.get_mut(&app()).expect("the app").spec = spec.clone();
    state
}

fn frozen(mut state: ClusterState) -> ClusterState {
    let freeze = Freeze { reason: "a sale".to_owned(), by: entry(1).actor, since: Default::default() };
    state.apps.get_mut(&app()).expect("the app").freeze = Some(Arc::new(freeze));
    state
}

fn changed_spec() -> AppSpec {
    let mut spec = samples::spec();
    spec.environment.insert("MODE".to_owned(), "new".to_owned());
    spec
}

/// A deploy of `changed_spec` with `--restart`, whose rollout has this method.
fn deploy(method: MethodPolicy) -> (ClusterState, ClusterState) {
    around_start(|rollout| {
        let proposal = Proposal { method: Some(MethodPolicy::Restart), ..Proposal::of(changed_spec()) };
        Arc::make_mut(&mut rollout.plan).proposal = Some(Arc::new(proposal));
        rollout.spec = changed_spec();
        rollout.spec.upgrade.method = method;
    })
}

#[test]
fn a_deploy_that_does_not_apply_or_follow_exactly_its_spec_is_found() {
    let is_found = |method, applied: &AppSpec| {
        let (before, after) = deploy(method);
        by_command(START, &STARTED, before, with_spec(after, applied)).contains("proposal")
    };
    assert!(!is_found(MethodPolicy::Restart, &changed_spec()));
    assert!(is_found(MethodPolicy::Restart, &samples::spec()));
    assert!(is_found(MethodPolicy::Auto, &changed_spec()));
    let mut with_method = changed_spec();
    with_method.upgrade.method = MethodPolicy::Restart;
    assert!(is_found(MethodPolicy::Restart, &with_method));
}

#[test]
fn a_spec_that_changes_without_being_applied_or_deployed_is_found() {
    let (before, _) = deploy(MethodPolicy::Restart);
    let is_found = |command, outcome: &Outcome| {
        let after = with_spec(before.clone(), &changed_spec());
        by_command(command, outcome, before.clone(), after).contains("proposal")
    };
    assert!(!is_found(Command::ApplyApp { spec: changed_spec() }, &DONE));
    assert!(is_found(START, &Err(Rejection::NoSuchApp(app()))));
    assert!(is_found(Command::Resume { rollout: ROLLOUT }, &DONE));
}

#[test]
fn a_start_during_a_freeze_is_found_unless_it_is_exempt_or_overridden() {
    let is_found = |command, purpose| {
        let (before, after) = around_start(|rollout| Arc::make_mut(&mut rollout.plan).purpose = purpose);
        by_command(command, &STARTED, frozen(before), frozen(after)).contains("freeze")
    };
    assert!(is_found(START, Purpose::Roll));
    assert!(!is_found(START, Purpose::Rollback));
    assert!(!is_found(START, Purpose::CatchUp));
    assert!(!is_found(
        Command::OverrideAndStart { plan: PlanId(1), reason: "a fix".to_owned() },
        Purpose::Roll
    ));
}

#[test]
fn a_freeze_that_stops_a_rollback_or_a_catch_up_is_found() {
    let is_found = |purpose| {
        let (before, _) = around_start(|rollout| Arc::make_mut(&mut rollout.plan).purpose = purpose);
        let refused = Err(Rejection::Frozen { app: app(), reason: "a sale".to_owned() });
        by_command(START, &refused, frozen(before.clone()), frozen(before)).contains("freeze")
    };
    assert!(!is_found(Purpose::Roll));
    assert!(is_found(Purpose::Rollback));
    assert!(is_found(Purpose::CatchUp));
}

#[test]
fn a_freeze_that_ends_without_an_operator_is_found() {
    let rolling = state(Phase::Rolling, &healthy());
    let is_found =
        |command| by_command(command, &DONE, frozen(rolling.clone()), rolling.clone()).contains("freeze");
    assert!(!is_found(Command::SetFreeze { app: app(), reason: None }));
    assert!(is_found(Command::Resume { rollout: ROLLOUT }));
}

#[test]
fn a_rollout_that_treats_failing_nodes_against_its_command_or_spec_is_found() {
    let is_found = |purpose, already_unhealthy, failing_first| {
        let (before, after) = around_start(|rollout| {
            Arc::make_mut(&mut rollout.plan).purpose = purpose;
            (rollout.spec.upgrade.already_unhealthy, rollout.failing_first) =
                (already_unhealthy, failing_first);
        });
        by_command(START, &STARTED, before, after).contains("failing")
    };
    for (purpose, policy, goes_first) in [
        (Purpose::Roll, AlreadyUnhealthy::Refuse, false),
        (Purpose::CatchUp, AlreadyUnhealthy::Refuse, true),
        (Purpose::CatchUp, AlreadyUnhealthy::Skip, false),
        (Purpose::Rollback, AlreadyUnhealthy::Skip, true),
    ] {
        assert!(!is_found(purpose.clone(), policy, goes_first), "{purpose:?}, {policy:?}");
        assert!(is_found(purpose.clone(), policy, !goes_first), "{purpose:?}, {policy:?}");
    }
}
