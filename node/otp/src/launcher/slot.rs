//! Starts an app with `[listen]` in slot a or b, and opens its listening socket. Only the VM holds that socket, so
//! clients are refused as soon as no instance is left.

use relupd_core::ids::AppName;
use relupd_core::slots::Slot;
use relupd_core::spec::{LISTEN_VARIABLE, ListenBy, Listening, SOCKET_DESCRIPTOR};
use relupd_host::launcher::error::LaunchError;
use relupd_host::launcher::exec::{execute, this_program};
use relupd_host::service::slots::{SLOT_VARIABLE, SlotsFile};
use rustix::io::{FdFlags, fcntl_dupfd_cloexec, fcntl_setfd};
use socket2::{Domain, Socket, Type};
use std::net::SocketAddr;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::{env, io};

/// Queues clients that connect while the app boots. The app's own `listen` call overrides this.
const BACKLOG: i32 = 1024;

/// The slot of this process.
pub(crate) fn own() -> Slot {
    env::var(SLOT_VARIABLE).ok().and_then(|word| Slot::of_word(&word)).unwrap_or_default()
}

fn listening() -> Option<Listening> {
    Listening::parse(&env::var(LISTEN_VARIABLE).ok()?)
}

/// If the service manager restarted the old instance, it would start a second copy of the current version.
pub(super) fn expect_current(record: &SlotsFile, app: &AppName) -> Result<(), LaunchError> {
    let current = record.current();
    if own() == current { Ok(()) } else { Err(LaunchError::OtherSlot { app: app.clone(), current }) }
}

/// Re-execs this program with slot b's variables. Returns if they are already set, or in slot a.
pub(super) fn start_with_own_port() -> Result<(), LaunchError> {
    if own() != Slot::B {
        return Ok(());
    }
    let Some(Listening { of_b, .. }) = listening() else { return Ok(()) };
    if of_b.iter().all(|(name, value)| env::var(name).as_ref() == Ok(value)) {
        return Ok(());
    }
    Err(execute(this_program()?.args(env::args_os().skip(1)).envs(of_b)))
}

/// Opens the socket that the VM inherits, if the app uses one. The caller must keep it open until the exec.
pub(super) fn open_socket(record: &SlotsFile) -> Result<Option<OwnedFd>, LaunchError> {
    let Some(Listening { address, by: ListenBy::Socket, .. }) = listening() else { return Ok(None) };
    let open = || {
        let socket = listen(address, record.read().is_ok_and(|slots| slots.old_instance.is_some()))?;
        let inherited = fcntl_dupfd_cloexec(socket, SOCKET_DESCRIPTOR)?;
        fcntl_setfd(&inherited, FdFlags::empty())?;
        match inherited.as_raw_fd() {
            SOCKET_DESCRIPTOR => Ok(Some(inherited)),
            _ => Err(io::Error::other(format!("the start script left descriptor {SOCKET_DESCRIPTOR} open"))),
        }
    };
    open().map_err(|source| match source.kind() {
        io::ErrorKind::PermissionDenied => LaunchError::LowPort { address },
        _ => LaunchError::Listen { address, source },
    })
}

/// If `is_shared`, the app's other instance may be listening on the address. Otherwise the address must be free, even
/// of another app that runs as the same user.
fn listen(address: SocketAddr, is_shared: bool) -> io::Result<Socket> {
    let bound = |is_shared| {
        let socket = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
        socket.set_reuse_address(true)?;
        socket.set_reuse_port(is_shared)?;
        socket.bind(&address.into()).map(|()| socket)
    };
    if !is_shared {
        bound(false)?;
    }
    let socket = bound(true)?;
    socket.listen(BACKLOG)?;
    Ok(socket)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::Ipv4Addr;

    #[test]
    fn a_single_instance_does_not_share_its_address() {
        let first = listen((Ipv4Addr::LOCALHOST, 0).into(), false).unwrap();
        let address = first.local_addr().unwrap().as_socket().unwrap();
        assert_eq!(listen(address, false).unwrap_err().kind(), io::ErrorKind::AddrInUse);
        listen(address, true).unwrap();
    }
}
