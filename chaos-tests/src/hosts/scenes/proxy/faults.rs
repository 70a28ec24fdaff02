//! Checks the proxy's unit, and that it restarts automatically. These faults lose requests, so they run without load.

use super::app::{self, PATIENCE};
use super::client::{DOMAIN, get};
use crate::cluster::APP;
use crate::hosts::rig::ContainerHosts;
use crate::hosts::rig::host::ContainerHost;
use crate::wait;
use anyhow::ensure;

/// The name of both the unit and its user.
const PROXY: &str = "relupd-proxy";

pub(super) async fn expect_own_unit(hosts: &ContainerHosts) -> anyhow::Result<()> {
    for host in hosts.all() {
        let name = host.name();
        ensure!(is_active(host, PROXY).await?, "{PROXY}.service is not active on {name}");
        ensure!(!is_active(host, "haproxy").await?, "haproxy.service is active on {name}");
        // ps fails if there is no such process.
        let users = host.run(&["ps", "-C", "haproxy", "-o", "user:32="]).await?;
        ensure!(users.split_whitespace().all(|user| user == PROXY), "haproxy runs as {users:?} on {name}");
    }
    Ok(())
}

pub(super) async fn kill_proxy(hosts: &ContainerHosts) -> anyhow::Result<()> {
    let (host, address) = (&hosts.all()[0], hosts.apps()[0].1);
    let killed = host.unit(PROXY, "MainPID").await?;
    host.run(&["systemctl", "kill", "--signal=KILL", PROXY]).await?;
    wait::until("a new proxy serves the app", PATIENCE, async || {
        let pid = host.unit(PROXY, "MainPID").await?;
        ensure!(pid != killed && pid != "0", "the main pid is {pid}");
        get(address, DOMAIN, "/hello").await.map(|_| Some(()))
    })
    .await
}

/// A host boots into slot a, so the route from before the reboot would be wrong.
pub(super) async fn reboot_without_daemon(hosts: &mut ContainerHosts) -> anyhow::Result<()> {
    let (last, slot_b) = (hosts.all().len() - 1, format!("relupd-app-b@{APP}"));
    let (host, address) = (&hosts.all()[last], hosts.apps()[last].1);
    if !is_active(host, &slot_b).await? {
        hosts.apply(&app::spec("overlap", &app::alias(0))).await?;
        hosts.ctl(0)?.roll_by(&["app", "restart", APP, "--node", host.name()]).await?;
    }
    ensure!(is_active(host, &slot_b).await?, "the app does not run in slot b");
    let before = get(address, DOMAIN, "/hello").await?.version;
    host.run(&["systemctl", "disable", "--quiet", "relupd"]).await?;

    let host = hosts.host_mut(last);
    host.cut_power();
    host.power_on()?;
    host.wait_until_booted().await?;
    let is_served = async || get(address, DOMAIN, "/hello").await.map(Some);
    let after = wait::until("the app is served without a daemon", PATIENCE, is_served).await?.version;
    ensure!(after == before, "the host serves {after} instead of {before}");
    ensure!(!is_active(host, "relupd").await?, "the daemon has started although it is disabled");
    expect_own_unit(hosts).await?;
    hosts.all()[last].run(&["systemctl", "enable", "--quiet", "--now", "relupd"]).await.map(drop)
}

async fn is_active(host: &ContainerHost, unit: &str) -> anyhow::Result<bool> {
    Ok(host.unit(unit, "ActiveState").await? == "active")
}
