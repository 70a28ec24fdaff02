//! Which proxies reach and trust each other.

use super::site::{DeployedSite, PATIENCE};
use super::visits::{self, Entrance, Visits, none_lost};
use crate::hosts::rig::network_faults;
use crate::hosts::scenes::proxy::client::Client;
use crate::hosts::scenes::proxy::websockets;
use crate::report::Figure;
use crate::wait;
use anyhow::{Context as _, ensure};
use futures::StreamExt as _;
use serde_json::Value;
use std::fs;
use std::time::Duration;
use tokio::time::{sleep, timeout};

const AUTHORITY: &str = "/var/lib/relupd/proxy-authority.json";

/// Sends a request to the peer port at an address, with the certificate in a file, if one is named. Further arguments
/// name headers.
const ASK: &str = r#"
import http.client, ssl, sys
context = ssl._create_unverified_context(certfile=sys.argv[2] or None)
try:
    connection = http.client.HTTPSConnection(sys.argv[1], 7401, context=context, timeout=5)
    connection.request("GET", "/host", headers={"x-forwarded-app": "shop", **dict.fromkeys(sys.argv[3:], "1")})
    print("served by", connection.getresponse().read().decode())
except OSError as error:
    print(error)"#;

fn authority(site: &DeployedSite<'_>, index: usize) -> anyhow::Result<Value> {
    Ok(serde_json::from_slice(&fs::read(site.host(index).path(AUTHORITY)?)?)?)
}

/// Returns who has served the request, or why it failed.
pub(super) async fn ask_as_peer(
    site: &DeployedSite<'_>,
    from: usize,
    to: usize,
    has_certificate: bool,
) -> anyhow::Result<String> {
    let own = authority(site, from)?;
    ask_with(site, from, to, own["issued"].as_str().filter(|_| has_certificate), &[]).await
}

pub(super) async fn second_hop(site: &DeployedSite<'_>) -> anyhow::Result<Vec<Figure>> {
    // The next VM does not become healthy, so the hold lasts.
    site.set_database(0, false)?;
    visits::crash(site, 0).await?;
    site.wait_until_local(0, false).await?;
    site.wait_for_note("n1 forwards").await?;
    expect_second_hop(site, 1, 0).await?;
    Ok(Vec::new())
}

/// The host holds its requests. One from a peer must be forwarded to another host, unless it already was.
pub(super) async fn expect_second_hop(site: &DeployedSite<'_>, from: usize, to: usize) -> anyhow::Result<()> {
    let own = authority(site, from)?;
    let first = ask_with(site, from, to, own["issued"].as_str(), &[]).await?;
    let is_elsewhere = first.contains("served by n") && !first.contains(site.host(to).name());
    ensure!(is_elsewhere, "a forwarded request that met a hold got {first}");
    let second = ask_with(site, from, to, own["issued"].as_str(), &["x-forwarded-held"]).await?;
    ensure!(second.contains("timed out"), "a request that met its second hold got {second}");
    Ok(())
}

async fn ask_with(
    site: &DeployedSite<'_>,
    from: usize,
    to: usize,
    pem: Option<&str>,
    headers: &[&str],
) -> anyhow::Result<String> {
    site.host(from).write("/root/client.pem", pem.unwrap_or_default())?;
    let address = site.host(to).cluster_address().to_string();
    let command = ["python3", "-c", ASK, &address, pem.map_or("", |_| "/root/client.pem")];
    site.host(from).run(&[&command, headers].concat()).await
}

pub(super) async fn firewall(site: &DeployedSite<'_>) -> anyhow::Result<Vec<Figure>> {
    let mut visits = Vec::new();
    for port in [7401, 7402] {
        network_faults::drop_packets(site.host(1), &format!("tcp dport {port} drop"), "accept").await?;
        site.wait_for_note("n1, n3 cannot fail over to n2").await?;
        let running = Visits::start(site, Entrance::AllHosts);
        site.set_database(2, false)?;
        site.wait_for_note("n3 forwards the requests for shop to n1").await?;
        visits.extend(running.stop(site).await?);
        network_faults::stop_dropping(site.host(1)).await?;
        site.wait_until_recovered().await?;
    }
    none_lost("firewall", &visits).await
}

pub(super) async fn trust(site: &DeployedSite<'_>) -> anyhow::Result<Vec<Figure>> {
    ensure!(ask_as_peer(site, 2, 0, true).await?.contains("served by n1"), "a peer is refused");
    ensure!(!ask_as_peer(site, 2, 0, false).await?.contains("served"), "a client needs no certificate");

    site.run(0, "node drain n3").await?;
    let visits = Visits::start(site, Entrance::AllHosts);
    for index in [0, 2] {
        renew(site, index).await?;
    }
    site.run(0, "cluster rotate-ca --yes").await?;
    let figures = none_lost("renewal", &visits.stop(site).await?).await?;

    // The requests come from a peer's address, so only the certificate can be the reason for a refusal.
    let removed = authority(site, 2)?;
    let is_served =
        async || anyhow::Ok(ask_with(site, 1, 0, removed["issued"].as_str(), &[]).await?.contains("served"));
    ensure!(is_served().await?, "the renewed certificate is refused");
    let (mut socket, _) = Box::pin(websockets::open(&Client::new(site.address(2), None))).await?;
    site.run(0, "node remove n3 --yes --force").await?;
    let event = timeout(PATIENCE, socket.next()).await.context("the removed node keeps a connection")?;
    ensure!(!matches!(event, Some(Ok(_))), "got {event:?} instead of the end of the connection");
    wait::until("the removed node's certificate is refused", PATIENCE, async || {
        Ok((!is_served().await?).then_some(()))
    })
    .await?;
    ensure!(ask_as_peer(site, 1, 0, true).await?.contains("served by n1"), "the remaining peer is refused");
    Ok(figures)
}

/// Only a leader applies its own removal before the others stop talking to it.
pub(super) async fn removed_leader(site: &DeployedSite<'_>) -> anyhow::Result<Vec<Figure>> {
    let cluster: Value = site.hosts.ctl(0)?.json(&["cluster", "status"]).await?;
    let mut nodes = cluster["nodes"].as_array().into_iter().flatten();
    let name = nodes.find(|node| node["leader"] == true).and_then(|node| node["name"].as_str());
    let name = name.context("the cluster has no leader")?;
    let leader =
        site.hosts.all().iter().position(|host| host.name() == name).context("the leader has no host")?;
    site.run(0, &format!("node remove {name} --yes --force")).await?;
    for _ in 0..15 {
        ensure!(site.get(leader, "/host").await? == name, "{name} forwards its requests");
        sleep(Duration::from_secs(1)).await;
    }
    Ok(Vec::new())
}

/// Backdates the host's certificate, and waits until its proxy has loaded another.
async fn renew(site: &DeployedSite<'_>, index: usize) -> anyhow::Result<()> {
    let host = site.host(index);
    let loaded = || anyhow::Ok(fs::read(host.path("/var/lib/relupd-proxy/last-good.cfg")?)?);
    let before = loaded()?;
    let mut stored = authority(site, index)?;
    stored["issued_at"] = "2020-01-01T00:00:00Z".into();
    host.write(AUTHORITY, &stored.to_string())?;
    host.run(&["systemctl", "restart", "relupd"]).await?;
    wait::until("the proxy has a new certificate", PATIENCE, async || Ok((loaded()? != before).then_some(())))
        .await
}
