//! The daemon's end of the link: a Unix socket that the app's VM connects to. The newest connection is the current
//! one. When the kernel closes it, the daemon knows at once that the VM is gone. Each life of an app has its own socket.

use super::vm::{Facts, as_text, tagged};
use crate::driver::Liveness;
use crate::fail_point;
use bytes::Bytes;
use futures::{SinkExt, StreamExt};
use relupd_core::ids::BootNonce;
use relupd_core::lives::Life;
use relupd_release::terms::{Term, external};
use std::collections::HashMap;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::timeout;
use tokio_util::codec::{Framed, LengthDelimitedCodec};
use tokio_util::sync::{CancellationToken, DropGuard};
use tracing::{debug, info, warn};

const PROTOCOL: u64 = 1;
/// The largest answer holds the digests of all modules of a big app, some 100 bytes each.
const MAX_FRAME: usize = 8 << 20;
const HELLO_TIMEOUT: Duration = Duration::from_secs(10);
const END_TIMEOUT: Duration = Duration::from_secs(5);
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);
/// A `sockaddr_un` holds 108 bytes, including the terminating zero.
const MAX_SOCKET_PATH: usize = 107;

/// Why a request over the link has no answer.
#[derive(Debug, thiserror::Error)]
pub enum LinkError {
    #[error("no VM is connected to the link")]
    Absent,
    /// It is unknown whether the VM has done what was requested.
    #[error("the connection to the VM ended before it answered")]
    Gone,
    /// The VM may still be working on it.
    #[error("the VM did not answer within {0:?}")]
    TimedOut(Duration),
    /// The VM could not do it.
    #[error("the VM answered: {0}")]
    Failed(String),
    #[error("the VM's answer to {request} has an unexpected shape: {answer}")]
    Malformed { request: &'static str, answer: String },
    #[error("cannot listen on {path}")]
    Listen {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
}

struct Request {
    term: Term,
    answer: oneshot::Sender<Result<Term, LinkError>>,
}

/// A request that waits for its answer.
struct PendingRequest {
    name: String,
    answer: oneshot::Sender<Result<Term, LinkError>>,
}

#[derive(Clone)]
struct Connection {
    boot_nonce: BootNonce,
    requests: mpsc::Sender<Request>,
}

/// The VMs of both lives.
#[derive(Debug)]
struct Vms {
    current: Life,
    each: [(Option<Connection>, Liveness); 2],
}

/// Holds the [`Vms`], and publishes the liveness of the current one with each change of them.
#[derive(Clone, Debug)]
struct Switchboard {
    vms: watch::Sender<Vms>,
    liveness: watch::Sender<Liveness>,
}

impl Switchboard {
    fn change(&self, change: impl FnOnce(&mut Vms)) {
        self.vms.send_modify(|vms| {
            change(vms);
            let (_, now) = vms.current.of(&vms.each);
            self.liveness.send_if_modified(|known| std::mem::replace(known, now.clone()) != *now);
        });
    }
}

/// Sends requests to the VM of the current life. Cheap to clone. The sockets close when the last clone is dropped.
#[derive(Clone, Debug)]
pub struct Link {
    board: Switchboard,
    /// Another life than the current one to talk to.
    pinned: Option<Life>,
    uid: Arc<AtomicU32>,
    _open: Arc<DropGuard>,
}

impl std::fmt::Debug for Connection {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Connection").field("boot_nonce", &self.boot_nonce).finish_non_exhaustive()
    }
}

impl Link {
    /// Listens for the VMs of an app that runs as `uid`. Only relupd may write to the directory: anybody who
    /// can put a socket there speaks for the daemon.
    pub fn listen(sockets: &[(Life, PathBuf)], uid: u32) -> Result<Self, LinkError> {
        let vms = Vms { current: Life::A, each: Life::BOTH.map(|_| (None, Liveness::Unknown)) };
        let board =
            Switchboard { vms: watch::Sender::new(vms), liveness: watch::Sender::new(Liveness::Unknown) };
        let closed = CancellationToken::new();
        let _open = Arc::new(closed.clone().drop_guard());
        let uid = Arc::new(AtomicU32::new(uid));
        for (life, path) in sockets {
            let listener = bind(path).map_err(|source| LinkError::Listen { path: path.clone(), source })?;
            let acceptor = Acceptor {
                life: *life,
                uid: Arc::clone(&uid),
                board: board.clone(),
                refused: watch::Sender::new(None),
                closed: closed.clone(),
            };
            tokio::spawn(closed.clone().run_until_cancelled_owned(acceptor.accept(listener)));
        }
        Ok(Self { board, pinned: None, uid, _open })
    }

