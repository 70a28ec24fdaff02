//! Upgrades hosts from a release whose format is no longer live. The cluster is raised by itself, and there is no way back.

use super::packages::{NEXT, Packages, refuse_without_trust, trust};
use crate::artifacts::{Binaries, Samples};
use crate::cluster::APP;
use crate::ctl::Ctl;
use crate::hosts::rig::{ContainerHosts, checks, install};
use crate::hosts::scenes::parts::figures;
use crate::load::LoadClient;
use crate::report::{Figure, Show};
use crate::wait;
use anyhow::ensure;
use relupd_core::format::Format;
use serde_json::Value;
use std::time::Duration;

const PATIENCE: Duration = Duration::from_secs(60);

/// How the hosts get the new package.
#[derive(Clone, Copy, Debug, clap::ValueEnum)]
pub enum OneWay {
    /// With `cluster upgrade`, under load
    Command,
    /// By hand, while a hot upgrade is on trial; then promote it
    Promote,
    /// By hand, while a hot upgrade is on trial; then abort it
    Abort,
}

/// The hosts have the released programs, `next` are the current ones.
pub async fn play(
    hosts: &ContainerHosts,
    samples: &Samples,
    next: &Binaries,
    way: OneWay,
    show: Show,
) -> anyhow::Result<Vec<Figure>> {
    let packages = Packages::make(hosts, next)?;
    hosts.form().await?;
    hosts.set_up_app().await?;
    hosts.install_app(samples, &["0.1.0"]).await?;
    hosts.ctl(0)?.run(&["release", "push", &samples.archive("0.2.0").to_string_lossy()]).await?;
    let ctl = Ctl::new(&next.relupctl, hosts.ctl(0)?.socket());
    expect_refusal(&ctl, &["app", "list"], "relupctl cluster upgrade").await?;
    let (command, phase, version) = match way {
        OneWay::Command => return by_command(hosts, &ctl, &packages, show).await,
        OneWay::Promote => ("promote", "completed", "0.2.0"),
        OneWay::Abort => ("abort", "reverted", "0.1.0"),
    };
    let rollout = by_hand_during_a_trial(hosts, &ctl, &packages, show).await?;
    ctl.run(&["rollout", command, &rollout]).await?;
    let ended = ctl.watch_to_end(&rollout).await?.summary;
    ensure!(ended.phase == phase, "after `rollout {command}`: {}: {}", ended.phase, ended.reason);
    checks::wait_until_serving(hosts, version).await?;
    checks::check_same_state(hosts).await?;
    show.confirmed(&format!("after `rollout {command}`, every host serves {version}"));
    Ok(Vec::new())
}

async fn expect_refusal(ctl: &Ctl, arguments: &[&str], text: &str) -> anyhow::Result<()> {
    let refusal = ctl.expect_refusal(arguments).await?;
    ensure!(refusal.contains(text), "{arguments:?} does not say {text:?}: {refusal}");
    Ok(())
}

async fn format(ctl: &Ctl) -> anyhow::Result<Format> {
    let mut status: Value = ctl.json(&["cluster", "status"]).await?;
    Ok(serde_json::from_value(status["format"].take())?)
}

async fn by_command(
    hosts: &ContainerHosts,
    ctl: &Ctl,
    packages: &Packages,
    show: Show,
) -> anyhow::Result<Vec<Figure>> {
    refuse_without_trust(hosts, packages, show).await?;
    trust(hosts, packages).await?;
    let package = packages.path(NEXT);
    let upgrade = ["cluster", "upgrade", &package, "--key", &packages.key];
    expect_refusal(ctl, &[&upgrade[..], &["--limit", "1"]].concat(), "--limit cannot be used").await?;
    let last = &hosts.all()[hosts.all().len() - 1];
    last.run(&["systemctl", "stop", "relupd"]).await?;
    expect_refusal(ctl, &upgrade, &format!("relupctl node remove {}", last.name())).await?;
    last.run(&["systemctl", "start", "relupd"]).await?;
    hosts.wait_until_settled().await?;
    show.confirmed("the upgrade refuses --limit and a dead node");

    let load = LoadClient::start_patiently(&hosts.apps(), &hosts.directory().join("upgrade.log"))?;
    let before = checks::app_vms(hosts).await?;
    expect_refusal(ctl, &upgrade, "`--force`").await?;
    let output = ctl.run(&[&upgrade[..], &["--force"]].concat()).await?;
    let said = output.stderr + &output.stdout;
    show.block(said.trim_end());
    ensure!(said.contains("cannot be undone") && said.contains("manage no apps"), "no warnings: {said}");
    ensure!(format(ctl).await? == Format::OLDEST_LIVE, "the upgrade has ended before the raise");
    let plan = wait::until("the VMs are monitored", PATIENCE, async || {
        let plan = ctl.run(&["plan", APP, "0.2.0"]).await?.stdout;
        ensure!(plan.contains("started by a relupd older than"), "{plan}");
        Ok(Some(plan))
    });
    show.block(plan.await?.trim_end());
    let record = load.stop().await?;
    ensure!(checks::app_vms(hosts).await? == before, "a VM restarted with its daemon");

    let deployed = ctl.roll(APP, "0.2.0").await?.summary;
    ensure!(deployed.phase == "completed", "{}: {}", deployed.phase, deployed.reason);
    let after = checks::app_vms(hosts).await?;
    ensure!(after.iter().all(|vm| !before.contains(vm)), "the next deploy has kept an outdated VM");
    figures::roll_hot(hosts, ["0.2.0", "0.1.0"], 0, show).await?;
    checks::check_same_state(hosts).await?;
    show.confirmed("the next deploy restarts the outdated VMs, and the one after it is hot");
    let failed = record.failures().len() as u64 + record.counters_lost();
    Ok(vec![Figure::exactly("failed_requests_in_one_way_upgrade", failed, 0)])
}

/// Installs the package on each host while a rollout waits for its promotion. Returns that rollout.
async fn by_hand_during_a_trial(
    hosts: &ContainerHosts,
    ctl: &Ctl,
    packages: &Packages,
    show: Show,
) -> anyhow::Result<String> {
    hosts.apply_spec("manual").await?;
    let released = hosts.ctl(0)?;
    let rollout = released.start(&released.plan(APP, "0.2.0").await?).await?;
    released
        .wait_for_rollout(&rollout, "the canary is healthy", |rollout| {
            rollout.nodes.iter().any(|node| node.step == "healthy")
        })
        .await?;
    let before = checks::app_vms(hosts).await?;
    for (index, host) in hosts.all().iter().enumerate() {
        if index > 0 {
            let status = ctl.run(&["status"]).await?.stdout;
            ensure!(
                status.contains("which waits for the upgrade of"),
                "status does not say what is left: {status}"
            );
            expect_refusal(ctl, &["rollout", "promote", &rollout], "manages no apps").await?;
        }
        install::install_package(host, &packages.next).await?;
        hosts.wait_until_settled().await?;
    }
    let is_raised = async || Ok((format(ctl).await? == Format::OLDEST_LIVE).then_some(()));
    wait::until("the format is raised", PATIENCE, is_raised).await?;
    ensure!(checks::app_vms(hosts).await? == before, "a VM restarted with its daemon");
    show.confirmed(&format!("the format was raised during rollout {rollout}, with the same VMs"));
    Ok(rollout)
}
