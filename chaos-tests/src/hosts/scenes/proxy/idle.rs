//! Measures what the daemon and the proxy use on hosts that run one app, and get no requests or commands.

use super::app::{self, BASE, HOT};
use crate::artifacts::Samples;
use crate::cluster::APP;
use crate::hosts::rig::ContainerHosts;
use crate::hosts::rig::host::ContainerHost;
use crate::report::{Figure, Show};
use crate::witness::Usage;
use anyhow::{Context as _, ensure};
use relupd_sys::clock::monotonic;
use std::collections::BTreeMap;
use std::time::Duration;

const PRIVATE_BOUND_MB: f64 = 15.0;

/// Daemons look for unused connections every ten seconds, and close them.
const CALM: Duration = Duration::from_secs(30);

/// On fresh hosts, because memory depends on what a daemon has done. Each figure is the highest of all hosts, after a first installation and a hot upgrade.
pub async fn play(
    hosts: &ContainerHosts,
    samples: &Samples,
    how_long: Duration,
    show: Show,
) -> anyhow::Result<Vec<Figure>> {
    app::prepare(hosts, samples, &[BASE, HOT]).await?;
    hosts.apply(&app::quiet_spec()).await?;
    for version in [BASE, HOT] {
        let rolled = hosts.ctl(0)?.roll(APP, version).await?.summary;
        ensure!(
            rolled.phase == "completed",
            "the rollout of {version} is {}: {}",
            rolled.phase,
            rolled.reason
        );
    }
    app::wait_until_healthy(hosts).await?;
    tokio::time::sleep(CALM).await;

    show.say(&format!("  measuring for {how_long:?}; `pgrep -x relupd` lists the daemons for a profiler"));
    let before = hosts.all().iter().map(Sample::take).collect::<anyhow::Result<Vec<_>>>()?;
    let began = monotonic();
    tokio::time::sleep(how_long).await;
    let after = hosts.all().iter().map(Sample::take).collect::<anyhow::Result<Vec<_>>>()?;
    let took = monotonic().since(began);
    // A daemon that has lost its app or its proxy has less to do.
    app::wait_until_healthy(hosts).await?;

    let (mut daemon, mut proxy) = (Cost::default(), Cost::default());
    for (host, (before, after)) in hosts.all().iter().zip(before.iter().zip(&after)) {
        ensure!(before.daemon.keys().eq(after.daemon.keys()), "the daemon on {} has restarted", host.name());
        let cost = Cost::between(&before.daemon, &after.daemon, took);
        show.block(&format!(
            "{}: {:.1} MB, {:.2} % of a core",
            host.name(),
            cost.private_mb,
            cost.cpu_percent
        ));
        daemon = daemon.highest(cost);
        proxy = proxy.highest(Cost::between(&before.proxy, &after.proxy, took));
    }
    Ok(vec![
        Figure::memory("relupd_private_mb", daemon.private_mb, "MB", PRIVATE_BOUND_MB),
        Figure::measured("relupd_rss_mb", daemon.rss_mb, "MB"),
        Figure::cost("relupd_cpu_percent", daemon.cpu_percent, "% of a core"),
        Figure::measured("proxy_rss_mb", proxy.rss_mb, "MB"),
        Figure::measured("proxy_cpu_percent", proxy.cpu_percent, "% of a core"),
    ])
}

/// By pid.
type Processes = BTreeMap<u32, Usage>;

struct Sample {
    daemon: Processes,
    /// HAProxy's master and its workers.
    proxy: Processes,
}

impl Sample {
    fn take(host: &ContainerHost) -> anyhow::Result<Self> {
        let pid = host.main_pid("relupd")?;
        let daemon = Processes::from([(pid, Usage::of(pid).context("the daemon has exited")?)]);
        // A worker from before a reload may exit at any time.
        let proxy = host.pids("relupd-proxy")?.into_iter().filter_map(|pid| Some((pid, Usage::of(pid)?)));
        Ok(Self { daemon, proxy: proxy.collect() })
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct Cost {
    rss_mb: f64,
    private_mb: f64,
    cpu_percent: f64,
}

impl Cost {
    /// The sum over the processes that run at the end.
    fn between(before: &Processes, after: &Processes, took: Duration) -> Self {
        let mut cost = Self::default();
        for (pid, usage) in after {
            let seconds = usage.cpu_seconds - before.get(pid).map_or(0.0, |usage| usage.cpu_seconds);
            cost.cpu_percent += 100.0 * seconds / took.as_secs_f64();
            cost.rss_mb += usage.rss_mb;
            cost.private_mb += usage.private_mb;
        }
        cost
    }

    const fn highest(self, other: Self) -> Self {
        Self {
            rss_mb: self.rss_mb.max(other.rss_mb),
            private_mb: self.private_mb.max(other.private_mb),
            cpu_percent: self.cpu_percent.max(other.cpu_percent),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_worker_that_has_exited_does_not_lower_the_cost() {
        let usage = |cpu_seconds, rss_mb| Usage {
            children_cpu_seconds: 0.0,
            cpu_seconds,
            rss_mb,
            peak_rss_mb: rss_mb,
            private_mb: rss_mb / 2.0,
        };
        let before = Processes::from([(1, usage(2.0, 5.0)), (2, usage(9.0, 7.0))]);
        let after = Processes::from([(1, usage(3.0, 6.0)), (3, usage(0.5, 8.0))]);
        let cost = Cost::between(&before, &after, Duration::from_secs(50));
        assert_eq!(cost, Cost { rss_mb: 14.0, private_mb: 7.0, cpu_percent: 3.0 });
    }
}
