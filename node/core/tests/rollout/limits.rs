//! Every limit, one moment before it and exactly at it.

use super::world::{Misbehaviour, World, app, node, observation, revision, spec};
use relupd_core::clock::Monotonic;
use relupd_core::rollout::reconciler::{Review, Timers};
use relupd_core::rollout::{UNREACHABLE_AFTER, Waiting};
use relupd_core::spec::{AlreadyUnhealthy, Promote, Unreachable};
use relupd_core::state::command::{Command, Decision, TurnLoss};
use relupd_core::state::rollout::{AbortMode, Elapsed, Phase, Step, Turn};
use std::time::Duration;

const MOMENT: Duration = Duration::from_nanos(1);

fn deadline() -> Duration {
    spec().upgrade.progress_deadline
}

fn around() -> [Duration; 2] {
    [deadline() - MOMENT, deadline()]
}

fn refuses(world: &World, rollout: relupd_core::ids::RolloutId) -> bool {
    matches!(world.assess(rollout).decisions[..], [Decision::Refuse { .. }])
}

#[test]
fn a_silent_node_is_waited_for_until_the_deadline() {
    let mut world = World::settled(2, spec());
    let rollout = world.start("0.2.0");
    world.silence.insert(node(2), Duration::from_secs(9999));
    world.run(rollout);
    let refused = around().map(|stalled| {
        world.stalled.insert(node(2), stalled);
        refuses(&world, rollout)
    });
    assert_eq!(refused, [false, true]);
}

#[test]
fn the_first_health_result_is_waited_for_until_the_deadline() {
    for policy in [AlreadyUnhealthy::Refuse, AlreadyUnhealthy::Count] {
        let mut spec = spec();
        spec.upgrade.already_unhealthy = policy;
        let mut world = World::settled(2, spec);
        let observation = observation(Some(&revision("0.1.0")));
        let unknown = Command::Observe {
            node: node(2),
            app: app(),
            observation,
            healthy: None,
            noted: None,
            differs: [].into(),
        };
        world.apply(unknown).unwrap();
        let rollout = world.start("0.2.0");
        world.run(rollout);
        let refused = around().map(|stalled| {
            world.stalled.insert(node(2), stalled);
            refuses(&world, rollout)
        });
        assert_eq!(refused, [false, true], "{policy:?}");
    }
}

#[test]
fn an_app_that_is_down_is_unhealthy_regardless_of_its_last_health_result() {
    let mut world = World::settled(2, spec());
    let mut down = observation(Some(&revision("0.1.0")));
    down.running = relupd_core::driver::Running::Down;
    let seen = Command::Observe {
        node: node(2),
        app: app(),
        observation: down,
        healthy: Some(true),
        noted: None,
        differs: [].into(),
    };
    world.apply(seen).unwrap();
    let rollout = world.start("0.2.0");
    world.run(rollout);
    assert!(matches!(world.rollout(rollout).phase, Phase::Refused { .. }));
}

#[test]
fn an_unreachable_prepared_node_is_skipped_or_halts_the_rollout_at_the_deadline() {
    for (policy, at_the_end) in [(Unreachable::Skip, "skip"), (Unreachable::Refuse, "halt")] {
        let mut spec = spec();
        spec.upgrade.unreachable = policy;
        let mut world = World::settled(3, spec);
        let rollout = world.start("0.2.0");
        world.run_until(rollout, |rollout| matches!(rollout.nodes[&node(1)].step, Step::Healthy { .. }));
        let decided = around().map(|silence| {
            world.silence.insert(node(2), silence);
            let report = world.assess(rollout);
            let waits = |waiting: &Waiting| matches!(waiting, Waiting::OutOfReach { .. });
            match report.decisions.iter().find(|decision| !matches!(decision, Decision::Promote)) {
                Some(Decision::Skip { node: skipped, .. }) if *skipped == node(2) => "skip",
                Some(Decision::Halt { .. }) => "halt",
                None if report.waiting.iter().any(waits) => "wait",
                other => panic!("{other:?}, {:?}", report.waiting),
            }
        });
        assert_eq!(decided, ["wait", at_the_end]);
    }
}

#[test]
fn a_lost_turn_goes_to_the_next_node_at_once() {
    let mut world = World::settled(3, spec());
    world.misbehave.insert((node(2), "roll back"), Misbehaviour::Silent);
    let rollout = world.start("0.2.0");
    world.run_until(rollout, |rollout| matches!(rollout.nodes[&node(2)].step, Step::Healthy { .. }));
    world.apply(Command::Abort { rollout, mode: AbortMode::Revert }).unwrap();
    world.run(rollout);
    assert_eq!(world.step_of(rollout, 2).turn(), Some(Turn::Given));
    world.silence.insert(node(2), deadline());
    let handed_over = vec![
        Decision::TakeTurn { node: node(2), why: TurnLoss::Silent },
        Decision::GiveTurn { node: node(1) },
    ];
    assert_eq!(world.assess(rollout).decisions, handed_over);
}