    /// This life is the current one from now on.
    pub(super) fn follow(&self, life: Life) {
        if self.board.vms.borrow().current != life {
            self.board.change(|vms| vms.current = life);
        }
    }

    /// A clone that talks to this life, whichever is current.
    pub(super) fn of(&self, life: Life) -> Self {
        Self { pinned: Some(life), ..self.clone() }
    }

    pub(super) fn life(&self) -> Life {
        self.pinned.unwrap_or_else(|| self.board.vms.borrow().current)
    }

    fn connection<'v>(&self, vms: &'v Vms) -> Option<&'v Connection> {
        self.pinned.unwrap_or(vms.current).of(&vms.each).0.as_ref()
    }

    /// A clone that does not keep the socket open.
    pub(super) fn borrowed(&self) -> Self {
        Self { _open: Arc::new(CancellationToken::new().drop_guard()), ..self.clone() }
    }

    /// From now on accepts the VM of an app that runs as this user.
    pub(super) fn admit(&self, uid: u32) {
        self.uid.store(uid, Ordering::Relaxed);
    }

    pub(super) fn uid(&self) -> u32 {
        self.uid.load(Ordering::Relaxed)
    }

    /// Reports each change of the current life's liveness.
    #[must_use]
    pub fn liveness(&self) -> watch::Receiver<Liveness> {
        self.board.liveness.subscribe()
    }

    /// The boot nonce of the connected VM.
    #[must_use]
    pub fn boot_nonce(&self) -> Option<BootNonce> {
        self.connection(&self.board.vms.borrow()).map(|connection| connection.boot_nonce.clone())
    }

    /// The service manager says that there is no process, so an unknown VM is down.
    pub fn no_process(&self) {
        let life = self.life();
        self.board.change(|vms| {
            if let (_, liveness @ Liveness::Unknown) = &mut vms.each[life as usize] {
                *liveness = Liveness::Down;
            }
        });
    }

    /// Call this when the process is gone: the link's end of file is on its way. It does no harm if that comes late.
    pub(super) async fn disconnected(&self) {
        let mut vms = self.board.vms.subscribe();
        let _late = timeout(END_TIMEOUT, vms.wait_for(|vms| self.connection(vms).is_none())).await.map(drop);
    }

    /// Waits until a VM with another boot nonce than `before` is connected.
    pub async fn connected(
        &self,
        before: Option<&BootNonce>,
        limit: Duration,
    ) -> Result<BootNonce, LinkError> {
        let mut vms = self.board.vms.subscribe();
        let another = vms.wait_for(|vms| self.connection(vms).is_some_and(|c| Some(&c.boot_nonce) != before));
        match timeout(limit, another).await {
            Ok(Ok(vms)) => self.connection(&vms).map(|c| c.boot_nonce.clone()).ok_or(LinkError::Absent),
            Ok(Err(_)) => Err(LinkError::Absent),
            Err(_) => Err(LinkError::TimedOut(limit)),
        }
    }

    /// Sends a request to the connected VM and waits for the answer.
    pub(super) async fn request(&self, term: Term, limit: Duration) -> Result<Term, LinkError> {
        let name = name_of(&term);
        fail_point::step("ask", &name).await;
        let connection = self.connection(&self.board.vms.borrow()).cloned().ok_or(LinkError::Absent)?;
        let (answer, answered) = oneshot::channel();
        let asked = async {
            connection.requests.send(Request { term, answer }).await.map_err(|_| LinkError::Gone)?;
            answered.await.map_err(|_| LinkError::Gone)?
        };
        let answer = timeout(limit, asked).await.map_err(|_| LinkError::TimedOut(limit))?;
        fail_point::step("answered", &name).await;
        answer
    }
}

/// The name of a request, without its arguments.
fn name_of(request: &Term) -> String {
    let tag = request.as_atom().or_else(|| request.as_tuple()?.first()?.as_atom());
    tag.unwrap_or("something").to_owned()
}

