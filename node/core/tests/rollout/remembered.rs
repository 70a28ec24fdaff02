//! What the state remembers and for how long, and its counters: the `basis` of plans, a rollout's sequence,
//! and raft ids. If one did not increase, stale commands would pass.

use super::applying::{basis, instance, with_relup};
use super::world::{World, app, node, revision, spec, version};
use relupd_core::driver::Method;
use relupd_core::ids::{CommandId, Generation, RolloutId};
use relupd_core::state::actor::Actor;
use relupd_core::state::app::{Assignment, Order};
use relupd_core::state::command::{Command, Decision, Entry, OrphanOutcome, Report};
use relupd_core::state::rejection::Rejection;
use relupd_core::state::rollout::{AbortMode, Phase, Step};

fn pause(number: u128) -> Entry {
    Entry {
        id: CommandId::from_parts(9, number),
        actor: Actor::Operator("ann".to_owned()),
        at: jiff::Timestamp::UNIX_EPOCH,
        command: Command::Pause { rollout: RolloutId(99) },
    }
}

#[test]
fn outcomes_of_the_newest_1024_commands_are_remembered() {
    let mut world = World::settled(1, spec());
    for number in 0..1024 {
        assert!(matches!(world.state.apply(&pause(number)), Err(Rejection::NoSuchRollout(_))));
    }
    assert_eq!(world.state.recent.len(), 1024);
    assert_eq!(world.state.recent[0].0, pause(0).id, "the oldest of them still is");
    world.state.apply(&pause(1024)).unwrap_err();
    assert_eq!(world.state.recent.len(), 1024);
    assert_eq!(world.state.recent[0].0, pause(1).id);
}

#[test]
fn the_newest_1000_events_are_kept_in_order() {
    let mut world = World::settled(1, spec());
    let mut running = true;
    let mut toggle = |world: &mut World| {
        running = !running;
        world.apply(Command::SetRunning { app: app(), running }).unwrap();
    };
    for _ in world.state.events.len()..1000 {
        toggle(&mut world);
    }
    assert_eq!(world.state.events.len(), 1000);
    let first = world.state.events[0].number;
    assert_eq!(world.state.next.event, first + 1000);
    toggle(&mut world);
    assert_eq!(world.state.events.len(), 1000);
    assert_eq!(world.state.events[0].number, first + 1);
}

#[test]
fn an_event_names_what_it_is_about() {
    let mut world = World::settled(1, spec());
    let rollout = world.start("0.2.0");
    let newest = |world: &World| {
        let event = world.state.events.back().unwrap();
        (event.app.clone(), event.node, event.rollout)
    };
    assert_eq!(newest(&world), (Some(app()), None, Some(rollout)));
    world.run(rollout);
    world.apply(Command::SetRunning { app: app(), running: false }).unwrap();
    assert_eq!(newest(&world), (Some(app()), None, None));
    world.join(2);
    assert_eq!(newest(&world), (None, Some(node(2)), None));
}

#[test]
fn a_log_entry_reads_back() {
    let entry = pause(1);
    let bytes = entry.encode(relupd_core::format::Format::NEWEST);
    assert_eq!(Entry::decode(&bytes, relupd_core::format::Format::NEWEST).unwrap(), entry);
}

#[test]
fn the_newest_64_plans_are_kept() {
    let mut world = World::settled(1, spec());
    let oldest = world.plan("0.2.0").unwrap();
    for _ in world.state.plans.len()..64 {
        world.plan("0.2.0").unwrap();
    }
    assert_eq!(world.state.plans.len(), 64);
    let first = *world.state.plans.keys().next().unwrap();
    assert!(first <= oldest);
    world.plan("0.2.0").unwrap();
    assert_eq!(world.state.plans.len(), 64);
    assert!(!world.state.plans.contains_key(&first));
}

