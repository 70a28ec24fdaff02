//! A witness outside the cluster, to which each worker and each run reports every 100 ms.

use crate::hosts::rig::network::harness_public_address;
use relupd_sys::clock::{Monotonic, monotonic};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::net::UdpSocket;
use tokio::sync::watch;
use tokio::task::JoinSet;

/// A process that has been silent for this long has stopped.
const SILENCE: Duration = Duration::from_secs(2);

/// One process, from its first report to its last.
#[derive(Clone, Debug)]
pub(super) struct Life {
    pub(super) host: String,
    first: Monotonic,
    last: Monotonic,
}

pub(super) struct Witness {
    pub(super) address: SocketAddr,
    /// By what each reports: its kind, its host and its start time.
    lives: watch::Receiver<BTreeMap<String, Life>>,
    _listener: JoinSet<()>,
}

impl Witness {
    pub(super) async fn start() -> anyhow::Result<Self> {
        let socket = UdpSocket::bind((harness_public_address(), 0)).await?;
        let (address, mut listener) = (socket.local_addr()?, JoinSet::new());
        let (heard, lives) = watch::channel(BTreeMap::<String, Life>::new());
        listener.spawn(async move {
            let mut buffer = [0; 200];
            while let Ok(length) = socket.recv(&mut buffer).await {
                let (line, now) = (String::from_utf8_lossy(&buffer[..length]).into_owned(), monotonic());
                let host = line.split(' ').nth(1).unwrap_or_default().to_owned();
                heard.send_modify(|lives| {
                    lives.entry(line).or_insert(Life { host, first: now, last: now }).last = now
                });
            }
        });
        Ok(Self { address, lives, _listener: listener })
    }

    /// The processes of this kind, oldest first.
    pub(super) fn lives(&self, kind: &str) -> Vec<Life> {
        let all = self.lives.borrow();
        let mut lives = Vec::from_iter(
            all.iter().filter(|(line, _)| line.starts_with(kind)).map(|(_, life)| life.clone()),
        );
        lives.sort_by_key(|life| life.first);
        lives
    }

    /// The host on which a process of this kind is at work now.
    pub(super) fn host_of(&self, kind: &str) -> Option<String> {
        self.lives(kind).pop().filter(|life| monotonic().since(life.last) < SILENCE).map(|life| life.host)
    }

    /// The number of processes of this kind that began before an earlier one had ended.
    pub(super) fn overlaps(&self, kind: &str) -> u64 {
        let lives = self.lives(kind);
        let overlaps =
            |(at, life): &(usize, &Life)| lives[..*at].iter().any(|earlier| earlier.last >= life.first);
        lives.iter().enumerate().filter(overlaps).count() as u64
    }
}
