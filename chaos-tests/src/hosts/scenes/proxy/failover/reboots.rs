//! Hosts reboot behind a load balancer that follows the health URL.

use super::site::{DeployedSite, PATIENCE};
use super::visits::{Entrance, Visits, none_lost};
use crate::hosts::rig::ContainerHosts;
use crate::hosts::scenes::proxy::client::{DOMAIN, get};
use crate::report::Figure;
use crate::wait;
use anyhow::ensure;
use std::time::Duration;
use tokio::time::sleep;

pub(super) async fn play(site: &mut DeployedSite<'_>) -> anyhow::Result<Vec<Figure>> {
    site.host(1).write("/run/reboot-required", "")?;
    site.wait_for_note("updates need a reboot of n2").await?;
    site.host(2).run(&["systemctl", "stop", "ssh"]).await?;
    let refusal = site.run(1, "node reboot --all").await?;
    ensure!(refusal.contains("cannot log in to n3") && !site.run(0, "node list").await?.contains("drained"));
    site.host(2).run(&["systemctl", "start", "ssh"]).await?;

    let visits = Visits::start(site, Entrance::Balancer);
    // The first host stays off until the command has given up.
    let failure = site.run(1, "node reboot --all --timeout 30s").await?;
    ensure!(failure.contains("has not come back") && failure.matches("draining").count() == 1);
    boot_next(site.hosts).await?;
    let booting = async {
        boot_next(site.hosts).await?;
        boot_next(site.hosts).await
    };
    let (output, ()) = tokio::try_join!(site.checkout.expect(0, "node reboot --all"), booting)?;
    site.show.block(&output);
    let rolling = none_lost("rolling_reboot", &visits.stop(site).await?).await?;
    ensure!(!site.run(0, "status").await?.contains("need a reboot"));

    site.wait_until_recovered().await?;
    let visits = Visits::start(site, Entrance::Balancer);
    // This request outlasts the notice that the balancer gets.
    let open = tokio::spawn(get(site.hosts.apps()[1].1, DOMAIN, "/sleep/25"));
    sleep(Duration::from_secs(1)).await;
    site.host(1).run(&["systemctl", "reboot"]).await?;
    boot_next(site.hosts).await?;
    open.await??;
    site.wait_until_recovered().await?;
    Ok([rolling, none_lost("plain_reboot", &visits.stop(site).await?).await?].concat())
}

/// Waits until a host has shut down, and boots it.
async fn boot_next(hosts: &mut ContainerHosts) -> anyhow::Result<()> {
    wait::until("a host reboots", PATIENCE, async || {
        for index in 0..hosts.all().len() {
            if hosts.host_mut(index).finish_reboot().await? {
                return Ok(Some(()));
            }
        }
        Ok(None)
    })
    .await
}
