//! Steady requests to every node, and the service that `chat` depends on.

use super::app::Node;
use crate::http;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval};

/// Each path is requested this often on each node.
const PACE: Duration = Duration::from_millis(500);

/// The paths of `chat` that work.
pub(super) const CHAT: [&str; 8] =
    ["/say", "/post", "/take", "/profile", "/online", "/announce", "/quote", "/orders"];

/// Runs until it is dropped.
#[derive(Debug)]
pub(super) struct Background {
    tasks: JoinSet<()>,
}

pub(super) fn requests(nodes: &[Node], paths: &[&'static str]) -> Background {
    let mut tasks = JoinSet::new();
    for node in nodes {
        for path in paths {
            tasks.spawn(request_steadily(node.proxy, path));
        }
    }
    Background { tasks }
}

async fn request_steadily(address: SocketAddr, path: &str) {
    let mut ticks = interval(PACE);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        // Many of these releases are meant to fail requests.
        let _answer = http::get(address, path).await;
    }
}

/// Closes this share of the connections without an answer. It picks them at random, because the nodes ask in turn, and a
/// fixed pattern would always hit the same node.
pub(super) async fn quotes(port: u16, dropped: f64) -> anyhow::Result<Background> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await?;
    let mut tasks = JoinSet::new();
    tasks.spawn(async move {
        loop {
            let Ok((mut connection, _)) = listener.accept().await else { continue };
            if !rand::random_bool(dropped) {
                let _or_closed = connection.write_all(b"a quote").await;
            }
        }
    });
    Ok(Background { tasks })
}

impl Background {
    /// Unlike dropping, this returns only when its ports are free.
    pub(super) async fn stop(mut self) {
        self.tasks.shutdown().await;
    }
}
