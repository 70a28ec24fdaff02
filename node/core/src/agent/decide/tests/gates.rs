use super::{BAKE, Case, ROLLOUT, at, healthy};
use crate::agent::decide::{Input, activity, decide};
use crate::agent::ledger::TrialProgress;
use crate::gates::{Activity, Judgement};
use crate::ids::RolloutId;
use crate::samples::{boot, version};
use crate::spec::Gates;
use crate::state::app::Order;
use crate::state::finding::Finding;
use crate::state::purpose::Purpose;
use crate::state::rollout::{Phase, Step};
use std::sync::Arc;

const QUIET: Judgement = Judgement {
    rollout: ROLLOUT,
    failure: None,
    warnings: Vec::new(),
    is_undecided: false,
    is_pending: false,
};

fn baked() -> Case {
    Case::ordered(Order::Upgrade).verified().baking()
}

fn failing(case: Case) -> Case {
    Case { judgement: Some(Judgement { failure: Some(Finding::NoBaseline), ..QUIET }), ..case }
}

#[test]
fn a_gate_fails_a_node_until_the_commit_is_decided() {
    let committed = || Case::ordered(Order::Commit).verified().at(Step::Committed);
    for case in [
        baked(),
        baked().at(Step::Healthy { boot_nonce: boot("a") }),
        Case::ordered(Order::Drain).verified().at(Step::ReadyToCommit { boot_nonce: boot("a") }),
        committed().in_phase(Phase::Rolling),
    ] {
        assert!(matches!(activity(&case.input()), Activity::Trial(_)));
        assert_eq!(failing(case).name(), "failed Gate");
    }
    assert_eq!(activity(&committed().input()), Activity::Running(version("0.2.0")));
    assert_ne!(failing(committed()).name(), "failed Gate");
}

#[test]
fn only_a_new_revision_is_judged_and_only_in_format_12() {
    let changes: [fn(&mut Case); 4] = [
        |case| Arc::make_mut(&mut case.rollout.plan).purpose = Purpose::Rollback,
        |case| Arc::make_mut(&mut case.rollout.plan).purpose = Purpose::CatchUp,
        |case| case.app.committed = vec![version("0.2.0"), version("0.1.0")].into(),
        |case| case.judgement.as_mut().unwrap().rollout = RolloutId(7),
    ];
    for change in changes {
        let mut case = failing(baked());
        change(&mut case);
        assert_eq!(case.name(), "Healthy");
    }
    let case = failing(baked());
    assert_eq!(super::name(&decide(&Input { has_gates: false, ..case.input() })), "Healthy");
}

#[test]
fn samples_from_an_installation_or_a_rollback_belong_to_no_release() {
    for case in
        [Case::ordered(Order::Upgrade).trial(TrialProgress::Begun), Case::ordered(Order::Revert).verified()]
    {
        assert_eq!(activity(&case.input()), Activity::Changing);
    }
}

#[test]
fn an_undecided_crash_doubles_the_bake_and_a_pending_gate_holds_it() {
    let baked_for = |bakes: u64, judgement| {
        let case = baked().with_health(healthy(100 - bakes * BAKE.as_secs()));
        Case { judgement: Some(judgement), observed_at: at(100), ..case }.name()
    };
    assert_eq!(baked_for(1, QUIET), "Healthy");
    assert_eq!(baked_for(1, Judgement { is_undecided: true, ..QUIET }), "wait for Bake");
    assert_eq!(baked_for(2, Judgement { is_undecided: true, ..QUIET }), "Healthy");
    assert_eq!(baked_for(4, Judgement { is_pending: true, ..QUIET }), "wait for Bake");
}

#[test]
fn a_bake_waits_for_the_first_judgement_only_if_the_spec_demands_a_result() {
    let mut case = baked();
    assert_eq!(case.name(), "Healthy");
    case.rollout.spec.upgrade.gates = Some(Box::new(Gates { min_requests: 1, ..Gates::default() }));
    assert_eq!(case.name(), "wait for Bake");
}
