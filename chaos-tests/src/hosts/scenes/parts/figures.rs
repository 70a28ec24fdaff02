//! Figures measured from outside the hosts: hot rollouts under load, lost leaders, and false alarms on a bad
//! network.

use crate::busy::busy_loops;
use crate::cluster::APP;
use crate::hosts::rig::checks::AcknowledgedCommands;
use crate::hosts::rig::{ContainerHosts, network_faults};
use crate::limit::WaitLimit;
use crate::load::{LoadClient, LoadRecord};
use crate::report::{Figure, Show};
use crate::wait;
use anyhow::{Context as _, ensure};
use relupd_sys::clock::monotonic;
use std::time::Duration;

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LoadTotals {
    requests: u64,
    failed: u64,
    counters_lost: u64,
}

impl LoadTotals {
    pub(crate) fn figures(self, at_least: u64) -> Vec<Figure> {
        vec![
            Figure::at_least("requests_in_hot_rollout", self.requests, at_least),
            Figure::exactly("failed_requests_in_fault_free_hot_rollout", self.failed, 0),
            Figure::exactly("counters_lost", self.counters_lost, 0),
        ]
    }

    fn add(self, record: &LoadRecord) -> Self {
        Self {
            requests: self.requests + record.requests(),
            failed: self.failed + record.failures().len() as u64,
            counters_lost: self.counters_lost + record.counters_lost(),
        }
    }
}

/// Rolls back and forth without a fault, until clients have sent this many requests. No request may fail, and
/// no VM may restart. Also returns the version that every host ends on.
pub(crate) async fn roll_hot(
    hosts: &ContainerHosts,
    versions: [&'static str; 2],
    requests: u64,
    show: Show,
) -> anyhow::Result<(LoadTotals, &'static str)> {
    let [mut current, mut next] = versions;
    let mut totals = LoadTotals::default();
    loop {
        totals = totals.add(&roll_once(hosts, next, show).await?);
        (current, next) = (next, current);
        if totals.requests >= requests {
            return Ok((totals, current));
        }
    }
}

async fn roll_once(hosts: &ContainerHosts, version: &str, show: Show) -> anyhow::Result<LoadRecord> {
    let mut before = Vec::new();
    for index in 0..hosts.all().len() {
        before.push(hosts.app_info(index).await?);
    }
    let load = LoadClient::start_patiently(&hosts.apps(), &hosts.directory().join("load.log"))?;
    let rollout = hosts.ctl(0)?.roll(APP, version).await?;
    let record = load.stop().await?;
    ensure!(rollout.summary.phase == "completed", "the hot rollout: {}", rollout.summary.reason);
    for (index, (info, start_time)) in before.iter().enumerate() {
        let (now, now_started) = hosts.app_info(index).await?;
        ensure!(now.version == version, "{} answers", now.version);
        ensure!((&now.boot, now_started) == (&info.boot, *start_time), "the VM was restarted");
    }
    if let Some((node, why)) = record.failures().first() {
        show.block(&format!("failed on {node}: {why}"));
    }
    show.confirmed(&format!(
        "hot to {version} through port 80: {} requests from outside, {} failed, {} counts lost, the same VMs",
        record.requests(),
        record.failures().len(),
        record.counters_lost()
    ));
    Ok(record)
}

/// Power cuts of leaders in a full run, and in others. The report shows the worst of them, against the bound
/// of the 99th percentile.
pub(crate) const ALL_CUTS: usize = 30;
pub(crate) const SOME_CUTS: usize = 5;

const DETECTED: WaitLimit = WaitLimit::new(Duration::from_millis(1500), 1);
const PROGRESS: WaitLimit = WaitLimit::new(Duration::from_secs(2), 2);

const PATIENCE: Duration = Duration::from_secs(30);

/// Cuts the power of the leader's host. Measures the time until another host notices, and until a command is
/// acknowledged.
pub(crate) async fn cut_leaders(
    hosts: &mut ContainerHosts,
    acknowledged: &mut AcknowledgedCommands,
    cuts: usize,
) -> anyhow::Result<Vec<Figure>> {
    let (mut detected, mut progressed) = (Duration::ZERO, Duration::ZERO);
    for _ in 0..cuts {
        let status = hosts.wait_until_settled().await?;
        let leader = hosts.index_of(status.leader()?)?;
        let name = hosts.all()[leader].name().to_owned();
        let other = (leader + 1) % hosts.all().len();
        hosts.host_mut(leader).cut_power();
        let begin = monotonic();
        let missed = async {
            wait::closely(&format!("{name} is reported dead"), PATIENCE, async || {
                let status = hosts.ctl(other)?.status().await?;
                let lost = status.cluster.nodes.iter().find(|node| node.name == name).context("a node")?;
                Ok((lost.liveness == "dead").then(|| monotonic().since(begin)))
            })
            .await
        };
        let progress = async {
            acknowledged.add_at(hosts, other).await?;
            Ok::<_, anyhow::Error>(monotonic().since(begin))
        };
        let (missed, progress) = tokio::try_join!(missed, progress)?;
        detected = detected.max(missed);
        progressed = progressed.max(progress);
        hosts.host_mut(leader).power_on()?;
        hosts.host_mut(leader).wait_until_booted().await?;
    }
    hosts.wait_until_settled().await?;
    Ok(vec![
        Figure::some("leader_hosts_cut", cuts as u64),
        DETECTED.judge("host_power_cut_to_detected_p99_ms", detected).await?,
        PROGRESS.judge("leader_host_lost_to_progress_p99_ms", progressed).await?,
    ])
}

const NOISE_TIME: Duration = Duration::from_secs(30 * 60);

/// On every host.
const LOSS_PERCENT: u8 = 5;

/// Counts how often gossip takes a node for dead on a lossy network with busy cores, although all of them are alive.
/// The terms of raft show whether the leader was always reachable.
pub(crate) async fn false_deaths(hosts: &ContainerHosts) -> anyhow::Result<Vec<Figure>> {
    let terms = hosts.wait_until_settled().await?.cluster.term;
    let before = logged_deaths(hosts).await?;
    for host in hosts.all() {
        network_faults::lose_packets(host, LOSS_PERCENT).await?;
    }
    let begin = monotonic();
    let busy = busy_loops()?;
    tokio::time::sleep(NOISE_TIME).await;
    drop(busy);
    let minutes = monotonic().since(begin).as_secs() / 60;
    for host in hosts.all() {
        network_faults::stop_dropping(host).await?;
    }
    let terms = hosts.wait_until_settled().await?.cluster.term - terms;
    let died = logged_deaths(hosts).await?.saturating_sub(before);
    Ok(vec![
        Figure::exactly("false_deaths", died, 0),
        Figure::counted("false_deaths_terms", terms),
        Figure::at_least("false_deaths_minutes", minutes, NOISE_TIME.as_secs() / 60),
    ])
}

/// Deaths in the daemons' logs.
async fn logged_deaths(hosts: &ContainerHosts) -> anyhow::Result<u64> {
    let mut deaths = 0;
    for host in hosts.all() {
        let journal = host.run(&["journalctl", "--no-pager", "--output=cat", "--unit=relupd"]).await?;
        let is_death = |line: &&str| line.contains("liveness by gossip") && line.contains("liveness=dead");
        deaths += journal.lines().filter(is_death).count() as u64;
    }
    Ok(deaths)
}
