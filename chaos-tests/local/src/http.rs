//! Small clients for the sample app: one GET per connection, connections that are kept alive, and websockets.

use anyhow::{Context as _, bail, ensure};
use futures::{SinkExt as _, StreamExt as _};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::timeout;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::{WebSocketStream, connect_async};

/// An app that takes longer has failed.
pub const PATIENCE: Duration = Duration::from_secs(5);

/// For a load in which no request may fail. Beside other tests, a VM can starve for seconds and lose nothing.
pub fn patience_under_load() -> Duration {
    if crate::wait::is_under_nextest() { 6 * PATIENCE } else { PATIENCE }
}

#[derive(Debug)]
pub struct HttpResponse {
    pub status: u16,
    pub body: String,
}

pub async fn get(address: SocketAddr, path: &str) -> anyhow::Result<HttpResponse> {
    get_within(address, path, PATIENCE).await
}

pub async fn get_within(address: SocketAddr, path: &str, patience: Duration) -> anyhow::Result<HttpResponse> {
    get_with(address, path, "", patience).await
}

/// `headers` are lines that end in CRLF.
pub async fn get_with(
    address: SocketAddr,
    path: &str,
    headers: &str,
    patience: Duration,
) -> anyhow::Result<HttpResponse> {
    match timeout(patience, exchange(address, path, headers)).await {
        Ok(answer) => answer,
        Err(_) => bail!("no answer from {address} within {patience:?}"),
    }
}

/// Whether the connection was refused, so that no server has seen the request.
pub fn is_refused(error: &anyhow::Error) -> bool {
    let is_refusal = |error: &io::Error| error.kind() == io::ErrorKind::ConnectionRefused;
    error.chain().any(|cause| cause.downcast_ref::<io::Error>().is_some_and(is_refusal))
}

/// Listens at an address, so that no app can, and closes every connection.
#[derive(Debug)]
pub struct TakenAddress(JoinHandle<()>);

impl TakenAddress {
    pub async fn take(address: SocketAddr) -> anyhow::Result<Self> {
        let listener =
            TcpListener::bind(address).await.with_context(|| format!("cannot listen at {address}"))?;
        Ok(Self(tokio::spawn(async move { while listener.accept().await.is_ok() {} })))
    }
}

impl Drop for TakenAddress {
    fn drop(&mut self) {
        self.0.abort();
    }
}

async fn exchange(address: SocketAddr, path: &str, headers: &str) -> anyhow::Result<HttpResponse> {
    let mut stream = TcpStream::connect(address).await.context("cannot connect")?;
    let request = format!("GET {path} HTTP/1.1\r\nhost: {address}\r\n{headers}connection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await.context("cannot send the request")?;
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer).await.context("cannot read the answer")?;
    parse(&String::from_utf8_lossy(&answer)).context("the answer is not HTTP")
}

fn parse(text: &str) -> Option<HttpResponse> {
    let (head, body) = text.split_once("\r\n\r\n")?;
    let status = head.split_whitespace().nth(1)?.parse().ok()?;
    Some(HttpResponse { status, body: body.to_owned() })
}

/// A client that keeps its connection until the server's answer says that it closes. It never retries, so a connection
/// that is closed without warning costs a request.
#[derive(Debug, Default)]
pub struct KeptAlive(Option<BufReader<TcpStream>>);

impl KeptAlive {
    pub async fn get(
        &mut self,
        address: SocketAddr,
        path: &str,
        patience: Duration,
    ) -> anyhow::Result<HttpResponse> {
        let answer = timeout(patience, self.exchange(address, path)).await;
        answer.with_context(|| format!("no answer from {address} within {patience:?}"))?
    }

