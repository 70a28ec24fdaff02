//! S4 to S6, S8, S10, S12 and S15: what nodes apply, do and report.

use super::*;
use relupd_core::agent::action::Attempt;
use relupd_core::agent::work::{NextTask, Task};
use relupd_core::driver::Purge;
use relupd_core::format::FactOrText;
use relupd_core::state::app::failing::Failing;
use relupd_core::state::rollout::{Cause, Failure, NodeProgress};

#[test]
fn s8_diverging_states_are_found() {
    let mut auditor = Auditor::new(1);
    let mut other = state(Phase::Rolling, &healthy());
    auditor.applied(AT, node(1), 1, None, &Arc::new(other.clone()), &Fleet::default());
    auditor.applied(AT, node(2), 1, None, &Arc::new(other.clone()), &Fleet::default());
    assert!(auditor.take_violations().is_empty());
    other.next.event += 1;
    auditor.applied(AT, node(3), 1, None, &Arc::new(other), &Fleet::default());
    assert_eq!(broken_by(auditor), BTreeSet::from(["S8"]));
}

#[test]
fn s8_an_unknown_snapshot_or_one_that_restores_another_state_is_found() {
    let digest = |text: &str| Digest::of(text.as_bytes());
    let restored_as = |written, state| {
        let mut auditor = Auditor::new(1);
        auditor.took_a_snapshot(node(1), None, digest("a"));
        auditor.restored(node(2), digest(written), digest(state));
        broken_by(auditor)
    };
    assert_eq!(restored_as("a", "a"), BTreeSet::new());
    assert_eq!(restored_as("a", "b"), BTreeSet::from(["S8"]));
    assert_eq!(restored_as("b", "b"), BTreeSet::from(["S8"]));
}

#[test]
fn s12_an_acknowledged_command_that_is_lost_or_replaced_is_found() {
    let held = Arc::new(state(Phase::Completed, &Step::Committed));
    let mut auditor = Auditor::new(1);
    auditor.answered(entry(1).id, &DONE);
    assert_eq!(broken_by(auditor), BTreeSet::from(["S12"]));

    let acknowledged = || {
        let mut auditor = Auditor::new(1);
        auditor.applied(AT, node(1), 1, Some((&entry(1), &DONE)), &held, &Fleet::default());
        auditor.answered(entry(1).id, &DONE);
        assert!(auditor.take_violations().is_empty());
        auditor
    };
    let mut replaced = acknowledged();
    replaced.applied(AT, node(2), 1, Some((&entry(2), &DONE)), &held, &Fleet::default());
    assert_eq!(broken_by(replaced), BTreeSet::from(["S12"]));
    let mut lost = acknowledged();
    lost.at_the_end(&[(node(2), 0, Arc::clone(&held))], &[], 0, &Fleet::default());
    assert_eq!(broken_by(lost), BTreeSet::from(["S12"]));
    let mut kept = acknowledged();
    kept.at_the_end(&[(node(1), 1, Arc::clone(&held))], &[], 0, &Fleet::default());
    assert_eq!(broken_by(kept), BTreeSet::new());
}

#[test]
fn s12_a_command_that_takes_effect_twice_is_found() {
    let mut after = state(Phase::Completed, &Step::Committed);
    let mut auditor = Auditor::new(1);
    auditor.applied(AT, node(1), 1, Some((&entry(1), &DONE)), &Arc::new(after.clone()), &Fleet::default());
    auditor.applied(AT, node(1), 2, Some((&entry(1), &DONE)), &Arc::new(after.clone()), &Fleet::default());
    assert!(auditor.take_violations().is_empty());
    after.next.event += 1;
    auditor.applied(AT, node(1), 3, Some((&entry(1), &DONE)), &Arc::new(after), &Fleet::default());
    assert_eq!(broken_by(auditor), BTreeSet::from(["S12"]));
}

#[test]
fn s12_a_read_that_misses_what_was_committed_before_it_is_found() {
    let mut auditor = Auditor::new(1);
    auditor.read(node(1), 7, 7);
    assert!(auditor.take_violations().is_empty());
    auditor.read(node(1), 6, 7);
    assert_eq!(broken_by(auditor), BTreeSet::from(["S12"]));
}

