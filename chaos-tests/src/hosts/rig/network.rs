//! Two networks in the run's own namespace, and their faults. Daemons talk on the cluster network, clients
//! use the public one. The harness is on both.

use super::container_hosts::ContainerHosts;
use super::host::ContainerHost;
use super::install::PORT;
use super::{latency, sandbox};
use anyhow::{Context as _, ensure};
use socket2::{Domain, Protocol, Socket, Type};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::net::UdpSocket;
use tokio::task::JoinSet;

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
pub(crate) const fn client_bridge(hosts: &ContainerHosts) -> &'static str {
    if hosts.conditions().round_trip.is_some() { DISTANT_BRIDGE } else { PUBLIC_BRIDGE }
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

/// Tables of the firewall: one for faults of a single host, one that splits the network.
const FAULT_TABLE: &str = "inet chaos";
const SPLIT_TABLE: &str = "inet parted";

/// So narrow that little more than heartbeats gets through.
const NARROW: [&str; 7] = ["tbf", "rate", "256kbit", "burst", "16kb", "latency", "400ms"];

/// These rules come before all others of the firewall.
pub(crate) async fn drop_packets(host: &ContainerHost, input: &str, output: &str) -> anyhow::Result<()> {
    add_rules(host, FAULT_TABLE, input, output).await
}

/// Drops this percentage of the incoming packets on the cluster network.
pub(crate) async fn lose_packets(host: &ContainerHost, percent: u8) -> anyhow::Result<()> {
    drop_packets(host, &format!("iifname host0 numgen random mod 100 < {percent} drop"), "accept").await
}

pub(crate) async fn stop_dropping(host: &ContainerHost) -> anyhow::Result<()> {
    nft(host, &format!("delete table {FAULT_TABLE}")).await
}

async fn add_rules(host: &ContainerHost, table: &str, input: &str, output: &str) -> anyhow::Result<()> {
    nft(
        host,
        &format!(
            "add table {table}; \
             add chain {table} input {{ type filter hook input priority -300; }}; \
             add chain {table} output {{ type filter hook output priority -300; }}; \
             add rule {table} input {input}; add rule {table} output {output}"
        ),
    )
    .await
}

async fn nft(host: &ContainerHost, rules: &str) -> anyhow::Result<()> {
    host.run(&["nft", rules]).await.map(drop)
}

/// Splits the other hosts into two halves that reach only `bridge`. A host that is off has no rules, so those
/// that are on drop its packets.
pub(crate) async fn split_around(hosts: &ContainerHosts, bridge: usize) -> anyhow::Result<()> {
    let others: Vec<&ContainerHost> =
        hosts.all().iter().enumerate().filter(|(index, _)| *index != bridge).map(|(_, host)| host).collect();
    let (left, right) = others.split_at(others.len() / 2);
    for (half, other) in [(left, right), (right, left)] {
        let addresses: Vec<String> = other.iter().map(|host| host.cluster_address().to_string()).collect();
        let addresses = addresses.join(", ");
        for host in half.iter().filter(|host| host.is_on()) {
            let input = format!("ip saddr {{ {addresses} }} drop");
            let output = format!("ip daddr {{ {addresses} }} drop");
            add_rules(host, SPLIT_TABLE, &input, &output).await?;
        }
    }
    Ok(())
}

/// Hosts that have booted meanwhile have no rules any more.
pub(crate) async fn rejoin(hosts: &ContainerHosts) -> anyhow::Result<()> {
    for host in hosts.all().iter().filter(|host| host.is_on()) {
        host.try_run(&["nft", &format!("delete table {SPLIT_TABLE}")]).await?;
    }
    Ok(())
}

/// Returns why the kernel cannot limit bandwidth, if so.
pub(crate) fn shaping_error() -> Option<String> {
    let tried = sandbox::run_tool("tc", &[&["qdisc", "replace", "dev", "lo", "root"], &NARROW[..]].concat());
    let _undone = sandbox::run_tool("tc", &["qdisc", "del", "dev", "lo", "root"]);
    tried.err().map(|error| format!("this kernel cannot limit bandwidth: {error:#}"))
}

pub(crate) async fn limit_bandwidth(host: &ContainerHost) -> anyhow::Result<()> {
    host.run(&[&["tc", "qdisc", "add", "dev", "host0", "root"], &NARROW[..]].concat()).await.map(drop)
}

pub(crate) async fn restore_bandwidth(host: &ContainerHost) -> anyhow::Result<()> {
    host.run(&["tc", "qdisc", "del", "dev", "host0", "root"]).await.map(drop)
}

/// Undoes whatever may be left.
pub(crate) async fn undo_faults(host: &ContainerHost) -> anyhow::Result<()> {
    for table in [FAULT_TABLE, SPLIT_TABLE] {
        host.try_run(&["nft", &format!("delete table {table}")]).await?;
    }
    host.try_run(&["tc", "qdisc", "del", "dev", "host0", "root"]).await.map(drop)
}

const DELAY_TABLE: &str = "inet delayed";

/// More than the interval of heartbeats: a bad connection around half the world.
const DELAY: Duration = Duration::from_millis(150);

