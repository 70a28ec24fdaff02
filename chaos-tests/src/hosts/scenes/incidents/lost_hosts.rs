//! Every host is lost with all its disks. A backup and the checkout bring the app back.

use crate::hosts::rig::developer::{self, Developer, HELLO, PATIENCE, start_load};
use crate::hosts::rig::image::Image;
use crate::hosts::rig::{ContainerHosts, install};
use crate::hosts::scenes::recovery::{BACKUP, make_backup};
use crate::report::Figure;
use crate::wait;
use anyhow::{Context as _, ensure};
use serde_json::Value;

pub(super) async fn play(
    hosts: &mut ContainerHosts,
    image: &Image,
    developer: &mut Developer,
) -> anyhow::Result<Vec<Figure>> {
    // The version of this release has a suffix, and its files include a derived relup.
    developer.commit().await?;
    developer.deploy(hosts).await?;
    developer.at = 0;
    let same = lose_and_deploy(hosts, image, developer).await?;
    developer.commit().await?;
    let later = lose_and_deploy(hosts, image, developer).await?;
    developer.show.confirmed("after a restore, the same commit and a later one ran with secrets and history");
    let size = format!("_{}_hosts", hosts.all().len());
    Ok(vec![
        Figure::exactly("commands_after_restore_same_commit", same, 1).with_suffix(&size),
        Figure::exactly("commands_after_restore_later_commit", later, 1).with_suffix(&size),
    ])
}

/// Returns the number of commands from the restored cluster to the running app.
async fn lose_and_deploy(
    hosts: &mut ContainerHosts,
    image: &Image,
    developer: &mut Developer,
) -> anyhow::Result<u64> {
    let before = history(hosts).await?;
    // A node refuses a backup until it holds every key.
    let back_up = async || make_backup(hosts, 0).await.map(Some);
    let backup = wait::until("the backup is made", PATIENCE, back_up).await?;
    hosts.replace_all(image).await?;
    for host in hosts.all() {
        install::install_package(host, hosts.package()).await?;
        host.write("/etc/relupd/relupd.toml", &install::configuration(host))?;
        developer::set_up(host).await?;
    }
    let first = &hosts.all()[0];
    first.run(&["systemctl", "start", "relupd"]).await?;
    first.copy(&backup, BACKUP)?;
    let restore = async || {
        first.run(&["relupctl", "cluster", "restore", BACKUP, "--keep-operators", "all"]).await.map(Some)
    };
    wait::until("the cluster is restored", PATIENCE, restore).await?;
    // The next backup has the same path, and relupctl never overwrites one.
    first.run(&["rm", BACKUP]).await?;
    let leads = async || hosts.ctl(0)?.status().await?.leader().map(|_| Some(()));
    wait::until("the restored node leads", PATIENCE, leads).await?;
    check_nothing_runs(hosts, developer).await?;
    for host in &hosts.all()[1..] {
        hosts.join(host).await?;
    }
    hosts.wait_until_settled().await?;
    check_nothing_runs(hosts, developer).await?;

    let load = start_load(hosts)?;
    let (commands, _) = developer.deploy_by_hints(hosts, None).await?;
    developer.check_answers(hosts).await?;
    developer.wait_until_recovered(hosts).await?;
    let record = load.stop().await?;
    for host in hosts.all() {
        ensure!(record.boots(host.name()) <= 1, "the app did not stay up on {}", host.name());
    }
    let after = history(hosts).await?;
    ensure!(after.ends_with(&before), "the history was {before:?}, and is {after:?}");
    Ok(commands)
}

async fn check_nothing_runs(hosts: &ContainerHosts, developer: &Developer) -> anyhow::Result<()> {
    let text = developer.expect(hosts, 0, "status").await?;
    let is_row = |line: &str| line.trim_start().starts_with("instances") && line.contains(" 0 of ");
    ensure!(text.lines().any(is_row), "status does not say that no instance is healthy:\n{text}");
    for node in hosts.ctl(0)?.status().await?.cluster.nodes {
        let running = node.instances.iter().find(|instance| !instance.running.is_empty());
        ensure!(running.is_none(), "status reports {running:?} on {}, which is empty", node.name);
    }
    Ok(())
}

/// The versions that were deployed, newest first.
async fn history(hosts: &ContainerHosts) -> anyhow::Result<Vec<String>> {
    let revisions: Vec<Value> = hosts.ctl(0)?.json(&["app", "show", HELLO, "--history"]).await?;
    ensure!(revisions.len() > 1, "the app has no history: {revisions:?}");
    let version = |revision: &Value| revision["version"].as_str().map(str::to_owned);
    revisions.iter().map(version).collect::<Option<_>>().context("a revision has no version")
}
