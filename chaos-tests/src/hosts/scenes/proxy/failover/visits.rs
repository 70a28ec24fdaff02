//! Visitors who go to the hosts in turn, and never retry.

use super::site::DeployedSite;
use crate::cluster::APP;
use crate::hosts::scenes::proxy::app::{REQUESTS_LOG, checksum};
use crate::hosts::scenes::proxy::client::{Body, Client, DOMAIN, Protocol, Reply, get};
use crate::limit::WaitLimit;
use crate::report::Figure;
use anyhow::{Context as _, ensure};
use futures::future::join_all;
use hyper::Request;
use relupd_sys::clock::{Monotonic, monotonic, wall};
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

const INTERVAL: Duration = Duration::from_millis(40);
const PATIENCE: Duration = Duration::from_secs(30);
const BALANCER_INTERVAL: Duration = Duration::from_secs(5);

/// The kernel still accepts connections for a killed process until it has freed its memory.
const DYING: Duration = Duration::from_millis(100);

/// A request may wait for a hold, in which one VM stops and the next one boots.
const SLOWEST_REQUEST: WaitLimit = WaitLimit::new(Duration::from_secs(8), 16);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Entrance {
    AllHosts,
    /// Only the hosts whose health URL passed its last check.
    Balancer,
}

#[derive(Debug)]
pub(super) struct Visit {
    pub(super) began: Monotonic,
    pub(super) ended: Monotonic,
    pub(super) failure: Option<String>,
}

impl Visit {
    /// No proxy can save a request that a VM had accepted when it crashed.
    pub(super) fn was_open_during(&self, crash: &Range<Monotonic>) -> bool {
        self.began < crash.end && crash.start < self.ended
    }
}

/// Kills the host's VM, and returns the time in which it died.
pub(super) async fn crash(site: &DeployedSite<'_>, index: usize) -> anyhow::Result<Range<Monotonic>> {
    let before = monotonic();
    site.signal(index, "KILL").await?;
    Ok(before..monotonic() + DYING)
}

pub(super) struct Visits {
    stopping: CancellationToken,
    running: AbortOnDropHandle<Vec<Visit>>,
    _balancer: Option<AbortOnDropHandle<()>>,
}

impl Visits {
    pub(super) fn start(site: &DeployedSite<'_>, entrance: Entrance) -> Self {
        let addresses = Vec::from_iter(site.hosts.apps().into_iter().map(|(_, address)| address));
        let (checked, ready) = watch::channel(Vec::from_iter(0..addresses.len()));
        let stopping = CancellationToken::new();
        let running =
            AbortOnDropHandle::new(tokio::spawn(send_all(addresses.clone(), ready, stopping.clone())));
        let _balancer = (entrance == Entrance::Balancer)
            .then(|| AbortOnDropHandle::new(tokio::spawn(check_hosts(addresses, checked))));
        Self { stopping, running, _balancer }
    }

    /// Fails if any request has reached the app twice.
    pub(super) async fn stop(self, site: &DeployedSite<'_>) -> anyhow::Result<Vec<Visit>> {
        self.stopping.cancel();
        let visits = self.running.await?;
        let logged = site.log(REQUESTS_LOG)?;
        let ids = BTreeSet::from_iter(logged.lines());
        ensure!(
            !ids.is_empty() && ids.len() == logged.lines().count(),
            "no request has arrived, or one has arrived twice"
        );
        for failure in visits.iter().filter_map(|visit| visit.failure.as_ref()).take(10) {
            site.show.block(failure);
        }
        Ok(visits)
    }
}

/// No request may be lost, and none may wait so long that its visitor would have given up.
pub(super) async fn none_lost(prefix: &str, visits: &[Visit]) -> anyhow::Result<Vec<Figure>> {
    let lost = visits.iter().filter(|visit| visit.failure.is_some()).count();
    let slowest = visits.iter().map(|visit| visit.ended.since(visit.began)).max().unwrap_or_default();
    Ok(vec![
        Figure::some(&format!("{prefix}_requests"), visits.len() as u64),
        Figure::exactly(&format!("{prefix}_requests_lost"), lost as u64, 0),
        SLOWEST_REQUEST.judge(&format!("{prefix}_slowest_request_s"), slowest).await?,
    ])
}

async fn check_hosts(addresses: Vec<SocketAddr>, ready: watch::Sender<Vec<usize>>) {
    let path = format!("/.relupd/health/{APP}");
    loop {
        let checks = join_all(
            addresses.iter().map(|address| timeout(Duration::from_secs(2), get(*address, DOMAIN, &path))),
        )
        .await;
        ready.send_replace(Vec::from_iter(
            (0..addresses.len()).filter(|index| matches!(checks[*index], Ok(Ok(_)))),
        ));
        sleep(BALANCER_INTERVAL).await;
    }
}

async fn send_all(
    addresses: Vec<SocketAddr>,
    ready: watch::Receiver<Vec<usize>>,
    stopping: CancellationToken,
) -> Vec<Visit> {
    let clients = Vec::from_iter(addresses.into_iter().map(|address| Arc::new(Client::new(address, None))));
    let mut open = JoinSet::new();
    while stopping.run_until_cancelled(sleep(INTERVAL)).await.is_some() {
        let number = open.len();
        let host = ready.borrow().iter().copied().cycle().nth(number);
        let client = host.map(|host| Arc::clone(&clients[host]));
        open.spawn(async move {
            let began = monotonic();
            let sent = timeout(PATIENCE, send(client, number)).await.context("no response").flatten();
            let failure =
                sent.err().map(|error| format!("FAILED at {:.3} on host {host:?}: {error:#}", wall()));
            Visit { began, ended: monotonic(), failure }
        });
    }
    open.join_all().await
}

/// Every other request is an upload.
async fn send(client: Option<Arc<Client>>, number: usize) -> anyhow::Result<Reply> {
    let protocol = [Protocol::KeepAlive, Protocol::NewConnection, Protocol::Http2][number / 6 % 3];
    let (request, body) = if number.is_multiple_of(2) {
        (Request::post("/upload"), vec![7; 20_000])
    } else {
        (Request::get("/slow"), Vec::new())
    };
    let request = request
        .header("host", DOMAIN)
        .header("x-request-id", rand::random::<u64>())
        .header("x-checksum", checksum(&body));
    client
        .context("the balancer has no host")?
        .send(protocol, request.body(Body::from(body))?)
        .await?
        .expect_success()
}
