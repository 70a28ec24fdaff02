//! Receives a datagram for each request from the proxy, counts it, and appends a line to the log of an app that
//! has one. The datagrams are read on their own thread, so that a busy site delays no heartbeat.

mod counter;
mod entry;
mod mask;
mod socket;

use super::site::Sites;
pub(super) use counter::RequestCounter;
use entry::RequestEntry;
use relupd_core::ids::AppName;
use relupd_host::service::logs::requests::RequestLogs;
use relupd_sys::clock::wall;
use relupd_sys::supervisor::on_thread;
use socket::ReportSocket;
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::time::{MissedTickBehavior, interval, sleep};

/// As in the proxy's configuration.
const MAX_DATAGRAM: usize = 2048;

/// The lines that may wait for a slow disk. Further ones are dropped, so that requests are still counted.
const QUEUE: usize = 8192;

/// Lets lines gather, so that a busy site does not cause a write for each request.
const WRITE_INTERVAL: Duration = Duration::from_millis(100);

const UPKEEP_INTERVAL: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// Runs until it is dropped. It returns if it cannot start its thread, and its supervisor then tries again.
pub(super) async fn run(
    socket: &Path,
    mut sites: watch::Receiver<Sites>,
    logs: &RequestLogs,
    counter: RequestCounter,
) {
    let (lines, queued) = mpsc::channel(QUEUE);
    let receiving = async move {
        // A host without sites needs no thread.
        if sites.wait_for(|sites| !sites.is_empty()).await.is_err() {
            return;
        }
        let work = keep_receiving(socket.to_owned(), sites, lines, counter);
        if let Err(error) = on_thread("proxy-reports", work).await {
            tracing::error!(%error, "cannot start the thread that receives the request log");
        }
    };
    tokio::select! {
        () = receiving => {}
        () = store(queued, logs) => {}
    }
}

async fn keep_receiving(
    socket: PathBuf,
    mut sites: watch::Receiver<Sites>,
    lines: mpsc::Sender<(AppName, String)>,
    mut counter: RequestCounter,
) {
    while sites.wait_for(|sites| !sites.is_empty()).await.is_ok() {
        if let Err(error) = receive(&socket, &sites, &lines, &mut counter).await {
            tracing::warn!(socket = %socket.display(), %error, "cannot receive the request log; retrying");
        }
        sleep(RETRY_INTERVAL).await;
    }
}

async fn receive(
    path: &Path,
    sites: &watch::Receiver<Sites>,
    lines: &mpsc::Sender<(AppName, String)>,
    counter: &mut RequestCounter,
) -> io::Result<()> {
    let socket = ReportSocket::bind(path)?;
    let mut buffer = vec![0; MAX_DATAGRAM];
    loop {
        let length = socket.receive(&mut buffer).await?;
        let text = String::from_utf8_lossy(&buffer[..length]);
        let Some(entry) = RequestEntry::parse(&text) else { continue };
        counter.count(&entry).await;
        let apps = apps_of(&entry, &sites.borrow());
        for app in apps {
            let _or_full = lines.try_send((app, entry.line(wall())));
        }
    }
}

/// A request that was rejected before its app was known may have been for any of them.
fn apps_of(entry: &RequestEntry<'_>, sites: &Sites) -> Vec<AppName> {
    let logging = sites.iter().filter(|(_, site)| site.proxy.request_log).map(|(app, _)| app);
    logging.filter(|app| entry.app.is_none_or(|name| name == app.as_str())).cloned().collect()
}

async fn store(mut queued: mpsc::Receiver<(AppName, String)>, logs: &RequestLogs) {
    let mut upkeep = interval(UPKEEP_INTERVAL);
    upkeep.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut was_failing = false;
    loop {
        let mut batch = Vec::new();
        let stored = tokio::select! {
            _ = queued.recv_many(&mut batch, QUEUE) => logs.append(by_app(batch)).await,
            _ = upkeep.tick() => logs.expire(wall()).await,
        };
        if !was_failing && let Err(error) = &stored {
            tracing::warn!(%error, "cannot write the request log");
        }
        was_failing = stored.is_err();
        sleep(WRITE_INTERVAL).await;
    }
}

fn by_app(lines: Vec<(AppName, String)>) -> BTreeMap<AppName, String> {
    let mut texts: BTreeMap<AppName, String> = BTreeMap::new();
    for (app, line) in lines {
        texts.entry(app).or_default().push_str(&line);
    }
    texts
}
