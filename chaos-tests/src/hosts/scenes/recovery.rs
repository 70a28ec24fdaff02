//! Recovers from lost hosts with the commands of the manual: one host, a quorum, and a whole cluster from
//! its backup.

use crate::artifacts::Samples;
use crate::cluster::APP;
use crate::ctl::Ctl;
use crate::hosts::rig::ContainerHosts;
use crate::hosts::rig::checks::{self, AcknowledgedCommands};
use crate::report::{Figure, Show};
use crate::wait;
use anyhow::{Context as _, ensure};
use relupd_sys::clock::monotonic;
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

const VERSIONS: [&str; 2] = ["0.1.0", "0.2.0"];

/// Acknowledged before any host is lost.
const COMMANDS: u32 = 5;

/// The daemon restarts itself, and the machine may be busy.
const PATIENCE: Duration = Duration::from_secs(60);

pub(super) const BACKUP: &str = "/root/relupd.backup";

pub async fn play(hosts: &mut ContainerHosts, samples: &Samples, show: Show) -> anyhow::Result<Vec<Figure>> {
    hosts.form().await?;
    hosts.set_up_app().await?;
    hosts.install_app(samples, &VERSIONS).await?;
    let mut acknowledged = AcknowledgedCommands::new(hosts);
    for _ in 0..COMMANDS {
        acknowledged.add_at(hosts, 0).await?;
    }
    replace_lost_host(hosts, VERSIONS[0], show).await?;
    let mut figures = lost_quorum(hosts, samples, &acknowledged, show).await?;
    figures.extend(lost_cluster(hosts, samples, &acknowledged, show).await?);
    Ok(figures)
}

/// Loses a majority of the voters, the leader among them, while a rollout is paused.
async fn lost_quorum(
    hosts: &mut ContainerHosts,
    samples: &Samples,
    acknowledged: &AcknowledgedCommands,
    show: Show,
) -> anyhow::Result<Vec<Figure>> {
    let ctl = hosts.ctl(0)?;
    let token = ctl.token().await?;
    let id = ctl.start(&ctl.plan(APP, VERSIONS[1]).await?).await?;
    ctl.run(&["rollout", "pause", &id]).await?;
    let status = hosts.wait_until_settled().await?;
    let leader = hosts.index_of(status.leader()?)?;
    let size = hosts.all().len();
    let lost: Vec<usize> = (0..size).map(|ahead| (leader + ahead) % size).take(size / 2 + size % 2).collect();
    let left: Vec<usize> = (0..size).filter(|index| !lost.contains(index)).collect();
    let names: Vec<String> = lost.iter().map(|index| hosts.all()[*index].name().to_owned()).collect();
    for index in &lost {
        hosts.host_mut(*index).cut_power();
    }
    let begin = monotonic();
    expect_no_quorum(&hosts.ctl(left[0])?).await?;
    show.confirmed(&format!("{} are permanently lost: the cluster has no quorum", names.join(", ")));

    let survivor = newest(hosts, &left).await?;
    let host = &hosts.all()[survivor];
    let mut recover = vec!["relupctl", "cluster", "recover", "--yes"];
    for name in &names {
        recover.extend(["--lost", name]);
    }
    wait::until("the survivor recovers the cluster", PATIENCE, async || host.run(&recover).await.map(Some))
        .await?;
    let ctl = hosts.ctl(survivor)?;
    let rollout =
        ctl.wait_for_rollout(&id, "the rollout is there", |rollout| !rollout.summary.is_over()).await?;
    ensure!(!rollout.summary.paused_by.is_empty(), "the rollout is no longer paused");
    let took = monotonic().since(begin);
    let gone = acknowledged.lost_at(&ctl).await?;
    ensure!(gone.is_empty(), "operators are lost: {}", gone.join(", "));
    show.confirmed(&format!(
        "{} is the only voter now, with operators, releases and the paused rollout",
        host.name()
    ));

    check_releases(&ctl).await?;
    // Only the lost hosts may have had these files.
    for version in VERSIONS {
        ctl.run(&["release", "push", &samples.archive(version).to_string_lossy()]).await?;
    }
    ctl.run(&["rollout", "resume", &id]).await?;
    let ended = ctl.watch_to_end(&id).await?;
    ensure!(
        ended.summary.phase == "completed",
        "the rollout ended {}: {}",
        ended.summary.phase,
        ended.summary.reason
    );
    show.confirmed("the resumed rollout completes on the remaining hosts");
    let mut token = Some(token);
    for index in &lost {
        replace(hosts, *index, survivor, token.take()).await?;
    }
    hosts.wait_until_settled().await?;
    checks::wait_until_serving(hosts, VERSIONS[1]).await?;
    checks::wait_until_caught_up(&ctl, VERSIONS[1]).await?;
    show.confirmed("hosts with empty disks replace the lost ones, the first by a token created earlier");
    Ok(vec![
        Figure::seconds("lost_quorum_to_decisions_s", took),
        Figure::exactly("acknowledged_commands_lost_in_recovery", gone.len() as u64, 0),
    ])
}

