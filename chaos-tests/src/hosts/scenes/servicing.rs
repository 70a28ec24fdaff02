//! Host maintenance: drains, crash dumps and disk space.

use crate::artifacts::{ReleaseSeries, Samples};
use crate::cluster::APP;
use crate::hosts::rig::host::ContainerHost;
use crate::hosts::rig::{ContainerHosts, checks, install};
use crate::limit::WaitLimit;
use crate::report::{Figure, Show};
use crate::{http, wait};
use anyhow::ensure;
use relupd_sys::clock::monotonic;
use std::time::Duration;

const PATIENCE: Duration = Duration::from_secs(60);

/// The time that a drain may take in addition to the app's own stop.
const OVERHEAD: WaitLimit = WaitLimit::new(Duration::from_secs(4), 2);

/// The number of hot rollouts after which the disks are measured, with `keep = 5`.
const ROLLOUTS: u32 = 100;

/// What a host may hold once the app has restarted, in releases.
const AFTER_RESTART_BOUND: f64 = 8.0;

/// On fresh hosts.
pub async fn play(hosts: &mut ContainerHosts, samples: &Samples, show: Show) -> anyhow::Result<Vec<Figure>> {
    hosts.form().await?;
    hosts.set_up_app().await?;
    hosts.install_app(samples, &["0.1.0"]).await?;
    crash(hosts, show).await?;
    let mut figures = drain(hosts, show).await?;
    figures.extend(fill(hosts, samples, show).await?);
    Ok(figures)
}

/// The leader is drained, switched off, and comes back.
pub(super) async fn drain(hosts: &mut ContainerHosts, show: Show) -> anyhow::Result<Vec<Figure>> {
    let leader = hosts.wait_until_settled().await?.leader()?.to_owned();
    let index = hosts.index_of(&leader)?;
    let other = hosts.ctl((index + 1) % hosts.all().len())?;
    let unit = format!("relupd-app@{APP}");
    let begun = monotonic();
    other.run(&["node", "drain", &leader]).await?;
    let drained = monotonic().since(begun).as_secs_f64();
    let host = &hosts.all()[index];
    ensure!(host.unit(&unit, "ActiveState").await? == "inactive", "{APP} still runs on {leader}");
    let microseconds =
        async |property| -> anyhow::Result<f64> { Ok(host.unit(&unit, property).await?.parse()?) };
    let stopped = microseconds("InactiveEnterTimestampMonotonic").await?;
    let stopping = microseconds("ActiveExitTimestampMonotonic").await?;
    let overhead = (drained - (stopped - stopping) / 1e6).max(0.0);
    let figure = OVERHEAD.judge("drain_beside_stop_s", Duration::from_secs_f64(overhead)).await?;
    show.confirmed(&format!("{leader} led the cluster and was drained in {drained:.1} s"));

    // Without the daemon, only the host's own files can keep the app down.
    host.run(&["systemctl", "mask", "--quiet", "relupd"]).await?;
    let host = hosts.host_mut(index);
    host.cut_power();
    host.power_on()?;
    host.wait_until_booted().await?;
    let tried = async || Ok(host.journal(&unit).await.contains("is stopped").then_some(()));
    wait::until("the app was not started at boot", PATIENCE, tried).await?;
    ensure!(host.unit(&unit, "ActiveState").await? != "active", "{APP} runs on a drained host");
    host.run(&["systemctl", "unmask", "--quiet", "relupd"]).await?;
    host.run(&["systemctl", "start", "relupd"]).await?;
    hosts.wait_until_settled().await?;
    ensure!(hosts.app_info(index).await.is_err(), "the daemon has started {APP} on a drained host");
    hosts.ctl(index)?.run(&["node", "undrain", &leader]).await?;
    wait::until("the app is back", PATIENCE, async || Ok(hosts.app_info(index).await.ok())).await?;
    show.confirmed("a drained host keeps its apps down when it boots, until the drain ends");
    Ok(vec![figure])
}

