//! Makes a release's own distribution listen on one private address, instead of on all.

use super::arguments::{self, VmArguments, of_variable};
use super::distribution::INTERFACE;
use super::identity::{NO_NAME, node_name};
use super::managed::FLAG_VARIABLES;
use relupd_core::spec::BIND_VARIABLE;
use std::env;
use std::ffi::OsString;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs as _};
use std::process::Command;

const EPMD_ADDRESS: &str = "ERL_EPMD_ADDRESS";

/// Does nothing unless the app's settings have the cluster's address. An address that the app sets itself stays.
pub(super) fn bind(all: &mut VmArguments, command: &mut Command) {
    let Some(cluster) = env::var(BIND_VARIABLE).ok().and_then(|address| address.parse().ok()) else { return };
    let words =
        [FLAG_VARIABLES.map(|name| of_variable(env::var_os(name))).concat(), all.flags.clone()].concat();
    let name = node_name(&words);
    let Some((_, host)) = name.split_once('@').filter(|_| name != NO_NAME && !sets_interface(&words)) else {
        return;
    };
    let is_ipv6 = arguments::value(&words, "-proto_dist")
        .is_some_and(|protocol| protocol.to_string_lossy().contains('6'));
    let resolved = (host, 0).to_socket_addrs().into_iter().flatten().map(|address| address.ip());
    let address = choose(host, resolved.into_iter().find(|address| address.is_ipv6() == is_ipv6), cluster);
    if address.is_ipv6() != is_ipv6 {
        return;
    }
    all.flags.extend(["-kernel", INTERFACE, &tuple(address)].map(OsString::from));
    // epmd listens on loopback too.
    if env::var_os(EPMD_ADDRESS).is_none() {
        command.env(EPMD_ADDRESS, address.to_string());
    }
}

/// Whether a VM with these arguments listens on the network alone, while its name leads to loopback on this host. Its own
/// start script then cannot connect to it.
pub(super) fn is_hidden_from_own_host(words: &[OsString]) -> bool {
    let is_bound = arguments::value(words, INTERFACE)
        .and_then(|address| address.to_str())
        .is_some_and(|address| !address.starts_with("{127,") && !address.starts_with("{0,"));
    let name = node_name(words);
    let resolved = name
        .split_once('@')
        .and_then(|(_, host)| (host, 0).to_socket_addrs().ok()?.find(SocketAddr::is_ipv4));
    is_bound && resolved.is_some_and(|address| address.ip().is_loopback())
}

fn sets_interface(words: &[OsString]) -> bool {
    let configuration =
        arguments::value(words, "-config").and_then(|path| std::fs::read(arguments::file_of(path)).ok());
    words.iter().any(|word| word == INTERFACE)
        || configuration.is_some_and(|text| String::from_utf8_lossy(&text).contains(INTERFACE))
}

/// Other nodes connect to the host in the VM's name. If that is this host's own name, Debian resolves it to loopback here,
/// but other hosts do not.
fn choose(host: &str, resolved: Option<IpAddr>, cluster: IpAddr) -> IpAddr {
    let is_meant_for_loopback =
        host == "localhost" || host.parse::<IpAddr>().is_ok() || cluster.is_loopback();
    match resolved {
        Some(address) if address.is_loopback() && is_meant_for_loopback => address,
        Some(address) if is_private(address) => address,
        Some(_) | None => cluster,
    }
}

/// Includes 100.64.0.0/10, which mesh networks use.
const fn is_private(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(address) => address.is_private() || matches!(address.octets(), [100, 64..=127, ..]),
        IpAddr::V6(address) => address.is_unique_local(),
    }
}

fn tuple(address: IpAddr) -> String {
    let numbers = match address {
        IpAddr::V4(address) => address.octets().map(|number| number.to_string()).join(","),
        IpAddr::V6(address) => address.segments().map(|number| number.to_string()).join(","),
    };
    format!("{{{numbers}}}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_vm_listens_where_its_name_points_unless_that_is_public_or_only_true_on_this_host() {
        for (host, resolved, expected) in [
            ("192.168.7.2", "192.168.7.2", "192.168.7.2"),
            ("127.0.0.1", "127.0.0.1", "127.0.0.1"),
            ("web-1", "127.0.1.1", "10.0.0.5"),
            ("shop.example.com", "203.0.113.9", "10.0.0.5"),
        ] {
            assert_eq!(
                choose(host, resolved.parse().ok(), "10.0.0.5".parse().unwrap()).to_string(),
                expected
            );
        }
    }
}
