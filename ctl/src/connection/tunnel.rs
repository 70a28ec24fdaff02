//! A TCP connection that an ssh host makes on relupctl's behalf. It is carried on ssh's stdin and stdout, so no local
//! port is opened.

use crate::ssh::{self, Host, Prompts};
use rustix::process::{Pid, Signal, kill_process_group};
use std::fs::File;
use std::io::{self, Read as _, Seek as _};
use std::pin::Pin;
use std::process::Stdio;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::process::{Child, ChildStdin, ChildStdout};

pub(super) struct Tunnel {
    output: ChildStdout,
    input: ChildStdin,
    /// Killed when dropped.
    ssh: Child,
    host: Host,
    has_connected: bool,
}

impl Tunnel {
    /// Returns at once. If ssh fails, the stream ends, and [`failure`] finds the reason in `log`.
    pub(super) fn open(host: &Host, address: &str, prompts: Prompts, log: &File) -> io::Result<Self> {
        let mut command = host.command(prompts, &["-W", address]);
        let mut ssh = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(log.try_clone()?)
            .spawn()
            .map_err(|_| io::Error::other(ssh::missing()))?;
        let (output, input) = ssh.stdout.take().zip(ssh.stdin.take()).ok_or(io::ErrorKind::BrokenPipe)?;
        Ok(Self { output, input, ssh, host: host.clone(), has_connected: false })
    }
}

impl Drop for Tunnel {
    /// The ssh of a jump host would keep trying. Once connected, it exits automatically, or serves a shared connection.
    fn drop(&mut self) {
        let group = self.ssh.id().and_then(|id| Pid::from_raw(id.try_into().ok()?));
        if !self.has_connected
            && !self.host.is_logged_in()
            && let Some(group) = group
        {
            let _or_no_leader = kill_process_group(group, Signal::KILL);
        }
    }
}

/// What ssh reported, if anything.
/// It only adds detail to an error, so an unreadable log counts as empty.
pub(super) fn failure(mut log: &File) -> Option<String> {
    let mut text = Vec::new();
    log.rewind().and_then(|()| log.read_to_end(&mut text)).ok()?;
    Some(ssh::last_lines(&text)).filter(|text| !text.is_empty())
}

/// Whether the login worked, and only the connection from the host to the node did not.
pub(super) fn is_behind_host(failure: &str) -> bool {
    failure.contains("open failed") || failure.contains("forwarding")
}

impl AsyncRead for Tunnel {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.output).poll_read(cx, buffer);
        self.has_connected |= !buffer.filled().is_empty();
        polled
    }
}

impl AsyncWrite for Tunnel {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        // If ssh has exited, its output may still hold the daemon's reason. The reader reports that, or the end.
        Pin::new(&mut self.input).poll_write(cx, bytes).map(|written| match written {
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(bytes.len()),
            written => written,
        })
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.input).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.input).poll_shutdown(cx)
    }
}