#[test]
fn the_newest_64_ended_rollouts_are_kept_and_those_with_pending_orders() {
    let mut world = World::settled(2, spec());
    let ended = |world: &mut World| {
        let rollout = world.start("0.2.0");
        world.apply(Command::Abort { rollout, mode: AbortMode::Revert }).unwrap();
        world.run(rollout);
        rollout
    };
    let first = ended(&mut world);
    let second = ended(&mut world);
    instance(&mut world, 2).assignment = Some(Assignment {
        generation: Generation(0),
        rollout: first,
        order: Order::Revert,
        from: Some(revision("0.1.0")),
        to: revision("0.2.0"),
        method: Method::Hot,
        position: 1,
    });
    for _ in 0..70 {
        ended(&mut world);
    }
    assert!(world.state.rollouts.contains_key(&first), "one of its orders is still pending");
    assert!(!world.state.rollouts.contains_key(&second));
    // The newest rollout started after the last cleanup.
    assert_eq!(world.state.rollouts.len(), 1 + 64 + 1);
}

#[test]
fn a_changed_release_and_the_decision_and_end_of_a_rollout_raise_the_basis() {
    let mut world = World::settled(1, spec());
    let before = basis(&world);
    world.apply(with_relup("0.2.0")).unwrap();
    assert_eq!(basis(&world), before + 1);
    let rollout = world.start("0.2.0");
    let started = basis(&world);
    world.run_until(rollout, |rollout| rollout.phase == Phase::Committing { decided: true });
    assert_eq!(basis(&world), started + 1);
    world.run(rollout);
    assert_eq!(basis(&world), started + 2);
}

#[test]
fn a_changed_spec_or_an_order_to_stop_makes_plans_stale() {
    let mut another = spec();
    another.upgrade.canary = 0;
    for command in [Command::ApplyApp { spec: another }, Command::SetRunning { app: app(), running: false }] {
        let mut world = World::settled(1, spec());
        let (before, plan) = (basis(&world), world.plan("0.2.0").unwrap());
        world.apply(command).unwrap();
        assert_eq!(basis(&world), before + 1);
        assert!(matches!(world.start_plan(plan), Err(Rejection::StalePlan { .. })));
    }
}

#[test]
fn each_decision_and_each_operator_command_increments_the_sequence() {
    let mut world = World::settled(2, spec());
    let rollout = world.start("0.2.0");
    let prepare = |number| vec![Decision::Assign { node: node(number), order: Order::Prepare }];
    world.apply(Command::Decide { rollout, sequence: 0, decisions: prepare(1) }).unwrap();
    assert_eq!(world.rollout(rollout).sequence, 1);
    // The decision is legal, but has an old sequence number.
    assert!(world.apply(Command::Decide { rollout, sequence: 0, decisions: prepare(2) }).is_err());
    world.apply(Command::Decide { rollout, sequence: 1, decisions: prepare(2) }).unwrap();
    let mut sequence = 2;
    for command in [
        Command::Pause { rollout },
        Command::Resume { rollout },
        Command::Promote { rollout },
        Command::Abort { rollout, mode: AbortMode::Hold },
    ] {
        world.apply(command.clone()).unwrap();
        sequence += 1;
        assert_eq!(world.rollout(rollout).sequence, sequence, "{command:?}");
    }
}

#[test]
fn each_report_and_each_removal_increments_the_sequence() {
    let mut world = World::settled(3, spec());
    let rollout = world.start("0.2.0");
    let prepare = vec![Decision::Assign { node: node(2), order: Order::Prepare }];
    world.apply(Command::Decide { rollout, sequence: 0, decisions: prepare }).unwrap();
    let generation = instance(&mut world, 2).assignment.as_ref().unwrap().generation;
    let report = Report::Prepared { method: Method::Hot, checks: vec![] };
    world.apply(Command::Report { node: node(2), app: app(), generation, report }).unwrap();
    assert_eq!(world.rollout(rollout).sequence, 2);
    world.run_until(rollout, |rollout| matches!(rollout.nodes[&node(1)].step, Step::Healthy { .. }));
    let outcome = OrphanOutcome::Back { version: Some(version("0.1.0").into()) };
    let orphaned = Command::ReportOrphan { node: node(1), app: app(), rollout, outcome };
    for command in [Command::RemoveNode { node: node(3), unavailable: None }, orphaned] {
        let before = world.rollout(rollout).sequence;
        world.apply(command.clone()).unwrap();
        assert!(world.rollout(rollout).sequence > before, "{command:?}");
    }
}

#[test]
fn each_node_has_a_raft_id_of_its_own() {
    let world = World::settled(3, spec());
    let ids: std::collections::BTreeSet<_> = world.state.nodes.values().map(|node| node.raft_id).collect();
    assert_eq!(ids.len(), 3);
}
