//! Finds out how people reach each host, records that in the cluster, and lists the DNS records for new hosts.

use super::network::is_private;
use super::node::Node;
use crate::connection::{Session, answer, present};
use crate::ssh::Host;
use relupd_core::spec::AppSpec;
use relupd_proto::api::v1;
use serde::Serialize;
use std::net::{IpAddr, Ipv4Addr};

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub(crate) struct DnsRecord {
    pub(crate) name: String,
    pub(crate) kind: &'static str,
    pub(crate) address: IpAddr,
}

/// Finds at most one public address of each family, starting with IPv4.
pub(crate) async fn find_public(node: &mut Node) {
    let mut own = node.facts.addresses.clone();
    own.sort_by_key(|address| !address.is_outward);
    let mut candidates = Vec::from_iter(own.iter().map(|address| address.net.addr()));
    candidates.retain(|address| !is_private(*address));
    // Behind a cloud's NAT, only the name that ssh uses shows the address.
    if !candidates.iter().any(IpAddr::is_ipv4)
        && let Some(login) = node.host.destination()
    {
        match tokio::net::lookup_host((login.name, login.port)).await {
            Ok(resolved) => {
                candidates.extend(resolved.map(|found| found.ip()).filter(|address| !is_private(*address)))
            }
            // This is usual for a host behind a jump host, so it causes no warning.
            Err(_) => node.is_unresolved = true,
        }
    }
    candidates.sort_by_key(IpAddr::is_ipv6);
    candidates.dedup_by_key(|address| address.is_ipv6());
    node.public_addresses = candidates;
}

/// Returns the public addresses to record. A failed lookup does not show that the host has lost its recorded IPv4 address.
fn to_record(found: &[IpAddr], is_unresolved: bool, recorded: &[String]) -> Vec<String> {
    let mut addresses = Vec::new();
    if is_unresolved {
        addresses.extend(recorded.iter().filter(|address| address.parse::<Ipv4Addr>().is_ok()).cloned());
    }
    addresses.extend(found.iter().map(IpAddr::to_string));
    addresses
}

/// Records the login and the public addresses of each host, if the caller is an admin. A recorded login is replaced only
/// by one that the user has `named`, because each admin may have their own.
pub(crate) async fn record(session: &Session, nodes: &[Node], named: &[Host]) -> anyhow::Result<()> {
    let cluster =
        present(answer(session.cluster().get_status(v1::GetStatusRequest::default()).await)?.cluster)?;
    if answer(session.operators().get_caller(v1::GetCallerRequest {}).await)?.role() != v1::Role::Admin {
        return Ok(());
    }
    for node in nodes {
        let Some(known) = cluster.nodes.iter().find(|known| known.name == node.name) else { continue };
        let login =
            if known.ssh.is_empty() || named.contains(&node.host) { node.host.destination() } else { None };
        let ssh = login.map_or_else(|| known.ssh.clone(), |login| login.to_string());
        let public_addresses = to_record(&node.public_addresses, node.is_unresolved, &known.public_addresses);
        if !ssh.is_empty() && (ssh != known.ssh || public_addresses != known.public_addresses) {
            let request = v1::SetHostAddressesRequest { node: known.id.clone(), ssh, public_addresses };
            answer(session.nodes().set_host_addresses(request).await)?;
        }
    }
    Ok(())
}

/// Returns each app's DNS records for the hosts that have just been prepared for it. Those that the user has `named` count
/// too, because an earlier run may have ended before it printed them.
pub(crate) fn dns_records(nodes: &[Node], apps: &[AppSpec], named: &[Host]) -> Vec<DnsRecord> {
    let mut records = Vec::new();
    for spec in apps {
        let is_new = |node: &&Node| {
            named.contains(&node.host) || !node.facts.prepared_apps.contains(&spec.name.to_string())
        };
        let hosts = nodes.iter().filter(is_new).filter(|node| node.runs(spec));
        for address in hosts.flat_map(|node| node.public_addresses.iter().copied()) {
            let kind = if address.is_ipv4() { "A" } else { "AAAA" };
            let names = spec.proxy.iter().flat_map(|proxy| proxy.names());
            records.extend(names.map(|name| DnsRecord { name: name.clone(), kind, address }));
        }
    }
    records.sort();
    records
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_lookup_keeps_the_recorded_address() {
        let recorded = ["203.0.113.7".to_owned(), "2001:db8::1".to_owned()];
        let found = ["2001:db8::2".parse().unwrap()];
        assert_eq!(to_record(&found, true, &recorded), ["203.0.113.7", "2001:db8::2"]);
        assert_eq!(to_record(&found, false, &recorded), ["2001:db8::2"]);
    }
}
