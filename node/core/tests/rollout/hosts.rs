//! The addresses of hosts, and the alert about their VMs' connections.

use super::world::{World, node, spec};
use relupd_core::format::Format;
use relupd_core::state::ClusterState;
use relupd_core::state::command::Command;
use relupd_core::state::node::HostAddresses;

#[test]
fn a_removed_node_keeps_the_addresses_by_which_contexts_recognize_it() {
    let mut world = World::empty(3, spec());
    let addresses = HostAddresses { ssh: "root@web".to_owned(), public: vec![[203, 0, 113, 7].into()] };
    let command = Command::SetHostAddresses { node: node(3), addresses: addresses.clone() };
    world.apply(command.clone()).unwrap();
    world.apply(Command::RemoveNode { node: node(3), unavailable: None }).unwrap();
    assert!(world.apply(command).is_err());
    let stored = ClusterState::decode(&world.state.encode(), Format::NEWEST).unwrap();
    assert_eq!(stored.nodes[&node(3)].host, Some(addresses));
}
