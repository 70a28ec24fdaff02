//! A host that has no instance passes its requests on.

use super::site::DeployedSite;
use super::visits::{self, Entrance, Visits, none_lost};
use crate::checkout::SPEC;
use crate::hosts::scenes::proxy::app::{BASE, REQUESTS_LOG};
use crate::hosts::scenes::proxy::client::{Body, Client, DOMAIN, Protocol};
use crate::hosts::scenes::proxy::{throughput, websockets};
use crate::report::Figure;
use anyhow::{Context as _, ensure};
use futures::{SinkExt as _, StreamExt as _};
use hyper::Request;
use relupd_sys::clock::monotonic;
use std::time::Duration;
use tokio::time::sleep;
use tokio_tungstenite::tungstenite::Message;

const CRASH_LOOP: Duration = Duration::from_secs(45);

pub(super) async fn drain(site: &DeployedSite<'_>) -> anyhow::Result<Vec<Figure>> {
    let visits = Visits::start(site, Entrance::AllHosts);
    site.run(0, "node drain n3").await?;
    site.wait_for_note("n3 forwards the requests for shop to n1, n2").await?;
    site.run(0, "status").await?;
    let is_faithful = expect_faithful(site).await;
    // n3 is forwarding to this host, and must learn in time that it leaves too.
    site.run(0, "node drain n2 --force").await?;
    site.run(0, "node undrain n2 --wait").await?;
    site.run(0, "node undrain n3 --wait").await?;
    is_faithful?;
    none_lost("drain", &visits.stop(site).await?).await
}

/// A request to the last host must reach a peer as if it had been sent there.
async fn expect_faithful(site: &DeployedSite<'_>) -> anyhow::Result<()> {
    let client = Client::new(site.hosts.apps()[2].1, None);
    let forged = Request::get("/header/x-forwarded-for")
        .header("host", DOMAIN)
        .header("x-forwarded-for", "192.0.2.1")
        .header("x-forwarded-app", "other");
    let address = client.send(Protocol::KeepAlive, forged.body(Body::default())?).await?.body;
    ensure!(address == site.get(0, "/header/x-forwarded-for").await?, "the app sees the client as {address}");

    let dropped = Request::post("/crash").header("host", DOMAIN).header("x-request-id", "dropped");
    let status = client.send(Protocol::KeepAlive, dropped.body(Body::from("order"))?).await?.status;
    let arrivals = site.log(REQUESTS_LOG)?.matches("dropped").count();
    ensure!(
        (status, arrivals) == (502, 1),
        "a request that the app drops gets {status}, and arrives {arrivals} times"
    );

    let (mut socket, _) = Box::pin(websockets::open(&client)).await?;
    socket.send(Message::text("ping")).await?;
    ensure!(socket.next().await.context("the websocket was closed")?? == Message::text("ping"), "no echo");
    Ok(())
}

/// Some VMs are killed while they boot, and some while they serve.
pub(super) async fn crash_loop(site: &DeployedSite<'_>) -> anyhow::Result<Vec<Figure>> {
    let visits = Visits::start(site, Entrance::AllHosts);
    let began = monotonic();
    let mut crashes = Vec::new();
    while monotonic().since(began) < CRASH_LOOP {
        sleep(Duration::from_secs(1)).await;
        if crashes.len().is_multiple_of(2) {
            site.wait_until_local(1, true).await?;
        }
        // Between two starts, there is no VM to kill.
        crashes.extend(visits::crash(site, 1).await.ok());
    }
    site.wait_until_local(1, true).await?;
    let mut visits = visits.stop(site).await?;
    visits.retain(|visit| !crashes.iter().any(|crash| visit.was_open_during(crash)));
    Ok([
        none_lost("crash_loop", &visits).await?,
        vec![Figure::some("crash_loop_crashes", crashes.len() as u64)],
    ]
    .concat())
}

pub(super) async fn without_daemons(site: &DeployedSite<'_>) -> anyhow::Result<Vec<Figure>> {
    for host in site.hosts.all() {
        host.run(&["systemctl", "stop", "relupd"]).await?;
    }
    site.host(2).run(&["systemctl", "stop", &site.vm(2).await?.0]).await?;
    // The proxy must start from its files alone.
    site.host(2).run(&["systemctl", "restart", "relupd-proxy"]).await?;
    let visits = Visits::start(site, Entrance::AllHosts);
    sleep(Duration::from_secs(5)).await;
    let visits = visits.stop(site).await;
    let one_hop = expect_one_hop(site).await;
    for host in site.hosts.all() {
        host.run(&["systemctl", "start", "relupd"]).await?;
    }
    one_hop?;
    none_lost("no_daemon", &visits?).await
}

/// The last host has no instance, and no daemon to begin a hold. A request that a peer still sends there must wait,
/// instead of being forwarded to a third host.
async fn expect_one_hop(site: &DeployedSite<'_>) -> anyhow::Result<()> {
    let response = super::peers::ask_as_peer(site, 0, 2, true).await?;
    ensure!(response.contains("timed out"), "a forwarded request got {response}");
    Ok(())
}

pub(super) async fn throughput(site: &DeployedSite<'_>) -> anyhow::Result<Vec<Figure>> {
    site.run(0, "node drain n3").await?;
    let rates = throughput::alternate([0, 2].map(|index| site.hosts.apps()[index].1)).await;
    site.run(0, "node undrain n3 --wait").await?;
    let [local, forwarded] = rates?;
    site.show.block(&format!("requests/s: {local:.0} local, {forwarded:.0} forwarded"));
    Ok(vec![Figure::measured("forwarding_throughput_ratio", forwarded / local, "ratio")])
}

pub(super) async fn hold(site: &DeployedSite<'_>) -> anyhow::Result<Vec<Figure>> {
    site.checkout.edit(SPEC, "\"overlap\"", "\"stop\"")?;
    site.deploy_version(0, BASE).await?;
    site.wait_until_recovered().await?;
    let visits = Visits::start(site, Entrance::AllHosts);
    tokio::try_join!(site.run(0, "restart --node n2 --watch"), site.wait_until_local(1, false))?;
    let visits = visits.stop(site).await?;
    site.checkout.edit(SPEC, "\"stop\"", "\"overlap\"")?;
    site.deploy_version(0, BASE).await?;
    none_lost("restart", &visits).await
}
