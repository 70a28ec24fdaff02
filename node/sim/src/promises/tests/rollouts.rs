//! S1 to S3, S5 to S7, S9 and S11: what rollouts do, and how they end.

use super::*;
use relupd_core::format::FactOrText;
use relupd_core::state::app::failing::Failing;
use relupd_core::state::rollout::purpose::Purpose;
use relupd_core::state::rollout::{Because, Plan};

#[test]
fn s1_two_rollouts_of_an_app_are_found() {
    let mut twice = state(Phase::Rolling, &healthy());
    let second = Rollout { id: RolloutId(2), ..twice.rollouts[&ROLLOUT].as_ref().clone() };
    assert_eq!(over(state(Phase::Rolling, &healthy()), twice.clone(), &Fleet::default()), BTreeSet::new());
    twice.rollouts.insert(RolloutId(2), Arc::new(second));
    assert_eq!(over(state(Phase::Rolling, &healthy()), twice, &Fleet::default()), BTreeSet::from(["S1"]));
}

#[test]
fn s3_an_upgrade_that_is_ordered_after_a_halt_is_found() {
    let halted = state(Phase::Reverting { reason: aborted() }, &healthy());
    let mut after = halted.clone();
    after.next.generation = 11;
    order(&mut after, 1, 10, Order::Revert);
    assert_eq!(over(halted.clone(), after.clone(), &Fleet::default()), BTreeSet::new());
    order(&mut after, 1, 10, Order::Upgrade);
    assert!(over(halted, after, &Fleet::default()).contains("S3"));
}

#[test]
fn s3_an_unstarted_order_does_not_outlive_the_halt() {
    let assigned = Step::Upgrading { generation: Generation(1), stage: Stage::Assigned };
    let mut halted = state(Phase::Halted { reason: aborted() }, &assigned);
    assert!(!halted.violations().iter().any(|violation| violation.promise == "S3"));
    order(&mut halted, 1, 1, Order::Upgrade);
    assert!(halted.violations().iter().any(|violation| violation.promise == "S3"));
}

#[test]
fn s3_applied_decisions_for_a_stale_sequence_are_found() {
    let rolling = Arc::new(state(Phase::Rolling, &healthy()));
    let applied = |sequence| {
        let mut auditor = Auditor::new(1);
        auditor.applied(AT, node(1), 1, Some((&entry(1), &DONE)), &rolling, &Fleet::default());
        auditor.take_violations();
        let command = Command::Decide { rollout: ROLLOUT, sequence, decisions: vec![] };
        let decided = Entry { command, ..entry(2) };
        auditor.applied(AT, node(1), 2, Some((&decided, &DONE)), &rolling, &Fleet::default());
        broken_by(auditor)
    };
    let newest = rolling.rollouts[&ROLLOUT].sequence;
    assert_eq!(applied(newest), BTreeSet::new());
    assert_eq!(applied(newest - 1), BTreeSet::from(["S3"]));
}

#[test]
fn a_rollout_of_a_stale_plan_or_to_a_quarantined_release_is_found() {
    let after = state(Phase::Preparing, &Step::Planned);
    let mut before = after.clone();
    before.rollouts.clear();
    before.apps.get_mut(&app()).expect("the app").rollout = None;
    assert_eq!(over(before.clone(), after.clone(), &Fleet::default()), BTreeSet::new());
    let mut moved = before.clone();
    moved.apps.get_mut(&app()).expect("the app").basis = 7;
    assert_eq!(over(moved, after.clone(), &Fleet::default()), BTreeSet::from(["plan"]));
    let known = Quarantine {
        name: "shop".parse().expect("a name"),
        version: version("2.0.0"),
        rollout: RolloutId(0),
        reason: told("did harm"),
        since: Default::default(),
    };
    before.quarantine.insert(release("2.0.0").manifest, known);
    assert_eq!(over(before, after, &Fleet::default()), BTreeSet::from(["quarantine"]));
}

