//! The load on an app during an upgrade: fast requests, and slow requests and jobs of which some are always under way.

use super::probes::Reference;
use crate::http;
use relupd_sys::clock::monotonic;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

const FAST: &str = "/work";
const SLOW: &str = "/slow";
const JOB: &str = "/job";
/// Waits for the jobs that were started.
const RESULTS: &str = "/results";

/// The path of each client, and its pause between requests in milliseconds. Slow requests and jobs take about 100.
const CLIENTS: [(&str, u64); 6] = [(FAST, 5), (FAST, 5), (SLOW, 0), (SLOW, 7), (SLOW, 17), (JOB, 40)];

#[derive(Clone, Debug, Default)]
pub struct Requests {
    pub sent: u64,
    pub failed: Vec<String>,
    /// The longest time that a fast request took.
    pub(super) longest: Duration,
    /// How often the slow requests and the jobs gave each line.
    results: BTreeMap<String, u64>,
}

impl Requests {
    /// Sends requests to the app until `work` is done.
    pub async fn during<T>(app: SocketAddr, work: impl Future<Output = T>) -> (T, Self) {
        let stop = CancellationToken::new();
        let mut clients = JoinSet::new();
        for (path, pause) in CLIENTS {
            clients.spawn(Self::until(app, path, Duration::from_millis(pause), stop.clone()));
        }
        let done = work.await;
        stop.cancel();
        let mut all = Self::default();
        clients.join_all().await.into_iter().for_each(|one| all.add(one));
        all.send(app, RESULTS).await;
        (done, all)
    }

    /// Of the results since the last call, those that neither release could give alone, each with its count.
    pub(super) fn take_mixed(&mut self, releases: [&Reference; 2]) -> BTreeMap<String, u64> {
        let mut mixed = std::mem::take(&mut self.results);
        mixed.retain(|line, _| !releases.iter().any(|release| release.can_give(line)));
        mixed
    }

    pub(super) fn add(&mut self, more: Self) {
        self.sent += more.sent;
        self.failed.extend(more.failed);
        self.longest = self.longest.max(more.longest);
        for (line, count) in more.results {
            *self.results.entry(line).or_default() += count;
        }
    }

    async fn until(app: SocketAddr, path: &str, pause: Duration, stop: CancellationToken) -> Self {
        let mut requests = Self::default();
        while !stop.is_cancelled() {
            requests.send(app, path).await;
            sleep(pause).await;
        }
        requests
    }

    async fn send(&mut self, app: SocketAddr, path: &str) {
        self.sent += 1;
        let began = monotonic();
        match http::get_within(app, path, http::patience_under_load()).await {
            Err(error) => self.failed.push(format!("{error:#}")),
            Ok(response) if response.status != 200 => self.failed.push(response.body),
            Ok(_) if path == FAST => self.longest = self.longest.max(monotonic().since(began)),
            Ok(_) if path == JOB => {}
            Ok(response) => {
                for line in response.body.lines() {
                    *self.results.entry(line.to_owned()).or_default() += 1;
                }
            }
        }
    }
}