/// Loses every host, and restores the cluster from a backup and the archives.
async fn lost_cluster(
    hosts: &mut ContainerHosts,
    samples: &Samples,
    acknowledged: &AcknowledgedCommands,
    show: Show,
) -> anyhow::Result<Vec<Figure>> {
    // The backup is made on the leader, which is a voter.
    let status = hosts.wait_until_settled().await?;
    let first = hosts.index_of(status.leader()?)?;
    let token = hosts.ctl(first)?.token().await?;
    let safe = make_backup(hosts, first).await?;
    let everyone: Vec<usize> = (0..hosts.all().len()).collect();
    for index in &everyone {
        hosts.host_mut(*index).cut_power();
    }
    let begin = monotonic();
    boot_fresh(hosts, first).await?;
    let host = &hosts.all()[first];
    host.copy(&safe, BACKUP)?;
    wait::until("the cluster is restored", PATIENCE, async || {
        host.run(&["relupctl", "cluster", "restore", BACKUP, "--keep-operators", "all"]).await.map(Some)
    })
    .await?;
    let ctl = hosts.ctl(first)?;
    let gone = wait::until("the restored node answers", PATIENCE, async || {
        acknowledged.lost_at(&ctl).await.map(Some)
    })
    .await?;
    let took = monotonic().since(begin);
    ensure!(gone.is_empty(), "operators are lost: {}", gone.join(", "));
    check_releases(&ctl).await?;
    show.confirmed(&format!("every host was lost: {} restores the cluster from its backup", host.name()));
    let mut token = Some(token);
    for index in everyone.into_iter().filter(|index| *index != first) {
        replace(hosts, index, first, token.take()).await?;
    }
    hosts.wait_until_settled().await?;
    let ctl = hosts.ctl(first)?;
    for version in VERSIONS {
        ctl.run(&["release", "push", &samples.archive(version).to_string_lossy()]).await?;
    }
    checks::wait_until_serving(hosts, VERSIONS[1]).await?;
    checks::wait_until_caught_up(&ctl, VERSIONS[1]).await?;
    let rollout = ctl.roll(APP, VERSIONS[0]).await?;
    ensure!(
        rollout.summary.phase == "completed",
        "the rollout after the restore: {}",
        rollout.summary.reason
    );
    checks::wait_until_serving(hosts, VERSIONS[0]).await?;
    show.confirmed("the others join, the archives are pushed again, and a rollout completes on every host");
    Ok(vec![Figure::seconds("restore_to_answers_s", took)])
}

async fn expect_no_quorum(ctl: &Ctl) -> anyhow::Result<()> {
    let ended = ctl.try_run(&["--timeout", "15s", "--output", "json", "cluster", "token"]).await?;
    ensure!(ended.code == 1, "a token was created without a quorum");
    Ok(())
}

/// Checks the records of releases, whose files may be gone.
async fn check_releases(ctl: &Ctl) -> anyhow::Result<()> {
    let known: serde_json::Value = ctl.json(&["release", "list"]).await?;
    let known = known.as_array().context("a list of releases")?;
    for version in VERSIONS {
        ensure!(
            known.iter().any(|release| release["version"] == version),
            "the cluster does not know {version} any more"
        );
    }
    Ok(())
}

/// The remaining host with the highest index.
async fn newest(hosts: &ContainerHosts, left: &[usize]) -> anyhow::Result<usize> {
    let mut found = None;
    for index in left {
        let status: serde_json::Value = hosts.ctl(*index)?.json(&["cluster", "status"]).await?;
        let at = status["as_of_index"].as_u64().context("the status has no index")?;
        found = found.max(Some((at, std::cmp::Reverse(*index))));
    }
    found.map(|(_, index)| index.0).context("no host is left")
}