#[test]
fn s7_a_reversed_rollback_is_found() {
    let back = || state(Phase::Reverting { reason: aborted() }, &reverting());
    let found = |phase| over(back(), state(phase, &healthy()), &Fleet::default());
    assert!(found(Phase::Rolling).contains("S7"));
    assert!(!found(Phase::Halted { reason: aborted() }).contains("S7"));
    let ended = state(Phase::Reverted { reason: aborted() }, &Step::Reverted { by: None });
    let reopened = over(ended, back(), &Fleet::default());
    assert!(reopened.contains("S7"));
}

#[test]
fn s11_a_rollout_that_never_ends_is_found() {
    let end = |phase, step: &Step| {
        let mut auditor = Auditor::new(1);
        auditor.at_the_end(&[(node(1), 0, Arc::new(state(phase, step)))], &[], 0, &Fleet::default());
        broken_by(auditor)
    };
    assert_eq!(end(Phase::Completed, &Step::Committed), BTreeSet::new());
    assert_eq!(end(Phase::Rolling, &healthy()), BTreeSet::from(["S11"]));
}

#[test]
fn s11_a_survivor_without_a_daemon_or_behind_or_with_an_order_is_found() {
    let end = |applied: Option<u64>, ordered: Option<Order>| {
        let mut state = state(Phase::Completed, &Step::Committed);
        if let Some(to) = ordered {
            order(&mut state, 2, 3, to);
        }
        let mut auditor = Auditor::new(1);
        let survivors = [Survivor { node: node(2), applied }];
        auditor.at_the_end(&[(node(1), 9, Arc::new(state))], &survivors, 7, &Fleet::default());
        broken_by(auditor)
    };
    assert_eq!(end(Some(7), None), BTreeSet::new());
    assert_eq!(end(None, None), BTreeSet::from(["S11"]));
    assert_eq!(end(Some(6), None), BTreeSet::from(["S11"]));
    assert_eq!(end(Some(7), Some(Order::Upgrade)), BTreeSet::new());
    assert_eq!(end(Some(7), Some(Order::Revert)), BTreeSet::from(["S11"]));
}

/// The promises that this state breaks, after what `before` did.
fn found(state: &ClusterState, fleet: &Fleet, before: impl FnOnce(&mut Auditor)) -> BTreeSet<&'static str> {
    let mut auditor = Auditor::new(1);
    before(&mut auditor);
    auditor.applied(AT, node(1), 2, None, &Arc::new(state.clone()), fleet);
    auditor.after_event(fleet);
    broken_by(auditor)
}

fn with_step(mut state: ClusterState, number: u64, step: Step) -> ClusterState {
    let rollout = Arc::make_mut(state.rollouts.get_mut(&ROLLOUT).expect("a rollout"));
    rollout.sequence += 1;
    Arc::make_mut(rollout.nodes.get_mut(&node(number)).expect("a node")).step = step;
    state
}

fn down(number: u64) -> Fleet {
    Fleet::on("1.0.0", "1.0.0").change(number, |truth| truth.down_by_us = true)
}

#[test]
fn s2_a_node_that_relupd_took_down_counts_in_addition_to_one_without_a_verdict() {
    let rolling = with_step(state(Phase::Rolling, &healthy()), 2, upgrading());
    let found = |fleet: &Fleet| found(&rolling, fleet, |_| {});
    assert_eq!(found(&Fleet::on("1.0.0", "1.0.0")), BTreeSet::new());
    assert_eq!(found(&down(1)), BTreeSet::from(["S2"]));
    assert_eq!(found(&down(2)), BTreeSet::new());
}

