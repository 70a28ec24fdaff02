//! The shortest way through everything: install, configure, join, run an app under systemd, roll it hot under
//! load, and remove relupd.

use super::parts::{elixir, figures, isolation, programs, settings};
use super::servicing;
use crate::artifacts::Samples;
use crate::cluster::APP;
use crate::hosts::rig::{ContainerHosts, install};
use crate::report::{Figure, Show};
use crate::wait;
use anyhow::{Context as _, ensure};
use std::time::Duration;

/// Bound for the score of `systemd-analyze security`.
const EXPOSURE: f64 = 2.0;

const JOIN_TARGET_S: f64 = 5.0;

/// The watchdog's two seconds, and a busy machine.
const WATCHDOG_PATIENCE: Duration = Duration::from_secs(30);

/// `full` adds a host's own variables, an Elixir app with hooks and a changing secret, a crash and a drain.
pub async fn play(
    hosts: &mut ContainerHosts,
    samples: &Samples,
    full: bool,
    show: Show,
) -> anyhow::Result<Vec<Figure>> {
    let mut figures = Vec::new();
    unconfigured(hosts).await?;
    show.confirmed("the package is installed; nothing runs without a configuration");

    figures.push(join_time(hosts.form().await?));
    show.confirmed("hosts joined with the token in their unit's credential, and form one cluster");
    figures.push(exposure(hosts).await?);

    hosts.set_up_app().await?;
    hosts.install_app(samples, &["0.1.0", "0.2.0"]).await?;
    show.confirmed(&format!("{APP} 0.1.0 runs as relupd-app@{APP}.service, with a user of its own"));
    let (totals, _) = figures::roll_hot(hosts, ["0.1.0", "0.2.0"], 0, show).await?;
    figures.extend(totals.figures(1));
    figures.push(isolation::check_public_ports(hosts).await?);
    show.confirmed("every port of every host was tried from the public network: only the app answers");
    set_up_twice(hosts).await?;
    show.confirmed("a second `relupctl app setup` changes nothing");
    isolation::check_privileges(hosts).await?;
    show.confirmed(
        "relupd can stop only the units of its apps, and starts none outside a unit; \
                    the app cannot write below its root",
    );
    if full {
        figures.extend(settings::play(hosts, "0.2.0", show).await?);
        elixir::hot(hosts, show).await?;
        programs::play(hosts, show).await?;
    } else {
        programs::give_secret(hosts, show).await?;
    }
    super::parts::deploys::play(hosts, show).await?;
    restarted_daemon(hosts).await?;
    show.confirmed(
        "the daemon was killed, then stopped as leader: it handed over leadership and came back, \
         and the app kept running",
    );
    rebooted(hosts, if full { programs::GREETER } else { APP }).await?;
    show.confirmed(
        "after a power cut the app starts without the daemon, with its settings, and the node comes back",
    );
    upgraded(hosts).await?;
    show.confirmed("the package was upgraded: the daemon restarted, the VM did not");
    if full {
        servicing::crash(hosts, show).await?;
        figures.extend(servicing::drain(hosts, show).await?);
    }
    watched(hosts).await?;
    show.confirmed("the disk of the daemon's state hung: systemd's watchdog restarted the daemon");
    purged(hosts).await?;
    show.confirmed("removed from the cluster and purged, a host keeps no files of relupd");
    Ok(figures)
}

pub(super) fn join_time(slowest: Duration) -> Figure {
    Figure::cost("package_install_to_joined_s", slowest.as_secs_f64(), "s").with_target(JOIN_TARGET_S)
}

async fn unconfigured(hosts: &ContainerHosts) -> anyhow::Result<()> {
    let host = &hosts.all()[0];
    install::install_package(host, hosts.package()).await?;
    let state = host.unit("relupd", "ActiveState").await?;
    let condition = host.unit("relupd", "ConditionResult").await?;
    ensure!(
        (state.as_str(), condition.as_str()) == ("inactive", "no"),
        "relupd is {state} without a configuration"
    );
    let failed = host.run(&["systemctl", "--failed", "--no-legend", "--plain"]).await?;
    ensure!(failed.trim().is_empty(), "failed units: {failed}");
    Ok(())
}

pub(super) async fn exposure(hosts: &ContainerHosts) -> anyhow::Result<Figure> {
    let output = hosts.all()[0].run(&["systemd-analyze", "security", "--no-pager", "relupd"]).await?;
    let line = output.lines().find(|line| line.contains("Overall exposure level")).context("a level")?;
    let level = line.split(": ").nth(1).and_then(|rest| rest.split(' ').next()).context("a level")?;
    Ok(Figure::at_most("relupd_security_exposure", level.parse()?, "of 10", EXPOSURE))
}

async fn set_up_twice(hosts: &ContainerHosts) -> anyhow::Result<()> {
    let output = hosts.all()[0].run(&["relupctl", "app", "setup", APP, "--output", "json"]).await?;
    let report: serde_json::Value = serde_json::from_str(&output)?;
    ensure!(report["changed"] == false, "a second setup has changed something: {output}");
    Ok(())
}

