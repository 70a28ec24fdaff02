//! Hosts die, are reinstalled, move, leave and return.

use super::super::user::User;
use super::super::world::{World, set_private_address};
use crate::hosts::rig::image::Image;
use crate::hosts::rig::network;
use crate::hosts::scenes::setup::laptop::{PATIENCE, open_to_ssh, public};
use crate::wait;
use anyhow::ensure;
use serde_json::Value;

pub(super) async fn replace_dead(world: &mut World<'_>, admin: &User) -> anyhow::Result<()> {
    admin.run(1, &format!("{} --lost n3", setup(4)), &["node n3 is not lost"]).await?;
    world.hosts.host_mut(2).cut_power();
    wait_until_dead(admin, "n3").await?;
    let replace = format!("{} --lost n3", setup(4));
    admin.run(0, &replace, &["removed node n3", "joined as n4", "3 hosts ready"]).await?;
    admin.run(0, &replace, &["nothing to do"]).await?;
    check_whole(admin, 4).await
}

pub(super) async fn reinstall(world: &mut World<'_>, admin: &User, image: &Image) -> anyhow::Result<()> {
    world.hosts.reinstall(1, image).await?;
    world.connect(world.host(2)).await?;
    open_to_ssh(world.host(2), &admin.shell("cat ~/.ssh/id_ed25519.pub").await?).await?;
    wait_until_dead(admin, "n2").await?;
    let forget = format!("ssh-keygen -R {}", public(2));
    admin.run(1, &setup(2), &[&forget]).await?;
    admin.shell(&forget).await?;
    admin.run(0, &setup(2), &["removed node n2", "joined as n2", "3 hosts ready"]).await?;
    check_whole(admin, 2).await
}

/// The second time, the host also reboots, so its daemon cannot start.
pub(super) async fn change_address(world: &mut World<'_>, admin: &User) -> anyhow::Result<()> {
    for (number, reboots) in [(104, false), (114, true)] {
        let address = network::cluster_address(number);
        let host = world.hosts.host_mut(3);
        host.move_to(address).await?;
        set_private_address(host, true).await?;
        if reboots {
            host.run(&["sync"]).await?;
            host.cut_power();
            host.power_on()?;
            host.wait_until_booted().await?;
        }
        wait_until_dead(admin, "n4").await?;
        admin.run(0, &setup(4), &[&format!("moved relupd to {address}:7400"), "3 hosts ready"]).await?;
        check_whole(admin, 4).await?;
    }
    Ok(())
}

/// The first time, the host may not have noticed its removal yet.
pub(super) async fn add_again(world: &World<'_>, admin: &User) -> anyhow::Result<()> {
    let host = world.host(1);
    for has_noticed in [false, true] {
        admin.run(0, "node remove --yes n1", &[]).await?;
        if has_noticed {
            wait::until("n1 knows that it was removed", PATIENCE / 4, async || {
                Ok(host
                    .run(&["relupctl", "status"])
                    .await?
                    .contains("removed from its cluster")
                    .then_some(()))
            })
            .await?;
        }
        admin.run(0, &setup(1), &["moved its old state to", "joined as n1", "3 hosts ready"]).await?;
        check_whole(admin, 1).await?;
    }
    let kept = host.run(&["sh", "-c", "ls /var/lib/relupd/removed-*/identity.json"]).await?;
    ensure!(kept.lines().count() == 2, "the old states were not both kept:\n{kept}");
    Ok(())
}

fn setup(host: u8) -> String {
    format!("setup --yes --no-builder root@{}", public(host))
}

async fn nodes(admin: &User) -> anyhow::Result<Vec<Value>> {
    Ok(serde_json::from_str(&admin.shell("relupctl --output json node list").await?)?)
}

async fn wait_until_dead(admin: &User, name: &str) -> anyhow::Result<()> {
    wait::until(&format!("{name} is reported dead"), PATIENCE / 4, async || {
        Ok(nodes(admin)
            .await?
            .iter()
            .any(|node| node["name"] == name && node["liveness"] == "dead")
            .then_some(()))
    })
    .await
}

/// The host serves as soon as setup has ended, and CI gets in through it. Its VM and its vote may take a moment.
async fn check_whole(admin: &User, host: u8) -> anyhow::Result<()> {
    admin.visit(host).await?;
    admin.shell(&super::upkeep::as_ci(host, "app list")).await?;
    wait::until("the cluster has three voters, whose VMs are connected", PATIENCE / 4, async || {
        let nodes = nodes(admin).await?;
        let is_working = |node: &Value| node["liveness"] == "alive" && node["raft_role"] == "voter";
        ensure!(nodes.len() == 3 && nodes.iter().all(is_working), "{nodes:?}");
        let peers = admin.shell("relupctl app peers").await?;
        ensure!(peers.contains("3 of 3 nodes fully connected"), "{peers}");
        Ok(Some(()))
    })
    .await
}
