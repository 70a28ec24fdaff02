//! The API's listeners. Callers are identified by the kernel on local sockets, and by mutual TLS over the network.

use super::access::{recorded, refused_handshake};
use super::caller::{ClientCertificate, Peer};
use super::context::ApiContext;
use super::control::ControlPlane;
use super::service::{console_routes, routes};
use super::version::with_versions;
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
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;
use tonic::transport::Server;
use tonic::transport::server::Connected;

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(3);

/// The limit on concurrent handshakes. Each costs memory and a signature before the caller is authenticated. Further
/// callers wait in the kernel's backlog.
const HANDSHAKES: usize = 64;

/// Limits concurrent connections, so that no local user can exhaust the daemon's file descriptors.
const CONSOLES_PER_USER: usize = 32;

/// The number of accepted connections that may be queued for the server.
const PENDING: usize = 16;

/// How often to ping an idle caller. Its streams are closed if it does not respond.
const KEEPALIVE: Duration = Duration::from_secs(20);

#[derive(Debug, thiserror::Error, miette::Diagnostic)]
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

/// Creates the local socket, accessible only to root and the daemon's user. Replaces an existing socket, which must be
/// stale because this daemon holds the lock on the state directory. Fails if the path is not a socket.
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

/// Serves the local socket until `stop` is cancelled.
pub async fn serve_unix(
    listener: UnixListener,
    control: Arc<dyn ControlPlane>,
    stop: CancellationToken,
) -> Result<(), ServeError> {
    let (sender, receiver) = mpsc::channel(PENDING);
    let accepting = accept_unix(listener, sender, Semaphore::MAX_PERMITS);
    serve(receiver, accepting, Server::builder(), routes, control, stop).await
}

/// Creates a socket that every local user can connect to. The future serves consoles on it until `stop` is cancelled.
pub fn serve_consoles(
    path: &Path,
    control: Arc<dyn ControlPlane>,
    stop: CancellationToken,
) -> Result<impl Future<Output = Result<(), ServeError>> + use<>, ServeError> {
    let (sender, receiver) = mpsc::channel(PENDING);
    let accepting = accept_unix(bind_with_mode(path, 0o666)?, sender, CONSOLES_PER_USER);
    let serving = serve(
        receiver,
        accepting,
        Server::builder().max_concurrent_streams(1),
        console_routes,
        control,
        stop.clone(),
    );
    // An unauthenticated caller must not be able to delay shutdown.
    Ok(async move { stop.run_until_cancelled(serving).await.unwrap_or(Ok(())) })
}

/// Serves callers that have a cluster certificate until `stop` is cancelled.
pub async fn serve_tls(
    listener: TcpListener,
    tls: Arc<ServerConfig>,
    control: Arc<dyn ControlPlane>,
    stop: CancellationToken,
) -> Result<(), ServeError> {
    let (sender, receiver) = mpsc::channel(PENDING);
    let accepting = accept_tls(listener, tls, sender, Arc::clone(&control));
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
        .add_routes(with_versions(recorded(routes(&context), context.clone())))
        .serve_with_incoming_shutdown(ReceiverStream::new(connections), stop.clone().cancelled_owned());
    let (served, _) = tokio::join!(serving, stop.run_until_cancelled(accepting));
    Ok(served?)
}

async fn accept_unix(
    listener: UnixListener,
    connections: mpsc::Sender<Accepted<UnixStream>>,
    per_user: usize,
) {
    let mut shares = HashMap::new();
    let mut is_failing = false;
    loop {
        let accepted = listener.accept().await.and_then(|(io, _)| {
            let uid = io.peer_cred()?.uid();
            let share = Arc::clone(shares.entry(uid).or_insert_with(|| Arc::new(Semaphore::new(per_user))));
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
    tls: Arc<ServerConfig>,
    connections: mpsc::Sender<Accepted<TlsStream<TcpStream>>>,
    control: Arc<dyn ControlPlane>,
) {
    let handshakes = Arc::new(Semaphore::new(HANDSHAKES));
    let mut is_failing = false;
    while !connections.is_closed() {
        let Ok(permit) = Arc::clone(&handshakes).acquire_owned().await else { return };
        match listener.accept().await {
            Ok((stream, client)) => {
                is_failing = false;
                let acceptor = TlsAcceptor::from(Arc::clone(&tls));
                let connections = connections.clone();
                let control = Arc::clone(&control);
                tokio::spawn(async move {
                    let connected = handshake(acceptor, stream).await;
                    drop(permit);
                    match connected {
                        // The receiver is only dropped during shutdown.
                        Ok(connection) => drop(connections.send(Ok(connection)).await),
                        Err(error) => {
                            tracing::debug!(%error, "refused an API connection");
                            if let Some(access) = refused_handshake(&error, client.ip())
                                && let Some(member) = control.member()
                            {
                                member.access.record(access);
                            }
                        }
                    }
                });
            }
            Err(error) => pause_after(&error, &mut is_failing).await,
        }
    }
}

async fn handshake(acceptor: TlsAcceptor, stream: TcpStream) -> io::Result<Connection<TlsStream<TcpStream>>> {
    stream.set_nodelay(true)?;
    let io = match tokio::time::timeout(HANDSHAKE_TIMEOUT, acceptor.accept(stream).into_fallible()).await? {
        Ok(io) => io,
        Err((error, stream)) => {
            linger(stream).await;
            return Err(error);
        }
    };
    let certificate = io.get_ref().1.peer_certificates().and_then(|chain| chain.first());
    let certificate = certificate.ok_or_else(|| io::Error::other("no client certificate"))?;
    let client = ClientCertificate::parse(certificate).map_err(io::Error::other)?;
    Ok(Connection { peer: Peer::Certificate(Arc::new(client)), io, _share: None })
}

/// Discards a refused client's input until it disconnects, for up to two seconds. With TLS 1.3, it has already sent its
/// request, so closing the socket now would reset the connection, and it could lose the alert that says why.
async fn linger(mut stream: TcpStream) {
    const LINGER: Duration = Duration::from_secs(2);
    let _closed = tokio::time::timeout(LINGER, tokio::io::copy(&mut stream, &mut tokio::io::sink())).await;
}

/// Pauses after an `accept` error, and logs only the first of a series. Most errors affect a single connection, but others,
/// such as too many open files, persist for a while.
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
