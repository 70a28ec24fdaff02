//! Takes the worker's host away in each way, and the quorum.

use super::worker::{WORKER, Worker};
use crate::hosts::rig::ContainerHosts;
use crate::hosts::rig::developer::{PATIENCE, set_up};
use crate::hosts::rig::faults::HostFault;
use crate::hosts::rig::image::Image;
use crate::hosts::rig::install::{configuration, install_package};
use crate::limit::WaitLimit;
use crate::report::Figure;
use crate::wait;
use anyhow::ensure;
use relupd_sys::clock::monotonic;
use std::time::Duration;

/// It includes the minute that the lease takes to expire.
const MOVED: WaitLimit = WaitLimit::new(Duration::from_secs(90), 0);

pub(super) async fn play(
    hosts: &mut ContainerHosts,
    image: &Image,
    worker: &mut Worker,
) -> anyhow::Result<Vec<Figure>> {
    let moved = suffer(hosts, worker, HostFault::PowerCut).await?;
    let figure = MOVED.judge("singleton_moved_s", moved).await?;
    suffer(hosts, worker, HostFault::Partition).await?;
    disable_watchdog(hosts, worker).await?;
    suffer(hosts, worker, HostFault::PauseDaemon).await?;
    let drained = drain(hosts, worker).await?;
    replace(hosts, image, worker).await?;
    lose_quorum(hosts, worker).await?;
    Ok(vec![figure, Figure::seconds("singleton_drained_s", drained)])
}

/// Returns how long it took until the worker was healthy on another host.
async fn suffer(
    hosts: &mut ContainerHosts,
    worker: &mut Worker,
    fault: HostFault,
) -> anyhow::Result<Duration> {
    worker.show.heading(&format!("{fault:?}"));
    let holder = worker.leave_host(hosts).await?;
    let (starts, begin) = (worker.starts(), monotonic());
    fault.inject(hosts, holder, "").await?;
    worker.wait_until_healthy(hosts, Some(holder)).await?;
    let moved = monotonic().since(begin);
    worker.expect(hosts, 0, "status").await?;
    fault.heal(hosts, holder).await?;
    worker.leave_host(hosts).await?;
    ensure!(worker.starts() == starts + 1, "the worker started again when its old host returned");
    worker.show.confirmed(&format!("the worker moved in {moved:.0?}, and stayed"));
    Ok(moved)
}

/// systemd would otherwise restart a frozen daemon before its lease ends.
async fn disable_watchdog(hosts: &ContainerHosts, worker: &mut Worker) -> anyhow::Result<()> {
    let host = &hosts.all()[worker.leave_host(hosts).await?];
    host.run(&["mkdir", "-p", "/run/systemd/system/relupd.service.d"]).await?;
    host.write("/run/systemd/system/relupd.service.d/watchdog.conf", "[Service]\nWatchdogSec=0\n")?;
    host.run(&["systemctl", "daemon-reload"]).await?;
    host.run(&["systemctl", "restart", "relupd"]).await.map(drop)
}

pub(super) async fn stop_daemon(hosts: &ContainerHosts, worker: &mut Worker) -> anyhow::Result<()> {
    let holder = worker.leave_host(hosts).await?;
    let host = &hosts.all()[holder];
    host.run(&["systemctl", "kill", "--signal=KILL", "relupd"]).await?;
    host.run(&["systemctl", "stop", "relupd"]).await?;
    worker.wait_until_healthy(hosts, Some(holder)).await?;
    host.run(&["systemctl", "start", "relupd"]).await?;
    worker.leave_host(hosts).await?;
    worker.show.confirmed("the worker moved from a host whose daemon was dead");
    Ok(())
}

async fn drain(hosts: &ContainerHosts, worker: &mut Worker) -> anyhow::Result<Duration> {
    worker.show.heading("A drain");
    let holder = worker.leave_host(hosts).await?;
    let (name, begin) = (hosts.all()[holder].name(), monotonic());
    worker.expect(hosts, 0, &format!("node drain {name}")).await?;
    worker.wait_until_healthy(hosts, Some(holder)).await?;
    let moved = monotonic().since(begin);
    worker.expect(hosts, 0, &format!("node undrain {name}")).await?;
    Ok(moved)
}

/// The operator takes the host for dead, but it is only cut off, and still runs the worker.
async fn replace(hosts: &mut ContainerHosts, image: &Image, worker: &mut Worker) -> anyhow::Result<()> {
    // New hosts get their token from the first.
    if worker.leave_host(hosts).await? == 0 {
        drain(hosts, worker).await?;
    }
    worker.show.heading("A replacement");
    let holder = worker.leave_host(hosts).await?;
    let name = hosts.all()[holder].name().to_owned();
    HostFault::Partition.inject(hosts, holder, "").await?;
    worker.expect(hosts, 0, &format!("node remove {name} --yes --force")).await?;
    worker.expect(hosts, 0, "status").await?;
    worker.wait_until_healthy(hosts, Some(holder)).await?;

    hosts.reinstall(holder, image).await?;
    let host = &hosts.all()[holder];
    install_package(host, hosts.package()).await?;
    host.write("/etc/relupd/relupd.toml", &configuration(host))?;
    set_up(host).await?;
    hosts.join(host).await
}

async fn lose_quorum(hosts: &ContainerHosts, worker: &mut Worker) -> anyhow::Result<()> {
    worker.show.heading("A lost quorum");
    worker.at = worker.leave_host(hosts).await?;
    let ctl = hosts.ctl(worker.at)?;
    wait::until("the cluster has three voters", PATIENCE, async || {
        Ok(ctl.status().await?.cluster.nodes.iter().all(|node| node.raft_role == "voter").then_some(()))
    })
    .await?;
    let others = Vec::from_iter([1, 2].map(|step| &hosts.all()[(worker.at + step) % 3]));
    for host in &others {
        host.run(&["systemctl", "stop", "relupd"]).await?;
    }
    let is_at_work = |wanted: bool| (worker.witness.host_of(WORKER).is_some() == wanted).then_some(());
    wait::until("the worker has stopped", PATIENCE, async || Ok(is_at_work(false))).await?;
    let status = ctl.try_run(&["status"]).await?;
    ensure!(status.stdout.contains("--without-lease"), "the status names no remedy:\n{}", status.stdout);
    worker.expect(hosts, 0, "app start --without-lease").await?;
    wait::until("the worker is at work", PATIENCE, async || Ok(is_at_work(true))).await?;

    let starts = worker.starts();
    for host in others {
        host.run(&["systemctl", "start", "relupd"]).await?;
    }
    worker.leave_host(hosts).await?;
    ensure!(worker.starts() == starts, "the worker restarted when the quorum returned");
    worker.show.confirmed("the worker stopped without a quorum, started on request, and kept running");
    Ok(())
}
