//! Failures that a new VM would share.

use super::peers;
use super::site::{DeployedSite, PATIENCE};
use super::visits::{self, Entrance, Visits, none_lost};
use crate::ctl::SummaryJson;
use crate::hosts::scenes::proxy::app::{HOT, UNHEALTHY};
use crate::report::Figure;
use crate::wait;
use anyhow::ensure;
use serde_json::Value;
use std::time::Duration;
use tokio::time::sleep;

/// The exit code of a rollout that was rolled back.
const ROLLED_BACK: i32 = 3;

/// Longer than `start_grace` and `restart_after` together.
const LONG_OUTAGE: Duration = Duration::from_secs(100);

/// Longer than an overlap takes to stop the old instance, and shorter than the canary's bake.
const INTO_THE_BAKE: Duration = Duration::from_secs(12);

pub(super) async fn database(site: &DeployedSite<'_>) -> anyhow::Result<Vec<Figure>> {
    let running = Visits::start(site, Entrance::AllHosts);
    let (_, before) = tokio::try_join!(site.deploy_version(ROLLED_BACK, HOT), fail_during_bake(site))?;
    site.wait_until_recovered().await?;
    let mut restarts = site.starts()? - before;
    let (_, before) = tokio::try_join!(site.run(ROLLED_BACK, "restart --watch"), fail_during_bake(site))?;

    // The peers may still take this host for healthy. Its next VM has never been healthy, and must get requests anyway.
    let crash = visits::crash(site, 0).await?;
    site.wait_until_local(0, false).await?;
    site.wait_for_note("n1 forwards").await?;
    peers::expect_second_hop(site, 1, 0).await?;
    sleep(LONG_OUTAGE).await;
    site.wait_until_local(0, true).await?;
    site.wait_until_recovered().await?;
    restarts += site.starts()? - before - 1;
    let mut visits = running.stop(site).await?;
    visits.retain(|visit| !visit.was_open_during(&crash));
    Ok([
        none_lost("database_outage", &visits).await?,
        vec![Figure::exactly("restarts_in_database_outage", restarts, 0)],
    ]
    .concat())
}

/// Returns the number of starts before the outage.
async fn fail_during_bake(site: &DeployedSite<'_>) -> anyhow::Result<u64> {
    let ctl = site.hosts.ctl(0)?;
    wait::until("the canary bakes", PATIENCE, async || {
        let rollouts: Vec<SummaryJson> = ctl.json(&["rollout", "list"]).await?;
        let Some(running) = rollouts.iter().find(|rollout| !rollout.is_over()) else { return Ok(None) };
        let shown: Value = ctl.json(&["rollout", "show", &running.id]).await?;
        Ok(shown["nodes"].to_string().contains("baking").then_some(()))
    })
    .await?;
    sleep(INTO_THE_BAKE).await;
    (0..site.hosts.all().len()).try_for_each(|index| site.set_database(index, false))?;
    site.starts()
}

/// The VMs are busy, and their health checks fail, as when a connection pool is exhausted.
pub(super) async fn overload(site: &DeployedSite<'_>) -> anyhow::Result<Vec<Figure>> {
    let before = site.starts()?;
    let visits = Visits::start(site, Entrance::AllHosts);
    for index in 0..site.hosts.all().len() {
        site.get(index, &format!("/burn/{}", LONG_OUTAGE.as_secs())).await?;
        site.set_database(index, false)?;
        // The load that one host sheds brings down the next.
        sleep(Duration::from_secs(10)).await;
    }
    sleep(LONG_OUTAGE).await;
    site.wait_until_recovered().await?;
    let restarts = Figure::exactly("restarts_in_overload", site.starts()? - before, 0);
    Ok([none_lost("overload", &visits.stop(site).await?).await?, vec![restarts]].concat())
}

pub(super) async fn canary(site: &DeployedSite<'_>) -> anyhow::Result<Vec<Figure>> {
    // A new daemon has not counted the requests of earlier cases.
    for host in site.hosts.all() {
        host.run(&["systemctl", "restart", "relupd"]).await?;
    }
    let visiting = async {
        loop {
            let _or_failed = site.get(2, "/checkout").await;
            sleep(Duration::from_millis(20)).await;
        }
    };
    let deploying = async {
        sleep(Duration::from_secs(25)).await;
        site.deploy_version(ROLLED_BACK, UNHEALTHY).await
    };
    let idle = [site.vm(0).await?, site.vm(1).await?];
    tokio::select! {
        () = visiting => {}
        deployed = deploying => drop(deployed?),
    }
    ensure!([site.vm(0).await?, site.vm(1).await?] == idle, "an idle host got the release");
    Ok(Vec::new())
}
