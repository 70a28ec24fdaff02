//! The listeners. On the local sockets the kernel proves who calls; on the cluster's network, a
//! certificate does (mutual TLS).

use super::context::{ApiContext, Peer};
use super::control::ControlPlane;
use super::service::{console_routes, routes};
use rustls::ServerConfig;
use std::collections::HashMap;
use std::fs::{self, Permissions};
use std::io::{self, IoSlice};
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;
use tonic::transport::Server;
use tonic::transport::server::Connected;

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(3);

/// Concurrent handshakes. Each costs memory and a signature before the caller is known. The kernel keeps
/// further callers waiting.
const HANDSHAKES: usize = 64;

/// Connections at a time, so that no user of the host takes all of the daemon's open files.
const CONSOLES_OF_A_USER: usize = 32;

/// Accepted connections that wait for the server.
const PENDING: usize = 16;

/// Interval for checking that a silent caller is still there. If it is not, its streams end.
const KEEPALIVE: Duration = Duration::from_secs(20);

/// Why the API cannot be served.
#[derive(Debug, thiserror::Error)]
pub enum ServeError {
    #[error("cannot listen on {path:?}")]
    Bind {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error("the API server failed")]
    Transport(#[from] tonic::transport::Error),
}

/// Creates the local socket, for root and the daemon's own user only. Replaces the socket of a daemon that
/// died; the lock on the state directory proves that it did.
///
/// # Errors
/// When something else than a socket has this path, or the file system refuses.
pub fn bind_unix(path: &Path) -> Result<UnixListener, ServeError> {
    bind_with_mode(path, 0o600)
}

fn bind_with_mode(path: &Path, mode: u32) -> Result<UnixListener, ServeError> {
    let bind = || {
        match fs::symlink_metadata(path) {
            Ok(found) if found.file_type().is_socket() => fs::remove_file(path)?,
            Ok(_) => {
                return Err(io::Error::new(
                    io::ErrorKind::AlreadyExists,
                    "the path exists and is not a socket",
                ));
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
        let listener = UnixListener::bind(path)?;
        fs::set_permissions(path, Permissions::from_mode(mode))?;
        Ok(listener)
    };
    bind().map_err(|source| ServeError::Bind { path: path.to_owned(), source })
}

/// Serves the local socket until `stop`.
///
/// # Errors
/// When the server fails.
pub async fn serve_unix(
    listener: UnixListener,
    control: Arc<dyn ControlPlane>,
    stop: CancellationToken,
) -> Result<(), ServeError> {
    let (sender, receiver) = mpsc::channel(PENDING);
    let accepting = accept_unix(listener, sender, Semaphore::MAX_PERMITS);
    serve(receiver, accepting, Server::builder(), routes, control, stop).await
}

/// Creates a socket that every user of the host can connect to. The future serves consoles there until `stop`.
///
/// # Errors
/// As [`bind_unix`].
pub fn serve_consoles(
    path: &Path,
    control: Arc<dyn ControlPlane>,
    stop: CancellationToken,
) -> Result<impl Future<Output = Result<(), ServeError>> + use<>, ServeError> {
    let (sender, receiver) = mpsc::channel(PENDING);
    let accepting = accept_unix(bind_with_mode(path, 0o666)?, sender, CONSOLES_OF_A_USER);
    let serving = serve(
        receiver,
        accepting,
        Server::builder().max_concurrent_streams(1),
        console_routes,
        control,
        stop.clone(),
    );
    // The daemon does not wait for a stranger to hang up.
    Ok(async move { stop.run_until_cancelled(serving).await.unwrap_or(Ok(())) })
}

/// Serves callers with a certificate of the cluster until `stop`. New connections use the newest
/// configuration in `tls`.
///
/// # Errors
/// When the server fails.
pub async fn serve_tls(
    listener: TcpListener,
    tls: watch::Receiver<Arc<ServerConfig>>,
    control: Arc<dyn ControlPlane>,
    stop: CancellationToken,
) -> Result<(), ServeError> {
    let (sender, receiver) = mpsc::channel(PENDING);
    let accepting = accept_tls(listener, tls, sender);
    serve(receiver, accepting, Server::builder(), routes, control, stop).await
}

type Accepted<S> = Result<Connection<S>, io::Error>;

async fn serve<S>(
    connections: mpsc::Receiver<Accepted<S>>,
    accepting: impl Future<Output = ()>,
    server: Server,
    routes: fn(&ApiContext) -> Routes,
    control: Arc<dyn ControlPlane>,
    stop: CancellationToken,
) -> Result<(), ServeError>
where
    S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
{
    let own_uid = rustix::process::getuid().as_raw();
    let context = ApiContext::new(control, own_uid, stop.clone());
    let serving = server
        .http2_keepalive_interval(Some(KEEPALIVE))
        .add_routes(routes(&context))
        .serve_with_incoming_shutdown(ReceiverStream::new(connections), stop.clone().cancelled_owned());
    let accepting = async {
        tokio::select! {
            () = accepting => {}
            () = stop.cancelled() => {}
        }
    };
    let (served, ()) = tokio::join!(serving, accepting);
    Ok(served?)
}

async fn accept_unix(
    listener: UnixListener,
    connections: mpsc::Sender<Accepted<UnixStream>>,
    of_a_user: usize,
) {
    let mut shares = HashMap::new();
    let mut is_failing = false;
    loop {
        let accepted = listener.accept().await.and_then(|(io, _)| {
            let uid = io.peer_cred()?.uid();
            let share = Arc::clone(shares.entry(uid).or_insert_with(|| Arc::new(Semaphore::new(of_a_user))));
            Ok(share.try_acquire_owned().ok().map(|permit| Connection {
                io,
                peer: Peer::Local { uid },
                _share: Some(permit),
            }))
        });
        match accepted {
            Ok(None) => {}
            Ok(Some(connection)) => {
                is_failing = false;
                if connections.send(Ok(connection)).await.is_err() {
                    return;
                }
            }
            Err(error) => pause_after(&error, &mut is_failing).await,
        }
    }
}

async fn accept_tls(
    listener: TcpListener,
    tls: watch::Receiver<Arc<ServerConfig>>,
    connections: mpsc::Sender<Accepted<TlsStream<TcpStream>>>,
) {
    let handshakes = Arc::new(Semaphore::new(HANDSHAKES));
    let mut is_failing = false;
    while !connections.is_closed() {
        let Ok(permit) = Arc::clone(&handshakes).acquire_owned().await else { return };
        match listener.accept().await {
            Ok((stream, _)) => {
                is_failing = false;
                let acceptor = TlsAcceptor::from(tls.borrow().clone());
                let connections = connections.clone();
                tokio::spawn(async move {
                    let connected = handshake(acceptor, stream).await;
                    drop(permit);
                    match connected {
                        // The receiver is gone only while the daemon stops.
                        Ok(connection) => drop(connections.send(Ok(connection)).await),
                        Err(error) => tracing::debug!(%error, "refused an API connection"),
                    }
                });
            }
            Err(error) => pause_after(&error, &mut is_failing).await,
        }
    }
}

async fn handshake(acceptor: TlsAcceptor, stream: TcpStream) -> io::Result<Connection<TlsStream<TcpStream>>> {
    stream.set_nodelay(true)?;
    let io = tokio::time::timeout(HANDSHAKE_TIMEOUT, acceptor.accept(stream)).await??;
    let certificate = io.get_ref().1.peer_certificates().and_then(|chain| chain.first());
    let certificate = certificate.ok_or_else(|| io::Error::other("no client certificate"))?;
    let (_, parsed) = x509_parser::parse_x509_certificate(certificate).map_err(io::Error::other)?;
    let serial = data_encoding::HEXLOWER.encode(parsed.raw_serial());
    Ok(Connection { peer: Peer::Certificate { serial: serial.into() }, io, _share: None })
}

/// Most errors of `accept` concern a single connection. Others, such as too many open files, last for a
/// while: they are logged once, and retried after a pause.
async fn pause_after(error: &io::Error, is_failing: &mut bool) {
    const PAUSE: Duration = Duration::from_millis(100);
    if !*is_failing {
        tracing::warn!(%error, "cannot accept API connections");
        *is_failing = true;
    }
    tokio::time::sleep(PAUSE).await;
}

/// A connection together with its peer. tonic adds the peer to each request.
struct Connection<S> {
    io: S,
    peer: Peer,
    _share: Option<OwnedSemaphorePermit>,
}

impl<S> Connected for Connection<S> {
    type ConnectInfo = Peer;

    fn connect_info(&self) -> Peer {
        self.peer.clone()
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Connection<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_read(cx, buf)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Connection<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}
