//! Forwarding under load, and beside long requests and streams.

use super::rush;
use super::site::{DeployedSite, PATIENCE};
use crate::hosts::scenes::proxy::app::REQUESTS_LOG;
use crate::hosts::scenes::proxy::client::{Body, Client, DOMAIN, Protocol, get};
use crate::hosts::scenes::proxy::websockets;
use crate::report::Figure;
use crate::wait;
use anyhow::ensure;
use hyper::Request;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::sleep;

/// More than the connections that two peers get at first.
const LONG_REQUESTS: usize = 300;

const PORT_RANGE: &str = "/proc/sys/net/ipv4/ip_local_port_range";

/// The last host has no instance, and no connection to a peer yet, when the requests begin.
pub(super) async fn sudden_load(site: &DeployedSite<'_>) -> anyhow::Result<Vec<Figure>> {
    site.run(0, "node drain n3").await?;
    let failures = rush::send(&[site.address(2)], "/brief", 200, 5).await;
    failures.iter().take(10).for_each(|failure| site.show.block(failure));
    let checked = async {
        expect_pages_beside_long_requests(site).await?;
        expect_one_run_if_a_peer_dies(site).await
    };
    let checked = checked.await;
    site.run(0, "node undrain n3 --wait").await?;
    checked?;
    let logged = site.log(REQUESTS_LOG)?;
    let repeated = logged.lines().count() - BTreeSet::from_iter(logged.lines()).len();
    Ok(vec![
        Figure::exactly("takeover_requests_lost", failures.len() as u64, 0),
        Figure::exactly("takeover_requests_repeated", repeated as u64, 0),
    ])
}

/// Every one of the long requests must reach the app, although none of them ends, and so must a page after them.
async fn expect_pages_beside_long_requests(site: &DeployedSite<'_>) -> anyhow::Result<()> {
    let mut open = JoinSet::new();
    for number in 0..LONG_REQUESTS {
        let client = Client::new(site.address(2), None);
        let request =
            Request::get("/forever").header("host", DOMAIN).header("x-request-id", format!("long-{number}"));
        let request = request.body(Body::default())?;
        open.spawn(async move { client.send(Protocol::NewConnection, request).await });
    }
    wait::until("all long requests have reached an app", PATIENCE, async || {
        Ok((site.log(REQUESTS_LOG)?.matches("long-").count() == LONG_REQUESTS).then_some(()))
    })
    .await?;
    get(site.address(2), DOMAIN, "/hello").await?;
    ensure!(open.try_join_next().is_none(), "a long request has ended");
    Ok(())
}

/// Both the client's connection and the one between the proxies are reused, which is when HAProxy would have the client
/// repeat the request.
async fn expect_one_run_if_a_peer_dies(site: &DeployedSite<'_>) -> anyhow::Result<()> {
    let client = Client::new(site.address(2), None);
    let post = async |path: &str, id: u64| {
        let request = Request::post(path).header("host", DOMAIN).header("x-request-id", id);
        client.send(Protocol::KeepAlive, request.body(Body::from("order"))?).await
    };
    for _ in 0..20 {
        post("/hello", rand::random()).await?.expect_success()?;
    }
    let id: u64 = rand::random();
    let killing = async {
        let has_arrived = async || Ok(site.log(REQUESTS_LOG)?.contains(&id.to_string()).then_some(()));
        wait::until("the order has reached an app", PATIENCE, has_arrived).await?;
        for index in [0, 1] {
            site.host(index).run(&["systemctl", "kill", "--signal=KILL", "relupd-proxy"]).await?;
        }
        Ok(())
    };
    let (reply, ()) = tokio::try_join!(post("/forever", id), killing)?;
    ensure!(reply.status == 502, "an order whose proxy was killed got status {}", reply.status);
    Ok(())
}

/// The first host has fewer ports than websockets.
pub(super) async fn streams_without_ports(site: &DeployedSite<'_>) -> anyhow::Result<Vec<Figure>> {
    let host = site.host(0);
    let set_range =
        async |range: &str| host.run(&["sh", "-c", &format!("echo '{range}' >{PORT_RANGE}")]).await;
    let usual = host.run(&["cat", PORT_RANGE]).await?;
    set_range("61000 61999").await?;
    let served = async {
        let _open = websockets::open_idle(site.address(0), 1_020).await?;
        // Longer than failed health checks would take to make the host forward.
        for _ in 0..15 {
            let served_by = site.get(0, "/host").await?;
            ensure!(served_by == host.name(), "{served_by} serves the pages of {}", host.name());
            sleep(Duration::from_secs(1)).await;
        }
        Ok(())
    };
    let served = served.await;
    set_range(usual.trim()).await?;
    served.map(|()| Vec::new())
}