/// Seed 67: an orphan cannot know which other nodes are in flight. A node with an order can.
#[test]
fn s2_an_orphan_rollback_does_not_count_but_an_ordered_one_does() {
    let rolling = with_step(state(Phase::Rolling, &healthy()), 2, upgrading());
    let roll_back = |by: Authority| {
        let fallback =
            RollbackProgress { begun: Some(RollbackStrategy::Restart), ended: false, tried: vec![] };
        action::Effect::RollBack {
            transition: nodes::transition(),
            strategy: RollbackStrategy::Restart,
            fallback,
            by,
            unhealthy: false,
        }
    };
    let rolls_back = |by: Authority| {
        let action = roll_back(by);
        move |auditor: &mut Auditor| {
            nodes::begin(auditor, &action, Some(250), true, Phase::Rolling);
            auditor.take_violations();
        }
    };
    let orphan = rolls_back(Authority::Orphan(ROLLOUT));
    assert_eq!(found(&rolling, &down(1), orphan), BTreeSet::new());
    let ordered = rolls_back(Authority::Order(Generation(4)));
    assert_eq!(found(&rolling, &down(1), ordered), BTreeSet::from(["S2"]));

    let after_a_crash = |auditor: &mut Auditor| {
        let mut effect = nodes::begun_effect(&roll_back(Authority::Order(Generation(4))), Phase::Rolling);
        effect.truth.process = ProcessTruth::None;
        auditor.begins(OperationId(1), &effect);
        auditor.take_violations();
    };
    assert_eq!(found(&rolling, &down(1), after_a_crash), BTreeSet::new());

    // The service manager starts the app. A stop is excused during the orphan's restart, and not after it.
    for (changing, broken) in [([node(1)].into(), [].into()), (BTreeSet::new(), BTreeSet::from(["S2"]))] {
        let up = Fleet { changing, ..Fleet::on("1.0.0", "1.0.0") };
        let comes_up = |auditor: &mut Auditor| {
            auditor.applied(AT, node(1), 1, None, &Arc::new(rolling.clone()), &up);
            rolls_back(Authority::Orphan(ROLLOUT))(auditor);
            auditor.after_event(&down(1));
            auditor.after_event(&Fleet { changing: [node(1)].into(), ..Fleet::on("1.0.0", "1.0.0") });
            auditor.after_event(&up);
        };
        assert_eq!(found(&rolling, &down(1), comes_up), broken);
    }
}

#[test]
fn s2_during_a_rollback_a_node_counts_until_its_turn_is_revoked() {
    let turn = |turn| Step::Reverting { generation: Generation(5), turn, tried: vec![] };
    let back = |of_node_1| {
        let back = state(Phase::Reverting { reason: aborted() }, &turn(Turn::Asked));
        with_step(with_step(back, 2, turn(Turn::Given)), 1, turn(of_node_1))
    };
    let given = Arc::new(with_step(back(Turn::Given), 2, turn(Turn::Asked)));
    let had_it = |auditor: &mut Auditor| {
        auditor.applied(AT, node(1), 1, None, &given, &down(1));
        auditor.take_violations();
    };
    assert_eq!(found(&back(Turn::Given), &down(1), had_it), BTreeSet::from(["S2"]));
    assert_eq!(found(&back(Turn::Asked), &down(1), |_| {}), BTreeSet::from(["S2"]));
    assert_eq!(found(&back(Turn::NotAsked), &down(1), had_it), BTreeSet::new());
}

#[test]
fn s2_a_rolled_back_node_may_stay_down_only_if_it_was_failing_and_its_restart_failed() {
    let is_found = |failing, by, strategy| {
        let in_turn = Step::Reverting { generation: Generation(5), turn: Turn::Given, tried: vec![] };
        let reverting = state(Phase::Reverting { reason: aborted() }, &Step::Reverted { by });
        let mut reverting = with_step(reverting, 2, in_turn);
        let rollout = Arc::make_mut(reverting.rollouts.get_mut(&ROLLOUT).expect("a rollout"));
        samples::progress(rollout, 1).failing = failing;
        let action = action::Effect::RollBack {
            transition: nodes::transition(),
            strategy,
            fallback: RollbackProgress::default(),
            by: Authority::Order(Generation(4)),
            unhealthy: false,
        };
        let rolls_back = |auditor: &mut Auditor| {
            nodes::begin(auditor, &action, Some(250), true, Phase::Rolling);
            auditor.take_violations();
        };
        found(&reverting, &down(1), rolls_back).contains("S2")
    };
    let restart = RollbackStrategy::Restart;
    assert!(!is_found(Some(Failing::Unhealthy), None, restart));
    assert!(!is_found(Some(Failing::Unresponsive), None, restart));
    assert!(is_found(Some(Failing::Unhealthy), None, RollbackStrategy::RelupDown));
    assert!(is_found(Some(Failing::Unhealthy), Some(restart), restart));
    assert!(is_found(None, None, restart));
}