#[test]
fn no_catch_up_without_an_observation_or_contact_or_for_a_stopped_app() {
    let mut world = World::settled(2, spec());
    world.join(3);
    let due =
        |world: &World| relupd_core::rollout::plan::catch_ups(&world.state, &world.silence).next().is_some();
    assert!(!due(&world), "it has not been observed");
    world.observe_all();
    world.silence.insert(node(3), UNREACHABLE_AFTER);
    assert!(!due(&world));
    world.silence.insert(node(3), UNREACHABLE_AFTER - MOMENT);
    assert!(due(&world));
    world.apply(Command::SetRunning { app: app(), running: false }).unwrap();
    assert!(!due(&world));
}

#[test]
fn an_idle_leader_polls_less_often() {
    let mut world = World::settled(2, spec());
    let pause = |world: &World| Review::of(&world.state, &world.silence, &Timers::default()).pause();
    assert_eq!(pause(&world), Duration::from_secs(2));
    world.start("0.2.0");
    assert_eq!(pause(&world), Duration::from_millis(250));
}

#[test]
fn a_wait_names_its_node() {
    let mut world = World::settled(3, spec());
    world.misbehave.insert((node(1), "upgrade"), Misbehaviour::Silent);
    let rollout = world.start("0.2.0");
    world.run(rollout);
    let nodes: Vec<_> = world.assess(rollout).waiting.iter().map(Waiting::node).collect();
    assert_eq!(nodes, [Some(node(1))]);
    world.apply(Command::Pause { rollout }).unwrap();
    let nodes: Vec<_> = world.assess(rollout).waiting.iter().map(Waiting::node).collect();
    assert_eq!(nodes, [None, Some(node(1))]);
}

/// A person may take all night to promote.
#[test]
fn only_a_healthy_canary_that_waits_for_its_operator_stops_the_clock() {
    let at = |seconds| Monotonic::from_start(Duration::from_secs(seconds));
    let passes = |promote, done: fn(&Step) -> bool| {
        let mut policy = spec();
        policy.upgrade.promote = promote;
        let mut world = World::settled(2, spec());
        world.apply(Command::ApplyApp { spec: policy }).unwrap();
        let rollout = world.start("0.2.0");
        world.run_until(rollout, |rollout| done(&rollout.nodes[&node(1)].step));
        let mut timers = Timers::default();
        timers.advance(&world.state, at(0));
        timers.advance(&world.state, at(10));
        timers.of(rollout).unwrap().elapsed.rollout == Duration::from_secs(10)
    };
    let open = |step: &Step| matches!(step, Step::Upgrading { .. });
    let healthy = |step: &Step| matches!(step, Step::Healthy { .. });
    assert!(passes(Promote::Manual, open));
    assert!(!passes(Promote::Manual, healthy));
    assert!(passes(Promote::Auto, healthy));
}

fn at(seconds: u64) -> Monotonic {
    Monotonic::from_start(Duration::from_secs(seconds))
}

#[test]
fn a_new_leader_continues_from_the_committed_elapsed_time() {
    let mut world = World::settled(3, spec());
    let rollout = world.start("0.2.0");
    let mut first = Timers::default();
    first.advance(&world.state, at(100));
    first.advance(&world.state, at(150));
    let elapsed = first.of(rollout).unwrap().worth_recording(world.rollout(rollout)).unwrap();
    assert_eq!(elapsed, Elapsed { rollout: Duration::from_secs(50), revert: Duration::ZERO });
    let decisions = vec![Decision::RecordElapsed { elapsed }];
    world.apply(Command::Decide { rollout, sequence: 0, decisions }).unwrap();
    let mut second = Timers::default();
    second.advance(&world.state, at(7));
    second.advance(&world.state, at(9));
    assert_eq!(second.of(rollout).unwrap().elapsed.rollout, Duration::from_secs(52));
}

#[test]
fn a_node_stalls_only_as_long_as_it_stays_in_a_step() {
    let mut world = World::settled(3, spec());
    let rollout = world.start("0.2.0");
    let mut timers = Timers::default();
    timers.advance(&world.state, at(0));
    timers.advance(&world.state, at(5));
    assert_eq!(timers.of(rollout).unwrap().stalled[&node(1)], Duration::from_secs(5));
    world.tick(rollout);
    timers.advance(&world.state, at(9));
    assert_eq!(timers.of(rollout).unwrap().stalled[&node(1)], Duration::ZERO);
}
