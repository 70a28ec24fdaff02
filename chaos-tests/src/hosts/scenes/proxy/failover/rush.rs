//! Visitors who arrive at a fixed rate, however slow the site is, and never retry.

use crate::hosts::scenes::proxy::client::{Body, Client, DOMAIN, Protocol};
use anyhow::Context as _;
use hyper::Request;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{interval, timeout};

const PATIENCE: Duration = Duration::from_secs(30);

/// Sends a form to the path this often a second, to the addresses in turn. Returns why each failed request did.
pub(super) async fn send(
    addresses: &[SocketAddr],
    path: &'static str,
    per_second: u32,
    seconds: u32,
) -> Vec<String> {
    let clients = Vec::from_iter(addresses.iter().map(|address| Arc::new(Client::new(*address, None))));
    let mut ticks = interval(Duration::from_secs(1) / per_second);
    let mut open = JoinSet::new();
    for (_, client) in (0..per_second * seconds).zip(clients.into_iter().cycle()) {
        ticks.tick().await;
        open.spawn(async move {
            let request =
                Request::post(path).header("host", DOMAIN).header("x-request-id", rand::random::<u64>());
            let sending = client.send(Protocol::NewConnection, request.body(Body::from("order"))?);
            timeout(PATIENCE, sending).await.context("no response")??.expect_success()
        });
    }
    open.join_all().await.into_iter().filter_map(|sent| Some(format!("{:#}", sent.err()?))).collect()
}
