//! IPv6 on the cluster network.

use super::container_hosts::ContainerHosts;
use super::network::{CLUSTER_BRIDGE, harness_address, ipv6_of};
use super::sandbox;

/// Gives the cluster network IPv6 addresses, also for the next boots.
pub(crate) async fn add_to(hosts: &ContainerHosts) -> anyhow::Result<()> {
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
