use super::{BAKE, Case, ROLLOUT, at, healthy};
use crate::agent::action::{Action, Attempt};
use crate::agent::decide::{activity, decide};
use crate::agent::ledger::TrialProgress;
use crate::gates::{Activity, Evidence, Judgement};
use crate::ids::Generation;
use crate::ids::RolloutId;
use crate::samples::{boot, node, version};
use crate::spec::{GateAction, Gates, Signal};
use crate::state::app::Order;
use crate::state::rollout::finding::{Exercise, Finding, Observed};
use crate::state::rollout::purpose::Purpose;
use crate::state::rollout::{Notes, Phase, Step};
use std::sync::Arc;
use std::time::Duration;

const QUIET: Judgement = Judgement {
    rollout: ROLLOUT,
    failure: None,
    warnings: Vec::new(),
    is_undecided: false,
    is_pending: false,
    observed: None,
    evidence: Evidence::Lacking,
    exercise: None,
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
fn a_catch_up_and_another_rollout_are_not_judged() {
    let changes: [fn(&mut Case); 2] = [
        |case| Arc::make_mut(&mut case.rollout.plan).purpose = Purpose::CatchUp,
        |case| case.judgement.as_mut().unwrap().rollout = RolloutId(7),
    ];
    for change in changes {
        let mut case = failing(baked());
        change(&mut case);
        assert_eq!(case.name(), "Healthy");
    }
}

#[test]
fn a_return_to_an_earlier_release_is_judged_by_outages_which_allow_downtime_accepts() {
    let changes: [fn(&mut Case); 2] = [
        |case| Arc::make_mut(&mut case.rollout.plan).purpose = Purpose::Rollback,
        |case| case.app.committed = vec![version("0.2.0"), version("0.1.0")].into(),
    ];
    for change in changes {
        for (allows_downtime, action) in [(false, GateAction::Fail), (true, GateAction::Warn)] {
            let mut case = baked();
            change(&mut case);
            Arc::make_mut(&mut case.rollout.plan).exemptions.allows_downtime = allows_downtime;
            let Activity::Trial(subject) = activity(&case.input()) else { panic!("it is not judged") };
            assert!(subject.goes_back);
            assert_eq!(subject.gates.action_in_outage(Signal::ServerErrors, true), action);
        }
    }
}

#[test]
fn samples_from_an_installation_or_a_rollback_are_not_part_of_a_baseline() {
    for case in
        [Case::ordered(Order::Upgrade).trial(TrialProgress::Begun), Case::ordered(Order::Revert).verified()]
    {
        assert_eq!(activity(&case.input()), Activity::Changing(version("0.2.0")));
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

/// The canary bakes for 30 s, and the other nodes for 10 s.
fn with_canary_bake(is_canary: bool, seconds: u64, judgement: Judgement) -> Case {
    let mut case = baked().with_health(healthy(100 - seconds));
    case.rollout.spec.upgrade.canary_bake = Some(3 * BAKE);
    Arc::make_mut(&mut case.rollout.plan).steps[0].canary = true;
    let mut other = Arc::clone(&case.rollout.nodes[&node(2)]);
    Arc::make_mut(&mut other).position = if is_canary { 2 } else { 0 };
    case.rollout.nodes.insert(node(1), other);
    Case { judgement: Some(judgement), observed_at: at(100), ..case }
}

#[test]
fn the_canary_and_the_other_nodes_each_have_their_own_bake() {
    for (is_canary, seconds) in [(true, 30), (false, 10)] {
        assert_eq!(with_canary_bake(is_canary, seconds - 1, QUIET).name(), "wait for Bake");
        let case = with_canary_bake(is_canary, seconds, QUIET);
        assert_eq!(case.name(), "Healthy");
        assert!(
            matches!(activity(&case.input()), Activity::Trial(subject) if subject.bake.as_secs() == seconds)
        );
    }
}

/// The node has this evidence, and the other one has these notes.
fn beside(is_canary: bool, seconds: u64, evidence: Evidence, notes: &Notes) -> String {
    let mut case = with_canary_bake(is_canary, seconds, Judgement { evidence, ..QUIET });
    let other = Arc::make_mut(case.rollout.nodes.get_mut(&node(1)).unwrap());
    other.notes = notes.clone();
    other.touched = (!is_canary).then_some(Generation(0));
    case.name()
}

#[test]
fn enough_evidence_ends_the_bake_of_the_canary_after_15_seconds() {
    assert_eq!(beside(true, 14, Evidence::Enough, &Notes::default()), "wait for Bake");
    assert_eq!(beside(true, 15, Evidence::Enough, &Notes::default()), "Healthy");
    assert_eq!(beside(true, 29, Evidence::Clean, &Notes::default()), "wait for Bake");
}

#[test]
fn the_evidence_of_the_canary_counts_for_the_other_nodes_unless_one_has_a_warning() {
    let shown =
        Notes { observed: Some(Observed { is_conclusive: true, ..Observed::default() }), ..Notes::default() };
    let warned = Notes { warnings: vec![Finding::NoBaseline], ..shown.clone() };
    assert_eq!(beside(false, 2, Evidence::Clean, &shown), "Healthy");
    assert_eq!(beside(false, 1, Evidence::Clean, &shown), "wait for Bake");
    assert_eq!(beside(false, 9, Evidence::Lacking, &shown), "wait for Bake");
    assert_eq!(beside(false, 9, Evidence::Clean, &Notes::default()), "wait for Bake");
    assert_eq!(beside(false, 9, Evidence::Enough, &warned), "wait for Bake");
}

#[test]
fn only_a_canary_announces_which_functions_have_run() {
    let exercise = Some(Exercise { changed: 1, ran: 1, not_run: Vec::new() });
    let mut case = with_canary_bake(true, 1, Judgement { exercise: exercise.clone(), ..QUIET });
    assert_eq!(case.name(), "announce");
    case.note(Notes { exercise, ..Notes::default() });
    assert_eq!(case.name(), "wait for Bake");
}

#[test]
fn an_undecided_crash_extends_a_short_bake_by_that_of_the_canary() {
    let after = |seconds| with_canary_bake(false, seconds, Judgement { is_undecided: true, ..QUIET }).name();
    assert_eq!(after(39), "wait for Bake");
    assert_eq!(after(40), "Healthy");
}

#[test]
fn a_full_bake_waits_for_the_first_judgement_only_if_the_spec_demands_a_result() {
    let mut case = baked();
    assert_eq!(case.name(), "Healthy");
    case.rollout.spec.upgrade.gates = Some(Box::new(Gates { min_requests: 1, ..Gates::default() }));
    assert_eq!(case.name(), "wait for Bake");
}

#[test]
fn a_bake_of_zero_waits_until_the_load_has_been_judged() {
    let mut case = Case { observed_at: at(100), ..baked().with_health(healthy(100)) };
    case.rollout.spec.upgrade.bake = Duration::ZERO;
    assert_eq!(case.name(), "wait for Bake");
    assert_eq!(Case { judgement: Some(QUIET), ..case }.name(), "Healthy");
}

#[test]
fn the_cluster_learns_what_the_gates_observed_once_and_before_the_verdict() {
    let observed = Some(Observed { crashes: Some(2), ..Observed::default() });
    for (failure, verdict) in [(None, "Healthy"), (Some(Finding::NoBaseline), "failed Gate")] {
        let mut case = Case { judgement: Some(Judgement { failure, observed, ..QUIET }), ..baked() };
        let Action::Attempt(Attempt::Announce { noted: Some(noted), observation, healthy, .. }) =
            decide(&case.input())
        else {
            panic!("{}", case.name())
        };
        assert_eq!(noted.notes.observed, observed);
        (case.instance.observed, case.instance.healthy) = (Some(observation), healthy);
        let node = case.input().node;
        let known = if verdict == "Healthy" { Some(Observed::default()) } else { observed };
        Arc::make_mut(case.rollout.nodes.get_mut(&node).unwrap()).notes.observed = known;
        assert_eq!(case.name(), verdict);
    }
}
