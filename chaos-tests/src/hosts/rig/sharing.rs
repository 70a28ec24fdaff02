//! Lets a scene continue on the cluster of an earlier one, which saves packaging, installing and joining again.

use super::checks;
use super::container_hosts::ContainerHosts;
use crate::wait;
use anyhow::{Context as _, ensure};
use serde_json::Value;
use std::time::Duration;

const PATIENCE: Duration = Duration::from_secs(120);

/// The sample apps keep their logs and switches at the top of their data directories.
const REMOVE_DATA: [&str; 9] =
    ["find", "/var/lib/relupd-app", "-mindepth", "2", "-maxdepth", "2", "-type", "f", "-delete"];

impl ContainerHosts {
    pub(crate) fn has_cluster(&self) -> anyhow::Result<bool> {
        Ok(self.all()[0].path("/etc/relupd/relupd.toml")?.exists())
    }

    /// Removes every app with its files. The daemons and the proxies keep running.
    pub async fn remove_apps(&self) -> anyhow::Result<()> {
        self.wait_until_settled().await?;
        checks::lift_quarantines(self).await?;
        let ctl = self.ctl(0)?;
        let apps: Vec<Value> = ctl.json(&["app", "list"]).await?;
        for app in &apps {
            let name = app["name"].as_str().context("an app has no name")?;
            ctl.run(&["app", "remove", name, "--purge", "--yes"]).await?;
        }
        wait::until("every host has removed its apps", PATIENCE, async || {
            let left: Vec<Value> = ctl.json(&["app", "list"]).await?;
            ensure!(left.is_empty(), "these are left: {left:?}");
            for host in self.all() {
                let files = host.run(&["find", "/opt", "-name", "*.beam"]).await?;
                ensure!(files.is_empty(), "{} still has a release", host.name());
            }
            Ok(Some(()))
        })
        .await?;
        for host in self.all() {
            host.run(&REMOVE_DATA).await?;
        }
        Ok(())
    }
}
