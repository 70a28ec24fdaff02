//! Another web server takes the port of a host whose instance is healthy.

use super::alerts::SiteWebhook;
use super::site::{DeployedSite, PATIENCE};
use crate::browser::{Browser, Dashboard, Screen};
use crate::hosts::scenes::proxy::app::BASE;
use crate::report::Figure;
use crate::wait;
use anyhow::ensure;
use relupd_sys::clock::monotonic;

const CAUSE: &str = "port 80 is held by other-server.service";

pub(super) async fn play(site: &DeployedSite<'_>) -> anyhow::Result<Vec<Figure>> {
    // `status` would report the failed requests of an earlier case first.
    wait::until("status says that shop is healthy", PATIENCE, async || {
        // Only successful requests end a failure.
        site.get(0, "/host").await?;
        let status = site.hosts.ctl(0)?.run(&["status"]).await?.stdout;
        ensure!(status.contains("shop is healthy"), "{status}");
        Ok(Some(()))
    })
    .await?;
    let mut webhook = SiteWebhook::set(site, "proxy-down,instance-down,resolved").await?;
    let began = monotonic();
    take_port(site, 1).await?;
    let alert = webhook.wait_for("proxy-down").await?;
    let notified = monotonic().since(began);
    ensure!(alert.contains(CAUSE), "{alert}");
    let checked = expect_not_in_service(site).await;
    for host in site.hosts.all() {
        host.try_run(&["systemctl", "stop", "other-server"]).await?;
    }
    for node in ["n1", "n2", "n3"] {
        site.run(0, &format!("node undrain {node} --wait")).await?;
    }
    checked?;
    webhook.wait_for("resolved").await?;
    webhook.remove(site).await?;
    Ok(vec![Figure::at_most("dead_proxy_notified_s", notified.as_secs_f64(), "s", 60.0)])
}

/// As after a reboot, at which the other server starts first.
async fn take_port(site: &DeployedSite<'_>, index: usize) -> anyhow::Result<()> {
    let script = "systemctl stop relupd-proxy && mkdir -p /srv/empty &&
        systemd-run --unit other-server python3 -m http.server 80 --directory /srv/empty &&
        until ss -ltn | grep -q ':80 '; do sleep 0.1; done && systemctl start --no-block relupd-proxy";
    site.host(index).run(&["sh", "-c", script]).await.map(drop)
}

async fn expect_not_in_service(site: &DeployedSite<'_>) -> anyhow::Result<()> {
    let says = async |code: i32, command: &str, text: &str| {
        let output = site.run(code, command).await?;
        ensure!(output.contains(text), "`{command}` does not say {text:?}");
        Ok(())
    };
    says(0, "status", "shop needs attention").await?;
    says(1, "node undrain n2 --wait --timeout 3s", CAUSE).await?;
    ensure!(site.deploy_version(0, BASE).await?.contains(CAUSE), "a deploy does not name the host");
    site.run(0, "node drain n1").await?;
    says(1, "node drain n3 --force", "would take shop down").await?;

    let mut dashboard = Dashboard::start(&site.hosts.ctl(0)?, &[])?;
    let browser = Browser::open(&dashboard.link(true).await?, Screen::LightDesktop).await?;
    browser.shows(&[CAUSE, "forwarding", "CPU"]).await?;
    browser.inspect("dead-proxy").await?;

    take_port(site, 2).await?;
    site.wait_for_note(&format!("app shop on n2, n3: the proxy cannot listen, because {CAUSE}")).await?;
    wait::until("the tab's title shows the outage", PATIENCE, async || {
        Ok(browser.client.title().await?.contains("shop is down").then_some(()))
    })
    .await?;
    browser.go("apps/shop").await?;
    browser.shows(&["on n2, n3", "proxy down"]).await?;
    browser.inspect("dead-proxies").await?;
    says(0, "status", "shop is down").await
}
