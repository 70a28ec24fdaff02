//! What an app answers, and the load on it.

use crate::http;
use anyhow::{Context as _, ensure};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

const CLIENTS: usize = 2;
const PAUSE: Duration = Duration::from_millis(5);

/// The answer of each feature of the app.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Probes(BTreeMap<String, String>);

impl Probes {
    pub(super) async fn of(app: SocketAddr) -> anyhow::Result<Self> {
        let response = http::get(app, "/probe").await?;
        ensure!(response.status == 200 && !response.body.is_empty(), "/probe answers {response:?}");
        let line =
            |line: &str| line.split_once(": ").map(|(name, value)| (name.to_owned(), value.to_owned()));
        response
            .body
            .lines()
            .map(line)
            .collect::<Option<_>>()
            .map(Self)
            .context("/probe has a line without a name")
    }
}

/// The probes of a release that was booted without relupd.
#[derive(Clone, Debug)]
pub(super) struct Reference {
    pub(super) empty: Probes,
    pub(super) loaded: Probes,
}

impl Reference {
    /// `has_state` selects the probes that should answer as in a loaded VM.
    pub(super) fn differences(&self, found: &Probes, has_state: impl Fn(&str) -> bool) -> Vec<String> {
        let names: BTreeSet<_> = found.0.keys().chain(self.loaded.0.keys()).collect();
        let difference = |name: &String| {
            let expected = if has_state(name) { &self.loaded } else { &self.empty }.0.get(name);
            let found = found.0.get(name);
            (found != expected).then(|| format!("{name} is {found:?}, but {expected:?} after a fresh boot"))
        };
        names.into_iter().filter_map(difference).collect()
    }
}

#[derive(Clone, Debug, Default)]
pub struct Requests {
    pub sent: u64,
    pub failed: Vec<String>,
}

impl Requests {
    /// Sends requests to the app until `work` is done.
    pub async fn during<T>(app: SocketAddr, work: impl Future<Output = T>) -> (T, Self) {
        let (stop, mut clients) = (CancellationToken::new(), JoinSet::new());
        for _ in 0..CLIENTS {
            clients.spawn(Self::until(app, stop.clone()));
        }
        let done = work.await;
        stop.cancel();
        let mut all = Self::default();
        clients.join_all().await.into_iter().for_each(|one| all.add(one));
        (done, all)
    }

    pub(super) fn add(&mut self, more: Self) {
        self.sent += more.sent;
        self.failed.extend(more.failed);
    }

    async fn until(app: SocketAddr, stop: CancellationToken) -> Self {
        let mut requests = Self::default();
        while !stop.is_cancelled() {
            requests.sent += 1;
            match http::get(app, "/work").await {
                Ok(response) if response.status == 200 => {}
                Ok(response) => requests.failed.push(response.body),
                Err(error) => requests.failed.push(format!("{error:#}")),
            }
            tokio::time::sleep(PAUSE).await;
        }
        requests
    }
}
