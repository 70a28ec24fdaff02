//! What the state records for failover, and for the replacement of failing instances.

use super::world::{World, app, node, observation, spec};
use jiff::{SignedDuration, Timestamp};
use relupd_core::spec::AppSpec;
use relupd_core::state::app::incident::Incident;
use relupd_core::state::command::Command;

pub fn report_health(world: &mut World, number: u64, is_healthy: bool) {
    let observation = observation(world.state.apps[&app()].instances[&node(number)].settled.as_ref());
    let command = Command::Observe {
        node: node(number),
        app: app(),
        observation,
        healthy: Some(is_healthy),
        noted: None,
        differs: [].into(),
    };
    world.apply(command).unwrap();
}

fn gets_turn(world: &mut World, number: u64, minute: i64) -> bool {
    let at = Timestamp::UNIX_EPOCH + SignedDuration::from_mins(minute);
    world.apply_at(at, Command::ClaimReplacement { node: node(number), app: app() }).unwrap();
    world.state.apps[&app()].instances[&node(number)].replaced_at == Some(at)
}

#[test]
fn unhealthy_instances_are_replaced_in_turns_and_only_while_a_peer_is_healthy() {
    let mut world = World::settled(3, spec());
    for number in 1..=3 {
        report_health(&mut world, number, false);
    }
    assert!(!gets_turn(&mut world, 1, 0), "no peer is healthy");

    report_health(&mut world, 3, true);
    assert!(gets_turn(&mut world, 1, 1));
    assert!(!gets_turn(&mut world, 2, 5), "the first node still has its turn");
    assert!(gets_turn(&mut world, 2, 6), "a turn ends after five minutes");

    report_health(&mut world, 2, true);
    assert!(gets_turn(&mut world, 1, 7), "a turn ends when the new instance is healthy");
}

#[test]
fn if_all_instances_are_stuck_one_is_tried_until_any_is_healthy() {
    let mut world = World::settled(3, AppSpec { restart_stuck: true, ..spec() });
    let is_ordered = |world: &mut World, number| {
        let repairs = |world: &World| world.state.apps[&app()].instances[&node(number)].repair;
        let before = repairs(world);
        world.apply(Command::ClaimStuckReplacement { node: node(number), app: app() }).unwrap();
        repairs(world) > before
    };
    for number in 1..=3 {
        report_health(&mut world, number, false);
    }
    assert!(is_ordered(&mut world, 1));
    report_health(&mut world, 1, false);
    assert!(!is_ordered(&mut world, 1) && !is_ordered(&mut world, 2));

    report_health(&mut world, 1, true);
    assert!(!is_ordered(&mut world, 1), "it is healthy");
    assert!(!is_ordered(&mut world, 2), "the others wait for their turn");
    report_health(&mut world, 1, false);
    assert!(is_ordered(&mut world, 2));
}

#[test]
fn a_replacement_and_the_end_of_replacements_are_events() {
    let mut world = World::settled(3, spec());
    for incident in [Incident::Replaced { why: "it hangs".to_owned() }, Incident::NotReplaced { attempts: 3 }]
    {
        let events = world.state.events.len();
        world.apply(Command::ReportIncident { node: node(1), app: app(), incident }).unwrap();
        assert_eq!(world.state.events.len(), events + 1);
    }
}

#[test]
fn only_a_member_can_set_the_authority_of_its_proxy() {
    let mut world = World::empty(3, spec());
    let set = |number| Command::SetProxyAuthority { node: node(number), certificate: vec![1, 2, 3] };
    world.apply(set(1)).unwrap();
    assert_eq!(world.state.nodes[&node(1)].proxy_authority, Some(vec![1, 2, 3]));
    assert!(world.apply(set(4)).is_err());
}