async fn restarted_daemon(hosts: &ContainerHosts) -> anyhow::Result<()> {
    for how in [&["kill", "--signal=KILL"][..], &["restart"]] {
        let status = hosts.wait_until_settled().await?;
        let leader = status.leader()?;
        let index = hosts.index_of(leader)?;
        let host = &hosts.all()[index];
        let (info, start_time) = hosts.app_info(index).await?;
        host.run(&[&["systemctl"], how, &["relupd"]].concat()).await?;
        let after = hosts.wait_until_settled().await?;
        if how == ["restart"] {
            let journal = host.run(&["journalctl", "--no-pager", "--output=cat", "--unit=relupd"]).await?;
            ensure!(
                journal.contains("handing over leadership before stopping"),
                "{leader} did not hand over leadership"
            );
            ensure!(after.leader()? != leader, "{leader} leads again after handing over");
        }
        let (now, now_started) = hosts.app_info(index).await?;
        ensure!((&now.boot, now_started) == (&info.boot, start_time), "the app restarted with the daemon");
    }
    Ok(())
}

async fn rebooted(hosts: &mut ContainerHosts, app_with_secret: &str) -> anyhow::Result<()> {
    let last = hosts.all().len() - 1;
    let host = hosts.host_mut(last);
    host.run(&["systemctl", "mask", "--quiet", "relupd"]).await?;
    host.cut_power();
    host.power_on()?;
    host.wait_until_booted().await?;
    wait::until("the app answers after a power cut", Duration::from_secs(30), async || {
        Ok(hosts.app_info(last).await.ok().filter(|(info, _)| info.version == "0.2.0"))
    })
    .await?;
    settings::check_environment(hosts, last, install::COLOUR).await?;
    programs::check_boot(hosts, last, app_with_secret).await?;
    let host = &hosts.all()[last];
    ensure!(host.unit("relupd", "ActiveState").await? == "inactive", "the masked daemon is running");
    host.run(&["systemctl", "unmask", "--quiet", "relupd"]).await?;
    host.run(&["systemctl", "start", "relupd"]).await?;
    hosts.wait_until_settled().await.map(drop)
}

/// To dpkg, the same package again is an upgrade: it must restart the daemon, and not the app.
async fn upgraded(hosts: &ContainerHosts) -> anyhow::Result<()> {
    let host = &hosts.all()[0];
    let pid = host.unit("relupd", "MainPID").await?;
    let (info, start_time) = hosts.app_info(0).await?;
    install::install_package(host, hosts.package()).await?;
    hosts.wait_until_settled().await?;
    ensure!(host.unit("relupd", "MainPID").await? != pid, "the daemon was not restarted");
    let (now, now_started) = hosts.app_info(0).await?;
    ensure!((&now.boot, now_started) == (&info.boot, start_time), "the app restarted during the upgrade");
    Ok(())
}

/// A daemon whose loop hangs on a disk must be restarted, although its runtime keeps running.
async fn watched(hosts: &ContainerHosts) -> anyhow::Result<()> {
    let host = hosts.all().last().context("a host")?;
    host.run(&["mkdir", "-p", "/run/systemd/system/relupd.service.d"]).await?;
    host.write("/run/systemd/system/relupd.service.d/watchdog.conf", "[Service]\nWatchdogSec=2s\n")?;
    host.run(&["systemctl", "daemon-reload"]).await?;
    host.run(&["systemctl", "restart", "relupd"]).await?;
    hosts.wait_until_settled().await?;
    let pid = host.unit("relupd", "MainPID").await?;
    let other = hosts.ctl(0)?;
    host.freeze_state()?;
    let missed = wait::until("the watchdog restarts the daemon", WATCHDOG_PATIENCE, async || {
        // Only a write can hang. Whether this command is answered does not matter.
        let _ = other.run(&["cluster", "token"]).await;
        let journal = host.journal("relupd").await;
        Ok(journal.contains("Watchdog timeout").then_some(()))
    })
    .await;
    host.thaw_state()?;
    missed?;
    hosts.wait_until_settled().await?;
    ensure!(host.unit("relupd", "MainPID").await? != pid, "the daemon was not restarted");
    Ok(())
}

/// Only the app's own files may remain.
async fn purged(hosts: &ContainerHosts) -> anyhow::Result<()> {
    let host = hosts.all().last().context("a host")?;
    hosts.ctl(0)?.run(&["node", "remove", host.name(), "--yes"]).await?;
    host.run(&["dpkg", "--purge", "relupd"]).await?;
    // The state directory is a mount point here, and stays, empty.
    let places = ["/etc", "/usr", "/run/relupd", "/var/lib/relupd", "/var/lib/systemd"];
    let left =
        host.try_run(&[&["find"], &places[..], &["-mindepth", "1", "-name", "*relupd*"]].concat()).await?;
    ensure!(left.stdout.trim().is_empty(), "left after the purge: {}", left.stdout);
    let failed = host.run(&["systemctl", "--failed", "--no-legend", "--plain"]).await?;
    ensure!(failed.trim().is_empty(), "failed units: {failed}");
    Ok(())
}
