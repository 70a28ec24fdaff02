//! Compares relupd with the tools that a team would use instead, on the same work and the same machine. Each part
//! measures all its contestants by the same code, and from outside.

mod agents;
mod commits;
mod default_deploy;
mod edits;
mod growth;
mod large_app;
mod members;
mod over_ssh;
mod percentile;
mod relupd;
mod table;
mod upgrades;

pub use table::markdown;

use crate::artifacts::{Binaries, Samples};
use crate::hosts::rig::ContainerHosts;
use crate::hosts::rig::image::Suite;
use crate::report::RunReport;
use anyhow::bail;
use clap::ValueEnum as _;
use over_ssh::{Deployer, SampleOverSsh};
use std::path::Path;

/// What can be measured alone.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Part {
    /// relupd, by hot upgrade
    Hot,
    /// relupd, by restart
    Restart,
    /// relupd, by a restart that overlaps
    Overlap,
    /// Ansible, one host at a time
    Ansible,
    /// A shell script over ssh
    Script,
    /// A one-line change of a large app on distant hosts, by `relupctl deploy` and by Ansible
    Edits,
    /// The same change with the default bakes, under load
    DefaultDeploy,
    /// Memory and disk space after many hot deploys of that app
    Growth,
    /// The same memory with `--local`
    LocalGrowth,
    /// The latency of a commit, compared with etcd
    Commits,
    /// Fifty idle daemons and the death of some, compared with serf
    Members,
}

impl Part {
    /// Its value for `--only`, and the beginning of its figures' names.
    #[must_use]
    pub fn name(self) -> String {
        self.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
    }

    #[must_use]
    pub const fn needs_hosts(self) -> bool {
        !matches!(self, Self::Commits | Self::Members | Self::LocalGrowth)
    }

    #[must_use]
    pub const fn has_large_app(self) -> bool {
        matches!(self, Self::Edits | Self::DefaultDeploy | Self::Growth | Self::LocalGrowth)
    }

    /// The system of its hosts. A release of OTP 27 needs a newer OpenSSL than Debian 12 has.
    #[must_use]
    pub const fn suite(self) -> Suite {
        if matches!(self, Self::DefaultDeploy) { Suite::Trixie } else { Suite::Bookworm }
    }

    /// Plays on hosts that have just booted.
    pub async fn play_on(self, hosts: &ContainerHosts, samples: &Samples) -> anyhow::Result<RunReport> {
        let log = hosts.directory().join("load.log");
        let by_relupd = async |way| {
            upgrades::play(&self.name(), true, &relupd::Relupd::install(hosts, samples, way).await?, &log)
                .await
        };
        let over_ssh = async |deployer| {
            upgrades::play(
                &self.name(),
                false,
                &SampleOverSsh::install(hosts, samples, deployer).await?,
                &log,
            )
            .await
        };
        match self {
            Self::Hot => by_relupd(relupd::HOT).await,
            Self::Restart => by_relupd(relupd::RESTART).await,
            Self::Overlap => by_relupd(relupd::OVERLAP).await,
            Self::Ansible => over_ssh(Deployer::Ansible).await,
            Self::Script => over_ssh(Deployer::Script).await,
            Self::Edits => Box::pin(edits::play(hosts)).await,
            Self::DefaultDeploy => Box::pin(default_deploy::play(hosts)).await,
            Self::Growth => Box::pin(growth::on_hosts(hosts)).await,
            Self::Commits | Self::Members | Self::LocalGrowth => bail!("{} needs no hosts", self.name()),
        }
    }

    /// Plays on this machine's loopback addresses, with its files in `directory`.
    pub async fn play_here(self, binaries: &Binaries, directory: &Path) -> anyhow::Result<RunReport> {
        match self {
            Self::Commits => commits::play(binaries, directory).await,
            Self::Members => members::play(binaries, directory).await,
            Self::LocalGrowth => growth::locally(binaries, directory).await,
            _ => bail!("{} needs hosts", self.name()),
        }
    }
}
