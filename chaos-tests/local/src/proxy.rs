//! The HAProxy of a loopback node: its processes, its routes, and a client that never retries.

use crate::http::{self, HttpResponse};
use crate::witness::{self, AppSnapshot, ProcessId};
use anyhow::{Context as _, ensure};
use rustix::process::Signal;
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpStream, UnixStream};
use tokio::time::timeout;

/// Longer than the proxy holds a request in any test.
const RESPONSE_PATIENCE: Duration = Duration::from_secs(90);

/// How long killed processes may take to exit.
const EXIT_POLLS: u32 = 2000;
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(5);

#[derive(Clone, Debug)]
pub struct LocalProxy {
    /// Where clients connect.
    pub address: SocketAddr,
    pub run_dir: PathBuf,
}

/// What the proxy does with an app's requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProxyRoute {
    /// `up`, `hold`, `drain`, `down` or `maintenance`.
    pub state: String,
    /// The address of the serving slot.
    pub app: SocketAddr,
}

impl LocalProxy {
    pub fn master(&self) -> anyhow::Result<ProcessId> {
        let pid = fs::read_to_string(self.run_dir.join("proxy.pid"))?.trim().parse()?;
        ProcessId::of(pid).filter(|master| master.is_alive()).context("the proxy is not running")
    }

    /// Queries the current worker, because the daemon's files show only what it intends.
    pub async fn route(&self, app: &str) -> anyhow::Result<ProxyRoute> {
        let socket = UnixStream::connect(self.run_dir.join("proxy.sock")).await?;
        let entries = exchange(socket, "@1 show map routes.map; quit\n", http::PATIENCE).await?;
        let route = entries.lines().find_map(|line| parse_route(line, app));
        route.with_context(|| format!("the proxy has no route for {app}: {entries}"))
    }

    /// The status that a load balancer gets.
    pub async fn health(&self, app: &str) -> anyhow::Result<u16> {
        Ok(http::get(self.address, &format!("/.relupd/health/{app}")).await?.status)
    }

    /// Expects that nothing is held, and that the route names the slot whose VM responds. For the sample app, without
    /// `domains`.
    pub async fn expect_forwarding(&self, app: &str) -> anyhow::Result<()> {
        let route = self.route(app).await?;
        ensure!(route.state == "up", "the route is {route:?}");
        let routed = AppSnapshot::take(route.app).await.context("the route names a stopped slot")?;
        let serving = AppSnapshot::take(self.address).await?;
        ensure!(serving.is_same_vm(&routed), "{serving:?} responds, but the route names {routed:?}");
        ensure!(self.health(app).await? == 200, "the proxy reports that {app} is not ready");
        Ok(())
    }

    /// `headers` are lines that end in CRLF.
    pub async fn get(&self, domain: &str, path: &str, headers: &str) -> anyhow::Result<HttpResponse> {
        self.send(&format!("GET {path} HTTP/1.1\r\nhost: {domain}\r\n{headers}"), "").await
    }

    pub async fn post(&self, domain: &str, path: &str, body: &str) -> anyhow::Result<HttpResponse> {
        let head = format!("POST {path} HTTP/1.1\r\nhost: {domain}\r\ncontent-length: {}\r\n", body.len());
        self.send(&head, body).await
    }

    async fn send(&self, head: &str, body: &str) -> anyhow::Result<HttpResponse> {
        let socket = TcpStream::connect(self.address).await.context("cannot connect to the proxy")?;
        let request = format!("{head}connection: close\r\n\r\n{body}");
        let text = exchange(socket, &request, RESPONSE_PATIENCE).await?;
        let (head, body) = text.split_once("\r\n\r\n").context("the response is not HTTP")?;
        let status = head.split(' ').nth(1).context("the response has no status")?.parse()?;
        Ok(HttpResponse { status, body: body.to_owned() })
    }
}

async fn exchange(
    mut socket: impl AsyncRead + AsyncWrite + Unpin,
    request: &str,
    patience: Duration,
) -> anyhow::Result<String> {
    socket.write_all(request.as_bytes()).await?;
    let mut response = String::new();
    let read = timeout(patience, socket.read_to_string(&mut response)).await;
    read.with_context(|| format!("no response from the proxy within {patience:?}"))??;
    Ok(response)
}

/// A line is `ID APP STATE/SLOT/IP/PORT/UNTIL/READY`.
fn parse_route(line: &str, app: &str) -> Option<ProxyRoute> {
    let (_id, entry) = line.split_once(&format!(" {app} "))?;
    let [state, _slot, ip, port, ..] = Vec::from_iter(entry.split('/'))[..] else { return None };
    Some(ProxyRoute { state: state.to_owned(), app: SocketAddr::new(ip.parse().ok()?, port.parse().ok()?) })
}

/// Kills the proxy of a daemon that is no longer running, and waits for its exit.
///
/// Its processes are found by their working directory. The pid file would miss a proxy that has only just started, and
/// the run directory of an earlier run may be unknown.
pub fn stop(state_dir: &Path) {
    let Ok(directory) = state_dir.join("proxy").canonicalize() else { return };
    let is_haproxy = |process: &ProcessId| {
        witness::read_lossy(format!("/proc/{}/comm", process.pid))
            .is_some_and(|name| name.trim() == "haproxy")
    };
    // The master may start another worker meanwhile.
    for _ in 0..EXIT_POLLS {
        let running = Vec::from_iter(witness::processes_below(&directory).into_iter().filter(is_haproxy));
        if running.is_empty() {
            return;
        }
        running.iter().for_each(|process| process.signal(Signal::KILL, false));
        std::thread::sleep(EXIT_POLL_INTERVAL);
    }
}