/// The harness receives what host `sender` sends to host `receiver` on port
/// `PORTS + BLOCK * sender + receiver`.
const DELAY_PORTS: u16 = 7500;
const DELAY_PORT_BLOCK: u16 = 16;

/// Longer than any datagram.
const DATAGRAM: usize = 65_536;

/// Delays what one host sends to its peers, until dropped. The kernels at hand have no netem, so the packets
/// go to the harness, which sends them on later from the host's address.
#[derive(Debug)]
pub(crate) struct DelayRelay {
    _relays: JoinSet<()>,
    delayed: Arc<AtomicU64>,
}

pub(crate) async fn start_delay(hosts: &mut ContainerHosts, index: usize) -> anyhow::Result<()> {
    let host = &hosts.all()[index];
    let sender = Arc::new(bind_as(host.cluster_address()).context("cannot bind to another host's address")?);
    let delayed = Arc::new(AtomicU64::new(0));
    let mut relays = JoinSet::new();
    let mut rules = format!(
        "add table {DELAY_TABLE}; add chain {DELAY_TABLE} output {{ type route hook output priority -300; }}; \
         add rule {DELAY_TABLE} output udp sport {PORT} udp dport {PORT} notrack"
    );
    let harness = harness_address();
    for (number, peer) in (0u16..).zip(hosts.all()) {
        let port = DELAY_PORTS + DELAY_PORT_BLOCK * u16::try_from(index)? + number;
        let peer = peer.cluster_address();
        let receiver = UdpSocket::bind((harness, port)).await.context("cannot bind a port of the harness")?;
        relays.spawn(relay(
            receiver,
            Arc::clone(&sender),
            SocketAddr::from((peer, PORT)),
            Arc::clone(&delayed),
        ));
        rules += &format!(
            "; add rule {DELAY_TABLE} output ip daddr {peer} udp sport {PORT} udp dport {PORT} \
             ip daddr set {harness} udp dport set {port}"
        );
    }
    host.run(&["nft", &rules]).await?;
    hosts.delayed.insert(index, DelayRelay { _relays: relays, delayed });
    Ok(())
}

pub(crate) async fn end_delay(hosts: &mut ContainerHosts, index: usize) -> anyhow::Result<()> {
    hosts.all()[index].run(&["nft", &format!("delete table {DELAY_TABLE}")]).await?;
    let delayed = hosts.delayed.remove(&index).map_or(0, |line| line.delayed.load(Ordering::Relaxed));
    ensure!(delayed > 0, "nothing from {} was delayed", hosts.all()[index].name());
    Ok(())
}

/// Removes what may be left of a relay.
pub(crate) async fn forget_delay(hosts: &mut ContainerHosts, index: usize) {
    // Usually there is no such table.
    let _gone = hosts.all()[index].try_run(&["nft", &format!("delete table {DELAY_TABLE}")]).await;
    hosts.delayed.remove(&index);
}

/// Binds to an address that belongs to another host.
fn bind_as(address: Ipv4Addr) -> anyhow::Result<UdpSocket> {
    let socket = Socket::new(Domain::IPV4, Type::DGRAM, Some(Protocol::UDP))?;
    socket.set_ip_transparent_v4(true)?;
    socket.set_nonblocking(true)?;
    socket.bind(&SocketAddr::from((address, PORT)).into())?;
    Ok(UdpSocket::from_std(socket.into())?)
}

async fn relay(receiver: UdpSocket, sender: Arc<UdpSocket>, to: SocketAddr, delayed: Arc<AtomicU64>) {
    let mut buffer = vec![0; DATAGRAM];
    let mut in_flight = JoinSet::new();
    loop {
        tokio::select! {
            received = receiver.recv(&mut buffer) => {
                let Ok(size) = received else { continue };
                let (datagram, sender) = (buffer[..size].to_vec(), Arc::clone(&sender));
                delayed.fetch_add(1, Ordering::Relaxed);
                in_flight.spawn(async move {
                    tokio::time::sleep(DELAY).await;
                    // Datagrams may get lost.
                    let _sent = sender.send_to(&datagram, to).await;
                });
            }
            Some(_) = in_flight.join_next() => {}
        }
    }
}

/// The same host on the cluster's network, after [`add_ipv6`].
pub(crate) const fn ipv6_of(address: Ipv4Addr) -> Ipv6Addr {
    Ipv6Addr::new(0xfd77, 0, 0, 0, 0, 0, 0, address.octets()[3] as u16)
}

/// Also for the next boots.
pub(crate) async fn add_ipv6(hosts: &ContainerHosts) -> anyhow::Result<()> {
    let own = format!("{}/64", ipv6_of(harness_address()));
    sandbox::run_tool("ip", &["address", "add", &own, "dev", CLUSTER_BRIDGE, "nodad"])?;
    for host in hosts.all() {
        let address = format!("{}/64", ipv6_of(host.cluster_address()));
        let lines = format!("[Address]\nAddress={address}\nDuplicateAddressDetection=none");
        let script = format!(
            "echo '{lines}' >> $(grep -l host0 /etc/systemd/network/*) && ip address add {address} dev host0 nodad"
        );
        host.run(&["sh", "-c", &script]).await?;
    }
    Ok(())
}
