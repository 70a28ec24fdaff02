//! A steady load on every node. All figures about requests are derived from the log of their answers.

mod record;

pub use record::{ExpectedOutage, LoadRecord, LoggedRequest, RequestOutcome};

use crate::http;
use anyhow::Context as _;
use relupd_sys::clock::{Monotonic, monotonic, wall};
use serde::Deserialize;
use std::fs::File;
use std::io::{BufWriter, Write as _};
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::{MissedTickBehavior, interval};

#[derive(Clone, Copy, Debug)]
struct Pace {
    clients: u32,
    /// Between two requests of a client.
    each: Duration,
    connections: Connections,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Connections {
    /// One for each request.
    New,
    KeptAlive,
}

/// Several clients, so that one that waits does not hide what happens meanwhile.
const BUSY: Pace = Pace { clients: 3, each: Duration::from_millis(15), connections: Connections::New };

/// A hundred requests a second, for runs with many apps on one machine.
const STEADY: Pace = Pace { clients: 1, each: Duration::from_millis(10), connections: Connections::New };

/// Fifty requests a second, which leaves a small machine the time to build and check releases.
const LIGHT: Pace = Pace { clients: 2, each: Duration::from_millis(40), connections: Connections::New };

#[derive(Debug)]
pub struct LoadClient {
    stop: watch::Sender<bool>,
    log: JoinHandle<anyhow::Result<LoadRecord>>,
}

#[derive(Deserialize)]
struct Bumped {
    count: u64,
    version: String,
    boot: String,
}

impl LoadClient {
    /// Starts clients for every node. Every request goes into a new log.
    pub fn start(apps: &[(String, SocketAddr)], log: &Path) -> anyhow::Result<Self> {
        Self::start_within(apps, log, http::PATIENCE)
    }

    /// For scenes in which no request may fail.
    pub fn start_patiently(apps: &[(String, SocketAddr)], log: &Path) -> anyhow::Result<Self> {
        Self::start_within(apps, log, http::patience_under_load())
    }

    /// Requests that take longer than `patience` count as failed.
    pub fn start_within(
        apps: &[(String, SocketAddr)],
        log: &Path,
        patience: Duration,
    ) -> anyhow::Result<Self> {
        Self::follow(&at_one_address(apps), log, patience)
    }

    /// For apps that may move to another port. A client tries the address at which its node last answered, and if the
    /// connection is refused, the node's next address. That loses no request.
    pub fn follow(
        apps: &[(String, Vec<SocketAddr>)],
        log: &Path,
        patience: Duration,
    ) -> anyhow::Result<Self> {
        Self::start_at(BUSY, apps, log, patience)
    }

    /// One client that sends a hundred requests a second, for runs with many apps on one machine.
    pub fn start_steady(name: &str, app: SocketAddr, log: &Path, patience: Duration) -> anyhow::Result<Self> {
        Self::start_at(STEADY, &[(name.to_owned(), vec![app])], log, patience)
    }

    /// Fifty requests a second for each node.
    pub fn start_light(
        apps: &[(String, SocketAddr)],
        log: &Path,
        patience: Duration,
    ) -> anyhow::Result<Self> {
        Self::start_at(LIGHT, &at_one_address(apps), log, patience)
    }

    /// Two hundred requests a second for each node. Only what gets no answer at all counts as failed.
    pub fn start_even(
        apps: &[(String, SocketAddr)],
        log: &Path,
        connections: Connections,
    ) -> anyhow::Result<Self> {
        let pace = Pace { clients: 4, each: Duration::from_millis(20), connections };
        Self::start_at(pace, &at_one_address(apps), log, 6 * http::PATIENCE)
    }

    fn start_at(
        pace: Pace,
        apps: &[(String, Vec<SocketAddr>)],
        log: &Path,
        patience: Duration,
    ) -> anyhow::Result<Self> {
        let file = File::create(log).with_context(|| format!("cannot create {}", log.display()))?;
        let (answers, answered) = mpsc::unbounded_channel();
        let (stop, stopped) = watch::channel(false);
        for (node, addresses) in apps {
            for client in 0..pace.clients {
                let offset = pace.each * client / pace.clients;
                let kept = (pace.connections == Connections::KeptAlive).then(http::KeptAlive::default);
                let addresses = AppAddresses { all: addresses.clone(), last: 0, kept };
                let (answers, stopped) = (answers.clone(), stopped.clone());
                tokio::spawn(ask(node.clone(), addresses, [offset, pace.each], patience, answers, stopped));
            }
        }
        Ok(Self { stop, log: tokio::spawn(write(answered, file)) })
    }

