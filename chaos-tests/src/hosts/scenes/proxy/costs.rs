//! Compares the CPU time that the proxies take for a request: forwarded with local, and beside many streams with none.

use super::app::{self, PATIENCE, alias, checksum};
use super::client::{Body, Client, DOMAIN, Protocol, get};
use super::websockets;
use crate::hosts::rig::ContainerHosts;
use crate::hosts::rig::host::ContainerHost;
use crate::report::{Figure, Show};
use crate::wait;
use anyhow::Context as _;
use futures::future::try_join_all;
use hyper::Request;
use std::fs;
use std::net::SocketAddr;

const CONNECTIONS: u32 = 4;
const REQUESTS_EACH: u32 = 100;
const TURNS: u32 = 6;

/// Beyond 14,116 connections from one address, Linux has to search for a free port. A worker may have too few file
/// descriptors for them all, so the proxy is reloaded after each batch.
const STREAM_BATCHES: [usize; 2] = [7_750, 7_750];

/// On three hosts that serve the app.
pub(super) async fn measure(hosts: &ContainerHosts, show: Show) -> anyhow::Result<Vec<Figure>> {
    Ok(vec![
        Figure::at_most("forwarded_cpu_ratio", forwarded_ratio(hosts, show).await?, "ratio", 4.0),
        Figure::at_most("page_cpu_beside_streams_ratio", streams_ratio(hosts, show).await?, "ratio", 1.5),
    ])
}

async fn forwarded_ratio(hosts: &ContainerHosts, show: Show) -> anyhow::Result<f64> {
    hosts.apply(&app::spec("overlap", &alias(0))).await?;
    let ctl = hosts.ctl(0)?;
    let addresses = [0, 2].map(|index| hosts.apps()[index].1);
    // A new spec starts the health checks over, and a drain needs a host that is known to serve.
    let drain = async || ctl.run(&["node", "drain", hosts.all()[2].name()]).await.map(Some);
    wait::until("the last host is drained", PATIENCE, drain).await?;
    wait::until("the drained host forwards", PATIENCE, async || {
        get(addresses[1], DOMAIN, "/hello").await.map(Some)
    })
    .await?;
    let mut costs = [0.0; 2];
    for _ in 0..TURNS {
        for (cost, address) in costs.iter_mut().zip(addresses) {
            *cost += cost_of_request(hosts.all(), address, true).await? / f64::from(TURNS);
        }
    }
    ctl.run(&["node", "undrain", hosts.all()[2].name(), "--wait"]).await?;
    let [local, forwarded] = costs;
    show.block(&format!("CPU time for a form: {local:.0} µs local, {forwarded:.0} µs forwarded"));
    Ok(forwarded / local)
}

async fn streams_ratio(hosts: &ContainerHosts, show: Show) -> anyhow::Result<f64> {
    let address = hosts.apps()[0].1;
    let cost_of_page = async || {
        let mut mean = 0.0;
        for _ in 0..TURNS {
            mean += cost_of_request(&hosts.all()[..1], address, false).await? / f64::from(TURNS);
        }
        anyhow::Ok(mean)
    };
    let alone = cost_of_page().await?;
    let mut open = Vec::new();
    for count in STREAM_BATCHES {
        open.push(websockets::open_idle(address, count).await?);
        reload(&hosts.all()[0]).await?;
    }
    let beside = cost_of_page().await?;
    show.block(&format!("CPU time for a page: {alone:.0} µs alone, {beside:.0} µs beside the websockets"));
    Ok(beside / alone)
}

async fn reload(host: &ContainerHost) -> anyhow::Result<()> {
    let before = host.pids("relupd-proxy")?;
    host.run(&["systemctl", "reload", "relupd-proxy"]).await?;
    wait::until("the proxy has a new worker", PATIENCE, async || {
        Ok(host.pids("relupd-proxy")?.iter().any(|pid| !before.contains(pid)).then_some(()))
    })
    .await
}

/// The CPU time of these hosts' proxies for each request, in microseconds.
async fn cost_of_request(hosts: &[ContainerHost], address: SocketAddr, is_form: bool) -> anyhow::Result<f64> {
    let before = cpu_nanoseconds(hosts)?;
    try_join_all((0..CONNECTIONS).map(|_| repeat(Client::new(address, None), is_form))).await?;
    let used =
        cpu_nanoseconds(hosts)?.checked_sub(before).context("a worker has exited during the measurement")?;
    Ok(used as f64 / 1e3 / f64::from(CONNECTIONS * REQUESTS_EACH))
}

async fn repeat(client: Client, is_form: bool) -> anyhow::Result<()> {
    let body = if is_form { vec![7; 500] } else { Vec::new() };
    for _ in 0..REQUESTS_EACH {
        let request = if is_form { Request::post("/upload") } else { Request::get("/hello") };
        let request = request.header("host", DOMAIN).header("x-checksum", checksum(&body));
        client.send(Protocol::KeepAlive, request.body(Body::from(body.clone()))?).await?.expect_success()?;
    }
    Ok(())
}

/// A process's `stat` counts only in steps of 10 ms.
fn cpu_nanoseconds(hosts: &[ContainerHost]) -> anyhow::Result<u64> {
    let mut sum = 0;
    for host in hosts {
        for pid in host.pids("relupd-proxy")? {
            for thread in fs::read_dir(format!("/proc/{pid}/task"))? {
                let statistics = fs::read_to_string(thread?.path().join("schedstat"))?;
                sum += statistics.split(' ').next().unwrap_or_default().parse::<u64>()?;
            }
        }
    }
    Ok(sum)
}