#[test]
fn s10_an_accepted_message_from_a_removed_node_is_found() {
    let attempt = ContactAttempt { from: node(1), to: node(2), refused: true, heard: false, answered: false };
    assert!(a_revoked_peer_changes_nothing_and_learns_nothing(attempt).is_none());
    let heard = ContactAttempt { heard: true, ..attempt };
    assert!(a_revoked_peer_changes_nothing_and_learns_nothing(heard).is_some());
    let member = ContactAttempt { refused: false, ..heard };
    assert!(a_revoked_peer_changes_nothing_and_learns_nothing(member).is_none());
}

/// Node 1 got order 3 at 100 s, and order 4 at 200 s.
fn ordered_twice() -> Auditor {
    let mut auditor = Auditor::new(1);
    for (index, generation) in [(1, 3), (2, 4)] {
        let mut state = state(Phase::Rolling, &healthy());
        order(&mut state, 1, generation, Order::Upgrade);
        auditor.applied(
            AT * u32::try_from(index).expect("small"),
            node(1),
            index,
            Some((&entry(u128::from(index)), &DONE)),
            &Arc::new(state),
            &Fleet::default(),
        );
    }
    auditor.take_violations();
    auditor
}

fn install(generation: u64) -> action::Effect {
    action::Effect::Install { transition: transition(), trial: trial(generation) }
}

pub(super) fn transition() -> Transition {
    let operation = "shop-install".to_owned();
    Transition {
        from: Some(version("1.0.0").into()),
        to: version("2.0.0").into(),
        method: Method::Hot,
        operation,
        hot: Default::default(),
    }
}

pub(super) fn trial(generation: u64) -> Trial {
    Trial {
        rollout: ROLLOUT,
        generation: Generation(generation),
        attempt: 1,
        crashes: 0,
        was_healthy: true,
        method: Method::Hot,
        boot_before: None,
        host_boot: String::new(),
        progress: TrialProgress::Begun,
        measured: None,
    }
}

/// The promises broken by this effect on node 1, whose newest order is 4.
fn begun(
    action: &action::Effect,
    read_asked_at: Option<u64>,
    noted: bool,
    phase: Phase,
) -> BTreeSet<&'static str> {
    let mut auditor = ordered_twice();
    begin(&mut auditor, action, read_asked_at, noted, phase);
    broken_by(auditor)
}

pub(super) fn begin(
    auditor: &mut Auditor,
    action: &action::Effect,
    read: Option<u64>,
    noted: bool,
    phase: Phase,
) {
    let mut effect = begun_effect(action, phase);
    effect.read_asked_at = read.map(Duration::from_secs);
    effect.on_disk.take_if(|_| !noted);
    auditor.begins(OperationId(1), &effect);
}

pub(super) fn begun_effect(action: &action::Effect, phase: Phase) -> BegunEffect {
    let mut applied = state(phase, &healthy());
    let newest = match action {
        action::Effect::Install { trial, .. } => trial.generation.0,
        _ => 4,
    };
    order(&mut applied, 1, newest, Order::Upgrade);
    BegunEffect {
        node: node(1),
        app: app(),
        action: action.clone(),
        applied: Arc::new(applied),
        read_asked_at: Some(Duration::from_secs(250)),
        contact_age: Duration::ZERO,
        noted_before: false,
        on_disk: Some(LedgerEntry { trial: Some(trial(newest)), ..LedgerEntry::default() }),
        truth: truth("1.0.0", "1.0.0"),
    }
}

#[test]
fn s4_a_relup_may_start_in_another_boot_only_if_the_vm_declined_it() {
    let twice = |is_declined: bool| {
        let mut auditor = Auditor::new(1);
        let mut effect = begun_effect(&install(4), Phase::Rolling);
        auditor.begins(OperationId(1), &effect);
        if is_declined {
            auditor.declined(node(1), &app());
        }
        let ProcessTruth::Up(vm) = &mut effect.truth.process else { panic!("the app is up") };
        vm.nonce = BootNonce("another boot".to_owned());
        auditor.begins(OperationId(2), &effect);
        broken_by(auditor)
    };
    assert_eq!(twice(false), BTreeSet::from(["S4"]));
    assert_eq!(twice(true), BTreeSet::new());
}

