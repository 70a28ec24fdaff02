//! What visitors get while an instance, a host or the database fails, on three hosts with `init`'s spec.

mod alerts;
mod dead_proxy;
mod forwarding;
mod outages;
mod peers;
mod private;
mod queues;
mod reboots;
mod replacement;
mod rush;
mod site;
mod takeover;
mod visits;

use super::Checks;
use crate::artifacts::Samples;
use crate::hosts::rig::ContainerHosts;
use crate::report::{Figure, Show};
use anyhow::ensure;
use clap::ValueEnum;
use site::DeployedSite;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum FailoverCase {
    /// Half of all requests fail while health checks pass, and then a host dies. Leaves screenshots in target/web.
    FailingSite,
    /// Deploys, a drain, maintenance and stray errors must alarm nobody.
    FalseAlerts,
    /// A host is drained, and forwards requests and websockets.
    Drain,
    /// A VM is killed again and again.
    CrashLoop,
    /// VMs stop while no daemon runs.
    NoDaemons,
    /// A firewall blocks a proxy's ports.
    Firewall,
    /// Forwarded requests are compared with local ones.
    Throughput,
    /// A host suddenly forwards 200 requests a second, and then many that never end.
    Takeover,
    /// Websockets use up the ports of a host.
    Streams,
    /// Another web server has the port of a host. Leaves screenshots in target/web.
    DeadProxy,
    /// The site asks for a password, also where it is forwarded.
    Private,
    /// The app restarts without an overlap.
    Hold,
    /// A peer forwards a request to a host whose instance has just crashed.
    SecondHop,
    /// A VM stops responding.
    Hang,
    /// A VM takes minutes to write its crash dump.
    Dump,
    /// Two of three instances become unhealthy.
    PartialOutage,
    /// The database fails during the bake of a restart, and of a hot upgrade.
    Database,
    /// Every VM has more work than it can do.
    Overload,
    /// One instance, and then each, gets more requests than it can serve.
    Busy,
    /// A process is stuck in every instance. This case can also run on one host.
    AllStuck,
    /// The packets of a real PostgreSQL server are dropped. TCP takes minutes to recover, so the last two cannot follow it.
    SilentDatabase,
    /// Only the last host has visitors, and a release fails their requests.
    Canary,
    /// All hosts reboot in turn, and one without a drain.
    Reboot,
    /// Certificates are renewed, the CA is rotated, and a node is removed. No case can follow this one.
    Trust,
    /// The leader is removed, and keeps serving. No case can follow this one either, so it is played only if it is chosen.
    RemovedLeader,
}

/// Plays these cases in order, or all if there are none.
pub async fn play(
    hosts: &mut ContainerHosts,
    samples: &Samples,
    chosen: &[FailoverCase],
    show: Show,
) -> anyhow::Result<Vec<Figure>> {
    ensure!(
        hosts.all().len() == 3 || chosen == [FailoverCase::AllStuck],
        "this scene needs three hosts; pass --hosts 3"
    );
    let mut site = Box::pin(DeployedSite::deploy(hosts, samples, show)).await?;
    let mut checks = Checks { show, failed: 0 };
    let mut figures = Vec::new();
    let all =
        FailoverCase::value_variants().iter().copied().filter(|case| *case != FailoverCase::RemovedLeader);
    let cases = if chosen.is_empty() { all.collect() } else { chosen.to_vec() };
    for case in cases {
        site.wait_until_recovered().await?;
        let played = Box::pin(play_case(&mut site, case)).await;
        figures.extend(checks.record(site.hosts, &format!("{case:?}"), played).await.unwrap_or_default());
    }
    figures.push(Figure::exactly("failover_checks_failed", checks.failed, 0));
    Ok(figures)
}

async fn play_case(site: &mut DeployedSite<'_>, case: FailoverCase) -> anyhow::Result<Vec<Figure>> {
    match case {
        FailoverCase::Drain => forwarding::drain(site).await,
        FailoverCase::CrashLoop => forwarding::crash_loop(site).await,
        FailoverCase::NoDaemons => forwarding::without_daemons(site).await,
        FailoverCase::Firewall => peers::firewall(site).await,
        FailoverCase::Throughput => forwarding::throughput(site).await,
        FailoverCase::Takeover => takeover::sudden_load(site).await,
        FailoverCase::Streams => takeover::streams_without_ports(site).await,
        FailoverCase::DeadProxy => dead_proxy::play(site).await,
        FailoverCase::Private => private::play(site).await,
        FailoverCase::Busy => queues::busy(site).await,
        FailoverCase::AllStuck => queues::all_stuck(site).await,
        FailoverCase::SilentDatabase => queues::silent_database(site).await,
        FailoverCase::Hold => forwarding::hold(site).await,
        FailoverCase::SecondHop => peers::second_hop(site).await,
        FailoverCase::Hang => replacement::hang(site).await,
        FailoverCase::Dump => replacement::dump(site).await,
        FailoverCase::PartialOutage => replacement::partial_outage(site).await,
        FailoverCase::Database => outages::database(site).await,
        FailoverCase::Overload => outages::overload(site).await,
        FailoverCase::Canary => outages::canary(site).await,
        FailoverCase::FailingSite => alerts::failing_site(site).await,
        FailoverCase::FalseAlerts => alerts::false_alerts(site).await,
        FailoverCase::Reboot => reboots::play(site).await,
        FailoverCase::Trust => peers::trust(site).await,
        FailoverCase::RemovedLeader => peers::removed_leader(site).await,
    }
}
