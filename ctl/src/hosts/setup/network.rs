//! Chooses the network on which the daemons talk to each other.

use crate::hosts::facts::{Address, Facts};
use crate::ssh::Host;
use ipnet::IpNet;
use relupd_core::bail;
use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

/// Clouds and VPNs route these between hosts that share no subnet.
const PRIVATE: [&str; 5] = ["10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "100.64.0.0/10", "fc00::/7"];

/// Bridges for containers and VMs, which lead to no other host.
const HOST_ONLY: [&str; 7] = ["docker", "br-", "virbr", "lxcbr", "lxdbr", "podman", "cni"];

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Network {
    pub(crate) net: IpNet,
    /// One for each host, in their order.
    pub(crate) addresses: Vec<IpAddr>,
}

pub(crate) fn parse(text: &str) -> Result<IpNet, &'static str> {
    text.trim().parse().map_err(|_| "expected an address and a prefix length, such as 10.0.0.0/24")
}

fn blocks() -> impl Iterator<Item = IpNet> {
    PRIVATE.iter().filter_map(|block| block.parse().ok())
}

pub(crate) fn is_private(address: IpAddr) -> bool {
    address.is_loopback() || blocks().any(|block| block.contains(&address))
}

/// `is_alone` if the user named a single host, which needs no network.
pub(crate) fn choose(
    hosts: &[(&Host, &Facts)],
    wanted: Option<IpNet>,
    is_alone: bool,
) -> anyhow::Result<Network> {
    let list = || {
        let line = |(host, facts): &(&Host, &Facts)| {
            let own =
                facts.addresses.iter().map(|address| address.net.to_string()).collect::<Vec<_>>().join(", ");
            let own = facts.fixed_address().map_or(own, |fixed| format!("relupd listens on {fixed}"));
            format!("{host}: {own}")
        };
        hosts.iter().map(line).collect::<Vec<_>>().join("; ")
    };
    if let Some(wanted) = wanted {
        let Some(network) = on(wanted.trunc(), hosts) else {
            bail!(
                "not every host has an address of its own in {wanted} ({})", list();
                hint: "choose another --network"
            )
        };
        return Ok(network);
    }
    let subnets = hosts.iter().flat_map(|(_, facts)| usable(facts)).map(|address| address.net.trunc());
    let subnets: BTreeSet<IpNet> = subnets.collect();
    let shared = subnets.iter().copied().chain(blocks()).filter_map(|net| on(net, hosts));
    let (private, public): (Vec<_>, Vec<_>) = shared.partition(|network| is_private(network.net.addr()));
    // A subnet needs no routing, and one that ssh does not use is more likely a dedicated one.
    let rank = |network: &Network| {
        let chosen = hosts.iter().zip(&network.addresses).flat_map(|((_, facts), chosen)| {
            facts.addresses.iter().filter(move |address| address.net.addr() == *chosen)
        });
        (!subnets.contains(&network.net), chosen.filter(|address| address.is_outward).count())
    };
    if let Some(network) = private.into_iter().min_by_key(rank) {
        return Ok(network);
    }
    let fixed: Vec<Option<IpAddr>> =
        hosts.iter().map(|(_, facts)| Some(facts.fixed_address()?.ip())).collect();
    if let Some(addresses) = fixed.iter().copied().collect::<Option<Vec<IpAddr>>>() {
        return Ok(Network { net: covering(&addresses), addresses });
    }
    if is_alone {
        let loopback = IpAddr::from(Ipv4Addr::LOCALHOST);
        return Ok(Network { net: loopback.into(), addresses: vec![loopback] });
    }
    let everywhere = ["0.0.0.0/0", "::/0"].iter().filter_map(|net| on(net.parse().ok()?, hosts));
    match public.into_iter().chain(everywhere).next() {
        Some(Network { net, .. }) => bail!(
            "the hosts share only a public network ({})", list();
            hint: "connect them to a private network, or pass `--network {net}` and restrict port 7400 to \
             these hosts with a firewall"
        ),
        None => bail!("the hosts share no network ({})", list(); hint: "connect them to a private network"),
    }
}

fn usable(facts: &Facts) -> impl Iterator<Item = &Address> {
    let is_host_only = |address: &Address| HOST_ONLY.iter().any(|start| address.interface.starts_with(start));
    facts.addresses.iter().filter(move |address| !is_host_only(address))
}

