//! Faults of the cluster network: lost, blocked, slow and late packets.

use super::container_hosts::ContainerHosts;
use super::delay_relay::DelayRelay;
use super::host::ContainerHost;
use super::network::{PORT, harness_address};
use super::sandbox;
use anyhow::ensure;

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

/// The harness receives what host `sender` sends to host `receiver` on port
/// `PORTS + BLOCK * sender + receiver`.
const DELAY_PORTS: u16 = 7500;
const DELAY_PORT_BLOCK: u16 = 16;

pub(crate) async fn start_delay(hosts: &mut ContainerHosts, index: usize) -> anyhow::Result<()> {
    let host = &hosts.all()[index];
    let mut relay = DelayRelay::new(host.cluster_address())?;
    let mut rules = format!(
        "add table {DELAY_TABLE}; add chain {DELAY_TABLE} output {{ type route hook output priority -300; }}; \
         add rule {DELAY_TABLE} output udp sport {PORT} udp dport {PORT} notrack"
    );
    let harness = harness_address();
    for (number, peer) in (0u16..).zip(hosts.all()) {
        let port = DELAY_PORTS + DELAY_PORT_BLOCK * u16::try_from(index)? + number;
        let peer = peer.cluster_address();
        relay.add_peer(peer, port).await?;
        rules += &format!(
            "; add rule {DELAY_TABLE} output ip daddr {peer} udp sport {PORT} udp dport {PORT} \
             ip daddr set {harness} udp dport set {port}"
        );
    }
    host.run(&["nft", &rules]).await?;
    hosts.delayed.insert(index, relay);
    Ok(())
}

pub(crate) async fn end_delay(hosts: &mut ContainerHosts, index: usize) -> anyhow::Result<()> {
    hosts.all()[index].run(&["nft", &format!("delete table {DELAY_TABLE}")]).await?;
    let delayed = hosts.delayed.remove(&index).map_or(0, |relay| relay.delayed());
    ensure!(delayed > 0, "nothing from {} was delayed", hosts.all()[index].name());
    Ok(())
}

/// Removes what may be left of a relay.
pub(crate) async fn forget_delay(hosts: &mut ContainerHosts, index: usize) {
    // Usually there is no such table.
    let _gone = hosts.all()[index].try_run(&["nft", &format!("delete table {DELAY_TABLE}")]).await;
    hosts.delayed.remove(&index);
}