/// Seeds 6301 and 100078: a repair had left an app down unnoticed.
#[test]
fn s2_a_rollout_that_includes_down_nodes_against_its_policy_is_found() {
    let begins = |already_unhealthy, max_unavailable| {
        let [before, after] = [Phase::Preparing, Phase::Rolling].map(|phase| {
            let mut state = state(phase, &Step::Prepared { checks: vec![] });
            let rollout = Arc::make_mut(state.rollouts.get_mut(&ROLLOUT).expect("a rollout"));
            rollout.spec.upgrade.already_unhealthy = already_unhealthy;
            rollout.spec.upgrade.max_unavailable = max_unavailable;
            state
        });
        over(before, after, &down(1))
    };
    assert_eq!(begins(AlreadyUnhealthy::Refuse, 0), BTreeSet::from(["S2"]));
    assert_eq!(begins(AlreadyUnhealthy::Count, 0), BTreeSet::from(["S2"]));
    assert_eq!(begins(AlreadyUnhealthy::Count, 1), BTreeSet::new());
}

#[test]
fn s2_a_rollback_a_restart_of_one_node_and_a_first_installation_may_include_a_down_node() {
    let begins = |change: fn(&mut Plan)| {
        let [before, after] = [Phase::Preparing, Phase::Rolling].map(|phase| {
            let mut state = state(phase, &Step::Prepared { checks: vec![] });
            let rollout = Arc::make_mut(state.rollouts.get_mut(&ROLLOUT).expect("a rollout"));
            change(Arc::make_mut(&mut rollout.plan));
            state
        });
        over(before, after, &down(1)).contains("S2")
    };
    assert!(begins(|_| {}));
    assert!(!begins(|plan| plan.purpose = Purpose::Rollback));
    assert!(!begins(|plan| plan.steps[0].from = None));
    assert!(!begins(|plan| {
        plan.steps.truncate(1);
        plan.steps[0].because = FactOrText::Fact(Because::Ordered);
    }));
}

/// Seed 4817: a node was unreachable, with its VM hung during boot, when the rollout started to roll back.
#[test]
fn s2_a_node_in_progress_when_the_rollback_starts_counts_unless_it_is_unreachable() {
    let turn = |turn| Step::Reverting { generation: Generation(5), turn, tried: vec![] };
    let halted = Arc::new(with_step(state(Phase::Halted { reason: aborted() }, &healthy()), 1, upgrading()));
    let back = state(Phase::Reverting { reason: aborted() }, &turn(Turn::Asked));
    let back = with_step(with_step(back, 1, turn(Turn::Asked)), 2, turn(Turn::Given));
    let mut fleet = down(1);
    let starts_rollback = |fleet: &Fleet| {
        found(&back, fleet, |auditor| {
            auditor.applied(AT, node(1), 1, None, &halted, fleet);
            auditor.take_violations();
        })
    };
    assert_eq!(starts_rollback(&fleet), BTreeSet::from(["S2"]));
    fleet.cut_off.insert(node(1));
    assert_eq!(starts_rollback(&fleet), BTreeSet::new());
}

/// Seed 3641: an earlier rollout had left an app down, and this one's policy includes it. It counts again
/// once it has been up.
#[test]
fn s2_a_node_that_was_already_down_counts_only_after_it_has_been_up_again() {
    let at = |phase| {
        let mut state = state(phase, &Step::Prepared { checks: vec![] });
        let rollout = Arc::make_mut(state.rollouts.get_mut(&ROLLOUT).expect("a rollout"));
        Arc::make_mut(rollout.nodes.get_mut(&node(1)).expect("a node")).touched = None;
        state
    };
    let rolling = Arc::new(with_step(at(Phase::Rolling), 2, upgrading()));
    let begins = |then: &[&Fleet]| {
        let mut auditor = Auditor::new(1);
        auditor.applied(AT, node(1), 1, None, &Arc::new(at(Phase::Preparing)), &down(1));
        auditor.applied(AT, node(1), 2, None, &Arc::new(at(Phase::Rolling)), &down(1));
        then.iter().for_each(|fleet| auditor.after_event(*fleet));
        auditor.take_violations();
        auditor.applied(AT, node(1), 3, None, &rolling, &down(1));
        auditor.after_event(&down(1));
        broken_by(auditor)
    };
    assert_eq!(begins(&[]), BTreeSet::new());
    assert_eq!(begins(&[&Fleet::on("1.0.0", "1.0.0")]), BTreeSet::from(["S2"]));
}

