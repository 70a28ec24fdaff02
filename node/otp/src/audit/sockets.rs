//! Lists the listening sockets from `/proc/net`.

use procfs::net::{self, TcpState, UdpState};
use procfs::{ProcError, ProcResult};
use relupd_sys::failure::LogFailure as _;
use serde::{Deserialize, Serialize};
use std::io;
use std::net::SocketAddr;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ListeningSocket {
    pub is_udp: bool,
    pub address: SocketAddr,
    pub uid: u32,
    pub inode: u64,
}

impl ListeningSocket {
    /// All listening TCP sockets and unconnected UDP sockets in this network namespace.
    pub fn all() -> io::Result<Vec<Self>> {
        let tcp = both_families(net::tcp(), net::tcp6())?.filter(|entry| entry.state == TcpState::Listen);
        let udp = both_families(net::udp(), net::udp6())?.filter(|entry| entry.state == UdpState::Close);
        let mut all =
            Vec::from_iter(tcp.map(|entry| Self::new(false, entry.local_address, entry.uid, entry.inode)));
        all.extend(udp.map(|entry| Self::new(true, entry.local_address, entry.uid, entry.inode)));
        all.sort();
        Ok(all)
    }

    fn new(is_udp: bool, address: SocketAddr, uid: u32, inode: u64) -> Self {
        Self { is_udp, address: SocketAddr::new(address.ip().to_canonical(), address.port()), uid, inode }
    }

    /// Whether other hosts can connect to it on this port.
    #[must_use]
    pub fn is_open_on(&self, port: u16) -> bool {
        !self.is_udp && self.address.port() == port && !self.address.ip().is_loopback()
    }
}

/// The lowest port that the kernel gives to a socket that asks for none.
#[must_use]
pub fn first_ephemeral_port() -> u16 {
    let range = std::fs::read_to_string("/proc/sys/net/ipv4/ip_local_port_range")
        .ok_or_debug("cannot read the range of ephemeral ports")
        .unwrap_or_default();
    range.split_whitespace().next().and_then(|port| port.parse().ok()).unwrap_or(32_768)
}

/// Joins the tables of IPv4 and IPv6. A kernel without IPv6 lacks the second.
fn both_families<T>(v4: ProcResult<Vec<T>>, v6: ProcResult<Vec<T>>) -> io::Result<impl Iterator<Item = T>> {
    let v6 = match v6 {
        Err(ProcError::NotFound(_)) => Vec::new(),
        table => table.map_err(io::Error::other)?,
    };
    Ok(v4.map_err(io::Error::other)?.into_iter().chain(v6))
}

pub const EPMD_PORT: u16 = 4369;

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::TcpListener;

    #[test]
    fn a_listener_is_found_with_its_address() {
        // Not every machine has IPv6.
        let listeners = [Some(TcpListener::bind("127.0.3.1:0").unwrap()), TcpListener::bind("[::1]:0").ok()];
        let all = ListeningSocket::all().unwrap();
        for address in listeners.iter().flatten().map(|listener| listener.local_addr().unwrap()) {
            assert!(all.iter().any(|socket| socket.address == address && !socket.is_open_on(address.port())));
        }
    }
}