/// The daemon can read neither the dump nor the host's variables, yet it reports the dump with their values redacted.
pub(super) async fn crash(hosts: &ContainerHosts, show: Show) -> anyhow::Result<()> {
    let (ctl, file) = (hosts.ctl(1)?, hosts.directory().join("fetched.dump"));
    ensure!(http::get(hosts.apps()[0].1, "/crash/SHOP_SICK_FILE").await.is_err(), "the app did not crash");
    let named = async || {
        Ok(Some(ctl.run(&["events"]).await?.stdout).filter(|shown| shown.contains("wrote crash dump")))
    };
    let events = wait::until("the dump is named", PATIENCE, named).await?;
    ensure!(
        events.contains("gave up with $SHOP_SICK_FILE") && !events.contains(&install::unhealthy_file()),
        "{events}"
    );
    // The dump is complete once the next VM serves.
    wait::until("the app is back", PATIENCE, async || Ok(hosts.app_info(0).await.ok())).await?;
    let list = ctl.run(&["app", "dumps", APP]).await?.stdout;
    let name = list.split_whitespace().last().unwrap_or_default();
    ctl.run(&["app", "dumps", APP, "--fetch", name, "--to", &file.to_string_lossy()]).await?;
    ensure!(std::fs::read(file)?.ends_with(b"=end\n"), "the dump is not whole");
    show.confirmed("a crash dump is named in the events, and was fetched through another host");
    Ok(())
}

/// A host keeps every release that its VM has run, so the disks are measured both before and after a restart.
async fn fill(hosts: &ContainerHosts, samples: &Samples, show: Show) -> anyhow::Result<[Figure; 2]> {
    checks::wait_until_serving(hosts, "0.1.0").await?;
    let spec = install::spec("auto", install::SHORT_INTERVAL, crate::variables::ENVIRONMENT);
    let (spec, _) = spec.split_once("[upgrade]").unwrap_or_default();
    hosts
        .apply(&format!("{spec}[upgrade]\ncanary = 0\nmax_in_flight = 5\nbake = \"10ms\"\nmethod = \"hot\""))
        .await?;
    let used = async |host: &ContainerHost, places: &str| -> anyhow::Result<f64> {
        Ok(host.run(&["sh", "-c", &format!("du -sc {places} | tail -1 | cut -f1")]).await?.trim().parse()?)
    };
    let one = used(&hosts.all()[0], "/opt/shop").await?;
    let (ctl, mut series) = (hosts.ctl(0)?, ReleaseSeries::new(samples).await?);
    for _ in 0..ROLLOUTS {
        let rolled = ctl.roll(APP, &series.push(&ctl).await?).await?.summary;
        ensure!(rolled.phase == "completed", "{} ended {}: {}", rolled.version, rolled.phase, rolled.reason);
    }
    let fullest = async || {
        let mut most = 0.0_f64;
        for host in hosts.all() {
            most = most.max(used(host, "/opt/shop /var/lib/relupd /var/lib/relupd-app").await?);
        }
        anyhow::Ok(most)
    };
    let without_restart = fullest().await?;

    let restarted = ctl.roll_by(&["app", "restart", APP]).await?.summary;
    ensure!(restarted.phase == "completed", "the restart ended {}: {}", restarted.phase, restarted.reason);
    for host in hosts.all() {
        let test = format!(
            "for n in $(seq {}); do test ! -e /opt/shop/releases/1.$n || exit 1; done; \
             test -z \"$(ls /opt/shop/versions/.removed)\"",
            ROLLOUTS - 5
        );
        wait::until("the last removal is over", PATIENCE, async || {
            host.run(&["sh", "-c", &test]).await.map(Some)
        })
        .await?;
    }
    let after_restart = fullest().await?;
    show.confirmed(&format!(
        "{ROLLOUTS} hot rollouts of {one} KiB each leave {without_restart} KiB, and {after_restart} KiB after a restart"
    ));
    Ok([
        Figure::measured("disk_before_a_restart", without_restart / one, "releases"),
        Figure::at_most("disk_after_a_restart", after_restart / one, "releases", AFTER_RESTART_BOUND),
    ])
}
