//! A wildcard certificate by DNS-01. The scene, and not the DNS command, sets the record late.

use super::cluster::{Sites, TENANT, Visit, wait_for_domain};
use super::dns_command::{FAILS, HANGS, WORKS};
use crate::hosts::rig::ContainerHosts;
use crate::hosts::scenes::proxy::app::{self, PATIENCE};
use crate::hosts::scenes::proxy::client::DOMAIN;
use crate::hosts::scenes::proxy::https::ca::TestCa;
use crate::wait;
use anyhow::ensure;
use std::time::Duration;

/// A CA that was asked earlier would find no record, and fail the order.
const PROPAGATION: Duration = Duration::from_secs(6);

pub(super) async fn play(hosts: &ContainerHosts, sites: &Sites) -> anyhow::Result<()> {
    let (ctl, wildcard) = (hosts.ctl(0)?, format!("*.{DOMAIN}"));
    let retry_with = async |token| {
        ctl.run_with_input(&["secrets", "set", "shop", "DNS_TOKEN"], token).await?;
        ctl.run(&["app", "certificate", "renew", "shop"]).await.map(drop)
    };
    let failed = wait_for_domain(hosts, &wildcard, |domain| domain.text.contains("exited with 3")).await?;
    ensure!(failed.text.contains("the provider rejects") && !failed.text.contains(FAILS), "{failed:?}");

    retry_with(HANGS).await?;
    wait_for_domain(hosts, &wildcard, |domain| domain.text.contains("did not exit within")).await?;
    for host in hosts.all() {
        let is_gone =
            async || Ok((host.try_run(&["pgrep", "--full", "^sleep 1234"]).await?.code == 1).then_some(()));
        wait::until("the command that hangs is stopped", PATIENCE, is_gone).await?;
    }

    retry_with(WORKS).await?;
    let record = format!("_acme-challenge.{DOMAIN}.");
    let value = wait_for_call(hosts, &format!("shop present {record} ")).await?;
    tokio::time::sleep(PROPAGATION).await;
    TestCa::set_text(&record, &value)?;
    sites.wait_for(Visit::to(TENANT, "/page"), "shop /page").await?;
    ensure!(
        wait_for_call(hosts, &format!("shop cleanup {record} ")).await? == value,
        "another record was removed"
    );

    for host in hosts.all() {
        let search = "cat /proc/$(pgrep --uid shop beam.smp)/environ 2>/dev/null; journalctl --no-pager";
        ensure!(
            !host.run(&["sh", "-c", search]).await?.contains("token-that"),
            "{} shows the secret",
            host.name()
        );
    }
    Ok(())
}

/// Returns the rest of the line that the command has logged with this start.
async fn wait_for_call(hosts: &ContainerHosts, start: &str) -> anyhow::Result<String> {
    wait::until(&format!("the command logs {start:?}"), PATIENCE * 2, async || {
        let logs =
            hosts.all().iter().filter_map(|host| app::read_log(&app::data(host).ok()?, "dns.log").ok());
        Ok(String::from_iter(logs).lines().find_map(|line| line.strip_prefix(start)).map(str::to_owned))
    })
    .await
}