    async fn exchange(&mut self, address: SocketAddr, path: &str) -> anyhow::Result<HttpResponse> {
        let mut stream = match self.0.take() {
            Some(stream) => stream,
            None => BufReader::new(TcpStream::connect(address).await.context("cannot connect")?),
        };
        let request = format!("GET {path} HTTP/1.1\r\nhost: {address}\r\nconnection: keep-alive\r\n\r\n");
        stream.write_all(request.as_bytes()).await.context("cannot send the request")?;
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            ensure!(
                stream.read_line(&mut head).await.context("cannot read the answer")? > 0,
                "it was closed"
            );
        }
        let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
        let mut body = vec![0; length.context("the answer has no length")?];
        stream.read_exact(&mut body).await.context("cannot read the answer")?;
        self.0 = (!head.contains("connection: close")).then_some(stream);
        parse(&(head + &String::from_utf8_lossy(&body))).context("the answer is not HTTP")
    }
}

/// Longer than any process is suspended.
const FRAME_PATIENCE: Duration = Duration::from_secs(60);

/// Clients that open a websocket, send frames to be echoed, close it, and open the next one.
#[derive(Debug)]
pub struct Websockets {
    over: Arc<AtomicBool>,
    clients: JoinSet<WebsocketResults>,
}

#[derive(Debug, Default)]
pub struct WebsocketResults {
    /// By their clients.
    pub closed: u64,
    pub frames: u64,
    /// Why others were closed.
    pub cut: Vec<String>,
}

impl Websockets {
    /// One client for each address. `pace` is the pause between its frames, `frames_of_one` the number of
    /// frames for each websocket.
    pub fn open(apps: impl IntoIterator<Item = SocketAddr>, pace: Duration, frames_of_one: u32) -> Self {
        let over = Arc::new(AtomicBool::new(false));
        let mut clients = JoinSet::new();
        for app in apps {
            clients.spawn(browse(app, pace, frames_of_one, Arc::clone(&over)));
        }
        Self { over, clients }
    }

    pub async fn close(self) -> WebsocketResults {
        self.over.store(true, Ordering::Relaxed);
        let mut all = WebsocketResults::default();
        for one in self.clients.join_all().await {
            all.closed += one.closed;
            all.frames += one.frames;
            all.cut.extend(one.cut);
        }
        all
    }
}

async fn browse(
    app: SocketAddr,
    pace: Duration,
    frames_of_one: u32,
    over: Arc<AtomicBool>,
) -> WebsocketResults {
    let mut sessions = WebsocketResults::default();
    while !over.load(Ordering::Relaxed) {
        match session(app, pace, frames_of_one, &over, &mut sessions.frames).await {
            Ok(()) => sessions.closed += 1,
            Err(error) => {
                sessions.cut.push(format!("{app}: {error:#}"));
                tokio::time::sleep(pace).await;
            }
        }
    }
    sessions
}

async fn session(
    app: SocketAddr,
    pace: Duration,
    frames_of_one: u32,
    over: &AtomicBool,
    frames: &mut u64,
) -> anyhow::Result<()> {
    let (mut socket, _) =
        connect_async(format!("ws://{app}/echo")).await.context("cannot open the websocket")?;
    for number in 0..frames_of_one {
        if over.load(Ordering::Relaxed) {
            break;
        }
        let frame = number.to_string();
        socket.send(Message::text(frame.clone())).await.context("cannot send a frame")?;
        ensure!(next(&mut socket).await?.into_text()?.as_str() == frame, "the frame was not echoed");
        *frames += 1;
        tokio::time::sleep(pace).await;
    }
    socket.close(None).await.context("cannot close the websocket")?;
    while next(&mut socket).await.is_ok() {}
    Ok(())
}

async fn next<S>(socket: &mut WebSocketStream<S>) -> anyhow::Result<Message>
where
    S: tokio::io::AsyncRead + tokio::io::AsyncWrite + Unpin,
{
    match tokio::time::timeout(FRAME_PATIENCE, socket.next()).await {
        Ok(Some(Ok(message))) => Ok(message),
        Ok(Some(Err(error))) => Err(error).context("broken"),
        Ok(None) => bail!("closed"),
        Err(_) => bail!("no frame within {FRAME_PATIENCE:?}"),
    }
}
