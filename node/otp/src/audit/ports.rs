//! Finds out whether the nftables table of `relupctl setup` closes a port. The daemon may not list rules, so the table
//! also drops datagrams to its ports at one loopback address, which the kernel reports to their sender.

use std::io::ErrorKind;
use std::net::{Ipv4Addr, UdpSocket};

/// As in `ctl/src/hosts/scripts/ports.sh`.
const AUDIT_ADDRESS: Ipv4Addr = Ipv4Addr::new(127, 116, 74, 1);

/// The port of the discard service. If it is blocked too, the cause is another firewall.
const CONTROL_PORT: u16 = 9;

#[must_use]
pub fn is_closed(port: u16) -> bool {
    let Ok(socket) = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)) else { return false };
    let send = |port| socket.send_to(&[], (AUDIT_ADDRESS, port));
    send(CONTROL_PORT).is_ok() && send(port).is_err_and(|error| error.kind() == ErrorKind::PermissionDenied)
}
