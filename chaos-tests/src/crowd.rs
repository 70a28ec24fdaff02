//! Drives the sample app `crowd`: a rebar3 release with a relup, any number of processes, and no port.

use crate::artifacts::crowds;
use crate::cluster::LocalCluster;
use crate::ctl::{Ctl, RolloutJson};
use anyhow::ensure;
use std::path::PathBuf;

pub const APP: &str = "crowd";
pub const OLD: &str = "1.0.0";
pub const NEW: &str = "2.0.0";

#[derive(Clone, Debug)]
pub struct Crowd {
    pub ctl: Ctl,
    pub directory: PathBuf,
}

impl Crowd {
    /// Pushes both versions, and installs the old one with [`Self::apply`]'s spec.
    pub async fn install(cluster: &LocalCluster, spec: &str) -> anyhow::Result<Self> {
        let crowd = Self::push(cluster).await?;
        crowd.apply(spec).await?;
        completed(&crowd.ctl.roll(APP, OLD).await?)?;
        Ok(crowd)
    }

    pub async fn push(cluster: &LocalCluster) -> anyhow::Result<Self> {
        let crowd = Self { ctl: cluster.ctl(0), directory: cluster.directory().to_owned() };
        for version in [OLD, NEW] {
            crowd.ctl.run(&["release", "push", &archive(version).await?.to_string_lossy()]).await?;
        }
        Ok(crowd)
    }

    /// `spec` is more keys in dotted form, then more tables. `DIR` stands for the cluster's directory.
    pub async fn apply(&self, spec: &str) -> anyhow::Result<()> {
        let head =
            "root = \"DIR/{{node.name}}/opt/crowd\"\nhealth.interval = \"200ms\"\nupgrade.bake = \"200ms\"";
        // The tests of distribution start from the release's own.
        let mode = if spec.contains("distribution") { "" } else { "distribution.mode = \"release\"" };
        let text = format!("name = \"{APP}\"\n{head}\n{mode}\n{spec}\n")
            .replace("DIR", &self.directory.to_string_lossy());
        let path = self.directory.join("crowd.toml");
        std::fs::write(&path, text)?;
        self.ctl.run(&["app", "apply", &path.to_string_lossy()]).await.map(drop)
    }

    /// What the expression prints, and its value.
    pub async fn rpc(&self, expression: &str) -> anyhow::Result<String> {
        Ok(self.ctl.run(&["app", "rpc", APP, expression]).await?.stdout.trim().to_owned())
    }
}

pub async fn archive(version: &str) -> anyhow::Result<PathBuf> {
    Ok(crowds().await?.join(format!("{APP}-{version}.tar.gz")))
}

pub fn completed(RolloutJson { summary, .. }: &RolloutJson) -> anyhow::Result<()> {
    ensure!(summary.phase == "completed", "{}: {}", summary.phase, summary.reason);
    Ok(())
}