#[test]
fn s4_an_effect_whose_order_was_superseded_before_the_read_is_found() {
    let found = |generation, read| begun(&install(generation), read, true, Phase::Rolling);
    assert_eq!(found(4, Some(250)), BTreeSet::new());
    assert_eq!(found(3, Some(150)), BTreeSet::new());
    assert_eq!(found(3, Some(250)), BTreeSet::from(["S4"]));
    assert_eq!(found(4, None), BTreeSet::from(["S4"]));
}

#[test]
fn s4_an_effect_that_is_not_in_the_ledger_is_found() {
    assert_eq!(begun(&install(4), Some(250), false, Phase::Rolling), BTreeSet::from(["S4"]));
}

#[test]
fn s4_an_orphan_that_rolls_back_too_soon_or_after_the_decision_is_found() {
    let fallback = RollbackProgress::default();
    let by = Authority::Orphan(ROLLOUT);
    let back = action::Effect::RollBack {
        transition: transition(),
        strategy: RollbackStrategy::Restart,
        fallback,
        by,
        unhealthy: false,
    };
    // The policy in these tests is to hold.
    assert!(begun(&back, None, true, Phase::Rolling).contains("S4"));
    assert!(begun(&back, None, true, Phase::Committing { decided: true }).contains("S4"));
}

/// Seed 5917: the first rollback strategy had failed when contact returned. In another seed the host had refused even
/// the first strategy.
#[test]
fn s4_an_orphan_finishes_a_rollback_that_it_has_started() {
    let found = |noted_before: bool, alone: u64| {
        let mut applied = state(Phase::Rolling, &healthy());
        let rollout = Arc::make_mut(applied.rollouts.get_mut(&ROLLOUT).expect("a rollout"));
        let after = Duration::from_secs(15);
        rollout.spec.upgrade.orphan = Orphan::Revert { after, stagger: Duration::ZERO };
        let fallback =
            RollbackProgress { begun: Some(RollbackStrategy::Restart), ..RollbackProgress::default() };
        let ledger = LedgerEntry {
            orphan: Some(OrphanRevert { rollout: ROLLOUT, fallback: fallback.clone() }),
            ..LedgerEntry::default()
        };
        let by = Authority::Orphan(ROLLOUT);
        let mut auditor = Auditor::new(1);
        auditor.begins(
            OperationId(1),
            &BegunEffect {
                node: node(1),
                app: app(),
                action: action::Effect::RollBack {
                    transition: transition(),
                    strategy: RollbackStrategy::Restart,
                    fallback,
                    by,
                    unhealthy: false,
                },
                applied: Arc::new(applied),
                read_asked_at: None,
                contact_age: Duration::from_secs(alone),
                noted_before,
                on_disk: Some(ledger),
                truth: truth("1.0.0", "2.0.0"),
            },
        );
        broken_by(auditor)
    };
    assert_eq!(found(false, 15), BTreeSet::new());
    assert_eq!(found(false, 14), BTreeSet::from(["S4"]));
    assert_eq!(found(true, 0), BTreeSet::new());
}

#[test]
fn s4_a_repair_to_an_undecided_revision_is_found() {
    let repair = |text| action::Effect::Repair {
        decided: Some(version(text).into()),
        ordered: None,
        by: None,
        overlaps: false,
    };
    let found = |text| {
        let mut auditor = ordered_twice();
        let mut applied = state(Phase::Rolling, &healthy());
        order(&mut applied, 1, 4, Order::Commit);
        auditor.begins(
            OperationId(1),
            &BegunEffect {
                node: node(1),
                app: app(),
                action: repair(text),
                applied: Arc::new(applied),
                read_asked_at: None,
                contact_age: Duration::ZERO,
                noted_before: false,
                on_disk: None,
                truth: truth("1.0.0", "1.0.0"),
            },
        );
        broken_by(auditor)
    };
    assert_eq!(found("2.0.0"), BTreeSet::new());
    assert_eq!(found("1.0.0"), BTreeSet::from(["S4"]));
}

