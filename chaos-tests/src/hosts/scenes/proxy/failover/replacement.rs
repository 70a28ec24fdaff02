//! `health.restart_after`, with nobody at the keyboard.

use super::site::{DeployedSite, PATIENCE};
use super::visits::{Entrance, Visits, none_lost};
use crate::cluster::APP;
use crate::limit::WaitLimit;
use crate::report::Figure;
use crate::wait;
use anyhow::ensure;
use relupd_sys::clock::monotonic;
use std::time::Duration;
use tokio::time::sleep;

const OUTAGE: WaitLimit = WaitLimit::new(Duration::from_secs(7), 2);

/// `restart_after` is 60 s, and the hang has to be noticed first.
const HEALED: WaitLimit = WaitLimit::new(Duration::from_secs(80), 20);

pub(super) async fn hang(site: &DeployedSite<'_>) -> anyhow::Result<Vec<Figure>> {
    let visits = Visits::start(site, Entrance::AllHosts);
    site.signal(2, "STOP").await?;
    let stopped_at = monotonic();
    site.wait_until_local(2, true).await?;
    let healed = monotonic().since(stopped_at);
    let visits = visits.stop(site).await?;
    let failed = visits.iter().filter(|visit| visit.failure.is_some());
    let outage = failed.map(|visit| visit.began.since(stopped_at)).max().unwrap_or_default();
    let events = site.run(0, "events").await?;
    ensure!(events.contains("in state T (stopped)"), "no event explains the replacement");
    Ok(vec![OUTAGE.judge("hang_outage_s", outage).await?, HEALED.judge("hang_healed_s", healed).await?])
}

/// The VM is paused in the middle of its dump, whose file keeps changing as on a slow disk.
pub(super) async fn dump(site: &DeployedSite<'_>) -> anyhow::Result<Vec<Figure>> {
    let file = format!("/var/lib/relupd-app/{APP}/.release/dumps/erl_crash.dump");
    let (_, pid) = site.vm(1).await?;
    site.get(1, "/leak/100").await?;
    let pause = ["sh", "-c", r#"until [ -s "$0" ]; do :; done; kill -STOP "$1""#, &file, &pid];
    let (paused, _unanswered) = tokio::join!(
        site.host(1).run(&pause),
        tokio::time::timeout(Duration::from_secs(5), site.get(1, "/dump"))
    );
    paused?;
    for _ in 0..14 {
        site.host(1).run(&["touch", "--no-create", &file]).await?;
        sleep(Duration::from_secs(10)).await;
    }
    site.wait_for_note("hung").await?;
    ensure!(site.vm(1).await?.1 == pid, "the VM was replaced while it wrote its dump");
    site.signal(1, "CONT").await?;
    Ok(Vec::new())
}

pub(super) async fn partial_outage(site: &DeployedSite<'_>) -> anyhow::Result<Vec<Figure>> {
    let visits = Visits::start(site, Entrance::AllHosts);
    let before = site.starts()?;
    for index in [0, 1] {
        site.get(index, "/stick").await?;
    }
    wait::until("both instances are replaced", PATIENCE, async || {
        Ok((site.starts()? >= before + 2).then_some(()))
    })
    .await?;
    let served_by = [site.get(0, "/host").await?, site.get(1, "/host").await?];
    ensure!(served_by[0] == "n1" || served_by[1] == "n2", "both were replaced at once");
    site.wait_until_recovered().await?;
    let events = site.run(0, "events").await?;
    ensure!(
        events.matches("stuck_worker (5000 messages)").count() == 2,
        "the events do not name the mailbox"
    );
    none_lost("partial_outage", &visits.stop(site).await?).await
}
