//! Determines this host's address. If `listen` names an interface, the daemon waits for the interface to get an
//! address, and restarts when it changes. Apps that were started with the previous address are then restarted once.

use super::error::DaemonError;
use super::member::RunningMember;
use crate::config::Settings;
use relupd_net::transport::addresses_on;
use relupd_sys::clock::monotonic;
use relupd_sys::failure::LogFailure as _;
use std::net::{IpAddr, UdpSocket};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::sleep;

const INTERFACE_INTERVAL: Duration = Duration::from_millis(500);

/// How long to wait for an IPv4 address. A dual-stack interface gets its IPv6 address first, as that needs no lease.
const IPV4_TIMEOUT: Duration = Duration::from_secs(10);

/// How long to wait for the interface to appear. A network card or VLAN may come up late, but a typo never will.
const INTERFACE_TIMEOUT: Duration = Duration::from_secs(30);

/// If `listen` follows an interface, waits for its address and sets it. Fails if the interface does not exist.
pub(super) async fn find_address(settings: &mut Settings) -> Result<(), DaemonError> {
    if !settings.follows_interface {
        return Ok(());
    }
    let Some(interface) = settings.interface.clone() else {
        return Ok(());
    };
    let (began, present) = (monotonic(), settings.listen.ip());
    let mut is_logged = false;
    loop {
        if let Some(address) = choose(present, &usable(&interface), monotonic().since(began)) {
            settings.listen.set_ip(address);
            return Ok(());
        }
        let exists = Path::new("/sys/class/net").join(&interface).exists();
        if !exists && monotonic().since(began) >= INTERFACE_TIMEOUT {
            return Err(DaemonError::NoInterface(interface));
        }
        if !is_logged {
            tracing::warn!(interface, exists, "waiting for the interface to get an address");
            is_logged = true;
        }
        sleep(INTERFACE_INTERVAL).await;
    }
}

/// Waits until the interface that `listen` follows changes its address, and returns the new one.
pub(super) async fn address_changed(
    settings: &Settings,
    members: watch::Receiver<Option<Arc<RunningMember>>>,
) -> IpAddr {
    let followed = if settings.follows_interface { settings.interface.as_ref() } else { None };
    let Some(interface) = followed else {
        return std::future::pending().await;
    };
    let mut before = None;
    loop {
        sleep(INTERFACE_INTERVAL).await;
        let stated = members.borrow().as_ref().and_then(|member| member.stated_address());
        let found = successor(settings.listen.ip(), stated, &usable(interface));
        // A transient address may appear during a change, so require the same result twice.
        if found == before
            && let Some(address) = found
        {
            tracing::info!(interface, %address, "the interface's address has changed");
            return address;
        }
        before = found;
    }
}

/// The interface's addresses that can be bound. An IPv6 address is listed some time before it can be.
fn usable(interface: &str) -> Vec<IpAddr> {
    let mut carried =
        addresses_on(interface).ok_or_debug("cannot list the interface's addresses").unwrap_or_default();
    carried.retain(|address| UdpSocket::bind((*address, 0)).is_ok());
    carried
}

/// Chooses the current address if it still exists, or else another of the same family, because the other nodes use that
/// family. If there is no current address, IPv4 is preferred.
fn choose(present: IpAddr, carried: &[IpAddr], waited: Duration) -> Option<IpAddr> {
    let may_be_ipv6 = present.is_unspecified() && waited >= IPV4_TIMEOUT;
    let is_of_family = |ip: &&IpAddr| may_be_ipv6 || ip.is_ipv4() == present.is_ipv4();
    carried.iter().find(|ip| **ip == present).or_else(|| carried.iter().find(is_of_family)).copied()
}

/// The replacement for the current address, if that is gone or differs in family from this node's address in the state.
/// Without a replacement the address is kept, since it may come back.
fn successor(present: IpAddr, stated: Option<IpAddr>, carried: &[IpAddr]) -> Option<IpAddr> {
    let is_v4 = stated.unwrap_or(present).is_ipv4();
    let stays = present.is_ipv4() == is_v4 && carried.contains(&present);
    if stays {
        return None;
    }
    carried.iter().find(|ip| ip.is_ipv4() == is_v4).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ip(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    #[test]
    fn a_lease_is_awaited_for_a_while_and_an_address_is_kept() {
        let (v4, v6, none) = (ip("10.0.0.7"), ip("fd00::7"), ip("0.0.0.0"));
        assert_eq!(choose(none, &[v6], Duration::ZERO), None);
        assert_eq!(choose(none, &[v6], IPV4_TIMEOUT), Some(v6));
        assert_eq!(choose(none, &[v6, v4], Duration::ZERO), Some(v4));
        assert_eq!(choose(v6, &[v4, v6], Duration::ZERO), Some(v6));
        assert_eq!(choose(v4, &[v6], IPV4_TIMEOUT), None, "the others listen on IPv4");
    }

    #[test]
    fn a_node_follows_its_interface_and_keeps_to_the_clusters_address_family() {
        let (v4, new, v6) = (ip("10.0.0.7"), ip("10.0.0.8"), ip("fd00::7"));
        assert_eq!(successor(v4, Some(v4), &[new, v4]), None);
        assert_eq!(successor(v4, Some(v4), &[new, v6]), Some(new));
        assert_eq!(successor(v4, Some(v4), &[v6]), None, "its lease may come back");
        assert_eq!(successor(v6, Some(v4), &[v6]), None);
        assert_eq!(successor(v6, Some(v4), &[v6, v4]), Some(v4), "the lease came late");
        assert_eq!(successor(v4, Some(v6), &[v4, v6]), Some(v6));
        assert_eq!(successor(v4, None, &[v4, v6]), None);
    }
}
