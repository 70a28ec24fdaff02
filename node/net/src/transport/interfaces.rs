//! The addresses of this host's interfaces, and the multicast group of all nodes on the cluster's link.

use nix::ifaddrs::{InterfaceAddress, getifaddrs};
use nix::net::if_::if_nametoindex;
use socket2::{Domain, Protocol, Socket, Type};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV6, UdpSocket};

/// The addresses on this interface at which other hosts can reach this one. Addresses with a host netmask come last,
/// because they are often floating addresses of a service.
pub fn addresses_on(interface: &str) -> io::Result<Vec<IpAddr>> {
    let is_link_local = |ip: &IpAddr| match ip {
        // A host assigns itself such an address when there is no DHCP server.
        IpAddr::V4(ip) => ip.is_link_local(),
        IpAddr::V6(ip) => ip.is_unicast_link_local(),
    };
    let entries = getifaddrs()?.filter(|entry| entry.interface_name == interface);
    let mut addresses: Vec<(bool, IpAddr)> =
        entries.filter_map(|entry| Some((is_single_address(&entry), ip_of(&entry)?))).collect();
    addresses.retain(|(_, ip)| !is_link_local(ip));
    addresses.sort_by_key(|(is_single_address, _)| *is_single_address);
    Ok(addresses.into_iter().map(|(_, ip)| ip).collect())
}

/// The index of the interface that has this address.
fn index_of(own: IpAddr) -> io::Result<u32> {
    let interface = getifaddrs()?.find(|entry| ip_of(entry) == Some(own));
    let name = interface.ok_or(io::ErrorKind::AddrNotAvailable)?.interface_name;
    Ok(if_nametoindex(name.as_str())?)
}

fn is_single_address(entry: &InterfaceAddress) -> bool {
    match entry.netmask.as_ref().and_then(ip) {
        Some(IpAddr::V4(mask)) => mask == Ipv4Addr::BROADCAST,
        Some(IpAddr::V6(mask)) => mask == Ipv6Addr::from_bits(u128::MAX),
        None => false,
    }
}

pub(super) fn ip_of(entry: &InterfaceAddress) -> Option<IpAddr> {
    ip(entry.address.as_ref()?)
}

pub(super) fn ip(address: &nix::sys::socket::SockaddrStorage) -> Option<IpAddr> {
    let v4 = address.as_sockaddr_in().map(|v4| IpAddr::V4(v4.ip()));
    v4.or_else(|| address.as_sockaddr_in6().map(|v6| IpAddr::V6(v6.ip())))
}

/// The IPv4 address is administratively scoped (RFC 2365). Datagrams to either address stay on the link.
const GROUP_V4: Ipv4Addr = Ipv4Addr::new(239, 255, 116, 74);
const GROUP_V6: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0x7265, 0x6c75);

/// A fixed port, because nodes may have changed their listen port.
const GROUP_PORT: u16 = 7400;

#[derive(Debug)]
pub struct MulticastGroup {
    /// Receives the datagrams that nodes send to the group.
    pub receiver: UdpSocket,
    /// Sends to the group, from this node's address.
    pub sender: UdpSocket,
}

impl MulticastGroup {
    /// Joins the group on the link that has this address. Fails if the link does not support multicast.
    pub fn join(own: IpAddr) -> io::Result<Self> {
        Ok(Self { receiver: receiver(own)?, sender: sender(own)? })
    }
}

fn receiver(own: IpAddr) -> io::Result<UdpSocket> {
    let group = address(own)?;
    let socket = Socket::new(Domain::for_address(group), Type::DGRAM, Some(Protocol::UDP))?;
    // There may be several nodes on one host.
    socket.set_reuse_address(true)?;
    socket.set_nonblocking(true)?;
    // Receive on this link only, even if another process has joined the group on another link.
    match own {
        IpAddr::V4(own) => {
            socket.bind(&group.into())?;
            socket.set_multicast_all_v4(false)?;
            socket.join_multicast_v4(&GROUP_V4, &own)?;
        }
        IpAddr::V6(_) => {
            socket.set_only_v6(true)?;
            socket.bind(&group.into())?;
            socket.set_multicast_all_v6(false)?;
            socket.join_multicast_v6(&GROUP_V6, index_of(own)?)?;
        }
    }
    Ok(socket.into())
}

fn sender(own: IpAddr) -> io::Result<UdpSocket> {
    let socket = Socket::from(UdpSocket::bind((own, 0))?);
    socket.set_nonblocking(true)?;
    match own {
        IpAddr::V4(own) => socket.set_multicast_if_v4(&own)?,
        IpAddr::V6(_) => socket.set_multicast_if_v6(index_of(own)?)?,
    }
    // A socket that is connected to a group receives nothing.
    socket.connect(&address(own)?.into())?;
    Ok(socket.into())
}

/// IPv6 groups are per link, so the address needs the interface index.
fn address(own: IpAddr) -> io::Result<SocketAddr> {
    Ok(match own {
        IpAddr::V4(_) => (GROUP_V4, GROUP_PORT).into(),
        IpAddr::V6(_) => SocketAddrV6::new(GROUP_V6, GROUP_PORT, 0, index_of(own)?).into(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_group_can_be_joined_with_ipv4_and_ipv6() {
        receiver(Ipv4Addr::LOCALHOST.into()).unwrap();
        if UdpSocket::bind((Ipv6Addr::LOCALHOST, 0)).is_ok() {
            receiver(Ipv6Addr::LOCALHOST.into()).unwrap();
        }
    }
}
