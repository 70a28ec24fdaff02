//! Tries what needs a newer format while a cluster still writes that of the previous release. Nothing here may leave
//! anything behind that the released relupd cannot read.

use crate::artifacts::Binaries;
use crate::cluster::APP;
use crate::ctl::Ctl;
use crate::hosts::rig::ContainerHosts;
use crate::hosts::rig::developer::Developer;
use crate::report::Show;
use anyhow::{Context as _, ensure};
use relupd_core::format::Format;
use serde_json::Value;
use std::fs;

/// The hosts run the `next` programs. Returns the developer of a second app.
pub(super) async fn try_newer_formats(
    hosts: &ContainerHosts,
    next: &Binaries,
    show: Show,
) -> anyhow::Result<Developer> {
    let ctl = Ctl::new(&next.relupctl, hosts.ctl(0)?.socket());
    let status: Value = ctl.json(&["cluster", "status"]).await?;
    let format = Format(status["format"].as_u64().context("the status has no format")?.try_into()?);
    ensure!(format < Format::NEWEST, "the cluster already has the newest format");
    ctl.add_admin(&format!("early{}", rand::random::<u32>()), hosts.directory()).await?;
    reapply_shown_spec(hosts, &ctl).await?;
    try_format_16(hosts, &ctl).await?;
    let developer = deploy_and_roll_back(hosts, next, show).await?;
    show.confirmed(&format!("what needs a format after {format} is refused, with a hint to raise it"));
    Ok(developer)
}

/// Applying the `spec` of an app's JSON must store the same spec.
async fn reapply_shown_spec(hosts: &ContainerHosts, ctl: &Ctl) -> anyhow::Result<()> {
    let before: Value = ctl.json(&["app", "show", APP]).await?;
    hosts.apply(before["spec"].as_str().context("the app has no spec")?).await?;
    let after: Value = ctl.json(&["app", "show", APP]).await?;
    ensure!(after["spec"] == before["spec"], "applying {} stored {}", before["spec"], after["spec"]);
    Ok(())
}

async fn try_format_16(hosts: &ContainerHosts, ctl: &Ctl) -> anyhow::Result<()> {
    let profile = "proxy = { ports = [4000], domains = ['a.org'], https = { accept_terms = true, profile = 'classic' } }";
    expect_refused_keys(hosts, ctl, &[profile, "nodes.data = 'per-host'", ""]).await
}

async fn expect_refused_keys(hosts: &ContainerHosts, ctl: &Ctl, lines: &[&str]) -> anyhow::Result<()> {
    let path = hosts.directory().join("early.toml").to_string_lossy().into_owned();
    for line in lines {
        fs::write(&path, format!("name = 'early'\nroot = '/opt/early'\n{line}\n"))?;
        let refusal = ctl.expect_refusal(&["app", "apply", &path]).await?;
        ensure!(refusal.contains("raise-format"), "{line}: {refusal}");
    }
    Ok(())
}

async fn deploy_and_roll_back(
    hosts: &ContainerHosts,
    next: &Binaries,
    show: Show,
) -> anyhow::Result<Developer> {
    // A new app cannot rely on these defaults yet.
    let keys =
        "keep = 5\nhealth = { restart_after = '60s', restart_stuck = true }\nupgrade.gates.peers = 'fail'";
    let mut developer = Developer::install(hosts, &next.relupctl, keys, show).await?;
    let first = developer.deployed;
    developer.commit().await?;
    developer.deploy(hosts).await?;
    developer.expect(hosts, 0, "rollback hello --watch").await?;
    developer.deployed = first;
    developer.wait_until_recovered(hosts).await?;
    Ok(developer)
}

/// The hosts run the released programs again. They deploy the last commit, which was refused or rolled back.
pub(super) async fn deploy_with_released(
    hosts: &ContainerHosts,
    mut developer: Developer,
) -> anyhow::Result<()> {
    developer.relupctl = std::path::absolute(hosts.relupctl())?;
    developer.wait_until_recovered(hosts).await?;
    developer.deploy(hosts).await?;
    developer.show.confirmed("the released relupd deploys to an app that this version has installed");
    Ok(())
}
