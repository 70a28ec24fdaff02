//! Overlapping restarts under load, on any cluster: up and back, and a release that is unhealthy on the second node.

use crate::cluster::APP;
use crate::ctl::Ctl;
use crate::load::{Connections, LoadClient, LoadRecord};
use anyhow::{Context as _, ensure};
use std::net::SocketAddr;
use std::path::PathBuf;

/// No relup connects them.
pub const VERSIONS: [&str; 2] = ["0.1.0", "0.4.0"];

/// Answers 500 to health checks on hosts that have the marker file. The other versions have no relup to it.
pub const UNHEALTHY: &str = "0.3.0";

/// The sample app with `restart = "overlap"`, on the first of [`VERSIONS`].
#[derive(Debug)]
pub struct Overlapping {
    pub ctl: Ctl,
    /// Where its clients connect.
    pub apps: Vec<(String, SocketAddr)>,
    pub connections: Connections,
    pub log: PathBuf,
}

impl Overlapping {
    pub fn load(&self) -> anyhow::Result<LoadClient> {
        LoadClient::start_even(&self.apps, &self.log, self.connections)
    }

    /// Expects that every node overlaps, and that the rollout ends in this phase.
    pub async fn roll(&self, version: &str, phase: &str) -> anyhow::Result<()> {
        let plan = self.ctl.plan(APP, version).await?;
        ensure!(plan.steps.iter().all(|step| step.method == "overlap"), "it is planned as {:?}", plan.steps);
        let rolled = self.ctl.carry_out(&plan).await?.summary;
        ensure!(rolled.phase == phase, "the rollout to {version} is {}: {}", rolled.phase, rolled.reason);
        Ok(())
    }

    pub async fn up_and_back(&self) -> anyhow::Result<()> {
        self.roll(VERSIONS[1], "completed").await?;
        self.roll(VERSIONS[0], "completed").await
    }

    /// Rolls [`UNHEALTHY`] out, which must fail its health checks on the second node. The first node upgrades and rolls
    /// back. The second one keeps its VM, and none of its clients sees the new version.
    pub async fn rollback(&self) -> anyhow::Result<LoadRecord> {
        let load = self.load()?;
        self.roll(UNHEALTHY, "reverted").await?;
        let record = load.stop().await?;
        let [(first, _), (second, _), ..] = &self.apps[..] else {
            return None.context("needs two nodes");
        };
        ensure!(
            record.versions(first) == [VERSIONS[0], UNHEALTHY],
            "{first} ran {:?}",
            record.versions(first)
        );
        ensure!(record.boots(second) == 1, "{} VMs have answered on {second}", record.boots(second));
        Ok(record)
    }
}
