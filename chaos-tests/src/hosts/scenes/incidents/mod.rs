//! The incident drill: deploys and rollbacks under load while something is broken. The developer knows only what
//! relupctl prints, and the app's own answers decide.

mod crashes;
mod dead_host;
mod exits;
mod full_disk;
mod hung_vm;
mod long_command;
mod lost_hosts;
mod proxied;
mod slow_host;

use crate::hosts::rig::ContainerHosts;
use crate::hosts::rig::developer::Developer;
use crate::hosts::rig::image::Image;
use crate::report::{Figure, Show};
use anyhow::ensure;
use clap::ValueEnum;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Incident {
    /// The app exits at each start on every host, and gets its fix.
    DownApp,
    /// A host is off during a rollback and during a deploy, and returns.
    DeadHost,
    /// A host's CPU is saturated during a deploy.
    SlowHost,
    /// A release reads a variable that is not set.
    BootCrash,
    /// Host variables are edited and deployed while a one-off command runs.
    LongCommand,
    /// A host's disk is full during a rollback, and when its VM dies.
    FullDisk,
    /// A VM hangs, and is replaced by a restart, a deploy and a rollback.
    HungVm,
    /// An app stops slowly, has open requests, and is killed repeatedly.
    Exits,
    /// All hosts are lost, and the cluster is restored from a backup.
    LostHosts,
}

/// Plays these incidents in order, or all if there are none. Each ends with the app healthy on every host.
pub async fn play(
    hosts: &mut ContainerHosts,
    image: &Image,
    chosen: &[Incident],
    show: Show,
) -> anyhow::Result<Vec<Figure>> {
    let incidents = if chosen.is_empty() { Incident::value_variants() } else { chosen };
    let needs_three = |incident: &Incident| {
        matches!(incident, Incident::DeadHost | Incident::SlowHost | Incident::FullDisk)
    };
    ensure!(
        hosts.all().len() >= 3 || !incidents.iter().any(needs_three),
        "dead-host, slow-host and full-disk need three hosts; hint: pass --hosts 3, or choose others with --incident"
    );
    hosts.form().await?;
    let mut developer = Developer::install(hosts, hosts.relupctl(), "", show).await?;
    let mut figures = Vec::new();
    for incident in incidents {
        show.heading(&format!("{incident:?}"));
        figures.extend(match incident {
            Incident::DownApp => crashes::fix_down_app(hosts, &mut developer).await?,
            Incident::DeadHost => dead_host::play(hosts, &mut developer).await?,
            Incident::SlowHost => slow_host::play(hosts, &mut developer).await?,
            Incident::BootCrash => crashes::deploy_boot_crash(hosts, &mut developer).await?,
            Incident::LongCommand => long_command::play(hosts, &mut developer).await?,
            Incident::FullDisk => full_disk::play(hosts, &mut developer).await?,
            Incident::HungVm => hung_vm::play(hosts, &mut developer).await?,
            Incident::Exits => exits::play(hosts, &mut developer).await?,
            Incident::LostHosts => lost_hosts::play(hosts, image, &mut developer).await?,
        });
    }
    Ok(figures)
}
