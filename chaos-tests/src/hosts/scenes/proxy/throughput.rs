//! Compares relupd's proxy with a minimal HAProxy configuration, on one host and in front of the same app.

use super::app::{self, BASE, PATIENCE};
use super::client::{DOMAIN, get};
use super::costs;
use super::tls::connect;
use crate::artifacts::Samples;
use crate::hosts::rig::ContainerHosts;
use crate::report::{Figure, Show};
use crate::wait;
use anyhow::{Context as _, ensure};
use futures::future::try_join_all;
use relupd_sys::clock::{Monotonic, monotonic};
use std::net::SocketAddr;
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

const CONNECTIONS: usize = 16;

/// Many short rounds expose all proxies to the same noise.
const TURNS: usize = 48;
const ROUND: Duration = Duration::from_millis(500);

const CONTROL_UNIT: &str = "minimal-haproxy";
const CONTROL_CONFIG: &str = "/etc/minimal-haproxy.cfg";
const MINIMAL_PORT: u16 = 8080;
const BARE_PORT: u16 = 8081;

/// The control reuses its connections to the app, which relupd's proxy must not do; see docs/internals/proxy.md.
const TARGET_RATIO: f64 = 0.28;

pub async fn play(hosts: &ContainerHosts, samples: &Samples, show: Show) -> anyhow::Result<Vec<Figure>> {
    app::install_behind_proxy(hosts, samples, &[BASE]).await?;
    let [minimal, bare] = ratios(hosts, show).await?;
    let mut figures = vec![
        Figure::speed("proxy_throughput_ratio", minimal, "ratio").with_target(TARGET_RATIO),
        Figure::measured("proxy_throughput_ratio_to_bare", bare, "ratio"),
    ];
    figures.extend(costs::measure(hosts, show).await?);
    Ok(figures)
}

/// Returns the requests per second through relupd's proxy, relative to a minimal one that also tells the app the
/// client's address and scheme, and relative to a bare one that does not.
async fn ratios(hosts: &ContainerHosts, show: Show) -> anyhow::Result<[f64; 2]> {
    let (host, ours) = (&hosts.all()[0], hosts.apps()[0].1);
    let [minimal, bare] = [MINIMAL_PORT, BARE_PORT].map(|port| SocketAddr::new(ours.ip(), port));
    host.write(CONTROL_CONFIG, &control_config(&get(ours, DOMAIN, "/port").await?.body))?;
    host.run(&["systemd-run", "--unit", CONTROL_UNIT, "/usr/sbin/haproxy", "-f", CONTROL_CONFIG]).await?;
    let is_up = async || get(bare, DOMAIN, "/hello").await.map(Some);
    wait::until("the minimal proxy responds", PATIENCE, is_up).await?;
    let rates = alternate([ours, minimal, bare]).await;
    host.run(&["systemctl", "stop", CONTROL_UNIT]).await?;
    let [ours, minimal, bare] = rates?;
    show.block(&format!(
        "requests/s: {ours:.0} through relupd's proxy, {minimal:.0} minimal, {bare:.0} bare"
    ));
    Ok([ours / minimal, ours / bare])
}

fn control_config(app_port: &str) -> String {
    format!(
        "defaults
    mode http
    timeout connect 5s
    timeout client 60s
    timeout server 60s
    http-reuse always
listen minimal
    bind :{MINIMAL_PORT}
    option forwardfor
    http-request set-header x-forwarded-proto http
    server app 127.0.0.1:{app_port}
listen bare
    bind :{BARE_PORT}
    server app 127.0.0.1:{app_port}
"
    )
}

/// Returns the mean requests per second of each address. They take turns to go first.
pub(super) async fn alternate<const N: usize>(addresses: [SocketAddr; N]) -> anyhow::Result<[f64; N]> {
    let mut rates = [0.0; N];
    for turn in 0..TURNS {
        for side in (turn..turn + rates.len()).map(|side| side % addresses.len()) {
            let rate = timeout(PATIENCE, round(addresses[side])).await.context("no response")??;
            rates[side] += rate / TURNS as f64;
        }
    }
    Ok(rates)
}

async fn round(address: SocketAddr) -> anyhow::Result<f64> {
    let streams = try_join_all((0..CONNECTIONS).map(|_| connect(address))).await?;
    let began = monotonic();
    let counts = try_join_all(streams.into_iter().map(|stream| repeat(stream, began))).await?;
    Ok(f64::from(counts.iter().sum::<u32>()) / monotonic().since(began).as_secs_f64())
}

/// Parses as little as possible: a slow client would be the bottleneck, and make any two proxies look equal.
async fn repeat(mut stream: TcpStream, began: Monotonic) -> anyhow::Result<u32> {
    let request = format!("GET /hello HTTP/1.1\r\nhost: {DOMAIN}\r\n\r\n");
    let (mut response, mut count) = (Vec::<u8>::with_capacity(1024), 0);
    while monotonic().since(began) < ROUND {
        stream.write_all(request.as_bytes()).await?;
        response.clear();
        while !response.ends_with(b"\r\n\r\nhello\n") {
            ensure!(stream.read_buf(&mut response).await? > 0, "the connection was closed");
            let is_success = response.len() < 12 || response.starts_with(b"HTTP/1.1 200");
            ensure!(is_success, "unexpected response {:?}", String::from_utf8_lossy(&response));
        }
        count += 1;
    }
    Ok(count)
}