    /// Waits for the answers to requests already sent.
    pub async fn stop(self) -> anyhow::Result<LoadRecord> {
        self.stop.send_replace(true);
        self.log.await?
    }
}

fn at_one_address(apps: &[(String, SocketAddr)]) -> Vec<(String, Vec<SocketAddr>)> {
    apps.iter().map(|(node, app)| (node.clone(), vec![*app])).collect()
}

/// Where the app of one node may listen.
struct AppAddresses {
    all: Vec<SocketAddr>,
    /// Index of the one that answered last.
    last: usize,
    kept: Option<http::KeptAlive>,
}

impl AppAddresses {
    async fn bump(&mut self, patience: Duration) -> RequestOutcome {
        let mut failed = RequestOutcome::Failed("there is no address to ask".to_owned());
        for _ in 0..self.all.len() {
            let answer = match &mut self.kept {
                Some(kept) => kept.get(self.all[self.last], "/bump", patience).await,
                None => http::get_within(self.all[self.last], "/bump", patience).await,
            };
            let (ended, was_seen) = match answer {
                Ok(answer) => (outcome(&answer), true),
                Err(error) => (RequestOutcome::Failed(format!("{error:#}")), !http::is_refused(&error)),
            };
            if let RequestOutcome::Bumped { .. } = ended {
                return ended;
            }
            self.last = (self.last + 1) % self.all.len();
            failed = ended;
            if was_seen {
                break;
            }
        }
        failed
    }
}

async fn ask(
    node: String,
    mut addresses: AppAddresses,
    [offset, each]: [Duration; 2],
    patience: Duration,
    answers: mpsc::UnboundedSender<LoggedRequest>,
    stopped: watch::Receiver<bool>,
) {
    tokio::time::sleep(offset).await;
    let mut ticks = interval(each);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    // A dropped load client ends its tasks, too.
    while !*stopped.borrow() && stopped.has_changed().is_ok() {
        ticks.tick().await;
        let asked = monotonic();
        let outcome = addresses.bump(patience).await;
        if answers.send(LoggedRequest { node: node.clone(), asked, answered: monotonic(), outcome }).is_err()
        {
            return;
        }
    }
}

fn outcome(answer: &http::HttpResponse) -> RequestOutcome {
    if answer.status != 200 {
        return RequestOutcome::Failed(format!("status {}: {}", answer.status, answer.body.trim()));
    }
    match serde_json::from_str::<Bumped>(&answer.body) {
        Ok(Bumped { count, version, boot }) => RequestOutcome::Bumped { count, version, boot },
        Err(error) => {
            RequestOutcome::Failed(format!("cannot parse the answer ({error}): {}", answer.body.trim()))
        }
    }
}

/// Ends with the last client.
async fn write(
    mut answered: mpsc::UnboundedReceiver<LoggedRequest>,
    file: File,
) -> anyhow::Result<LoadRecord> {
    let mut file = BufWriter::new(file);
    let begin = monotonic();
    writeln!(file, "# begun {}; ms since then, node, status, counter, version, boot or error", wall())?;
    let mut answers = Vec::new();
    while let Some(answer) = answered.recv().await {
        writeln!(file, "{}", line(&answer, begin))?;
        answers.push(answer);
    }
    file.flush()?;
    Ok(LoadRecord::new(answers))
}

fn line(answer: &LoggedRequest, begin: Monotonic) -> String {
    let ms = answer.answered.since(begin).as_secs_f64() * 1000.0;
    let node = &answer.node;
    match &answer.outcome {
        RequestOutcome::Bumped { count, version, boot } => {
            format!("{ms:.1} {node} ok {count} {version} {boot}")
        }
        RequestOutcome::Failed(why) => format!("{ms:.1} {node} failed - - {why:?}"),
    }
}
