//! Makes the kernel send new connections to the serving instance. Traffic never passes through relupd.
//!
//! By socket: each instance has its own listening socket on the same address (`SO_REUSEPORT`), and a one-line BPF
//! program selects which one gets a connection (socket(7)). An instance that is still being checked gets none, and a
//! draining one keeps its queue. By redirect: `relupd redirect` replaces an nftables rule as root.

use super::interfaces::Result;
use super::redirect;
use super::redirect::permit::Permit;
use super::slots::SlotRecord;
use crate::files::{AtPath as _, blocking};
use crate::service::ServiceState;
use nix::libc;
use nix::sys::socket::{setsockopt, sockopt::AttachReusePortCbpf};
use relupd_core::chain;
use relupd_core::driver::DriverError;
use relupd_core::slots::Slot;
use relupd_core::spec::{ListenBy, Listening};
use relupd_sys::durable;
use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, recvmsg};
use std::fs::{self, Permissions};
use std::io::{self, IoSliceMut};
use std::mem::MaybeUninit;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};
use std::os::fd::OwnedFd;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::sync::watch;

const WHAT: &str = "steer connections";

/// For a local connection.
const TIMEOUT: Duration = Duration::from_secs(1);

pub struct Kernel {
    pub(super) slots: Arc<SlotRecord>,
    /// The socket to which a VM sends its listening socket.
    pub(super) inbox: PathBuf,
    pub(super) redirect_failure: watch::Sender<Option<String>>,
}

impl Kernel {
    pub(super) async fn steer(&self, slot: Slot) -> Result<()> {
        match self.slots.vms.listening(slot).await? {
            Some(Listening { by: ListenBy::Socket, address, .. }) => {
                self.redirect_to(None).await?;
                self.prefer_socket(slot, address).await
            }
            Some(listening @ Listening { by: ListenBy::Redirect, .. }) => {
                let redirected = self.redirect_to(Some((Permit::from(&listening), slot))).await;
                self.redirect_failure.send_replace(redirected.as_ref().err().map(|error| chain(error)));
                redirected?;
                self.slots.vms.serve(slot, None).await
            }
            Some(Listening { by: ListenBy::Proxy, .. }) | None => self.redirect_to(None).await,
        }
    }

    /// The error from the last redirect step, which runs as root, if it failed.
    #[must_use]
    pub fn redirect_failure(&self) -> watch::Receiver<Option<String>> {
        self.redirect_failure.subscribe()
    }

    /// Whether root has set up a redirect for the app, or the app has had one.
    #[must_use]
    pub fn has_redirect(&self) -> bool {
        let app = &self.slots.app;
        redirect::is_redirect_requested(app) || !Permit::all(app).is_ok_and(|allowed| allowed.is_empty())
    }

    /// Whether the instance accepts connections on its own port while the app's address refuses them. Reloading a
    /// firewall usually removes all rules.
    pub(super) async fn has_lost_redirect(&self, slot: Slot) -> bool {
        let Ok(Some(Listening { by: ListenBy::Redirect, address, ports, .. })) =
            self.slots.vms.listening(slot).await
        else {
            return false;
        };
        let ip = match address.ip() {
            IpAddr::V4(Ipv4Addr::UNSPECIFIED) => Ipv4Addr::LOCALHOST.into(),
            IpAddr::V6(Ipv6Addr::UNSPECIFIED) => Ipv6Addr::LOCALHOST.into(),
            ip => ip,
        };
        let opens = async |port| {
            tokio::time::timeout(TIMEOUT, TcpStream::connect((ip, port))).await.is_ok_and(|made| made.is_ok())
        };
        !opens(address.port()).await && opens(*slot.of(&ports)).await
    }

    pub async fn redirect_to(&self, to: Option<(Permit, Slot)>) -> Result<()> {
        if to.is_none() && !self.has_redirect() {
            return Ok(());
        }
        let app = &self.slots.app;
        if let Some((permit @ Permit { address, ports: [a, b] }, _)) = to
            && Permit::all(app).is_ok_and(|allowed| !allowed.contains(&permit))
        {
            let remedy = format!(
                "as root, add `--listen {address} --redirect-to {a},{b}` to `relupctl app setup {app}`"
            );
            return Err(DriverError::refused(WHAT, "root has not allowed the redirect", &remedy));
        }
        for (path, content) in redirect::redirect_request(app, to) {
            // Skip unchanged files, so that a full disk cannot stop a handover from writing the one that is in memory.
            let write = move || match fs::read(&path) {
                Ok(found) if found == content.as_bytes() => Ok(()),
                Ok(_) | Err(_) => durable::replace(&path, content.as_bytes(), 0o644).at(&path),
            };
            blocking(WHAT, write).await?;
        }
        Ok(self.slots.both.redirect(app.as_str()).await?)
    }

