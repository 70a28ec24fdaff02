//! The link's socket: accepts the app's VM, and carries requests and answers in frames.

use super::connections::{LinkError, PING, SlotVm, VmConnection, VmRegistry, VmRequest, name_of};
use super::failure::FailureKind;
use crate::vm::answers::{VmDescription, as_text};
use bytes::Bytes;
use futures::{SinkExt, StreamExt};
use relupd_core::driver::Liveness;
use relupd_core::message;
use relupd_core::slots::Slot;
use relupd_release::terms::{Term, external};
use relupd_sys::durable;
use relupd_sys::fail_point;
use relupd_sys::supervisor::fatal_on_panic;
use std::collections::HashMap;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::timeout;
use tokio_util::codec::{Framed, LengthDelimitedCodec};
use tokio_util::sync::CancellationToken;
use tracing::{debug, info, warn};

const PROTOCOL: u64 = 1;
/// The size limit of a frame. The largest response has the digests of all modules of a large app, at about 100 bytes each.
const MAX_FRAME: usize = 8 << 20;
const HELLO_TIMEOUT: Duration = Duration::from_secs(10);
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum length of a socket's path. A `sockaddr_un` holds 108 bytes, including the terminating zero.
const MAX_SOCKET_PATH: usize = 107;

pub(super) fn bind(path: &Path) -> io::Result<UnixListener> {
    if path.as_os_str().len() > MAX_SOCKET_PATH {
        let reason = message!("path exceeds {MAX_SOCKET_PATH} bytes"; hint: "use a shorter run directory");
        return Err(io::Error::new(io::ErrorKind::InvalidInput, reason));
    }
    durable::remove_if_exists(path)?;
    let listener = UnixListener::bind(path)?;
    // The directory's permissions decide who can reach the socket. SO_PEERCRED decides who is accepted.
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o666))?;
    Ok(listener)
}

#[derive(Clone)]
pub(super) struct Acceptor {
    pub(super) slot: Slot,
    pub(super) uid: Arc<AtomicU32>,
    pub(super) board: VmRegistry,
    /// Why the last connection was refused.
    pub(super) refused: watch::Sender<Option<String>>,
    pub(super) closed: CancellationToken,
}

impl Acceptor {
    pub(super) async fn accept(self, listener: UnixListener) {
        let mut is_failing = false;
        loop {
            match listener.accept().await {
                Ok((stream, _)) => {
                    is_failing = false;
                    let connection = self.clone().serve(stream);
                    let connection = self.closed.clone().run_until_cancelled_owned(connection);
                    // After a panic, the agent would still take this connection for open.
                    tokio::spawn(fatal_on_panic("link to a VM", connection));
                }
                Err(error) => {
                    if !is_failing {
                        warn!(%error, "link: cannot accept connections");
                    }
                    is_failing = true;
                    // Usually the daemon is out of file descriptors. Waiting avoids a busy loop.
                    tokio::time::sleep(Duration::from_millis(200)).await;
                }
            }
        }
    }

    /// Logs a refused connection. Warns only when the reason changes, because a refused VM reconnects every second.
    fn refuse(&self, reason: String) {
        let last = self.refused.send_replace(Some(reason.clone()));
        if last.as_ref() != Some(&reason) {
            warn!(reason, "link: refused a connection");
        } else {
            debug!(reason, "link: refused a connection");
        }
    }