fn bind(path: &Path) -> io::Result<UnixListener> {
    if path.as_os_str().len() > MAX_SOCKET_PATH {
        let reason =
            format!("the path is longer than {MAX_SOCKET_PATH} bytes; choose a shorter run directory");
        return Err(io::Error::new(io::ErrorKind::InvalidInput, reason));
    }
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        Ok(()) | Err(_) => {}
    }
    let listener = UnixListener::bind(path)?;
    // The directory's permissions decide who can reach the socket. SO_PEERCRED decides who is accepted.
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o666))?;
    Ok(listener)
}

#[derive(Clone)]
struct Acceptor {
    life: Life,
    uid: Arc<AtomicU32>,
    board: Switchboard,
    /// Why the last connection was refused.
    refused: watch::Sender<Option<String>>,
    closed: CancellationToken,
}

impl Acceptor {
    async fn accept(self, listener: UnixListener) {
        let mut is_failing = false;
        loop {
            match listener.accept().await {
                Ok((stream, _)) => {
                    is_failing = false;
                    let connection = self.clone().serve(stream);
                    tokio::spawn(self.closed.clone().run_until_cancelled_owned(connection));
                }
                Err(error) => {
                    if !is_failing {
                        warn!(%error, "link: cannot accept connections");
                    }
                    is_failing = true;
                    // Usually the daemon is out of file descriptors. Waiting avoids a busy loop until that passes.
                    tokio::time::sleep(Duration::from_millis(200)).await;
                }
            }
        }
    }

    /// Logs the reason once for as long as it stays the same: a VM that is refused connects again every second.
    fn refuse(&self, reason: String) {
        let is_new = self.refused.send_if_modified(|last| {
            let is_new = last.as_ref() != Some(&reason);
            *last = Some(reason.clone());
            is_new
        });
        if is_new {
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
                    .refuse(format!("it comes from user {}, but the app runs as {expected}", peer.uid()));
            }
            Err(error) => return self.refuse(format!("its user is unknown: {error}")),
        }
        let codec = LengthDelimitedCodec::builder().max_frame_length(MAX_FRAME).new_codec();
        let mut frames = Framed::new(stream, codec);
        let facts = match timeout(HELLO_TIMEOUT, frames.next()).await {
            Ok(Some(Ok(frame))) => match hello(&frame) {
                Some(facts) => facts,
                None => return self.refuse(format!("its first frame is no hello of protocol {PROTOCOL}")),
            },
            Ok(Some(Err(error))) => return self.refuse(format!("it sent no hello: {error}")),
            Ok(None) | Err(_) => return debug!("link: a connection ended before its hello"),
        };

        self.refused.send_replace(None);
        let (requests, received) = mpsc::channel(16);
        let connection = Connection { boot_nonce: facts.boot_nonce.clone(), requests: requests.clone() };
        let (life, boot_nonce) = (self.life, facts.boot_nonce);
        info!(%boot_nonce, os_pid = facts.os_pid, %life, "link: the VM is connected");
        let up = Liveness::Up { boot_nonce: boot_nonce.clone() };
        self.board.change(|vms| vms.each[life as usize] = (Some(connection), up));

        let end = exchange(frames, received).await;

        // A newer connection may have taken over while this one was ending.
        let mine = |connection: &Connection| connection.requests.same_channel(&requests);
        self.board.change(|vms| {
            let vm = &mut vms.each[life as usize];
            if vm.0.as_ref().is_some_and(mine) {
                let (liveness, reason) = end.meaning();
                info!(%boot_nonce, reason, %life, "link: the VM is disconnected");
                *vm = (None, liveness);
            }
        });
    }
}

fn decode(frame: &[u8]) -> Option<Term> {
    external::decode(frame).inspect_err(|reason| debug!(%reason, "link: a frame was refused")).ok()
}

fn hello(frame: &[u8]) -> Option<Facts> {
    let term = decode(frame)?;
    match term.as_tuple()? {
        [tag, protocol, facts] if tag.as_atom() == Some("hello") && protocol.as_u64() == Some(PROTOCOL) => {
            Facts::parse(facts)
        }
        _ => None,
    }
}