/// `None` unless each host has an address of its own in `net`.
fn on(net: IpNet, hosts: &[(&Host, &Facts)]) -> Option<Network> {
    let address = |facts: &Facts| match facts.fixed_address() {
        Some(fixed) => Some(fixed.ip()).filter(|own| net.contains(own)),
        None => {
            // Only --network can name a host-only bridge exactly.
            let exact = facts.addresses.iter().filter(|address| address.net.trunc() == net);
            let within = usable(facts).filter(|address| net.contains(&address.net.addr()));
            let is_wrong_kind = |address: &Address| is_private(address.net.addr()) != is_private(net.addr());
            let best = within.chain(exact).min_by_key(|address| (is_wrong_kind(address), address.is_outward));
            best.map(|address| address.net.addr())
        }
    };
    let addresses: Vec<IpAddr> = hosts.iter().map(|(_, facts)| address(facts)).collect::<Option<_>>()?;
    (BTreeSet::from_iter(&addresses).len() == addresses.len()).then_some(Network { net, addresses })
}

/// The smallest network that holds all addresses of the first one's family.
fn covering(addresses: &[IpAddr]) -> IpNet {
    let first = IpNet::from(addresses.first().copied().unwrap_or_else(|| Ipv4Addr::LOCALHOST.into()));
    let mut wider = std::iter::successors(Some(first), IpNet::supernet);
    wider.find(|net| addresses.iter().all(|address| net.contains(address))).unwrap_or(first)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chosen(hosts: &[&str], wanted: Option<&str>) -> String {
        let (host, all): (Host, Vec<Facts>) =
            ("web".parse().unwrap(), hosts.iter().map(|text| Facts::sample(text)).collect());
        let hosts: Vec<_> = all.iter().map(|facts| (&host, facts)).collect();
        match choose(&hosts, wanted.map(|net| net.parse().unwrap()), hosts.len() == 1) {
            Ok(Network { net, addresses }) => format!("{net} {addresses:?}"),
            Err(error) => crate::error::describe(&error).line(),
        }
    }

    #[test]
    fn the_shared_private_network_is_found_however_the_hosts_are_wired() {
        for (hosts, expected) in [
            (
                &["eth0=203.0.113.7/24 eth1=10.0.0.7/24", "eth0=203.0.113.8/24 eth1=10.0.0.8/24"][..],
                "10.0.0.0/24 [10.0.0.7, 10.0.0.8]",
            ),
            (
                &["eth0=10.1.0.7/16 eth1=10.2.0.7/20", "eth0=10.1.0.8/16 eth1=10.2.0.8/20"],
                "10.2.0.0/20 [10.2.0.7, 10.2.0.8]",
            ),
            (
                &["eth0=203.0.113.7/32 ens10=10.0.0.2/32", "eth0=198.51.100.8/32 ens10=10.0.1.3/32"],
                "10.0.0.0/8 [10.0.0.2, 10.0.1.3]",
            ),
            (
                &["docker0=172.17.0.1/16 eth0=172.31.1.7/20", "docker0=172.17.0.1/16 eth0=172.31.32.8/20"],
                "172.16.0.0/12 [172.31.1.7, 172.31.32.8]",
            ),
            (
                &["eth0=203.0.113.7/24 wg0=fd00::7/64", "eth0=203.0.113.8/24 wg0=fd00::8/64"],
                "fd00::/64 [fd00::7, fd00::8]",
            ),
            (
                &[
                    "eth0=10.1.0.7/16 eth1=10.2.0.7/20 listen=10.1.0.7:7400",
                    "eth0=10.1.0.8/16 eth1=10.2.0.8/20",
                ],
                "10.1.0.0/16 [10.1.0.7, 10.1.0.8]",
            ),
            (&["eth0=203.0.113.7/24 eth1=10.0.0.7/24"], "10.0.0.0/24 [10.0.0.7]"),
            (&["eth0=203.0.113.7/24 docker0=172.17.0.1/16"], "127.0.0.1/32 [127.0.0.1]"),
        ] {
            assert_eq!(chosen(hosts, None), expected, "{hosts:?}");
        }
    }

    #[test]
    fn a_public_network_must_be_named_once() {
        let near = ["eth0=203.0.113.7/24 eth1=10.0.0.7/24", "eth0=203.0.113.8/24"];
        assert!(
            chosen(&near, None).contains("only a public network")
                && chosen(&near, None).contains("--network 203.0.113.0/24")
        );
        assert_eq!(chosen(&near, Some("203.0.113.9/24")), "203.0.113.0/24 [203.0.113.7, 203.0.113.8]");
        assert!(chosen(&near, Some("10.0.0.0/24")).starts_with("not every host"));
        let far = ["eth0=203.0.113.7/24 eth1=10.0.0.7/24", "eth0=198.51.100.8/24"];
        assert!(chosen(&far, None).contains("--network 0.0.0.0/0"));
        assert_eq!(chosen(&far, Some("0.0.0.0/0")), "0.0.0.0/0 [203.0.113.7, 198.51.100.8]");
        assert_eq!(
            chosen(&["listen=203.0.113.6:7400", "listen=203.0.113.7:7400"], None),
            "203.0.113.6/31 [203.0.113.6, 203.0.113.7]"
        );
    }
}