    async fn serve(self, stream: UnixStream) {
        let expected = self.uid.load(Ordering::Relaxed);
        match stream.peer_cred() {
            Ok(peer) if peer.uid() == expected => {}
            Ok(peer) => {
                return self
                    .refuse(format!("peer runs as user {}, but the app runs as {expected}", peer.uid()));
            }
            Err(error) => return self.refuse(format!("unknown peer user: {error}")),
        }
        let codec = LengthDelimitedCodec::builder().max_frame_length(MAX_FRAME).new_codec();
        let mut frames = Framed::new(stream, codec);
        let facts = match timeout(HELLO_TIMEOUT, frames.next()).await {
            Ok(Some(Ok(frame))) => match hello(&frame) {
                Some(facts) => facts,
                None => return self.refuse(format!("first frame is not a protocol {PROTOCOL} hello")),
            },
            Ok(Some(Err(error))) => return self.refuse(format!("cannot read the hello: {error}")),
            Ok(None) | Err(_) => return debug!("link: connection closed before the hello"),
        };

        self.refused.send_replace(None);
        let (requests, received) = mpsc::channel(16);
        let connection = VmConnection {
            boot_nonce: facts.boot_nonce.clone(),
            pid: facts.os_pid,
            requests: requests.clone(),
            applications: facts.applications,
        };
        let (slot, boot_nonce) = (self.slot, facts.boot_nonce);
        info!(%boot_nonce, os_pid = facts.os_pid, life = %slot, "link: VM connected");
        self.board.change(|vms| vms.each[slot as usize] = SlotVm::connected(connection));

        let end = exchange(frames, received, facts.is_outdated).await;

        // A newer connection may have taken over while this one was closing.
        let mine = |connection: &VmConnection| connection.requests.same_channel(&requests);
        self.board.change(|vms| {
            let vm = &mut vms.each[slot as usize];
            if vm.connection.as_ref().is_some_and(mine) {
                let (liveness, reason) = end.meaning();
                info!(%boot_nonce, reason, life = %slot, "link: VM disconnected");
                *vm = SlotVm::unconnected(liveness);
            }
        });
    }
}

fn decode(frame: &[u8]) -> Option<Term> {
    external::decode(frame).inspect_err(|reason| debug!(%reason, "link: cannot decode a frame")).ok()
}

fn hello(frame: &[u8]) -> Option<VmDescription> {
    let term = decode(frame)?;
    match term.as_tuple()? {
        [tag, protocol, facts] if tag.as_atom() == Some("hello") && protocol.as_u64() == Some(PROTOCOL) => {
            VmDescription::parse(facts)
        }
        _ => None,
    }
}

