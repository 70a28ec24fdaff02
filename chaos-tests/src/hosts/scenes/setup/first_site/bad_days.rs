//! A firewall between the VMs, a private network that comes late, and the loss of every host.

use super::first_deploy::CHANGE;
use super::user::User;
use super::world::{World, set_private_address};
use crate::hosts::scenes::setup::laptop::{PATIENCE, public};
use crate::wait;
use anyhow::{Context as _, ensure};

const APART: &str = "are not all connected to each other";

/// Leaves only the daemon's and the proxy's ports open.
const CLOSE_DISTRIBUTION: &str = r#"ufw allow from 10.77.0.0/24 to any port 7400:7402 proto tcp
ufw show added | sed -n '/7410/s/^ufw/ufw delete/p' | sh -e"#;

const METRICS: &str =
    "import urllib.request; print(urllib.request.urlopen('http://127.0.0.1:9464/metrics').read().decode())";

pub(super) async fn block_distribution(world: &World<'_>, admin: &User) -> anyhow::Result<()> {
    for host in 1..=3 {
        world.host(host).run(&["sh", "-ec", CLOSE_DISTRIBUTION]).await?;
    }
    admin.enter(0, "echo http://127.0.0.1:9/ | relupctl notify set ops --event unconnected-vms", &[]).await?;
    // Open connections outlast a change of the rules.
    admin.run(0, "app rpc --node n3 'Enum.map(Node.list(), &Node.disconnect/1)'", &[]).await?;
    admin.run(0, "deploy --yes", &[APART]).await?;
    wait_for(world, "status", |status| status.contains(APART)).await?;
    wait_for(world, "events", |events| events.contains("are not connected to each other")).await?;
    let metrics = world.host(3).run(&["python3", "-c", METRICS]).await?;
    let misses_both = |line: &str| line.starts_with("relupd_app_unconnected_vms{") && line.ends_with(" 2");
    ensure!(metrics.lines().any(misses_both), "the metrics do not show it:\n{metrics}");
    admin.open_ports(&admin.run(1, "setup --yes", &["port 7410,7411 proto tcp"]).await?).await?;
    wait_for(world, "status", |status| !status.contains(APART)).await
}

pub(super) async fn boot_without_private_address(world: &mut World<'_>, admin: &User) -> anyhow::Result<()> {
    set_private_address(world.host(3), false).await?;
    let host = world.hosts.host_mut(2);
    host.cut_power();
    host.power_on()?;
    host.wait_until_booted().await?;
    admin.wait_for_site(3).await?;
    let vm = host.run(&["pgrep", "--oldest", "beam.smp"]).await?;
    set_private_address(host, true).await?;
    let is_whole = async || admin.run(0, "app peers", &["3 of 3 nodes fully connected"]).await.map(Some);
    wait::until("the VMs are connected", PATIENCE / 4, is_whole).await?;
    ensure!(host.run(&["pgrep", "--oldest", "beam.smp"]).await? == vm, "the app had to restart");
    Ok(())
}

pub(super) async fn restore(world: &mut World<'_>, admin: &User, text: &str) -> anyhow::Result<()> {
    let restore =
        format!("setup --yes --restore ../backup.age --decrypt-with ../backup-key root@{}", public(4));
    admin.run(1, &restore, &["the cluster still runs on"]).await?;
    for index in [1, 2] {
        world.hosts.host_mut(index).cut_power();
    }
    // The backup knows only the first host, and the context only the others.
    let refusal =
        admin.run(1, &restore, &["cannot tell whether the cluster still runs", "--lost n1"]).await?;
    let lost = refusal.rsplit('`').nth(1).context("the refusal suggests no flags")?;
    admin.run(1, &format!("{restore} {lost}"), &["--keep-operators"]).await?;
    let restore = format!("{restore} {lost} --keep-operators all");
    admin.run(0, &restore, &["restored the backup", "1 host ready"]).await?;
    ensure!(admin.visit(4).await?.contains(CHANGE), "the restored site lacks the last change");
    admin.run(0, &restore, &["nothing is restored", "nothing to do"]).await?;
    admin.run(0, "rollback --watch", &["completed"]).await?;
    let page = admin.visit(4).await?;
    ensure!(page.contains(text) && !page.contains(CHANGE), "the site was not rolled back");
    Ok(())
}

/// Polls on a host, where ufw does not limit it.
async fn wait_for(
    world: &World<'_>,
    command: &str,
    is_expected: impl Fn(&str) -> bool,
) -> anyhow::Result<()> {
    wait::until(&format!("`{command}` is as expected"), PATIENCE / 4, async || {
        let output = world.host(1).run(&["relupctl", command]).await?;
        ensure!(is_expected(&output), "{output}");
        Ok(Some(()))
    })
    .await
}
