//! The state machine's part in a CA rotation.

use super::world::{World, app, node, spec};
use jiff::SignedDuration;
use relupd_core::ids::{Digest, RaftId};
use relupd_core::state::Outcome;
use relupd_core::state::authority::rotation::{KeyCommand, NewAuthority, NextMove};
use relupd_core::state::command::Command;
use relupd_core::state::rejection::Rejection;
use std::collections::BTreeSet;

fn apply(world: &mut World, command: KeyCommand) -> Outcome {
    world.apply(Command::Keys(Box::new(command)))
}

fn rekey(world: &World, number: u64) -> KeyCommand {
    let sealed = world.state.sealed_for(node(number));
    KeyCommand::Rekey { node: node(number), sealing_key: vec![1], replaces: sealed.digest(), sealed }
}

fn secret(readers: &[u64]) -> Command {
    let keys = readers.iter().map(|number| (node(*number), vec![1])).collect();
    Command::SetSecret { app: app(), name: "KEY".to_owned(), value: vec![], keys }
}

fn voters(count: u64) -> BTreeSet<RaftId> {
    (1..=count).map(RaftId).collect()
}

#[test]
fn nothing_is_sealed_for_a_key_that_was_replaced_in_the_meantime() {
    let mut world = World::settled(1, spec());
    let (late_secret, first) = (world.state.fenced(secret(&[1])), rekey(&world, 1));
    apply(&mut world, first).unwrap();
    assert_eq!(world.apply(late_secret), Err(Rejection::KeysChanged));

    let late_rekey = rekey(&world, 1);
    world.apply(world.state.fenced(secret(&[1]))).unwrap();
    assert_eq!(apply(&mut world, late_rekey), Err(Rejection::KeysChanged), "it would drop the only key");
}

#[test]
fn the_new_ca_is_created_only_when_every_node_has_a_new_sealing_key() {
    let mut world = World::settled(2, spec());
    apply(&mut world, KeyCommand::Rotate).unwrap();
    for number in [1, 2] {
        assert_eq!(
            apply(&mut world, KeyCommand::Introduce(NewAuthority::default())),
            Err(Rejection::KeysChanged)
        );
        let command = rekey(&world, number);
        apply(&mut world, command).unwrap();
    }
    apply(&mut world, KeyCommand::Introduce(NewAuthority::default())).unwrap();
    assert_eq!(apply(&mut world, KeyCommand::Advance), Err(Rejection::KeysChanged));
}

#[test]
fn an_urgent_rotation_admits_nobody_and_leaves_nodes_behind_only_with_a_quorum() {
    let mut world = World::settled(4, spec());
    let (nodes, token) = (BTreeSet::from([1, 2, 3].map(node)), world.issue_token(9));
    let token = world.state.authority.tokens[&token].clone();
    let pins = nodes.iter().map(|node| (*node, Digest::of(b"key"))).collect();
    apply(&mut world, KeyCommand::Replace { nodes, operators: [].into(), pins }).unwrap();
    assert!(world.state.present(node(4)).is_err() && world.state.authority.tokens.is_empty());
    assert_eq!(world.apply(Command::IssueToken { token }), Err(Rejection::AuthoritySuspended));

    let since = world.state.authority.rotation.as_ref().unwrap().since;
    for (number, next) in [(1, None), (2, Some(NextMove::Introduce))] {
        let command = rekey(&world, number);
        apply(&mut world, command).unwrap();
        assert_eq!(world.state.next_move(node(1), &voters(3), since), None);
        assert_eq!(world.state.next_move(node(1), &voters(3), since + SignedDuration::from_mins(1)), next);
    }
    apply(&mut world, KeyCommand::Introduce(NewAuthority::default())).unwrap();
    assert!(!world.state.keepers(&app(), "TOKEN", &voters(3)).contains(&node(3)));

    for _ in 0..4 {
        for number in [1, 2] {
            let rotation = world.state.authority.rotation.clone().unwrap();
            apply(
                &mut world,
                KeyCommand::Confirm { node: node(number), number: rotation.number, step: rotation.step },
            )
            .unwrap();
        }
        apply(&mut world, KeyCommand::Advance).unwrap();
    }
    apply(&mut world, KeyCommand::Rotate).unwrap();
    assert_eq!(world.state.signers(&voters(3)), [1, 2].map(node).into(), "the third still has its old key");
}

#[test]
fn a_former_voter_keeps_the_key_until_every_voter_has_it() {
    let mut world = World::settled(4, spec());
    for (number, gives_up) in [(4, false), (1, false), (2, false), (3, true)] {
        world.apply(Command::SealAuthorityKey { node: node(number), sealed: vec![1] }).unwrap();
        assert_eq!(world.state.to_rekey(node(4), &voters(3)).is_some(), gives_up);
    }
    assert_eq!(world.state.to_rekey(node(4), &voters(1)), None, "it may have to take over");
}
