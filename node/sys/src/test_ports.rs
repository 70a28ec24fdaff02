//! Ports for tests that run in parallel processes.

use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU16, Ordering};

/// The blocks end below the ports that the kernel assigns.
const FIRST_PORT: u16 = 10_000;
const BLOCKS: u16 = 80;
const BLOCK_SIZE: u16 = 256;

/// A range of ports that no other test uses. An app may bind a port minutes after its test chose it, so being free
/// now is not enough.
struct Block {
    first: u16,
    /// The kernel releases an abstract name when its process ends, however it ends.
    _claim: UnixDatagram,
}

impl Block {
    fn claim() -> Option<Self> {
        let start = u16::try_from(std::process::id() % u32::from(BLOCKS)).ok()?;
        (start..start + BLOCKS).find_map(|number| {
            let first = FIRST_PORT + number % BLOCKS * BLOCK_SIZE;
            let name = SocketAddr::from_abstract_name(format!("relupd-test-ports-{first}")).ok()?;
            Some(Self { first, _claim: UnixDatagram::bind_addr(&name).ok()? })
        })
    }
}

/// A port that is free for TCP and UDP on each address, and that no test in another process gets.
#[must_use]
pub fn free_port(addresses: &[Ipv4Addr]) -> Option<u16> {
    static BLOCK: LazyLock<Option<Block>> = LazyLock::new(Block::claim);
    static NEXT: AtomicU16 = AtomicU16::new(0);
    let first = BLOCK.as_ref()?.first;
    let is_free = |address| TcpListener::bind(address).is_ok() && UdpSocket::bind(address).is_ok();
    (0..BLOCK_SIZE)
        .map(|_| first + NEXT.fetch_add(1, Ordering::Relaxed) % BLOCK_SIZE)
        .find(|port| addresses.iter().all(|address| is_free((*address, *port))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_block_is_claimed_only_once() {
        let [one, other] = [(); 2].map(|()| Block::claim().unwrap());
        assert!(one.first.abs_diff(other.first) >= BLOCK_SIZE);
    }
}
