//! The fixtures of an app's test: a health check that can be made to fail, and clients.

use crate::http::{self, Websockets};
use crate::load::LoadClient;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinHandle;

/// Answers a second health check of each app, so that any release can be made unhealthy.
#[derive(Debug)]
pub(super) struct HealthServer {
    address: SocketAddr,
    unhealthy: watch::Sender<BTreeSet<String>>,
    serving: JoinHandle<()>,
}

impl HealthServer {
    pub(super) async fn start(address: SocketAddr) -> anyhow::Result<Self> {
        let listener = TcpListener::bind(address).await?;
        let address = listener.local_addr()?;
        let (unhealthy, known) = watch::channel(BTreeSet::new());
        let serving = tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(answer(client, known.clone()));
            }
        });
        Ok(Self { address, unhealthy, serving })
    }

    /// For the health check of this app.
    pub(super) fn url(&self, app: &str) -> String {
        format!("http://{}/{app}", self.address)
    }

    pub(super) fn set_unhealthy(&self, app: &str, is_unhealthy: bool) {
        self.unhealthy.send_modify(|unhealthy| {
            if is_unhealthy {
                unhealthy.insert(app.to_owned());
            } else {
                unhealthy.remove(app);
            }
        });
    }
}

impl Drop for HealthServer {
    fn drop(&mut self) {
        self.serving.abort();
    }
}

async fn answer(mut client: TcpStream, unhealthy: watch::Receiver<BTreeSet<String>>) {
    let mut request = vec![0; 4096];
    let Ok(read) = client.read(&mut request).await else { return };
    let text = String::from_utf8_lossy(&request[..read]);
    let app = text.split(' ').nth(1).unwrap_or_default().trim_start_matches('/').to_owned();
    let is_unhealthy = unhealthy.borrow().contains(&app);
    let status = if is_unhealthy { "503 Service Unavailable" } else { "200 OK" };
    let reply = format!("HTTP/1.1 {status}\r\ncontent-length: 0\r\nconnection: close\r\n\r\n");
    let _gone = client.write_all(reply.as_bytes()).await;
}

/// Between two frames of the websocket.
const PACE: Duration = Duration::from_millis(50);

/// Duration of a long request.
const LONG: Duration = Duration::from_secs(5);

/// Longer than any process is suspended on a busy machine.
const SUSPEND_PATIENCE: Duration = Duration::from_secs(30);

/// Clients of an app during hot upgrades: a hundred requests a second, a websocket that stays open, and long
/// requests.
#[derive(Debug)]
pub(super) struct AppClients {
    load: LoadClient,
    websockets: Websockets,
    over: Arc<AtomicBool>,
    waiting: JoinHandle<Vec<String>>,
}

#[derive(Debug, Default)]
pub(super) struct ClientResults {
    pub(super) requests: u64,
    pub(super) requests_cut: Vec<String>,
    pub(super) websockets_cut: Vec<String>,
    pub(super) counts_lost: u64,
}

impl AppClients {
    pub(super) fn start(name: &str, app: SocketAddr, log: &Path) -> anyhow::Result<Self> {
        let over = Arc::new(AtomicBool::new(false));
        Ok(Self {
            load: LoadClient::start_steady(name, app, log, SUSPEND_PATIENCE)?,
            websockets: Websockets::open([app], PACE, u32::MAX),
            waiting: tokio::spawn(send_long_requests(app, Arc::clone(&over))),
            over,
        })
    }

    pub(super) async fn stop(self) -> anyhow::Result<ClientResults> {
        self.over.store(true, Ordering::Relaxed);
        let (record, websockets) = tokio::join!(self.load.stop(), self.websockets.close());
        let record = record?;
        let failed = record.failures().into_iter().map(|(_, why)| why.to_owned());
        Ok(ClientResults {
            requests: record.requests(),
            requests_cut: failed.chain(self.waiting.await?).collect(),
            websockets_cut: websockets.cut,
            counts_lost: record.counters_lost(),
        })
    }
}

async fn send_long_requests(app: SocketAddr, over: Arc<AtomicBool>) -> Vec<String> {
    let mut cut = Vec::new();
    let path = format!("/wait/{}", LONG.as_millis());
    while !over.load(Ordering::Relaxed) {
        match http::get_within(app, &path, LONG + SUSPEND_PATIENCE).await {
            Ok(answer) if answer.body == "waited" => {}
            Ok(answer) => cut.push(format!("a long request: {answer:?}")),
            Err(error) => cut.push(format!("a long request: {error:#}")),
        }
    }
    cut
}
