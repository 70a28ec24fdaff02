//! The addresses of hosts, and the alert about their VMs' connections.

use super::world::{World, app, node, spec};
use relupd_core::format::Format;
use relupd_core::notify::alerts::{self, HostReport, InstanceReport};
use relupd_core::state::ClusterState;
use relupd_core::state::alert::Alert;
use relupd_core::state::command::Command;
use relupd_core::state::node::HostAddresses;

#[test]
fn a_removed_node_keeps_the_addresses_by_which_contexts_recognize_it() {
    let mut world = World::empty(3, spec());
    let addresses = HostAddresses { ssh: "root@web".to_owned(), public: vec![[203, 0, 113, 7].into()] };
    let command = Command::SetHostAddresses { node: node(3), addresses: addresses.clone() };
    assert_eq!(command.since(), Format::OF_0_5);
    world.apply(command.clone()).unwrap();
    world.apply(Command::RemoveNode { node: node(3), unavailable: None }).unwrap();
    assert!(world.apply(command).is_err());
    let stored = ClusterState::decode(&world.state.encode(), Format::NEWEST).unwrap();
    assert_eq!(stored.nodes[&node(3)].host, Some(addresses));
}

#[test]
fn unconnected_vms_are_one_alert_which_waits_for_format_14() {
    let mut world = World::empty(2, spec());
    let rollout = world.start("0.1.0");
    world.run(rollout);
    let reports = [1, 2]
        .map(|number| {
            let instance = InstanceReport { is_unconnected: true, ..InstanceReport::default() };
            (node(number), HostReport { apps: [(app(), instance)].into(), full_disk: None })
        })
        .into();
    let alert = Alert::UnconnectedVms { app: app() };
    for format in [Format::OF_0_4, Format::OF_0_5] {
        world.state.format = format;
        let current = alerts::current(&world.state, &reports, jiff::Timestamp::UNIX_EPOCH);
        assert_eq!(current.contains_key(&alert), format == Format::OF_0_5);
    }
    assert_eq!(Command::SetAlerts { alerts: [alert].into(), starts: Vec::new() }.since(), Format::OF_0_5);
}
