//! What happens around the proxy on its host: updates of packages, and reloads of the firewall.

use super::fixture::TestSite;
use crate::cluster::APP;
use crate::hosts::rig::ContainerHosts;
use crate::hosts::scenes::proxy::app::PATIENCE;
use crate::wait;
use anyhow::ensure;
use std::io::ErrorKind;
use tokio::net::TcpStream;
use tokio::time::timeout;

const PORT: u16 = 4000;

/// Replaces each file as dpkg does, and waits until the newest worker has mapped its replacement.
pub(super) async fn expect_updates(site: &TestSite<'_>) -> anyhow::Result<()> {
    let worker = async || site.host.run(&["pgrep", "--newest", "--uid", "relupd-proxy", "haproxy"]).await;
    for file in ["/usr/sbin/haproxy", "/usr/lib/*/libssl.so.3"] {
        let before = worker().await?;
        let replace = format!("file=$(realpath {file}); cp -p $file $file.new; mv $file.new $file");
        site.host.run(&["sh", "-ec", &replace]).await?;
        wait::until(&format!("the proxy uses the new {file}"), PATIENCE, async || {
            let after = worker().await?;
            let maps = site.host.run(&["cat", &format!("/proc/{}/maps", after.trim())]).await?;
            let is_outdated = maps.lines().any(|line| line.contains("/usr/") && line.ends_with("(deleted)"));
            Ok((after != before && !is_outdated).then_some(()))
        })
        .await?;
        site.expect(&["https://shop.example.com/hello"], " 200").await?;
    }
    Ok(())
}

pub(super) async fn expect_closed_ports(hosts: &mut ContainerHosts) -> anyhow::Result<()> {
    let host = &hosts.all()[0];
    let port = PORT.to_string();
    if hosts.conditions().ufw.is_some() {
        host.run(&["ufw", "allow", &port]).await?;
    }
    expect_port(hosts, false, "at first").await?;

    host.run(&["nft", "add table inet other"]).await?;
    let rules = async || host.run(&["nft", "--stateless", "list", "ruleset"]).await;
    let before = rules().await?;
    let close = ["relupctl", "app", "setup", APP, "--proxy", "--close-ports", &port];
    host.run(&close).await?;
    ensure!(rules().await?.contains(&before), "other rules have changed");
    ensure!(host.run(&close).await?.contains("already set up"), "a second setup changes something");
    expect_port(hosts, true, "after the setup").await?;

    for verb in ["start", "reload", "restart", "stop"] {
        host.run(&["systemctl", verb, "nftables"]).await?;
        expect_port(hosts, true, &format!("after a {verb} of nftables")).await?;
    }
    host.run(&["sh", "-ec", "nft flush ruleset; sync"]).await?;
    expect_port(hosts, false, "after a flush").await?;

    let host = hosts.host_mut(0);
    host.cut_power();
    host.power_on()?;
    host.wait_until_booted().await?;
    expect_port(hosts, true, "after a reboot").await
}

/// A client and the audit must agree, while the app is running.
async fn expect_port(hosts: &ContainerHosts, is_closed: bool, when: &str) -> anyhow::Result<()> {
    let host = &hosts.all()[0];
    let audit = wait::until("the audit sees the app", PATIENCE, async || {
        let audit = hosts.ctl(0)?.try_run(&["audit", APP, "--output", "json"]).await?;
        ensure!(
            audit.stdout.contains(&format!(":{PORT}")) && !audit.stdout.contains("\"unknown\""),
            "{audit:?}"
        );
        Ok(Some(audit.stdout))
    })
    .await?;
    ensure!(audit.contains("proxy-bypass") != is_closed, "{when}, the audit says {audit}");
    let connected = timeout(PATIENCE, TcpStream::connect((host.public_address(), PORT))).await?;
    let is_refused = connected.as_ref().is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused);
    ensure!(is_refused == is_closed, "{when}, a connection to the app's port ends with {connected:?}");
    Ok(())
}
