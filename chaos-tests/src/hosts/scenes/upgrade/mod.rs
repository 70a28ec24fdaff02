//! Rolls relupd itself over hosts that serve an app: from the previous release to this one and back, also during a
//! rollout, with a daemon that does not start, and with a power cut. Finally raises the format.

mod formats;
pub mod one_way;
mod packages;

use super::parts::figures;
use crate::artifacts::{Binaries, Samples};
use crate::cluster::APP;
use crate::ctl::CommandOutput;
use crate::hosts::rig::{ContainerHosts, checks, install};
use crate::load::LoadClient;
use crate::report::{Figure, Show};
use crate::wait;
use anyhow::{Context as _, ensure};
use packages::{BROKEN, NEXT, OLD, Packages, refuse_without_trust, trust};
use relupd_sys::clock::monotonic;
use serde_json::Value;
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

/// The installer's record on a host.
const PROGRESS: &str = "/var/lib/relupd-upgrade/progress.json";

/// dpkg, a minute in which the new daemon is checked, the rollback, and a busy machine.
const PATIENCE: Duration = Duration::from_secs(180);

/// The hosts have the released programs, `next` are the current ones.
pub async fn play(
    hosts: &mut ContainerHosts,
    samples: &Samples,
    next: &Binaries,
    show: Show,
) -> anyhow::Result<Vec<Figure>> {
    let packages = Packages::make(hosts, next)?;
    hosts.form().await?;
    hosts.set_up_app().await?;
    hosts.install_app(samples, &["0.1.0"]).await?;
    show.confirmed(&format!("{APP} runs on {} hosts", hosts.all().len()));
    refuse_without_trust(hosts, &packages, show).await?;
    trust(hosts, &packages).await?;

    // From the package installed by hand to one with the same programs: from here on every host reports its
    // version.
    let rolled = roll(hosts, &packages, OLD, show).await?;
    let mut figures = vec![Figure::seconds("upgrade_roll_s", rolled)];
    let mut failed = 0;
    for (version, figure) in [(NEXT, "upgrade_to_next_s"), (OLD, "upgrade_back_s")] {
        if version == NEXT {
            stop_after_one_host(hosts, &packages, show).await?;
        }
        let load = LoadClient::start_patiently(&hosts.apps(), &hosts.directory().join("upgrade.log"))?;
        let before = checks::app_vms(hosts).await?;
        figures.push(Figure::seconds(figure, roll(hosts, &packages, version, show).await?));
        let record = load.stop().await?;
        ensure!(checks::app_vms(hosts).await? == before, "a VM restarted with its daemon");
        checks::check_same_state(hosts).await?;
        show.confirmed(&format!(
            "to {version} under load: {} requests, {} failed, {} counts lost, the same VMs",
            record.requests(),
            record.failures().len(),
            record.counters_lost()
        ));
        figures.push(Figure::some(&format!("requests_during_{figure}"), record.requests()));
        failed += record.failures().len() as u64 + record.counters_lost();
        if version == NEXT {
            let notes = hosts.wait_until_settled().await?.cluster.notes;
            ensure!(
                notes.iter().any(|note| note.contains("raise-format")),
                "no note about raising the format: {notes:?}"
            );
        }
    }
    figures.push(Figure::exactly("failed_requests_in_upgrades_of_relupd", failed, 0));
    figures.push(roll_broken(hosts, &packages, show).await?);
    cut_power_during_check(hosts, &packages, show).await?;
    roll(hosts, &packages, NEXT, show).await?;
    let developer = formats::try_newer_formats(hosts, next, show).await?;
    back_during_a_rollout(hosts, samples, &packages, show).await?;
    formats::deploy_with_released(hosts, developer).await?;
    raise_format(hosts, samples, &packages, show).await?;
    Ok(figures)
}

