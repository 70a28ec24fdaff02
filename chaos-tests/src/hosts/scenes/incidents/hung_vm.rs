//! A VM stops responding altogether. After a minute, no command waits for it.

use super::proxied::{self, running_vm, wait_for_state};
use crate::hosts::rig::ContainerHosts;
use crate::hosts::rig::developer::{COMMAND_PATIENCE, DEPLOY, Developer, PATIENCE};
use crate::limit::WaitLimit;
use crate::report::Figure;
use crate::{http, wait};
use anyhow::{Context as _, ensure};
use relupd_sys::clock::monotonic;
use std::time::Duration;

const HANG: Duration = Duration::from_secs(60);
const NOTICED: WaitLimit = WaitLimit::new(Duration::from_secs(6), 2);

/// For a deploy, this includes the build.
const REPLACED: WaitLimit = WaitLimit::new(Duration::from_secs(7), 20);

pub(super) async fn play(hosts: &ContainerHosts, developer: &mut Developer) -> anyhow::Result<Vec<Figure>> {
    proxied::enter(hosts, developer).await?;
    developer.commit().await?;
    let host = hosts.all().last().context("no hosts")?;
    let mut noticed = Duration::ZERO;
    let mut replaced = Duration::ZERO;
    for command in ["restart hello --watch", DEPLOY, "rollback hello --watch"] {
        wait_for_state(hosts, host, "healthy").await?;
        let (unit, hung) = running_vm(host).await?;
        host.run(&["systemctl", "kill", "--signal=STOP", unit]).await?;
        let stopped_at = monotonic();
        wait_for_state(hosts, host, "hung").await?;
        noticed = noticed.max(monotonic().since(stopped_at));
        tokio::time::sleep(HANG.saturating_sub(monotonic().since(stopped_at))).await;

        let begin = monotonic();
        let replacing = wait::until("another VM starts", COMMAND_PATIENCE, async || {
            let (_, pid) = running_vm(host).await?;
            Ok((pid != hung).then(|| monotonic().since(begin)))
        });
        let (output, took) = tokio::try_join!(developer.expect(hosts, 0, command), replacing)?;
        replaced = replaced.max(took);
        ensure!(output.contains("the VM was killed"), "{command} does not report the kill:\n{output}");
        let answer = http::get_within((host.public_address(), 80).into(), "/info", PATIENCE).await?;
        ensure!(answer.body.contains("version"), "a visitor gets {}", answer.body);
        developer.show.confirmed(&format!("`{command}` replaced a hung VM in {took:.1?}"));
    }
    proxied::leave(hosts, developer).await?;
    Ok(vec![
        NOTICED.judge("hung_vm_noticed_s", noticed).await?,
        REPLACED.judge("hung_vm_replaced_s", replaced).await?,
    ])
}