#[test]
fn s2_an_effect_that_is_cancelled_too_soon_or_never_is_found() {
    let seconds = Duration::from_secs;
    assert!(an_effect_has_half_a_minute_to_end(node(1), seconds(30)).is_none());
    assert!(an_effect_has_half_a_minute_to_end(node(1), seconds(29)).is_some());
    assert!(an_effect_does_not_outlast_a_newer_order(node(1), Some(seconds(30))).is_none());
    assert!(an_effect_does_not_outlast_a_newer_order(node(1), Some(seconds(31))).is_some());
    assert!(an_effect_does_not_outlast_a_newer_order(node(1), None).is_some());
}

#[test]
fn s5_completed_means_that_every_host_boots_and_runs_the_new_version() {
    let found = |fleet: &Fleet| {
        let before = state(Phase::Committing { decided: true }, &Step::Committed);
        over(before, state(Phase::Completed, &Step::Committed), fleet)
    };
    assert_eq!(found(&Fleet::on("2.0.0", "2.0.0")), BTreeSet::new());
    assert_eq!(found(&Fleet::on("1.0.0", "2.0.0")), BTreeSet::from(["S5"]));
    assert_eq!(found(&Fleet::on("2.0.0", "1.0.0")), BTreeSet::from(["S5"]));
    let down = Fleet::on("2.0.0", "2.0.0").change(2, |truth| truth.process = ProcessTruth::None);
    assert_eq!(found(&down), BTreeSet::new());
}

#[test]
fn s5_a_node_that_ends_on_another_revision_is_listed() {
    let found = |named: Vec<NodeId>| {
        let held = Phase::Held { reason: aborted(), elsewhere: named };
        let fleet = Fleet::on("1.0.0", "1.0.0").change(2, |on| *on = truth("1.0.0", "2.0.0"));
        let back = Step::Reverted { by: None };
        over(state(Phase::Halted { reason: aborted() }, &back), state(held, &back), &fleet)
    };
    assert_eq!(found(vec![node(2)]), BTreeSet::new());
    assert_eq!(found(vec![]), BTreeSet::from(["S5"]));
}

#[test]
fn s5_a_lost_host_is_listed_if_its_step_is_unfinished() {
    let found = |named: &[u64], step: &Step| {
        let stranded = |number: &u64| UnresolvedNode {
            node: node(*number),
            reason: told("it is unreachable"),
            remedy: "bring it back".to_owned(),
        };
        let nodes = named.iter().map(stranded).collect();
        let end = Phase::NeedsOperator { reason: Some(aborted()), nodes };
        let before = state(Phase::Reverting { reason: aborted() }, step);
        // No host is left to check.
        over(before, state(end, step), &Fleet::default())
    };
    assert_eq!(found(&[1, 2, 3], &reverting()), BTreeSet::new());
    assert_eq!(found(&[1, 3], &reverting()), BTreeSet::from(["S5"]));
    assert_eq!(found(&[], &Step::Reverted { by: None }), BTreeSet::new());
}

#[test]
fn s5_reverted_means_that_every_host_has_rolled_back() {
    let found = |fleet: &Fleet| {
        let back = Step::Reverted { by: None };
        let before = state(Phase::Reverting { reason: aborted() }, &back);
        over(before, state(Phase::Reverted { reason: aborted() }, &back), fleet)
    };
    assert_eq!(found(&Fleet::on("1.0.0", "1.0.0")), BTreeSet::new());
    let one_left = Fleet::on("1.0.0", "1.0.0").change(3, |on| *on = truth("2.0.0", "2.0.0"));
    assert_eq!(found(&one_left), BTreeSet::from(["S5"]));
}

