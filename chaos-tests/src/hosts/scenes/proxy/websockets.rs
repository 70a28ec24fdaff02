//! Websockets that stay open for as long as they can, and reconnect.

use super::app::{VMS_LOG, read_log};
use super::client::{Client, DOMAIN, REQUEST_PATIENCE};
use super::tally::Tally;
use super::tls::Stream;
use anyhow::{Context as _, bail, ensure};
use futures::{SinkExt as _, StreamExt as _, TryStreamExt as _, stream};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::{sleep, timeout};
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::{WebSocketStream, client_async};

/// Between two frames, and before a reconnect.
const PAUSE: Duration = Duration::from_millis(250);

/// A hold does not delay the frames of an open websocket.
const ECHO_PATIENCE: Duration = Duration::from_secs(20);

/// Runs until it is dropped. `data` has the app's directory on each host, because the proxy may forward the websocket.
pub(super) async fn keep_open(host: String, client: Client, data: Vec<PathBuf>, tally: Arc<Mutex<Tally>>) {
    loop {
        let attempt = tally.lock().await.attempt(format!("a websocket to {host}"));
        let opened = timeout(REQUEST_PATIENCE, Box::pin(open(&client))).await.context("no response");
        match opened.flatten() {
            Ok((mut socket, vm)) => {
                tally.lock().await.websockets_opened += 1;
                let Err(error) = echo(&mut socket).await;
                // The VM logs its stop before it closes a connection, so a later stop is no excuse.
                let mut logs = data.iter().flat_map(|data| read_log(data, VMS_LOG));
                if !logs.any(|log| log.contains(&format!("stop {vm}\n"))) {
                    tally.lock().await.count_closed_needlessly(&attempt, &error);
                }
            }
            Err(error) => tally.lock().await.count_lost(&attempt, &error),
        }
        sleep(PAUSE).await;
    }
}

/// Also returns the VM at the other end.
pub(super) async fn open(client: &Client) -> anyhow::Result<(WebSocketStream<Box<Stream>>, String)> {
    let stream = client.connect("http/1.1").await?;
    let (socket, response) = client_async(format!("ws://{DOMAIN}/echo"), stream).await?;
    let vm = response.headers().get("x-vm").context("the response names no VM")?.to_str()?;
    Ok((socket, vm.to_owned()))
}

async fn echo(socket: &mut WebSocketStream<Box<Stream>>) -> anyhow::Result<!> {
    let mut number = 0_u64;
    loop {
        number += 1;
        let frame = Message::text(number.to_string());
        socket.send(frame.clone()).await?;
        let echoed = timeout(ECHO_PATIENCE, socket.next()).await.context("no echo")?.context("closed")??;
        ensure!(echoed == frame, "got {echoed:?} instead of an echo");
        // Reading during the pause notices a close at once.
        if let Ok(event) = timeout(PAUSE, socket.next()).await {
            bail!("got {event:?} between two frames");
        }
    }
}

/// Opens this many websockets, which stay open until they are dropped. It needs a file descriptor for each.
pub(super) async fn open_idle(address: SocketAddr, count: usize) -> anyhow::Result<Vec<Box<Stream>>> {
    let files = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: files.maximum, ..files })?;
    let client = &Client::new(address, None);
    let opening =
        stream::iter(0..count).map(async |_| anyhow::Ok(Box::pin(open(client)).await?.0.into_inner()));
    opening.buffer_unordered(32).try_collect().await
}