/// Which side closed a connection. If the VM did, it is gone. If the daemon did, the VM may still run and reconnect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum End {
    ByVm(&'static str),
    ByDaemon(&'static str),
}

impl End {
    const fn meaning(self) -> (Liveness, &'static str) {
        match self {
            Self::ByVm(reason) => (Liveness::Down, reason),
            Self::ByDaemon(reason) => (Liveness::Unknown, reason),
        }
    }

    fn of(error: &io::Error) -> Self {
        match error.kind() {
            // The codec reports an end of file within a frame as `Other`.
            io::ErrorKind::ConnectionReset
            | io::ErrorKind::BrokenPipe
            | io::ErrorKind::UnexpectedEof
            | io::ErrorKind::Other => Self::ByVm("connection broken"),
            io::ErrorKind::InvalidData => Self::ByDaemon("frame too long"),
            _ => Self::ByDaemon("socket error"),
        }
    }
}

struct PendingRequest {
    name: String,
    answer: oneshot::Sender<Result<Term, LinkError>>,
}

/// Exchanges requests and responses until the connection closes. Dropping the pending requests notifies their callers.
async fn exchange(
    mut frames: Framed<UnixStream, LengthDelimitedCodec>,
    mut requests: mpsc::Receiver<VmRequest>,
    is_outdated: bool,
) -> End {
    // The link of an outdated VM may close the connection on a tagged request.
    let form = if is_outdated { "request" } else { "tagged_request" };
    let mut pending: HashMap<u64, PendingRequest> = HashMap::new();
    let mut next = 0_i32;
    loop {
        tokio::select! {
            frame = frames.next() => match frame {
                Some(Ok(frame)) => match reply(&frame) {
                    Some((number, answer)) => {
                        if let Some(request) = pending.remove(&number) {
                            if request.name != PING && fail_point::loses(&request.name) {
                                return End::ByVm("response lost");
                            }
                            // The caller may have stopped waiting.
                            let _ = request.answer.send(answer);
                        }
                    }
                    None => debug!(bytes = frame.len(), "link: ignored a frame that is not a reply"),
                },
                Some(Err(error)) => return End::of(&error),
                None => return End::ByVm("end of file"),
            },
            request = requests.recv() => {
                let Some(VmRequest { term, answer }) = request else { return End::ByDaemon("link closed") };
                next = next.wrapping_add(1) & i32::MAX;
                let name = name_of(&term);
                let numbered = Term::Tuple(vec![Term::atom(form), Term::Integer(next.into()), term]);
                let frame = external::encode(&numbered);
                pending.retain(|_, request| !request.answer.is_closed());
                pending.insert(u64::from(next.unsigned_abs()), PendingRequest { name, answer });
                match timeout(WRITE_TIMEOUT, frames.send(Bytes::from(frame))).await {
                    Ok(Ok(())) => {}
                    Ok(Err(error)) => return End::of(&error),
                    Err(_) => return End::ByDaemon("write timed out"),
                }
            }
        }
    }
}

/// Returns the request number and the response. A response that cannot be decoded fails only its own request.
fn reply(frame: &[u8]) -> Option<(u64, Result<Term, LinkError>)> {
    let Some(term) = decode(frame) else {
        let answer = format!("{} bytes that cannot be decoded", frame.len());
        return Some((reply_number(frame)?, Err(LinkError::Malformed { request: "a request", answer })));
    };
    let [tag, number, result] = term.as_tuple()? else { return None };
    if tag.as_atom() != Some("reply") {
        return None;
    }
    let (status, rest) = result.as_tuple()?.split_first()?;
    let answer = match (status.as_atom()?, rest) {
        ("ok", [answer]) => Ok(answer.clone()),
        ("error", [printed, tag]) => Err(LinkError::Failed(as_text(printed)?, FailureKind::from_tag(tag))),
        ("error", [printed]) => Err(LinkError::Failed(as_text(printed)?, FailureKind::OlderLink)),
        _ => return None,
    };
    Some((number.as_u64()?, answer))
}

/// Extracts the number from the start of an undecodable reply: `{reply, Number, ...`. Accepts the atom encodings of
/// both OTP 26 and older versions.
fn reply_number(frame: &[u8]) -> Option<u64> {
    let heads = [&b"\x83\x68\x03\x77\x05reply"[..], b"\x83\x68\x03\x64\x00\x05reply"];
    match heads.iter().find_map(|head| frame.strip_prefix(*head))? {
        [97, number, ..] => Some(u64::from(*number)),
        [98, a, b, c, d, ..] => Some(u64::from(u32::from_be_bytes([*a, *b, *c, *d]))),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_undecodable_response_fails_only_its_own_request() {
        for (number, head) in [(7, &b"\x61\x07"[..]), (70_000, b"\x62\x00\x01\x11\x70")] {
            let frame = [b"\x83\x68\x03\x77\x05reply", head, b"\x6c\xff\xff\xff\xff\x6a"].concat();
            let (answered, answer) = reply(&frame).unwrap();
            assert_eq!(answered, number);
            assert!(matches!(answer, Err(LinkError::Malformed { .. })));
        }
        assert!(reply(b"\x83\x6c\xff\xff\xff\xff\x6a").is_none());
    }

    #[test]
    fn an_error_without_a_tag_comes_from_an_older_link() {
        for (tag, expected) in [
            (Some("stuck"), FailureKind::Stuck),
            (Some("other"), FailureKind::Other),
            (None, FailureKind::OlderLink),
        ] {
            let mut error = vec![Term::atom("error"), Term::Binary("ended".into())];
            error.extend(tag.map(Term::atom));
            let frame = external::encode(&Term::Tuple(vec![
                Term::atom("reply"),
                Term::Integer(1),
                Term::Tuple(error),
            ]));
            let (_, answer) = reply(&frame).unwrap();
            assert!(matches!(answer, Err(LinkError::Failed(_, kind)) if kind == expected), "{tag:?}");
        }
    }

    #[test]
    fn the_vm_is_down_only_if_it_closed_the_connection() {
        use io::ErrorKind::{BrokenPipe, ConnectionReset, InvalidData, Other, OutOfMemory, UnexpectedEof};
        for kind in [BrokenPipe, ConnectionReset, Other, UnexpectedEof] {
            assert_eq!(End::of(&kind.into()).meaning().0, Liveness::Down, "{kind}");
        }
        for kind in [InvalidData, OutOfMemory] {
            assert_eq!(End::of(&kind.into()).meaning().0, Liveness::Unknown, "{kind}");
        }
    }
}