    /// The kernel numbers the sockets of an address from 0, in the order in which they started listening.
    async fn prefer_socket(&self, slot: Slot, address: SocketAddr) -> Result<()> {
        let is_younger = match (self.slots.state_of(slot).await?, self.slots.state_of(slot.other()).await?) {
            (
                ServiceState::Running { start_time: own, .. },
                ServiceState::Running { start_time: other, .. },
            ) => own > other,
            (ServiceState::Stopped, _) | (_, ServiceState::Stopped) => false,
        };
        let path = self.inbox.clone();
        let io = |source| DriverError::Io { what: WHAT, path: path.clone(), source };
        let inbox = open_inbox(&path).map_err(io)?;
        self.slots.vms.serve(slot, Some(&path)).await?;
        // The daemon's copy is closed here, so the socket lives exactly as long as its VM.
        prefer(&receive(&inbox, address).map_err(io)?, is_younger.into()).map_err(io)
    }
}

/// Only the app's group can enter the directory.
fn open_inbox(path: &Path) -> io::Result<UnixDatagram> {
    let _earlier = fs::remove_file(path);
    let inbox = UnixDatagram::bind(path)?;
    fs::set_permissions(path, Permissions::from_mode(0o666))?;
    Ok(inbox)
}

/// Does not block, because the VM sends its socket before it responds.
fn receive(inbox: &UnixDatagram, address: SocketAddr) -> io::Result<TcpListener> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    recvmsg(
        inbox,
        &mut [IoSliceMut::new(&mut [0])],
        &mut control,
        RecvFlags::DONTWAIT | RecvFlags::CMSG_CLOEXEC,
    )?;
    let sent: Option<OwnedFd> = control.drain().find_map(|message| match message {
        RecvAncillaryMessage::ScmRights(mut descriptors) => descriptors.next(),
        _ => None,
    });
    let socket =
        sent.map(TcpListener::from).filter(|socket| socket.local_addr().is_ok_and(|own| own == address));
    socket.ok_or_else(|| io::Error::other(format!("the app has closed its socket for {address}")))
}

/// The program applies to all sockets on the address. If none has this number, the kernel picks one.
fn prefer(socket: &TcpListener, number: u32) -> io::Result<()> {
    const RETURN_CONSTANT: u16 = (libc::BPF_RET | libc::BPF_K) as u16;
    let mut program = [libc::sock_filter { code: RETURN_CONSTANT, jt: 0, jf: 0, k: number }];
    Ok(setsockopt(socket, AttachReusePortCbpf, &libc::sock_fprog { len: 1, filter: program.as_mut_ptr() })?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::net::{AddressFamily, SocketType, sockopt};

    fn listen(address: SocketAddr) -> TcpListener {
        let socket = rustix::net::socket(AddressFamily::INET, SocketType::STREAM, None).unwrap();
        sockopt::set_socket_reuseport(&socket, true).unwrap();
        rustix::net::bind(&socket, &address).unwrap();
        rustix::net::listen(&socket, 128).unwrap();
        socket.into()
    }

    #[test]
    fn only_the_preferred_socket_gets_connections_and_the_other_keeps_its_queue() {
        let old = listen((Ipv4Addr::LOCALHOST, 0).into());
        let address = old.local_addr().unwrap();
        prefer(&old, 0).unwrap();
        let new = listen(address);
        let connect = || [(); 20].map(|()| std::net::TcpStream::connect(address).unwrap());
        let before = connect();
        prefer(&new, 1).unwrap();
        for (socket, clients) in [(&old, before), (&new, connect())] {
            for client in &clients {
                assert_eq!(socket.accept().unwrap().1, client.local_addr().unwrap());
            }
        }
        drop((old, new));
        assert!(std::net::TcpStream::connect(address).is_err(), "clients are refused, and not left hanging");
    }
}
