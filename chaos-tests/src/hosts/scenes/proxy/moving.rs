//! Moves an app that serves port 80 itself behind the proxy, and back. Each move has a gap, so this runs without load.

use super::app::{self, BASE, UNHEALTHY};
use super::client::{DOMAIN, get};
use crate::cluster::APP;
use crate::ctl::RolloutJson;
use crate::hosts::rig::{ContainerHosts, checks};
use anyhow::ensure;

/// The app is behind the proxy afterwards.
pub(super) async fn play(hosts: &ContainerHosts) -> anyhow::Result<()> {
    let (ctl, proxied) = (hosts.ctl(0)?, app::spec("overlap", &app::alias(0)));
    hosts.apply(&proxied).await?;
    let plan = ctl.run(&["plan", APP, UNHEALTHY]).await?.stdout;
    ensure!(plan.contains("the app moves behind the proxy"), "the plan does not mention the gap: {plan}");
    expect(hosts, &ctl.roll(APP, UNHEALTHY).await?, "reverted", true).await?;
    checks::lift_quarantines(hosts).await?;

    hosts.apply(&proxied).await?;
    expect(hosts, &ctl.roll(APP, BASE).await?, "completed", false).await?;
    expect(hosts, &ctl.roll_by(&["rollback", APP]).await?, "completed", true).await?;
    checks::lift_quarantines(hosts).await?;

    hosts.apply(&proxied).await?;
    expect(hosts, &ctl.roll(APP, BASE).await?, "completed", false).await
}

async fn expect(
    hosts: &ContainerHosts,
    RolloutJson { summary, .. }: &RolloutJson,
    phase: &str,
    is_direct: bool,
) -> anyhow::Result<()> {
    ensure!(summary.phase == phase, "rollout {} is {}: {}", summary.id, summary.phase, summary.reason);
    app::wait_until_healthy(hosts).await?;
    for (name, address) in hosts.apps() {
        let port = get(address, DOMAIN, "/port").await?.body;
        ensure!((port == "80") == is_direct, "after rollout {}, {name} uses port {port}", summary.id);
    }
    Ok(())
}
