//! Health checks that time out in the app's queue: because it is busy, because it is stuck, or because its database is
//! silent. Only the second is a reason to replace an instance.

use super::rush;
use super::site::{DeployedSite, PATIENCE};
use crate::checkout::SPEC;
use crate::hosts::rig::network::harness_address;
use crate::hosts::rig::network_faults;
use crate::hosts::scenes::proxy::app::{self, BASE};
use crate::postgres::Postgres;
use crate::report::Figure;
use crate::wait;
use anyhow::ensure;
use relupd_sys::clock::monotonic;
use std::net::SocketAddr;
use std::time::Duration;

/// The time for a verdict, `restart_after`, and a margin.
const LONG_ENOUGH_S: u32 = 100;

/// A fifth more than an instance can serve.
const OVERLOAD_PER_SECOND: u32 = 30;

/// With this file, the sample's health check waits in the same queue as `/queue`. `None` removes it.
fn set_queue(site: &DeployedSite<'_>, job: Option<&str>) -> anyhow::Result<()> {
    for host in site.hosts.all() {
        let file = app::data(host)?.join("queue");
        match job {
            Some(job) => std::fs::write(file, job)?,
            None => relupd_sys::durable::remove_if_exists(&file)?,
        }
    }
    Ok(())
}

/// Failover is off, because it would relieve the instance.
pub(super) async fn busy(site: &DeployedSite<'_>) -> anyhow::Result<Vec<Figure>> {
    site.checkout.set_keys("proxy.failover = false")?;
    site.deploy_version(0, BASE).await?;
    set_queue(site, Some("pages"))?;
    let before = site.starts()?;
    let addresses = site.addresses();
    let overloaded = async {
        overload(site, &addresses[..1]).await?;
        app::wait_until_healthy(site.hosts).await?;
        overload(site, &addresses).await
    };
    let overloaded = overloaded.await;
    let replaced = site.starts()? - before;
    set_queue(site, None)?;
    site.checkout.edit(SPEC, "failover = false\n", "")?;
    site.deploy_version(0, BASE).await?;
    overloaded?;
    Ok(vec![Figure::exactly("busy_instances_replaced", replaced, 0)])
}

/// A burst fills the queues at once. The hosts must be unhealthy for longer than `restart_after`, or this proves nothing.
async fn overload(site: &DeployedSite<'_>, addresses: &[SocketAddr]) -> anyhow::Result<()> {
    let hosts = u32::try_from(addresses.len())?;
    let watching = async {
        site.wait_for_note("no response within").await?;
        tokio::time::sleep(Duration::from_secs(70)).await;
        site.run(0, "status").await
    };
    let (_, failures, status) = tokio::join!(
        rush::send(addresses, "/queue", 100 * hosts, 2),
        rush::send(addresses, "/queue", OVERLOAD_PER_SECOND * hosts, LONG_ENOUGH_S),
        watching
    );
    let sent = usize::try_from(OVERLOAD_PER_SECOND * hosts * LONG_ENOUGH_S)?;
    site.show.block(&format!("{} of {sent} requests failed", failures.len()));
    ensure!(failures.len() < sent / 2, "the app was not merely busy: {:?}", failures.first());
    let status = status?;
    ensure!(status.contains("no response within") && !status.contains("is stuck"), "{status}");
    Ok(())
}

/// On any number of hosts. The figure is the time until every instance has been replaced, and serves.
pub(super) async fn all_stuck(site: &DeployedSite<'_>) -> anyhow::Result<Vec<Figure>> {
    // Each replacement in an earlier case would double the wait.
    site.run(0, "restart --yes").await?;
    set_queue(site, Some("pages"))?;
    let addresses = site.addresses();
    let before = site.starts()?;
    for index in 0..addresses.len() {
        site.get(index, "/block").await?;
    }
    let began = monotonic();
    let healing = async {
        site.wait_for_note("process shop_queue is stuck").await?;
        site.run(0, "status").await?;
        let is_served = async || site.get(0, "/queue").await.map(Some);
        wait::until("visitors are served", PATIENCE, is_served).await?;
        let outage = monotonic().since(began);
        ensure!(site.starts()? == before + 1, "more than one instance was tried");
        let are_replaced = async || Ok((site.starts()? == before + addresses.len() as u64).then_some(()));
        wait::until("every instance is replaced", PATIENCE, are_replaced).await?;
        site.wait_until_recovered().await?;
        Ok([outage, monotonic().since(began)])
    };
    let [outage, healed] = tokio::select! {
        _ = rush::send(&addresses, "/queue", 3, 1_000) => anyhow::bail!("the site has not healed"),
        times = healing => times?,
    };
    set_queue(site, None)?;
    expect_overlap(site)?;
    let events = site.run(0, "events").await?;
    ensure!(
        events.contains("no instance is healthy, and process shop_queue is stuck"),
        "no event explains it"
    );
    Ok(vec![
        Figure::measured("all_stuck_outage_s", outage.as_secs_f64(), "s"),
        Figure::at_most("all_stuck_healed_s", healed.as_secs_f64(), "s", 180.0),
    ])
}

/// On one host, the new VM must have started before the stuck one stopped.
fn expect_overlap(site: &DeployedSite<'_>) -> anyhow::Result<()> {
    let mut has_overlapped = false;
    for host in site.hosts.all() {
        let log = app::read_log(&app::data(host)?, app::VMS_LOG)?;
        let lines = Vec::from_iter(log.lines());
        let mut starts =
            lines.iter().enumerate().filter_map(|(at, line)| Some((at, line.strip_prefix("start ")?))).rev();
        if let (Some((newest, _)), Some((_, replaced))) = (starts.next(), starts.next()) {
            has_overlapped |= lines[newest..].contains(&format!("stop {replaced}").as_str());
        }
    }
    ensure!(has_overlapped, "no instance was replaced by overlap");
    Ok(())
}

/// The app waits for its database without a timeout, so its mailbox grows just as if it were stuck. So does that of a
/// subscriber which never reads it.
pub(super) async fn silent_database(site: &DeployedSite<'_>) -> anyhow::Result<Vec<Figure>> {
    let _database = Postgres::start((harness_address(), 5432).into()).await?;
    set_queue(site, Some(&format!("database {}", harness_address())))?;
    for index in 0..site.hosts.all().len() {
        site.get(index, "/queue").await?;
        site.get(index, "/subscribe").await?;
    }
    let before = site.starts()?;
    for host in site.hosts.all() {
        network_faults::drop_packets(host, "tcp sport 5432 drop", "accept").await?;
    }
    let failures = rush::send(&site.addresses(), "/queue", 6, LONG_ENOUGH_S).await;
    let status = site.run(0, "status").await;
    for host in site.hosts.all() {
        network_faults::stop_dropping(host).await?;
    }
    set_queue(site, None)?;
    site.wait_until_recovered().await?;
    let status = status?;
    ensure!(!failures.is_empty(), "the app did not need its database");
    ensure!(status.contains("relupctl app restart") && !status.contains("is stuck"), "{status}");
    Ok(vec![Figure::exactly("restarts_in_database_outage_without_packets", site.starts()? - before, 0)])
}
