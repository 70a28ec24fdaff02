//! Turns, orphans, and rollouts that lose their nodes.

use super::world::{Misbehaviour, World, app, first_revision, node, spec, version};
use relupd_core::driver::RollbackStrategy;
use relupd_core::rollout::Waiting;
use relupd_core::samples::told;
use relupd_core::spec::Permanent;
use relupd_core::state::command::{Command, Decision, OrphanOutcome, Report};
use relupd_core::state::rejection::{Rejection, Superseded};
use relupd_core::state::rollout::{AbortMode, Failure, Phase, Step, TriedStrategy, Turn};
use std::time::Duration;

const LONG: Duration = Duration::from_secs(100_000);

#[test]
fn late_rollbacks_and_the_next_rollout_share_the_turns() {
    let mut world = World::settled(4, spec());
    let rollout = world.start("0.2.0");
    world.run_until(rollout, |rollout| matches!(rollout.nodes[&node(2)].step, Step::Healthy { .. }));
    world.silence.insert(node(2), LONG);
    world.stalled.insert(node(2), LONG);
    world.elapsed.revert = LONG;
    world.run(rollout);
    assert!(matches!(world.rollout(rollout).phase, Phase::NeedsOperator { .. }));
    world.push("0.3.0", &["0.1.0"]);
    let next = world.start("0.3.0");
    world.run_until(next, |next| !next.in_flight().is_empty());
    world.silence.insert(node(2), Duration::ZERO);
    let waiting = world.assess(rollout).waiting;
    assert!(matches!(&waiting[..], [Waiting::Turn { node: late, .. }] if *late == node(2)), "{waiting:?}");
    let decisions = vec![Decision::GiveTurn { node: node(2) }];
    let sequence = world.rollout(rollout).sequence;
    let early = world.apply(Command::Decide { rollout, sequence, decisions });
    assert_eq!(early, Err(Rejection::Superseded(Superseded::Full { rollout, limit: 1 })));
    world.run(next);
    world.run(rollout);
    assert!(matches!(world.step_of(rollout, 2), Step::Reverted { .. }));
}

#[test]
fn turns_do_not_rotate_forever() {
    let mut world = World::settled(4, spec());
    for number in 2..=4 {
        world.misbehave.insert((node(number), "commit"), Misbehaviour::NeverUp);
    }
    let rollout = world.start("0.2.0");
    world.run_until(rollout, |rollout| matches!(rollout.phase, Phase::Committing { decided: true }));
    world.elapsed.rollout = LONG;
    for _ in 0..20 {
        world.run(rollout);
        for in_flight in world.rollout(rollout).in_flight() {
            world.stalled.insert(in_flight, LONG);
        }
    }
    let Phase::NeedsOperator { nodes, .. } = &world.rollout(rollout).phase else {
        panic!("{:?}", world.rollout(rollout))
    };
    assert_eq!(nodes.iter().map(|stranded| stranded.node).collect::<Vec<_>>(), [2, 3, 4].map(node));
}

/// Seeds 1738 and 1930: an app died while it was made permanent, and stayed down while another node had the
/// first turn. A failed node goes first, even if its failure is reported late.
#[test]
fn a_failed_node_has_the_next_turn_wherever_it_is_in_the_plan() {
    for is_silent in [false, true] {
        let mut world = World::settled(4, spec());
        let rollout = world.start("0.2.0");
        world.run_until(rollout, |rollout| rollout.nodes[&node(2)].step == Step::Committed);
        let generation = world.state.apps[&app()].instances[&node(2)].assignment.as_ref().unwrap().generation;
        let report = Report::Failed { failure: Failure::VmDied { detail: told("killed") } };
        world.apply(Command::Report { node: node(2), app: app(), generation, report }).unwrap();
        for number in [2, 4] {
            world.misbehave.insert((node(number), "roll back"), Misbehaviour::Silent);
        }
        if is_silent {
            world.silence.insert(node(2), Duration::from_secs(5));
            world.run(rollout);
            assert_eq!(world.rollout(rollout).in_flight(), vec![node(4)]);
            world.silence.remove(&node(2));
            world.misbehave.remove(&(node(4), "roll back"));
        }
        world.run(rollout);
        assert_eq!(world.rollout(rollout).in_flight(), vec![node(2)]);
        assert_eq!(world.step_of(rollout, 3).turn(), Some(Turn::Asked));
        // It had a turn and made no progress, so the others go first.
        for number in [3, 4] {
            world.misbehave.insert((node(number), "roll back"), Misbehaviour::Silent);
        }
        world.stalled.insert(node(2), spec().upgrade.revert_deadline);
        world.run(rollout);
        let next = if is_silent { node(3) } else { node(4) };
        assert_eq!(world.rollout(rollout).in_flight(), vec![next]);
    }
}