/// Creates a backup, and keeps it outside the hosts.
pub(super) async fn make_backup(hosts: &ContainerHosts, index: usize) -> anyhow::Result<PathBuf> {
    let host = &hosts.all()[index];
    host.run(&["relupctl", "cluster", "backup", BACKUP, "--unencrypted"]).await?;
    let safe = hosts.directory().join("relupd.backup");
    fs::copy(host.path(BACKUP)?, &safe)?;
    host.run(&["rm", BACKUP]).await?;
    Ok(safe)
}

/// Boots a host with the same name and address, but an empty state.
pub(super) async fn boot_fresh(hosts: &mut ContainerHosts, index: usize) -> anyhow::Result<()> {
    let host = hosts.host_mut(index);
    host.replace_state().await?;
    host.power_on()?;
    host.wait_until_booted().await
}

/// Lets a fresh host join in place of a lost one.
pub(super) async fn replace(
    hosts: &mut ContainerHosts,
    index: usize,
    by: usize,
    token: Option<String>,
) -> anyhow::Result<()> {
    boot_fresh(hosts, index).await?;
    let token = match token {
        Some(token) => token,
        None => hosts.ctl(by)?.token().await?,
    };
    let host = &hosts.all()[index];
    wait::until(&format!("{} joins", host.name()), PATIENCE, async || {
        host.run(&["relupctl", "cluster", "join", &token]).await.map(Some)
    })
    .await
    .map(drop)
}

/// Two seconds until the host is reported dead, a boot, a join, and a busy machine.
const LOST_HOST_PATIENCE: Duration = Duration::from_secs(60);

/// A host loses its power and is removed, but comes back. It must stay out, keep its app running, and join again under
/// a new id when told to. Follows the manual.
async fn replace_lost_host(hosts: &mut ContainerHosts, version: &str, show: Show) -> anyhow::Result<()> {
    let status = hosts.wait_until_settled().await?;
    let leader = hosts.index_of(status.leader()?)?;
    let lost = (leader + 1) % hosts.all().len();
    let name = hosts.all()[lost].name().to_owned();
    let id_of = |status: &crate::ctl::StatusJson| {
        let node = status.cluster.nodes.iter().find(|node| node.name == name);
        node.map(|node| (node.id.clone(), node.liveness.clone()))
    };
    let (old, _) = id_of(&status).context("the host is a node")?;
    hosts.host_mut(lost).cut_power();
    let ctl = hosts.ctl(leader)?;
    wait::until(&format!("{name} is dead"), LOST_HOST_PATIENCE, async || {
        Ok(id_of(&ctl.status().await?).filter(|(_, liveness)| liveness == "dead").map(drop))
    })
    .await?;
    hosts.all()[leader].run(&["relupctl", "node", "remove", &name, "--yes"]).await?;

    hosts.host_mut(lost).power_on()?;
    hosts.host_mut(lost).wait_until_booted().await?;
    wait::until("the app of the removed host runs", LOST_HOST_PATIENCE, async || {
        let (info, _) = hosts.app_info(lost).await?;
        Ok((info.version == version).then_some(()))
    })
    .await?;
    let alone = hosts.ctl(lost)?;
    wait::until("the removed host's daemon answers", LOST_HOST_PATIENCE, async || {
        alone.status().await.map(Some)
    })
    .await?;
    let output = alone.try_run(&["--timeout", "15s", "cluster", "token"]).await?;
    ensure!(output.code == 1, "a removed host can create a token: {output:?}");
    ensure!(id_of(&ctl.status().await?).is_none(), "{name} has rejoined automatically");
    show.confirmed(&format!("{name}, removed and booted again, stays out of the cluster, and its app runs"));

    let host = &hosts.all()[lost];
    for typed in [
        "systemctl stop relupd",
        &format!("systemctl stop relupd-app@{APP}"),
        "old=/var/lib/relupd.$(date +%s); install -d -m 700 $old && mv /var/lib/relupd/* $old/",
        "systemctl start relupd",
    ] {
        host.run(&["sh", "-c", typed]).await?;
    }
    let token = hosts.all()[leader].run(&["relupctl", "cluster", "token"]).await?;
    host.run(&["relupctl", "cluster", "join", token.trim()]).await?;
    let (new, _) = id_of(&hosts.wait_until_settled().await?).context("the host has not joined")?;
    ensure!(new != old, "{name} still has its old id");
    checks::wait_until_serving(hosts, version).await?;
    checks::wait_until_caught_up(&ctl, version).await?;
    show.confirmed(&format!("{name} joins as a new node, and catches up to {version}"));
    Ok(())
}
