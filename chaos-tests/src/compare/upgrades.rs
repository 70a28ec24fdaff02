//! The work that every tool for upgrades gets: the sample app on three hosts under load goes up, back and up
//! again. Then comes a release whose health check answers 500 on the second host.

use crate::hosts::rig::{APP_PORT, ContainerHosts};
use crate::limit::WaitLimit;
use crate::load::LoadClient;
use crate::report::{Figure, RunReport};
use crate::witness::AppInfo;
use crate::{http, wait};
use anyhow::ensure;
use relupd_sys::clock::monotonic;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

/// What runs when the work begins.
pub(super) const FIRST: &str = "0.1.0";

/// Only the first of these has to be copied to the hosts.
pub(super) const GOOD: [&str; 3] = ["0.2.0", FIRST, "0.2.0"];

/// Unhealthy on hosts that have the file named by `SHOP_SICK_FILE`.
pub(super) const BAD: &str = "0.3.0";

/// Index of the host on which that file exists.
pub(super) const UNHEALTHY_HOST: usize = 1;

/// A tool may exit while the app is still starting.
const START_PATIENCE: Duration = Duration::from_secs(30);

/// A tool that has installed [`FIRST`] on three hosts.
pub(super) trait Contestant {
    /// Where clients reach the app, host by host.
    fn apps(&self) -> Vec<(String, SocketAddr)>;

    /// Does all that an operator has to do with a new archive. Returns whether the tool reports success.
    async fn upgrade(&self, version: &str) -> anyhow::Result<bool>;

    /// What runs on each host.
    async fn instances(&self) -> anyhow::Result<Vec<Instance>> {
        let mut instances = Vec::new();
        for (_, app) in self.apps() {
            let info: AppInfo = serde_json::from_str(&http::get(app, "/info").await?.body)?;
            let is_healthy = http::get(app, "/health").await?.status == 200;
            instances.push(Instance { version: info.version, is_healthy });
        }
        Ok(instances)
    }
}

/// Where clients reach the app on real hosts, whichever tool runs it.
pub(super) fn apps_on(hosts: &ContainerHosts) -> Vec<(String, SocketAddr)> {
    hosts
        .all()
        .iter()
        .map(|host| (host.name().to_owned(), (host.public_address(), APP_PORT).into()))
        .collect()
}

#[derive(Debug)]
pub(super) struct Instance {
    pub(super) version: String,
    pub(super) is_healthy: bool,
}

/// `health.start_grace` in relupd's spec: a release that has just started cannot fail sooner.
pub(super) const START_GRACE: Duration = Duration::from_secs(10);

/// For relupd: from the start of the bad release's deploy until all hosts are back. Besides the start grace, that is a
/// push, the checks, a start on each of two hosts, and their rollbacks.
const ROLLBACK: WaitLimit = WaitLimit::new(START_GRACE, 40);

/// One run of a tool.
struct Attempt {
    has_succeeded: bool,
    seconds: f64,
    requests: u64,
    lost: usize,
    left: Vec<Instance>,
}

pub(super) async fn play(
    name: &str,
    is_relupd: bool,
    tool: &impl Contestant,
    log: &Path,
) -> anyhow::Result<RunReport> {
    wait::until("the first release answers", START_PATIENCE, async || tool.instances().await.map(Some))
        .await?;
    let mut good = Vec::new();
    for version in GOOD {
        let run = attempt(tool, version, log).await?;
        let has_arrived = run.left.iter().all(|host| host.version == version && host.is_healthy);
        ensure!(run.has_succeeded && has_arrived, "the upgrade to {version} has left {:?}", run.left);
        good.push(run);
    }
    let bad = attempt(tool, BAD, log).await?;
    ensure!(!bad.has_succeeded, "the bad release was reported as a success");

    let upgraded = good.iter().map(|run| run.left.len()).sum::<usize>() as f64;
    let per_host = |of: fn(&Attempt) -> f64| good.iter().map(of).sum::<f64>() / upgraded;
    let left = |is_counted: fn(&&Instance) -> bool| bad.left.iter().filter(is_counted).count() as f64;
    let figures = [
        ("per_host_s", per_host(|run| run.seconds), "s"),
        ("requests_per_host", per_host(|run| run.requests as f64), ""),
        ("lost_per_host", per_host(|run| run.lost as f64), ""),
        ("bad_release_lost", bad.lost as f64, ""),
        ("bad_release_hosts_left_on_it", left(|host| host.version == BAD), ""),
        ("bad_release_hosts_left_sick", left(|host| !host.is_healthy), ""),
    ];
    let mut report = RunReport::default();
    report
        .extend(figures.map(|(what, value, unit)| Figure::measured(&format!("{name}_{what}"), value, unit)));
    let figure = format!("{name}_bad_release_s");
    let took = Duration::from_secs_f64(bad.seconds);
    if is_relupd {
        report.push(ROLLBACK.judge(&figure, took).await?);
    } else {
        report.push(Figure::seconds(&figure, took));
    }
    let each: Vec<_> = good.iter().map(|run| format!("{:.1} s and {} lost", run.seconds, run.lost)).collect();
    report.note(format!("{name}: up, back and up took {}", each.join(", ")));
    Ok(report)
}

async fn attempt(tool: &impl Contestant, version: &str, log: &Path) -> anyhow::Result<Attempt> {
    let load = LoadClient::start(&tool.apps(), log)?;
    let began = monotonic();
    let has_succeeded = tool.upgrade(version).await?;
    let seconds = monotonic().since(began).as_secs_f64();
    // Requests that fail after the tool's end count, too.
    let left = wait::until("every host answers", START_PATIENCE, async || tool.instances().await.map(Some));
    let left = left.await?;
    let record = load.stop().await?;
    Ok(Attempt { has_succeeded, seconds, requests: record.requests(), lost: record.failures().len(), left })
}
