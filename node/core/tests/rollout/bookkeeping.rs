//! Commands that only keep a record: names, keys, rights and events.

use super::world::{World, app, node, spec};
use jiff::Timestamp;
use relupd_core::ids::Digest;
use relupd_core::state::app::incident::{Incident, VmSession};
use relupd_core::state::command::Command;
use relupd_core::state::node::{Certificate, KeyLimits, OperatorRecord, Role};
use std::time::Duration;

#[test]
fn a_node_keeps_its_name_its_request_and_its_copy_of_the_ca_key() {
    let mut world = World::settled(2, spec());
    world.apply(Command::RenameNode { node: node(2), name: "db-1".to_owned() }).unwrap();
    world.apply(Command::RequestCertificate { node: node(2), request: vec![1, 2] }).unwrap();
    world.apply(Command::SealAuthorityKey { node: node(2), sealed: vec![3, 4] }).unwrap();
    assert_eq!(world.state.present(node(2)).unwrap().name, "db-1");
    assert_eq!(world.state.authority.sealed_keys[&node(2)], [3, 4]);
}

#[test]
fn consoles_and_crashes_become_events() {
    let mut world = World::settled(1, spec());
    let (name, added_at) = ("ann".to_owned(), Timestamp::UNIX_EPOCH);
    let certificate = Certificate { serial: name.clone(), not_after: Timestamp::MAX };
    let operator = OperatorRecord {
        name: name.clone(),
        role: Role::Admin,
        certificate,
        added_at,
        console: false,
        limits: Default::default(),
        key: None,
    };
    world.apply(Command::AddOperator { operator }).unwrap();
    let session = |lasted| {
        let session = VmSession { is_console: true, is_run: false, lasted };
        Command::RecordSession { app: app(), node: Some(node(1)), session }
    };
    let report = |incident| Command::ReportIncident { node: node(1), app: app(), incident };
    for command in [
        Command::SetConsoleRight { name, console: true },
        session(None),
        session(Some(Duration::from_secs(90))),
        report(Incident::Unhealthy { why: "the VM is not running".to_owned() }),
        report(Incident::Dumped { name: "erl_crash.dump".to_owned(), slogan: "out of memory".to_owned() }),
    ] {
        let events = world.state.events.len();
        world.apply(command.clone()).unwrap();
        assert_eq!(world.state.events.len(), events + 1, "{command:?}");
    }
}

#[test]
fn a_new_key_revokes_the_old_certificate_and_keeps_the_limits() {
    let mut world = World::settled(1, spec());
    let certificate = |serial: &str| Certificate { serial: serial.to_owned(), not_after: Timestamp::MAX };
    let operator = OperatorRecord {
        name: "ci".to_owned(),
        role: Role::Operator,
        certificate: certificate("01"),
        added_at: Timestamp::UNIX_EPOCH,
        console: false,
        limits: KeyLimits { apps: [app()].into(), until: Some(Timestamp::MAX) },
        key: Some(Digest::of(b"old")),
    };
    world.apply(Command::AddOperator { operator: operator.clone() }).unwrap();
    let (name, key) = (operator.name.clone(), Digest::of(b"new"));
    world.apply(Command::ReplaceOperatorKey { name, certificate: certificate("02"), key }).unwrap();
    let renewed = OperatorRecord { certificate: certificate("02"), key: Some(key), ..operator };
    assert_eq!(world.state.authority.operators["ci"], renewed);
    assert!(world.state.authority.revoked.contains_key("01"));
}
