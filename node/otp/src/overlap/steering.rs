//! Makes the kernel, or the proxy, send new connections to the serving instance. Traffic never passes through relupd.
//!
//! By socket: each instance has its own listening socket on the same address (`SO_REUSEPORT`), and a one-line BPF
//! program selects which one gets a connection (socket(7)). An instance that is still being checked gets none, and a
//! draining one keeps its queue. By redirect: `relupd redirect` replaces an nftables rule as root.

use super::redirect;
use super::redirect::permit::Permit;
use super::traffic::Traffic;
use crate::error::{Result, from_link};
use crate::instance::slots::SlotRecord;
use crate::root::release_root::ReleaseRoot;
use crate::settings::ErlangSettings;
use crate::vm::VmClient;
use nix::libc;
use nix::sys::socket::{setsockopt, sockopt::AttachReusePortCbpf};
use relupd_core::chain;
use relupd_core::driver::DriverError;
use relupd_core::slots::Slot;
use relupd_core::spec::{ListenBy, Listening};
use relupd_host::files::{AtPath as _, blocking};
use relupd_host::service::ServiceState;
use relupd_sys::durable;
use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, recvmsg};
use std::fs::{self, Permissions};
use std::io::{self, IoSliceMut};
use std::mem::MaybeUninit;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};
use std::os::fd::OwnedFd;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::sync::{Mutex, watch};

const WHAT: &str = "steer connections";

/// For a local connection.
const TIMEOUT: Duration = Duration::from_secs(1);

pub struct Steering {
    pub(crate) settings: Arc<ErlangSettings>,
    pub(crate) vm: VmClient,
    pub(crate) root: Arc<ReleaseRoot>,
    pub(crate) slots: Arc<SlotRecord>,
    pub(crate) traffic: Arc<Traffic>,
    /// The slot that the kernel was last configured to send new connections to, if known.
    pub(crate) steered: Mutex<Option<Slot>>,
    /// The error from the last redirect step (which runs as root), if it failed.
    pub(crate) redirect_failure: watch::Sender<Option<String>>,
}

impl Steering {
    /// Does nothing if this daemon has already steered traffic to the serving slot.
    pub(crate) async fn steer(&self) -> Result<()> {
        let mut steered = self.steered.lock().await;
        let slot = self.slots.read().await?.serving();
        if *steered == Some(slot) {
            return Ok(());
        }
        *steered = None;
        let (vm, link_error) = (self.vm.of(slot), |error| from_link(WHAT, error));
        match vm.listening().await.map_err(link_error)? {
            Some(Listening { by: ListenBy::Socket, address, .. }) => {
                self.redirect_to(None).await?;
                self.prefer_socket(&vm, slot, address).await?;
            }
            Some(listening @ Listening { by: ListenBy::Redirect, .. }) => {
                let redirected = self.redirect_to(Some((Permit::from(&listening), slot))).await;
                self.redirect_failure.send_replace(redirected.as_ref().err().map(|error| chain(error)));
                redirected?;
                vm.serve(None).await.map_err(link_error)?;
            }
            Some(Listening { by: ListenBy::Proxy, .. }) => {
                self.redirect_to(None).await?;
                self.traffic.follow().await?;
            }
            None => self.redirect_to(None).await?,
        }
        *steered = Some(slot);
        Ok(())
    }

    /// Steers unconditionally, because the VM or the kernel's rules may have changed.
    pub async fn force_steer(&self) -> Result<()> {
        *self.steered.lock().await = None;
        self.steer().await
    }

    /// Whether root has set up a redirect for the app, or the app has had one.
    #[must_use]
    pub fn has_redirect(&self) -> bool {
        let app = &self.settings.app;
        redirect::is_redirect_requested(app) || !Permit::all(app).is_ok_and(|allowed| allowed.is_empty())
    }

    /// Whether the last attempt failed, or the serving instance accepts connections on its own port while the app's
    /// address refuses them. Reloading a firewall usually removes all rules.
    pub(crate) async fn has_lost_redirect(&self) -> bool {
        let Some(slot) = *self.steered.lock().await else { return true };
        let Ok(Some(Listening { by: ListenBy::Redirect, address, ports, .. })) =
            self.vm.of(slot).listening().await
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

    pub(crate) async fn redirect_to(&self, to: Option<(Permit, Slot)>) -> Result<()> {
        if to.is_none() && !self.has_redirect() {
            return Ok(());
        }
        let app = &self.settings.app;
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
    async fn prefer_socket(&self, vm: &VmClient, slot: Slot, address: SocketAddr) -> Result<()> {
        let is_younger = match (self.slots.state_of(slot).await?, self.slots.state_of(slot.other()).await?) {
            (
                ServiceState::Running { start_time: own, .. },
                ServiceState::Running { start_time: other, .. },
            ) => own > other,
            (ServiceState::Stopped, _) | (_, ServiceState::Stopped) => false,
        };
        let path = self.root.layout.lending();
        let io = |source| DriverError::Io { what: WHAT, path: path.clone(), source };
        let inbox = open_inbox(&path).map_err(io)?;
        vm.serve(Some(&path)).await.map_err(|error| from_link(WHAT, error))?;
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
    use crate::launcher::slot::listen;

    #[test]
    fn only_the_preferred_socket_gets_connections_and_the_other_keeps_its_queue() {
        let old = TcpListener::from(listen((Ipv4Addr::LOCALHOST, 0).into(), true).unwrap());
        let address = old.local_addr().unwrap();
        prefer(&old, 0).unwrap();
        let new = TcpListener::from(listen(address, true).unwrap());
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