/// Upgrades the whole cluster through its first host. Returns how long it took.
async fn roll(
    hosts: &ContainerHosts,
    packages: &Packages,
    version: &str,
    show: Show,
) -> anyhow::Result<Duration> {
    let begin = monotonic();
    let ended = upgrade(hosts, packages, version, &[]).await?;
    let took = monotonic().since(begin);
    ensure!(ended.code == 0, "to {version}: {}: {}{}", ended.code, ended.stdout, ended.stderr);
    show.block(ended.stdout.trim_end());
    let status = hosts.wait_until_settled().await?;
    for node in &status.cluster.nodes {
        ensure!(node.daemon_version == version, "{} runs {}", node.name, node.daemon_version);
    }
    let lines: Vec<&str> = ended.stdout.lines().collect();
    let handed = lines.iter().position(|line| line.contains("transferring leadership"));
    let handed = handed.context("the leader did not hand over")?;
    ensure!(
        lines[handed..].iter().filter(|line| line.contains(" -> ")).count() == 1,
        "the leader was not the last: {}",
        ended.stdout
    );
    Ok(took)
}

async fn upgrade(
    hosts: &ContainerHosts,
    packages: &Packages,
    version: &str,
    more: &[&str],
) -> anyhow::Result<CommandOutput> {
    let package = packages.path(version);
    let arguments = ["cluster", "upgrade", package.as_str(), "--key", packages.key.as_str()];
    hosts.ctl(0)?.try_run(&[&arguments[..], more].concat()).await
}

/// Stops after the first host. Two versions run side by side, and the format cannot be raised.
async fn stop_after_one_host(hosts: &ContainerHosts, packages: &Packages, show: Show) -> anyhow::Result<()> {
    let ended = upgrade(hosts, packages, NEXT, &["--limit", "1"]).await?;
    ensure!(ended.code == 5, "the upgrade with --limit 1: {}: {}{}", ended.code, ended.stdout, ended.stderr);
    let status = hosts.wait_until_settled().await?;
    let new = status.cluster.nodes.iter().filter(|node| node.daemon_version == NEXT).count();
    ensure!(new == 1, "{new} nodes run {NEXT}");
    checks::check_same_state(hosts).await?;
    let refused = hosts.ctl(0)?.expect_refusal(&["cluster", "raise-format", "--yes"]).await?;
    show.confirmed(&format!("the format cannot be raised with only one host on {NEXT}: {}", refused.trim()));
    Ok(())
}

/// A host rolls back automatically if the new daemon does not start, and the upgrade ends there.
async fn roll_broken(hosts: &ContainerHosts, packages: &Packages, show: Show) -> anyhow::Result<Figure> {
    let before = checks::app_vms(hosts).await?;
    let begin = monotonic();
    let ended = upgrade(hosts, packages, BROKEN, &[]).await?;
    let took = monotonic().since(begin);
    ensure!(
        ended.code == 3,
        "the upgrade to a broken relupd: {}: {}{}",
        ended.code,
        ended.stdout,
        ended.stderr
    );
    show.block(ended.stdout.trim_end());
    let status = hosts.wait_until_settled().await?;
    for node in &status.cluster.nodes {
        ensure!(node.daemon_version == OLD, "{} runs {}", node.name, node.daemon_version);
    }
    let mut touched = 0;
    for host in hosts.all() {
        touched += u32::from(progress(host.path(PROGRESS)?)?["to"] == BROKEN);
        let installed = host.run(&["dpkg-query", "-W", "-f=${Version} ${Status}", "relupd"]).await?;
        ensure!(installed.trim() == format!("{OLD} install ok installed"), "{}: {installed}", host.name());
    }
    ensure!(touched == 1, "{touched} hosts had the broken package");
    ensure!(checks::app_vms(hosts).await? == before, "a VM restarted with its daemon");
    show.confirmed(&format!("a broken relupd was rolled back after {:.0} s", took.as_secs_f64()));
    Ok(Figure::seconds("broken_upgrade_back_s", took))
}

