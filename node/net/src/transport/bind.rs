//! Binds sockets to the configured address. Peers communicate over a dedicated network, so wildcard addresses are
//! refused, as are addresses that the configured interface does not have.

use super::interfaces::{ip, ip_of};
use nix::ifaddrs::{InterfaceAddress, getifaddrs};
use nix::net::if_::InterfaceFlags;
use socket2::{Domain, Protocol, Socket, Type};
use std::fmt;
use std::io;
use std::net::{IpAddr, SocketAddr, TcpListener, UdpSocket};
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// Buffers packets that arrive while the single reader is busy. The kernel's default size drops bursts of release
/// files.
const UDP_BUFFER: usize = 2 << 20;
const TCP_BACKLOG: i32 = 128;

const CHECK_INTERVAL: Duration = Duration::from_millis(10);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Binding {
    /// The port is UDP for peers and TCP for the API.
    pub address: SocketAddr,
    /// If unset, the socket is bound by address only.
    pub interface: Option<String>,
}

#[derive(Debug, thiserror::Error, miette::Diagnostic)]
pub enum BindError {
    #[error("{0} is a wildcard address")]
    #[diagnostic(help("set `listen` to this host's address on the cluster's network"))]
    Unspecified(SocketAddr),
    #[error("network interface {name:?} does not exist on this host (available: {present})")]
    #[diagnostic(help("correct `interface`, or bring it up before relupd starts"))]
    NoInterface { name: String, present: String },
    #[error("interface {interface:?} does not have address {address} (it has: {carried})")]
    #[diagnostic(help("correct `listen` or `interface`"))]
    NotOnInterface { interface: String, address: IpAddr, carried: String },
    #[error("no interface on this host has address {0}")]
    #[diagnostic(help("correct `listen`, or bring the interface up before relupd starts"))]
    NotHere(IpAddr),
    #[error("{transport} port {address} is in use by another process")]
    #[diagnostic(help("find it with `ss -lpn 'sport = {port}'` and stop it, or configure another port", port = address.port()))]
    Taken { transport: SocketKind, address: SocketAddr },
    #[error("not permitted to {what}")]
    #[diagnostic(help("start relupd through its systemd unit, which grants the required capabilities"))]
    NotPermitted {
        what: String,
        #[source]
        source: io::Error,
    },
    #[error("cannot listen on {transport} {address}")]
    Io {
        transport: SocketKind,
        address: SocketAddr,
        #[source]
        source: io::Error,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SocketKind {
    Udp,
    Tcp,
}

impl fmt::Display for SocketKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Udp => "UDP",
            Self::Tcp => "TCP",
        })
    }
}

impl Binding {
    /// Validates the settings against this host before anything is bound.
    pub fn check(&self) -> Result<(), BindError> {
        if self.address.ip().is_unspecified() {
            return Err(BindError::Unspecified(self.address));
        }
        let Some(name) = &self.interface else { return Ok(()) };
        let addresses: Vec<InterfaceAddress> =
            getifaddrs().map_err(|errno| self.io_error(SocketKind::Udp, errno.into()))?.collect();
        let ours: Vec<&InterfaceAddress> =
            addresses.iter().filter(|entry| entry.interface_name == *name).collect();
        if ours.is_empty() {
            let present = listed(addresses.iter().map(|entry| entry.interface_name.clone()));
            return Err(BindError::NoInterface { name: name.clone(), present });
        }
        if !ours.iter().any(|entry| has_address(entry, self.address.ip())) {
            let carried = listed(ours.iter().filter_map(|entry| ip_of(entry)).map(|ip| ip.to_string()));
            let (interface, address) = (name.clone(), self.address.ip());
            return Err(BindError::NotOnInterface { interface, address, carried });
        }
        Ok(())
    }

    pub fn udp(&self) -> Result<UdpSocket, BindError> {
        let socket = self.bind(SocketKind::Udp, Type::DGRAM, Protocol::UDP)?;
        // The kernel caps both at net.core.{r,w}mem_max. Smaller buffers are slower, but still work.
        let _ = socket.set_recv_buffer_size(UDP_BUFFER);
        let _ = socket.set_send_buffer_size(UDP_BUFFER);
        Ok(socket.into())
    }

    pub fn tcp(&self) -> Result<TcpListener, BindError> {
        let socket = self.bind(SocketKind::Tcp, Type::STREAM, Protocol::TCP)?;
        socket.listen(TCP_BACKLOG).map_err(|source| self.io_error(SocketKind::Tcp, source))?;
        Ok(socket.into())
    }