#[test]
fn a_removed_orphan_does_not_halt_the_rollout() {
    let mut world = World::settled(3, spec());
    let rollout = world.start("0.2.0");
    world.run_until(rollout, |rollout| matches!(rollout.nodes[&node(1)].step, Step::Healthy { .. }));
    world.apply(Command::RemoveNode { node: node(1), unavailable: None }).unwrap();
    let outcome = OrphanOutcome::Back { version: Some(version("0.1.0").into()) };
    world.apply(Command::ReportOrphan { node: node(1), app: app(), rollout, outcome }).unwrap();
    assert!(matches!(world.step_of(rollout, 1), Step::Skipped { .. }));
    world.run(rollout);
    assert_eq!(world.rollout(rollout).phase, Phase::Completed);
}

/// Seed 3047: the node had rolled back, or was stuck, before it saw its order to commit.
#[test]
fn an_orphan_with_an_order_to_commit_rolls_back_its_rollout() {
    let tried = vec![TriedStrategy {
        strategy: RollbackStrategy::Restart,
        reason: "the VM ended while it booted".to_owned(),
    }];
    for (outcome, end) in [
        (OrphanOutcome::Back { version: Some(version("0.1.0").into()) }, "reverted"),
        (OrphanOutcome::Stuck { tried }, "needs operator"),
    ] {
        let mut policy = spec();
        policy.upgrade.permanent = Permanent::PerNode;
        let mut world = World::settled(3, policy);
        let rollout = world.start("0.2.0");
        world.run_until(rollout, |rollout| matches!(rollout.nodes[&node(1)].step, Step::Committing { .. }));
        world.apply(Command::ReportOrphan { node: node(1), app: app(), rollout, outcome }).unwrap();
        assert_eq!(world.state.apps[&app()].instances[&node(1)].assignment, None);
        world.run(rollout);
        assert_eq!(world.rollout(rollout).phase.name(), end);
        assert_eq!(world.state.apps[&app()].current, Some(first_revision("0.1.0")));
    }
}

/// A report from before the decision may arrive after the rollout has started to roll back.
#[test]
fn an_orphans_report_from_before_the_decision_is_ignored_after_it() {
    for is_permanent in [true, false] {
        let mut world = World::settled(3, spec());
        if !is_permanent {
            world.misbehave.insert((node(1), "commit"), Misbehaviour::Silent);
        }
        let rollout = world.start("0.2.0");
        world.run_until(rollout, |rollout| {
            let committed = |number| rollout.nodes[&node(number)].step == Step::Committed;
            committed(1) == is_permanent && committed(2)
        });
        world.misbehave.insert((node(1), "roll back"), Misbehaviour::Silent);
        world.apply(Command::Abort { rollout, mode: AbortMode::Revert }).unwrap();
        for is_ordered_back in [false, true] {
            if is_ordered_back {
                world.run(rollout);
            }
            let before = world.step_of(rollout, 1).clone();
            assert_eq!(matches!(before, Step::Reverting { .. }), is_ordered_back);
            let outcome = OrphanOutcome::Back { version: Some(version("0.1.0").into()) };
            world.apply(Command::ReportOrphan { node: node(1), app: app(), rollout, outcome }).unwrap();
            assert_eq!(world.step_of(rollout, 1), &before);
        }
    }
}

/// A node that failed on trial may have rolled back before the leader knew. One that failed while committing
/// is not an orphan.
#[test]
fn a_failed_node_is_an_orphan_only_without_an_order_to_commit() {
    for permanent in [Permanent::AtEnd, Permanent::PerNode] {
        let mut policy = spec();
        policy.upgrade.permanent = permanent;
        let mut world = World::settled(3, policy);
        let rollout = world.start("0.2.0");
        let is_to_commit = permanent == Permanent::PerNode;
        world.run_until(rollout, |rollout| match &rollout.nodes[&node(1)].step {
            Step::Healthy { .. } => !is_to_commit,
            step => *step == Step::Committed,
        });
        let generation = world.state.apps[&app()].instances[&node(1)].assignment.as_ref().unwrap().generation;
        let report = Report::Failed { failure: Failure::VmDied { detail: told("killed") } };
        world.apply(Command::Report { node: node(1), app: app(), generation, report }).unwrap();
        let outcome = OrphanOutcome::Back { version: Some(version("0.1.0").into()) };
        world.apply(Command::ReportOrphan { node: node(1), app: app(), rollout, outcome }).unwrap();
        let is_failed = matches!(world.step_of(rollout, 1), Step::Failed { .. });
        assert_eq!(is_failed, is_to_commit, "{:?}", world.step_of(rollout, 1));
    }
}

#[test]
fn a_rollout_never_completes_without_any_node() {
    let mut world = World::settled(2, spec());
    let rollout = world.start("0.2.0");
    world.run_until(rollout, |rollout| !rollout.in_flight().is_empty());
    world.misbehave.insert((node(1), "upgrade"), super::world::Misbehaviour::Silent);
    world.silence.insert(node(2), std::time::Duration::from_secs(9999));
    world.apply(Command::RemoveNode { node: node(1), unavailable: None }).unwrap();
    world.run(rollout);
    assert!(!matches!(world.rollout(rollout).phase, Phase::Completed));
    assert_eq!(world.state.apps[&app()].current, Some(first_revision("0.1.0")));
}
