//! What many hot deploys of a large app leave behind, in the daemon's memory and on the disk.

use super::large_app::{LargeApp, RELEASE};
use crate::artifacts::Binaries;
use crate::checkout::{GREETING, SPEC, Stopper};
use crate::hosts::rig::ContainerHosts;
use crate::hosts::rig::host::ContainerHost;
use crate::http;
use crate::report::{Figure, RunReport, Show};
use crate::witness::Usage;
use anyhow::{Context as _, ensure};
use relupd_sys::clock::monotonic;
use std::ops::RangeInclusive;
use std::path::Path;
use std::time::Duration;
use tokio::time::sleep;

const MEMORY_AFTER: usize = 30;
const MEMORY_BOUND_MB: f64 = 30.0;
const DISK_AFTER: usize = 100;
const DISK_BOUND: f64 = 8.0;

const UNTIL_IDLE: Duration = Duration::from_secs(30);

pub(super) async fn on_hosts(hosts: &ContainerHosts) -> anyhow::Result<RunReport> {
    let app = LargeApp::deploy_to(hosts).await?;
    let one_release = used_kib(&hosts.all()[0], "/opt/hello").await?;
    let first_vms = vms(hosts).await?;
    let mut report = RunReport::default();

    deploy_edits(&app, "deploy --yes", 1..=MEMORY_AFTER).await?;
    let daemons: anyhow::Result<Vec<u32>> = hosts.all().iter().map(|host| host.main_pid("relupd")).collect();
    report.push(idle_memory("relupd_private_mb", &daemons?).await?);

    deploy_edits(&app, "deploy --yes", MEMORY_AFTER + 1..=DISK_AFTER).await?;
    ensure!(vms(hosts).await? == first_vms, "a VM has restarted");
    let mut fullest = 0.0_f64;
    for host in hosts.all() {
        let kept = host.run(&["ls", "/opt/hello/versions"]).await?.lines().count();
        ensure!(kept == DISK_AFTER + 1, "{} has kept {kept} releases", host.name());
        fullest = fullest.max(used_kib(host, "/opt/hello /var/lib/relupd /var/lib/relupd-app").await?);
    }
    report.push(Figure::at_most("disk_after_100_rollouts", fullest / one_release, "releases", DISK_BOUND));
    Ok(report)
}

pub(super) async fn locally(binaries: &Binaries, directory: &Path) -> anyhow::Result<RunReport> {
    let app = LargeApp::generate(directory, &binaries.relupctl).await?;
    let _stopper = Stopper(&app.checkout);
    let quick = "[env.local]\nupgrade.bake = '0s'\nhealth.interval = '200ms'";
    app.checkout.write(SPEC, &format!("{}\n{quick}\n", app.default_spec))?;
    app.checkout.expect(0, "deploy --local --yes").await?;
    deploy_edits(&app, "deploy --local --yes", 1..=MEMORY_AFTER).await?;
    let daemon = app.checkout.shell(r#"pgrep --oldest --full "relupd [-]-config $HOME/""#).await?.parse()?;
    let mut report = RunReport::default();
    report.push(idle_memory("relupd_private_mb_local", &[daemon]).await?);
    Ok(report)
}

/// Compiles each edit straight into the release, because a hundred full builds would only add minutes.
async fn deploy_edits(app: &LargeApp, command: &str, numbers: RangeInclusive<usize>) -> anyhow::Result<()> {
    for number in numbers {
        app.edit(number).await?;
        let compile =
            format!("elixirc --ignore-module-conflict -o {RELEASE}/lib/hello-1.0.0/ebin {GREETING}");
        app.checkout.shell(&compile).await?;
        let began = monotonic();
        app.deploy_hot(&format!("{command} {RELEASE}")).await?;
        Show::Stdout.confirmed(&format!("deploy {number} took {:.1?}", monotonic().since(began)));
    }
    Ok(())
}

async fn idle_memory(name: &str, daemons: &[u32]) -> anyhow::Result<Figure> {
    sleep(UNTIL_IDLE).await;
    let mut highest = 0.0_f64;
    for daemon in daemons {
        highest = highest.max(Usage::of(*daemon).context("a daemon has exited")?.private_mb);
    }
    Show::Stdout.confirmed(&format!("an idle daemon uses up to {highest:.1} MB"));
    Ok(Figure::memory(name, highest, "MB", MEMORY_BOUND_MB))
}

async fn vms(hosts: &ContainerHosts) -> anyhow::Result<Vec<String>> {
    let mut pids = Vec::new();
    for (_, address) in hosts.apps() {
        pids.push(http::get(address, "/vm").await?.body);
    }
    Ok(pids)
}

async fn used_kib(host: &ContainerHost, places: &str) -> anyhow::Result<f64> {
    Ok(host.run(&["sh", "-c", &format!("du -sc {places} | tail -1 | cut -f1")]).await?.trim().parse()?)
}