/// The power fails while the new daemon is being checked. The next boot must roll back.
async fn cut_power_during_check(
    hosts: &mut ContainerHosts,
    packages: &Packages,
    show: Show,
) -> anyhow::Result<()> {
    let package = packages.path(BROKEN);
    let mut command =
        hosts.ctl(0)?.command(&["cluster", "upgrade", &package, "--key", &packages.key, "--timeout", "5s"]);
    let mut rolling = command.stdout(std::process::Stdio::null()).spawn()?;
    let index = wait::until("a host checks the broken package", PATIENCE, async || {
        for (index, host) in hosts.all().iter().enumerate() {
            let progress = progress(host.path(PROGRESS)?)?;
            if progress["to"] == BROKEN && progress["phase"] == "checking" {
                return Ok(Some(index));
            }
        }
        Ok(None)
    })
    .await?;
    let host = hosts.host_mut(index);
    host.cut_power();
    rolling.kill().await?;
    host.power_on()?;
    host.wait_until_booted().await?;
    let host = &hosts.all()[index];
    wait::until("the host rolls back automatically", PATIENCE, async || {
        Ok((progress(host.path(PROGRESS)?)?["phase"] == "reverted").then_some(()))
    })
    .await?;
    let status = hosts.wait_until_settled().await?;
    ensure!(
        status.cluster.nodes.iter().all(|node| node.daemon_version == OLD),
        "not every host is back on {OLD}"
    );
    show.confirmed(&format!(
        "{} lost its power during the check: its next boot restored the old package",
        host.name()
    ));
    Ok(())
}

/// Installs the released relupd by hand, host by host, while a rollout waits for its promotion. It must read this
/// version's state and complete the rollout.
async fn back_during_a_rollout(
    hosts: &ContainerHosts,
    samples: &Samples,
    packages: &Packages,
    show: Show,
) -> anyhow::Result<()> {
    hosts.apply_spec("manual").await?;
    let ctl = hosts.ctl(0)?;
    ctl.run(&["release", "push", &samples.archive("0.2.0").to_string_lossy()]).await?;
    let id = ctl.start(&ctl.plan(APP, "0.2.0").await?).await?;
    ctl.wait_for_rollout(&id, "the canary is healthy", |rollout| {
        rollout.nodes.iter().any(|node| node.step == "healthy")
    })
    .await?;
    let before = checks::app_vms(hosts).await?;
    for host in hosts.all() {
        install::install_package(host, &packages.old).await?;
        hosts.wait_until_settled().await?;
    }
    checks::check_same_state(hosts).await?;
    ctl.run(&["rollout", "promote", &id]).await?;
    let ended = ctl.watch_to_end(&id).await?;
    ensure!(ended.summary.phase == "completed", "{}: {}", ended.summary.phase, ended.summary.reason);
    ensure!(checks::app_vms(hosts).await? == before, "a VM restarted with its daemon");
    checks::check_same_state(hosts).await?;
    show.confirmed(&format!("{OLD} was installed again during rollout {id}, and completed it"));
    Ok(())
}

/// Raises the format and rolls hot in it. From then on, the released package is refused.
async fn raise_format(
    hosts: &ContainerHosts,
    samples: &Samples,
    packages: &Packages,
    show: Show,
) -> anyhow::Result<()> {
    roll(hosts, packages, NEXT, show).await?;
    let ctl = hosts.ctl(0)?;
    let output = ctl.run(&["cluster", "raise-format", "--yes"]).await?.stdout;
    hosts.apply_spec("auto").await?;
    ctl.run(&["release", "push", &samples.archive("0.3.0").to_string_lossy()]).await?;
    figures::roll_hot(hosts, ["0.2.0", "0.3.0"], 0, show).await?;
    for host in hosts.all() {
        let current = fs::read_link(host.path(&format!("/opt/{APP}/current"))?)?;
        ensure!(current.ends_with("versions/0.3.0"), "{} boots {}", host.name(), current.display());
    }
    figures::roll_hot(hosts, ["0.3.0", "0.2.0"], 0, show).await?;
    checks::check_same_state(hosts).await?;
    let late =
        ctl.expect_refusal(&["cluster", "upgrade", &packages.path(OLD), "--key", &packages.key]).await?;
    show.confirmed(&format!("{}; the released relupd is refused now: {}", output.trim(), late.trim()));
    Ok(())
}

fn progress(path: PathBuf) -> anyhow::Result<Value> {
    Ok(serde_json::from_slice(&fs::read(path)?)?)
}
