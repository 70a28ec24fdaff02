//! Lists the listening sockets from `/proc/net`.

use serde::{Deserialize, Serialize};
use std::fs;
use std::io;
use std::net::{IpAddr, SocketAddr};

/// Each table, with the state code of a listening TCP socket or an unconnected UDP socket.
const TABLES: [(&str, &str); 4] = [("tcp", "0A"), ("tcp6", "0A"), ("udp", "07"), ("udp6", "07")];

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ListeningSocket {
    pub is_udp: bool,
    pub address: SocketAddr,
    pub uid: u32,
    pub inode: u64,
}

impl ListeningSocket {
    /// All listening sockets in this network namespace.
    pub fn all() -> io::Result<Vec<Self>> {
        let mut all = Vec::new();
        for (table, state) in TABLES {
            match fs::read_to_string(format!("/proc/net/{table}")) {
                Ok(text) => all.extend(text.lines().filter_map(|line| Self::parse(line, table, state))),
                Err(error) if error.kind() == io::ErrorKind::NotFound && table.ends_with('6') => {}
                Err(error) => return Err(error),
            }
        }
        all.sort();
        Ok(all)
    }

    /// The kernel prints an address as 32-bit words in native byte order.
    fn parse(line: &str, table: &str, state: &str) -> Option<Self> {
        let fields: Vec<&str> = line.split_whitespace().collect();
        if fields.get(3) != Some(&state) {
            return None;
        }
        let (address, port) = fields.get(1)?.split_once(':')?;
        let word = |at| Some(u32::from_str_radix(address.get(at..at + 8)?, 16).ok()?.to_ne_bytes());
        let bytes = (0..address.len()).step_by(8).map(word).collect::<Option<Vec<_>>>()?.concat();
        let four = <[u8; 4]>::try_from(&bytes[..]).map(IpAddr::from);
        let address = four.or_else(|_| <[u8; 16]>::try_from(&bytes[..]).map(IpAddr::from)).ok()?;
        Some(Self {
            is_udp: table.starts_with("udp"),
            address: SocketAddr::new(address.to_canonical(), u16::from_str_radix(port, 16).ok()?),
            uid: fields.get(7)?.parse().ok()?,
            inode: fields.get(9)?.parse().ok()?,
        })
    }

    /// Whether other hosts can connect to it on this port.
    #[must_use]
    pub fn is_open_on(&self, port: u16) -> bool {
        !self.is_udp && self.address.port() == port && !self.address.ip().is_loopback()
    }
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