#[test]
fn s6_a_pointer_that_moves_before_the_decision_is_found() {
    let moved = |phase: Phase, step: Step| {
        let mut auditor = Auditor::new(1);
        let judged = Arc::new(state(Phase::Committing { decided: false }, &step));
        auditor.applied(AT, node(1), 1, None, &judged, &Fleet::default());
        let at = Step::Committing { generation: Generation(6), turn: Turn::NotAsked };
        auditor.applied(AT, node(1), 2, None, &Arc::new(state(phase, &at)), &Fleet::default());
        auditor.take_violations();
        let what = ChangedVersion::Permanent {
            from: Some(version("1.0.0").into()),
            to: Some(version("2.0.0").into()),
        };
        auditor.changed(node(1), &app(), &VersionChange { at: AT, what, cause: ChangeCause::Manager });
        broken_by(auditor)
    };
    let ready = Step::ReadyToCommit { boot_nonce: boot() };
    assert_eq!(moved(Phase::Committing { decided: true }, ready.clone()), BTreeSet::new());
    assert_eq!(moved(Phase::Committing { decided: false }, ready), BTreeSet::from(["S6"]));
    assert_eq!(moved(Phase::Committing { decided: true }, upgrading()), BTreeSet::from(["S6"]));
}

#[test]
fn s9_a_persistent_mix_is_found_unless_it_is_known_and_left_to_an_operator() {
    let found = |known: bool, waits: bool| {
        let mut end = state(Phase::Held { reason: aborted(), elsewhere: vec![] }, &healthy());
        let instance = end.apps.get_mut(&app()).and_then(|app| app.instances.get_mut(&node(1)));
        let instance = instance.expect("an instance");
        let instance = Arc::make_mut(instance);
        instance.settled = Some(revision("1.0.0"));
        instance.observed = known.then(|| Observation {
            permanent: Some(version("1.0.0").into()),
            running: Running::Up { version: version("1.0.0").into(), boot_nonce: boot() },
            condition: Condition::HalfEnvironment { detail: String::new() },
            old_instance: None,
        });
        if waits {
            order(&mut end, 1, 1, Order::Drain);
        }
        let half = Fleet::on("1.0.0", "1.0.0").change(1, |truth| {
            if let ProcessTruth::Up(vm) = &mut truth.process {
                vm.environment = version("2.0.0");
            }
        });
        let mut auditor = Auditor::new(1);
        auditor.at_the_end(&[(node(1), 0, Arc::new(end.clone()))], &[], 0, &half);
        let at_the_end = broken_by(auditor);
        let mut auditor = Auditor::new(1);
        auditor.applied(AT, node(1), 1, None, &Arc::new(end), &half);
        auditor.check_hosts(AT, &half);
        auditor.take_violations();
        auditor.check_hosts(AT + Duration::from_secs(300), &half);
        (at_the_end, broken_by(auditor))
    };
    let s9 = BTreeSet::from(["S9"]);
    assert_eq!(found(true, true), (BTreeSet::new(), BTreeSet::new()));
    assert_eq!(found(true, false), (s9.clone(), BTreeSet::new()));
    assert_eq!(found(false, true), (s9.clone(), s9));
}

#[test]
fn s11_a_leftover_order_is_found_unless_its_vm_never_comes_up_and_its_node_is_listed() {
    let found = |named: &[u64], fleet: &Fleet| {
        let stranded = |number: &u64| UnresolvedNode {
            node: node(*number),
            reason: told("it could not make the release permanent"),
            remedy: "remove it".to_owned(),
        };
        let nodes = named.iter().map(stranded).collect();
        let mut end = state(Phase::NeedsOperator { reason: None, nodes }, &Step::Committed);
        order(&mut end, 1, 1, Order::Commit);
        let survivors = [Survivor { node: node(1), applied: Some(0) }];
        let mut auditor = Auditor::new(1);
        auditor.at_the_end(&[(node(1), 0, Arc::new(end))], &survivors, 0, fleet);
        broken_by(auditor)
    };
    let runs = || Fleet::on("1.0.0", "1.0.0");
    let hangs = runs().change(1, |truth| truth.process = ProcessTruth::Booting(version("2.0.0").into()));
    assert_eq!(found(&[1], &hangs), BTreeSet::new());
    assert_eq!(found(&[], &hangs), BTreeSet::from(["S11"]));
    assert_eq!(found(&[1], &runs()), BTreeSet::from(["S11"]));
}