#[test]
fn s4_a_change_that_matches_no_operation_is_found() {
    let change = |to: &str| VersionChange {
        at: AT,
        what: ChangedVersion::Runs { from: Some(version("1.0.0").into()), to: Some(version(to).into()) },
        cause: ChangeCause::Operation(OperationId(1)),
    };
    let changed = |change: &VersionChange| {
        let mut auditor = ordered_twice();
        begin(&mut auditor, &install(4), Some(250), true, Phase::Rolling);
        auditor.changed(node(1), &app(), change);
        broken_by(auditor)
    };
    assert_eq!(changed(&change("2.0.0")), BTreeSet::new());
    assert_eq!(changed(&change("3.0.0")), BTreeSet::from(["S4"]));
    let other = VersionChange { cause: ChangeCause::Operation(OperationId(9)), ..change("2.0.0") };
    assert_eq!(changed(&other), BTreeSet::from(["S4"]));
}

#[test]
fn s4_a_report_that_answers_an_older_order_is_found() {
    let answers = |generation| {
        let mut state = state(Phase::Rolling, &upgrading());
        order(&mut state, 1, 3, Order::Upgrade);
        let mut auditor = Auditor::new(1);
        auditor.applied(
            AT,
            node(1),
            1,
            Some((&entry(1), &DONE)),
            &Arc::new(state.clone()),
            &Fleet::default(),
        );
        auditor.take_violations();
        let report = Report::Healthy { boot_nonce: boot() };
        let command =
            Command::Report { node: node(1), app: app(), generation: Generation(generation), report };
        let reported = Entry { command, ..entry(2) };
        auditor.applied(AT, node(1), 2, Some((&reported, &DONE)), &Arc::new(state), &Fleet::default());
        broken_by(auditor)
    };
    assert_eq!(answers(3), BTreeSet::new());
    assert_eq!(answers(2), BTreeSet::from(["S4"]));
}

/// The promises broken by this report of node 1.
fn reports(report: &Report, truth: &Truth) -> BTreeSet<&'static str> {
    reports_after(Duration::ZERO, report, truth)
}

fn reports_after(observation_took: Duration, report: &Report, truth: &Truth) -> BTreeSet<&'static str> {
    let mut applied = state(Phase::Rolling, &upgrading());
    order(&mut applied, 1, 4, Order::Upgrade);
    let mut auditor = Auditor::new(1);
    auditor.reports(&AgentReport {
        node: node(1),
        app: app(),
        report: report.clone(),
        applied: Arc::new(applied),
        truth: truth.clone(),
        clock_error: Duration::ZERO,
        observation_took,
    });
    broken_by(auditor)
}

#[test]
fn s6_a_verdict_on_another_boot_another_version_or_a_partial_bake_is_found() {
    let report = Report::Healthy { boot_nonce: boot() };
    let good = truth("1.0.0", "2.0.0");
    let with = |change: &dyn Fn(&mut VmTruth)| {
        let mut truth = good.clone();
        if let ProcessTruth::Up(vm) = &mut truth.process {
            change(vm);
        }
        reports(&report, &truth)
    };
    assert_eq!(with(&|_| {}), BTreeSet::new());
    assert_eq!(with(&|vm| vm.nonce = BootNonce("another".to_owned())), BTreeSet::from(["S6"]));
    assert_eq!(with(&|vm| vm.code = Some(version("1.0.0"))), BTreeSet::from(["S6"]));
    assert_eq!(with(&|vm| vm.ran_for = Duration::from_secs(5)), BTreeSet::from(["S6"]));
}

#[test]
fn s6_a_canary_with_only_the_short_bake_is_found() {
    // Node 1 is the planned canary. Every VM has run for a minute.
    let is_too_early = |number, change: fn(&mut NodeProgress)| {
        let mut applied = with_rollout(state(Phase::Rolling, &upgrading()), |rollout| {
            rollout.spec.upgrade.canary_bake = Some(Duration::from_secs(90));
            Arc::make_mut(&mut rollout.plan).steps[0].canary = true;
            change(samples::progress(rollout, 1));
        });
        order(&mut applied, number, 4, Order::Upgrade);
        let mut auditor = Auditor::new(1);
        auditor.reports(&AgentReport {
            node: node(number),
            app: app(),
            report: Report::Healthy { boot_nonce: boot() },
            applied: Arc::new(applied),
            truth: truth("1.0.0", "2.0.0"),
            clock_error: Duration::ZERO,
            observation_took: Duration::ZERO,
        });
        broken_by(auditor).contains("S6")
    };
    assert!(is_too_early(1, |_| {}));
    assert!(!is_too_early(2, |_| {}));
    assert!(is_too_early(2, |first| first.step = Step::Skipped { reason: told("removed") }));
    assert!(is_too_early(2, |first| first.failing = Some(Failing::Down)));
    assert!(!is_too_early(3, |first| first.failing = Some(Failing::Down)));
}

