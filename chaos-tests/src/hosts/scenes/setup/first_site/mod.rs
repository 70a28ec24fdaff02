//! A new user's path: the installer, a server with ufw that also builds, HTTPS, a teammate, two more hosts, and a
//! restore. Whatever has to be done on a host is taken from relupctl's output.

mod bad_days;
mod first_deploy;
mod growth;
mod project;
pub mod toolchain;
mod user;
mod world;
pub mod year;

pub use project::OwnProject;

use super::server::Downloads;
use crate::hosts::rig::ContainerHosts;
use crate::hosts::rig::image::Suite;
use crate::report::{Figure, Show};
use anyhow::ensure;
use world::{World, set_private_address};

/// On four bare hosts.
pub async fn play(
    hosts: &mut ContainerHosts,
    (suite, downloads): (Suite, &Downloads),
    project: &OwnProject,
    show: Show,
) -> anyhow::Result<Vec<Figure>> {
    ensure!(hosts.all().len() == 4, "this scene needs four hosts");
    let mut world = World::create(hosts, downloads, show).await?;
    set_private_address(world.host(1), false).await?;
    let admin = world.user(100).await?;
    world.admit(&admin).await?;
    project.prepare(&world, &admin, suite, downloads).await?;

    first_deploy::reach_https(&world, &admin, &project.text).await?;
    show.confirmed("setup waits for apt, names the closed ports, and finds a toolchain; the site has HTTPS");
    let mut figures = first_deploy::change_one_line(&world, &admin, &project.text).await?;
    admin.shell("ssh-keygen -q -t ed25519 -N '' -f ~/backup-key").await?;
    // This logs in a second time, to find out which key the host accepts, so it needs a free turn on either side.
    admin.await_turn().await;
    admin.run(0, "cluster backup ../by-login.age", &["encrypted to your ssh key"]).await?;
    admin.await_turn().await;
    let backup = "cluster backup ../backup.age --encrypt-to ../backup-key.pub";
    admin.run(0, backup, &["with 2 releases", "encrypted to 1 key"]).await?;
    ensure!(admin.shell("stat -c %a ~/backup.age").await? == "600", "the backup is not private");

    // From here on, the slow link would only repeat the upload of the package.
    admin.shell("tc qdisc replace dev eth0 root pfifo").await?;
    let teammate = growth::invite(&world, &admin).await?;
    figures.push(growth::add_two_hosts(&world, &admin, &teammate).await?);
    show.confirmed("one server became three, which accept the teammate and CI");
    bad_days::block_distribution(&world, &admin).await?;
    show.confirmed(
        "status, deploy and the metrics report unconnected VMs, and setup's commands connect them",
    );
    bad_days::boot_without_private_address(&mut world, &admin).await?;
    show.confirmed("a host serves without its private address, and joins its peers later");
    growth::remove_first_host(&mut world, &admin, &teammate).await?;
    show.confirmed("contexts follow the removal of a host, and a revoked teammate loses their login");
    bad_days::restore(&mut world, &admin, &project.text).await?;
    show.confirmed("the backup brings the site back on a new server, where it can be rolled back");
    Ok(figures)
}
