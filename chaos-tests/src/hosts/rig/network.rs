//! Two networks in the run's own namespace. Daemons talk on the cluster network, and clients use the public one. The
//! harness is on both.

use super::{latency, sandbox};
use std::net::{Ipv4Addr, Ipv6Addr};
use std::time::Duration;

/// relupd's port on the cluster network.
pub const PORT: u16 = 7400;

/// The app listens here, without privileges.
pub const APP_PORT: u16 = 4000;

/// Clients use this port. The host's firewall redirects it.
pub const PUBLIC_PORT: u16 = 80;

pub(crate) const CLUSTER_BRIDGE: &str = "cluster";

const PUBLIC_BRIDGE: &str = "public";

/// The part of the public network that has the clients and laptops, if their packets are delayed.
const DISTANT_BRIDGE: &str = "distant";

#[must_use]
pub const fn cluster_address(number: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 77, 0, number)
}

#[must_use]
pub const fn public_address(number: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 88, 0, number)
}

const HARNESS: u8 = 254;

pub(crate) const fn harness_public_address() -> Ipv4Addr {
    public_address(HARNESS)
}

#[must_use]
pub const fn harness_address() -> Ipv4Addr {
    cluster_address(HARNESS)
}

/// Configuration for systemd-networkd.
pub(crate) fn interface_unit(interface: &str, address: Ipv4Addr) -> String {
    format!(
        "[Match]\nName={interface}\n\n[Network]\nAddress={address}/24\nLinkLocalAddressing=no\nIPv6AcceptRA=no\n"
    )
}

/// Creates the bridges. They end with the namespace.
pub(crate) fn make_networks() -> anyhow::Result<()> {
    ip(&["link", "set", "lo", "up"])?;
    add_bridge(CLUSTER_BRIDGE, "02:00:00:00:00:fc", cluster_address(HARNESS))?;
    add_bridge(PUBLIC_BRIDGE, "02:00:00:00:00:fd", public_address(HARNESS))
}

/// A bridge without a fixed MAC address takes that of a port. When that host lost power, the others would send their
/// responses to an address that no longer exists.
fn add_bridge(name: &str, mac_address: &str, address: Ipv4Addr) -> anyhow::Result<()> {
    ip(&["link", "add", name, "address", mac_address, "up", "type", "bridge"])?;
    ip(&["addr", "add", &format!("{address}/24"), "dev", name])
}

/// Moves the harness's public address behind a link with this round trip.
pub(crate) fn delay_clients(round_trip: Duration) -> anyhow::Result<()> {
    let address = format!("{}/24", public_address(HARNESS));
    ip(&["addr", "delete", &address, "dev", PUBLIC_BRIDGE])?;
    // Linux answers ARP for its addresses on every interface, which would let hosts bypass the delay.
    ip(&["link", "set", PUBLIC_BRIDGE, "arp", "off"])?;
    add_bridge(DISTANT_BRIDGE, "02:00:00:00:00:fe", public_address(HARNESS))?;
    latency::join_bridges(PUBLIC_BRIDGE, DISTANT_BRIDGE, round_trip)
}

/// The bridge that laptops connect to.
pub(crate) const fn client_bridge(round_trip: Option<Duration>) -> &'static str {
    if round_trip.is_some() { DISTANT_BRIDGE } else { PUBLIC_BRIDGE }
}

/// Connects a host's link to the public network.
pub(crate) fn connect_to_public(link: &str) -> anyhow::Result<()> {
    ip(&["link", "set", link, "master", PUBLIC_BRIDGE, "up"])
}

/// Removes a host's link, if it is still there.
pub(crate) fn remove_link(link: &str) {
    let _gone = ip(&["link", "delete", link]);
}

fn ip(arguments: &[&str]) -> anyhow::Result<()> {
    sandbox::run_tool("ip", arguments).map(drop)
}

/// The same host on the cluster's network, once the hosts have IPv6.
pub(crate) const fn ipv6_of(address: Ipv4Addr) -> Ipv6Addr {
    Ipv6Addr::new(0xfd77, 0, 0, 0, 0, 0, 0, address.octets()[3] as u16)
}
