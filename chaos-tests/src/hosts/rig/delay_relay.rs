//! Delays what one host sends to its peers. Not every kernel has netem, so the packets go to the harness, which sends
//! them on later from the host's address.

use super::network::{PORT, harness_address};
use anyhow::Context as _;
use socket2::{Domain, Protocol, Socket, Type};
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::net::UdpSocket;
use tokio::task::JoinSet;

/// More than the interval of heartbeats: a bad connection around half the world.
const DELAY: Duration = Duration::from_millis(150);

/// Longer than any datagram.
const DATAGRAM: usize = 65_536;

/// It relays until it is dropped.
#[derive(Debug)]
pub(super) struct DelayRelay {
    sender: Arc<UdpSocket>,
    relays: JoinSet<()>,
    delayed: Arc<AtomicU64>,
}

impl DelayRelay {
    pub(super) fn new(host: Ipv4Addr) -> anyhow::Result<Self> {
        let sender = bind_as(host).context("cannot bind to another host's address")?;
        Ok(Self { sender: Arc::new(sender), relays: JoinSet::new(), delayed: Arc::default() })
    }

    /// Sends to the peer whatever the harness receives on this port.
    pub(super) async fn add_peer(&mut self, peer: Ipv4Addr, port: u16) -> anyhow::Result<()> {
        let receiver =
            UdpSocket::bind((harness_address(), port)).await.context("cannot bind a port of the harness")?;
        let to = SocketAddr::from((peer, PORT));
        self.relays.spawn(relay(receiver, Arc::clone(&self.sender), to, Arc::clone(&self.delayed)));
        Ok(())
    }

    /// The number of datagrams so far.
    pub(super) fn delayed(&self) -> u64 {
        self.delayed.load(Ordering::Relaxed)
    }
}

/// Binds to an address that belongs to another host.
fn bind_as(address: Ipv4Addr) -> anyhow::Result<UdpSocket> {
    let socket = Socket::new(Domain::IPV4, Type::DGRAM, Some(Protocol::UDP))?;
    socket.set_ip_transparent_v4(true)?;
    socket.set_nonblocking(true)?;
    socket.bind(&SocketAddr::from((address, PORT)).into())?;
    Ok(UdpSocket::from_std(socket.into())?)
}

async fn relay(receiver: UdpSocket, sender: Arc<UdpSocket>, to: SocketAddr, delayed: Arc<AtomicU64>) {
    let mut buffer = vec![0; DATAGRAM];
    let mut in_flight = JoinSet::new();
    loop {
        tokio::select! {
            received = receiver.recv(&mut buffer) => {
                let Ok(size) = received else { continue };
                let (datagram, sender) = (buffer[..size].to_vec(), Arc::clone(&sender));
                delayed.fetch_add(1, Ordering::Relaxed);
                in_flight.spawn(async move {
                    tokio::time::sleep(DELAY).await;
                    // Datagrams may get lost.
                    let _sent = sender.send_to(&datagram, to).await;
                });
            }
            Some(_) = in_flight.join_next() => {}
        }
    }
}
