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

const PAUSE: Duration = Duration::from_millis(5);

pub(super) struct ReportSocket {
    /// It is not tokio's type, because the runtime wakes for each datagram of a registered socket, even during a pause.
    socket: UnixDatagram,
    pauses: bool,
}

impl ReportSocket {
    pub(super) fn bind(path: &Path) -> io::Result<Self> {
        durable::remove_if_exists(path)?;
        let socket = UnixDatagram::bind(path)?;
        socket.set_nonblocking(true)?;
        fs::set_permissions(path, Permissions::from_mode(0o660))?;
        let pauses = fs::read_to_string(QUEUE_LENGTH).is_ok_and(|length| is_long(&length));
        Ok(Self { socket, pauses })
    }

    /// Writes the next report to the buffer, and returns its length.
    pub(super) async fn receive(&self, buffer: &mut [u8]) -> io::Result<usize> {
        // A socket that is never empty must not keep other tasks from running.
        consume_budget().await;
        match self.socket.recv(buffer) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => self.wait_for_report(buffer).await,
            received => received,
        }
    }

    async fn wait_for_report(&self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.pauses {
            sleep(PAUSE).await;
        }
        let registered = tokio::net::UnixDatagram::from_std(self.socket.try_clone()?)?;
        registered.recv(buffer).await
    }
}

fn is_long(queue_length: &str) -> bool {
    queue_length.trim().parse().is_ok_and(|length: u32| length >= LONG_QUEUE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_long_queue_allows_a_pause() {
        assert_eq!(["10\n", "512\n", "4096\n", ""].map(is_long), [false, true, true, false]);
    }

    #[tokio::test]
    async fn reports_arrive_in_order_whether_or_not_the_socket_was_empty() {
        for pauses in [false, true] {
            let directory = tempfile::tempdir().unwrap();
            let path = directory.path().join("log.sock");
            let socket = ReportSocket { pauses, ..ReportSocket::bind(&path).unwrap() };
            let proxy = UnixDatagram::unbound().unwrap();
            let mut buffer = [0; 8];
            for _ in 0..3 {
                let send = async {
                    proxy.send_to(b"first", &path).unwrap();
                    proxy.send_to(b"second", &path).unwrap();
                };
                let (length, ()) = tokio::join!(biased; socket.receive(&mut buffer), send);
                assert_eq!(&buffer[..length.unwrap()], b"first");
                let length = socket.receive(&mut buffer).await.unwrap();
                assert_eq!(&buffer[..length], b"second");
            }
        }
    }
}