    fn bind(&self, transport: SocketKind, kind: Type, protocol: Protocol) -> Result<Socket, BindError> {
        self.check()?;
        let error = |source| self.io_error(transport, source);
        let socket = Socket::new(Domain::for_address(self.address), kind, Some(protocol)).map_err(error)?;
        match transport {
            // Lets a restarted daemon bind immediately, even if connections are in TIME_WAIT.
            SocketKind::Tcp => socket.set_reuse_address(true).map_err(error)?,
            SocketKind::Udp => {}
        }
        if self.address.is_ipv6() {
            socket.set_only_v6(true).map_err(error)?;
        }
        if let Some(name) = &self.interface {
            socket.bind_device(Some(name.as_bytes())).map_err(|source| {
                if source.kind() == io::ErrorKind::PermissionDenied {
                    BindError::NotPermitted { what: format!("bind to interface {name:?}"), source }
                } else {
                    error(source)
                }
            })?;
        }
        socket.set_nonblocking(true).map_err(error)?;
        socket.bind(&self.address.into()).map_err(error)?;
        Ok(socket)
    }

    /// Waits until the peer port is free: QUIC closes its socket shortly after the endpoint shuts down. If that takes
    /// longer than `limit`, the next bind reports the error.
    pub async fn wait_until_free(&self, limit: Duration) {
        let free = async {
            while matches!(self.udp(), Err(BindError::Taken { .. })) {
                sleep(CHECK_INTERVAL).await;
            }
        };
        let _ = timeout(limit, free).await;
    }

    pub(super) fn udp_error(&self, source: io::Error) -> BindError {
        self.io_error(SocketKind::Udp, source)
    }

    fn io_error(&self, transport: SocketKind, source: io::Error) -> BindError {
        let address = self.address;
        match source.kind() {
            io::ErrorKind::AddrInUse => BindError::Taken { transport, address },
            io::ErrorKind::AddrNotAvailable => BindError::NotHere(address.ip()),
            io::ErrorKind::PermissionDenied => {
                BindError::NotPermitted { what: format!("listen on {transport} {address}"), source }
            }
            _ => BindError::Io { transport, address, source },
        }
    }
}

/// The loopback interface owns its whole subnet: 127.0.0.2 is local, although only 127.0.0.1 is listed.
fn has_address(entry: &InterfaceAddress, wanted: IpAddr) -> bool {
    let Some(own) = ip_of(entry) else { return false };
    if own == wanted {
        return true;
    }
    let mask = entry.netmask.as_ref().and_then(ip);
    match (own, mask, wanted) {
        (IpAddr::V4(own), Some(IpAddr::V4(mask)), IpAddr::V4(wanted)) => {
            entry.flags.contains(InterfaceFlags::IFF_LOOPBACK) && own & mask == wanted & mask
        }
        _ => false,
    }
}

fn listed(names: impl Iterator<Item = String>) -> String {
    let mut names: Vec<String> = names.collect();
    names.sort();
    names.dedup();
    if names.is_empty() { "none".to_owned() } else { names.join(", ") }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn binding(address: &str, interface: Option<&str>) -> Binding {
        Binding { address: address.parse().unwrap(), interface: interface.map(str::to_owned) }
    }

    #[test]
    fn refuses_unspecified_addresses() {
        for address in ["0.0.0.0:7400", "[::]:7400"] {
            let error = relupd_core::chain(&binding(address, None).udp().unwrap_err());
            assert!(error.contains(address) && error.contains("set `listen`"), "{error}");
        }
    }

    #[test]
    fn refuses_a_missing_interface_and_lists_the_available_ones() {
        let error = relupd_core::chain(&binding("127.0.0.1:0", Some("vlan4000")).udp().unwrap_err());
        assert!(error.contains("\"vlan4000\"") && error.contains("lo"), "{error}");
    }

    #[test]
    fn refuses_an_address_that_the_interface_does_not_have() {
        let error = relupd_core::chain(&binding("192.0.2.1:0", Some("lo")).udp().unwrap_err());
        assert!(error.contains("192.0.2.1") && error.contains("127.0.0.1"), "{error}");
        let error = relupd_core::chain(&binding("192.0.2.1:0", None).udp().unwrap_err());
        assert!(error.contains("no interface on this host has address 192.0.2.1"), "{error}");
    }

    #[test]
    fn refuses_a_taken_port_by_its_number() {
        let first = binding("127.0.0.1:0", None).udp().unwrap();
        let address = first.local_addr().unwrap();
        let error = relupd_core::chain(&binding(&address.to_string(), None).udp().unwrap_err());
        assert!(error.contains(&format!("UDP port {address} is in use")), "{error}");
        assert!(error.contains(&format!("sport = {}", address.port())), "{error}");

        let first = binding("127.0.0.1:0", None).tcp().unwrap();
        let address = first.local_addr().unwrap();
        let error = relupd_core::chain(&binding(&address.to_string(), None).tcp().unwrap_err());
        assert!(error.contains(&format!("TCP port {address} is in use")), "{error}");
    }

    #[test]
    fn binds_any_loopback_address_on_the_loopback_interface() {
        let socket = binding("127.0.0.3:0", Some("lo")).udp().unwrap();
        assert_eq!(socket.local_addr().unwrap().ip(), IpAddr::from([127, 0, 0, 3]));
    }
}
