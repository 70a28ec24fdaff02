//! The socket at which the proxy reports requests. It lets reports gather, because waking the daemon for each one takes
//! CPU time from a busy site.

use relupd_sys::durable;
use std::fs::{self, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::time::Duration;
use tokio::task::coop::consume_budget;
use tokio::time::sleep;

/// Says how many datagrams may wait in a new socket. The kernel's default is 10, and systemd raises it to 512.
const QUEUE_LENGTH: &str = "/proc/sys/net/unix/max_dgram_qlen";

/// A shorter queue could overflow during the pause.
const LONG_QUEUE: u32 = 512;

/// The sender's buffer holds only 100 to 300 reports, so a burst must not fill it within this time.
const PAUSE: Duration = Duration::from_millis(2);

pub(super) enum ReportSocket {
    Immediate(tokio::net::UnixDatagram),
    /// It is not registered with the runtime, which would wake for each report even during a pause.
    Pausing(UnixDatagram),
}

impl ReportSocket {
    pub(super) fn bind(path: &Path) -> io::Result<Self> {
        durable::remove_if_exists(path)?;
        let socket = UnixDatagram::bind(path)?;
        fs::set_permissions(path, Permissions::from_mode(0o660))?;
        Self::new(socket, &fs::read_to_string(QUEUE_LENGTH).unwrap_or_default())
    }

    fn new(socket: UnixDatagram, queue_length: &str) -> io::Result<Self> {
        socket.set_nonblocking(true)?;
        if queue_length.trim().parse().is_ok_and(|length: u32| length >= LONG_QUEUE) {
            return Ok(Self::Pausing(socket));
        }
        tokio::net::UnixDatagram::from_std(socket).map(Self::Immediate)
    }

    /// Writes the next report to the buffer, and returns its length.
    pub(super) async fn receive(&self, buffer: &mut [u8]) -> io::Result<usize> {
        match self {
            Self::Immediate(socket) => socket.recv(buffer).await,
            Self::Pausing(socket) => receive_with_pause(socket, buffer).await,
        }
    }
}

async fn receive_with_pause(socket: &UnixDatagram, buffer: &mut [u8]) -> io::Result<usize> {
    // A socket that is never empty must not keep other tasks from running.
    consume_budget().await;
    loop {
        match socket.recv(buffer) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => sleep(PAUSE).await,
            received => return received,
        }
        // While the daemon has no file descriptor to spare, the loop polls instead.
        if let Ok(registered) = socket.try_clone().and_then(tokio::net::UnixDatagram::from_std) {
            return registered.recv(buffer).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn reports_arrive_in_order_and_only_a_long_queue_allows_a_pause() {
        for (queue_length, pauses) in [("10\n", false), ("512\n", true), ("", false)] {
            let (proxy, daemon) = UnixDatagram::pair().unwrap();
            let socket = ReportSocket::new(daemon, queue_length).unwrap();
            assert_eq!(matches!(socket, ReportSocket::Pausing(_)), pauses);
            let mut buffer = [0; 8];
            for _ in 0..3 {
                let send = async {
                    proxy.send(b"first").unwrap();
                    proxy.send(b"second").unwrap();
                };
                let (length, ()) = tokio::join!(biased; socket.receive(&mut buffer), send);
                assert_eq!(&buffer[..length.unwrap()], b"first");
                let length = socket.receive(&mut buffer).await.unwrap();
                assert_eq!(&buffer[..length], b"second");
            }
        }
    }
}