/// How a connection ended. Only if the VM ended it is the VM gone. If the daemon closed it, the VM may live on and
/// connect again.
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
            io::ErrorKind::InvalidData => Self::ByDaemon("it sent a frame that is too long"),
            _ => Self::ByDaemon("the socket failed"),
        }
    }
}

/// Carries requests and answers until the connection ends. Dropping the pending requests tells their callers.
async fn exchange(
    mut frames: Framed<UnixStream, LengthDelimitedCodec>,
    mut requests: mpsc::Receiver<Request>,
) -> End {
    let mut pending: HashMap<u64, PendingRequest> = HashMap::new();
    let mut next = 0_i32;
    loop {
        tokio::select! {
            frame = frames.next() => match frame {
                Some(Ok(frame)) => match reply(&frame) {
                    Some((number, answer)) => {
                        if let Some(request) = pending.remove(&number) {
                            if fail_point::loses(&request.name) {
                                return End::ByVm("its answer was lost");
                            }
                            // The caller may have stopped waiting.
                            let _ = request.answer.send(answer);
                        }
                    }
                    None => debug!(bytes = frame.len(), "link: ignored a frame that is no reply"),
                },
                Some(Err(error)) => return End::of(&error),
                None => return End::ByVm("end of file"),
            },
            request = requests.recv() => {
                let Some(Request { term, answer }) = request else { return End::ByDaemon("it is not needed any more") };
                next = next.wrapping_add(1) & i32::MAX;
                let name = name_of(&term);
                let numbered = Term::Tuple(vec![Term::atom("request"), Term::Integer(next.into()), term]);
                let frame = external::encode(&numbered);
                pending.retain(|_, request| !request.answer.is_closed());
                pending.insert(u64::from(next.unsigned_abs()), PendingRequest { name, answer });
                match timeout(WRITE_TIMEOUT, frames.send(Bytes::from(frame))).await {
                    Ok(Ok(())) => {}
                    Ok(Err(error)) => return End::of(&error),
                    Err(_) => return End::ByDaemon("it does not read"),
                }
            }
        }
    }
}

/// The number of a request, and its answer. An answer that cannot be decoded only fails its own request.
fn reply(frame: &[u8]) -> Option<(u64, Result<Term, LinkError>)> {
    let Some(term) = decode(frame) else {
        let answer = format!("{} bytes that cannot be decoded", frame.len());
        return Some((reply_number(frame)?, Err(LinkError::Malformed { request: "a request", answer })));
    };
    let [tag, number, result] = term.as_tuple()? else { return None };
    if tag.as_atom() != Some("reply") {
        return None;
    }
    let answer = match (tagged(result, "ok"), tagged(result, "error")) {
        (Some(answer), _) => Ok(answer.clone()),
        (None, Some(reason)) => Err(LinkError::Failed(as_text(reason)?)),
        (None, None) => return None,
    };
    Some((number.as_u64()?, answer))
}

/// The number in the head of a reply that cannot be decoded as a whole: `{reply, Number, ...`, with the atom as OTP
/// 26 and as older versions encode it.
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
    fn an_answer_that_cannot_be_decoded_fails_its_question_alone() {
        for (number, head) in [(7, &b"\x61\x07"[..]), (70_000, b"\x62\x00\x01\x11\x70")] {
            let frame = [b"\x83\x68\x03\x77\x05reply", head, b"\x6c\xff\xff\xff\xff\x6a"].concat();
            let (answered, answer) = reply(&frame).unwrap();
            assert_eq!(answered, number);
            assert!(matches!(answer, Err(LinkError::Malformed { .. })));
        }
        assert!(reply(b"\x83\x6c\xff\xff\xff\xff\x6a").is_none());
    }

    #[test]
    fn only_the_vms_own_end_says_that_it_is_gone() {
        use io::ErrorKind::{BrokenPipe, ConnectionReset, InvalidData, Other, OutOfMemory, UnexpectedEof};
        for kind in [BrokenPipe, ConnectionReset, Other, UnexpectedEof] {
            assert_eq!(End::of(&kind.into()).meaning().0, Liveness::Down, "{kind}");
        }
        for kind in [InvalidData, OutOfMemory] {
            assert_eq!(End::of(&kind.into()).meaning().0, Liveness::Unknown, "{kind}");
        }
    }
}