#[test]
fn s6_code_loaded_since_the_last_observation_is_excused() {
    let after = |milliseconds| {
        let since_patch = Some(Duration::from_millis(milliseconds));
        let mut truth = Truth { since_patch, ..truth("1.0.0", "2.0.0") };
        if let ProcessTruth::Up(vm) = &mut truth.process {
            vm.code = None;
        }
        reports(&Report::ReadyToCommit { boot_nonce: boot() }, &truth)
    };
    assert_eq!(after(2), BTreeSet::new());
    assert_eq!(after(500), BTreeSet::from(["S6"]));
}

#[test]
fn s5_s6_what_changes_during_a_slow_observation_is_excused() {
    let (age, [quick, slow]) = (Some(Duration::from_secs(2)), [1, 3].map(Duration::from_secs));
    let mut patched = Truth { since_patch: age, ..truth("1.0.0", "2.0.0") };
    if let ProcessTruth::Up(vm) = &mut patched.process {
        vm.code = None;
    }
    let torn = Truth { pointer_torn_for: age, permanent: None, ..truth("2.0.0", "2.0.0") };
    let ready = Report::ReadyToCommit { boot_nonce: boot() };
    for (report, truth, promise) in [(ready, patched, "S6"), (Report::Committed, torn, "S5")] {
        assert_eq!(reports_after(slow, &report, &truth), BTreeSet::new());
        assert_eq!(reports_after(quick, &report, &truth), BTreeSet::from([promise]));
    }
}

#[test]
fn s15_only_an_orphan_may_cancel_a_step_to_observe_its_app() {
    let (from, to) = (None, truth("2.0.0", "2.0.0").permanent.unwrap());
    let transition =
        Transition { from, to, method: Method::Hot, operation: String::new(), hot: Default::default() };
    let running = Attempt::Drain { transition, purge: Purge::Soft };
    let observe = NextTask::Begin(Task::Attempt(Attempt::Observe));
    for is_orphan in [false, true] {
        let inputs = [StepInputs::default(), StepInputs { is_orphan, ..StepInputs::default() }];
        let broken = a_step_is_not_canceled_for_being_slow(node(1), &running, &observe, inputs);
        assert_eq!(broken.is_none(), is_orphan);
    }
}

#[test]
fn s5_a_node_has_the_revision_that_it_reports() {
    assert_eq!(reports(&Report::Committed, &truth("2.0.0", "2.0.0")), BTreeSet::new());
    assert_eq!(reports(&Report::Committed, &truth("1.0.0", "2.0.0")), BTreeSet::from(["S5"]));
    let back = Report::Reverted { by: None, tried: vec![] };
    assert_eq!(reports(&back, &truth("1.0.0", "1.0.0")), BTreeSet::new());
    assert_eq!(reports(&back, &truth("1.0.0", "2.0.0")), BTreeSet::from(["S5"]));
}

#[test]
fn s5_a_report_based_on_an_observation_before_the_last_effect_is_found() {
    let saw = |boot_nonce| {
        let (old, new) = (Revision::from(version("1.0.0")), Revision::from(version("2.0.0")));
        let running = Running::Up { version: old.clone(), boot_nonce };
        let seen =
            Observation { permanent: Some(old), running, condition: Condition::Clean, old_instance: None };
        let cause = Cause::NotRunning { to: new, seemed_well: true, seen: Box::new(seen) };
        Report::Failed { failure: Failure::Verify { reason: FactOrText::Fact(cause) } }
    };
    assert_eq!(reports(&saw(boot()), &truth("1.0.0", "1.0.0")), BTreeSet::new());
    assert_eq!(reports(&saw(boot()), &truth("1.0.0", "2.0.0")), BTreeSet::from(["S5"]));
    let earlier = BootNonce("earlier".to_owned());
    assert_eq!(reports(&saw(earlier), &truth("1.0.0", "2.0.0")), BTreeSet::new());
}
