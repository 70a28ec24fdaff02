//! A worker with `instances = 1` and a schedule, through deploys, outages and the replacement of a host. A witness
//! outside the cluster decides whether anything ran twice.

mod outages;
mod runs;
mod witness;
mod worker;

use crate::hosts::rig::developer::{DEPLOY, PATIENCE, set_up};
use crate::hosts::rig::image::Image;
use crate::hosts::rig::install::{configuration, install_package};
use crate::hosts::rig::{ContainerHosts, packages};
use crate::report::{Figure, Show};
use crate::wait;
use anyhow::ensure;
use relupd_core::lease::{STOP_GRACE, TERM};
use tokio::time::sleep;
use worker::{WORKER, Worker};

pub async fn play(hosts: &mut ContainerHosts, image: &Image, show: Show) -> anyhow::Result<Vec<Figure>> {
    ensure!(hosts.all().len() == 3, "this scene needs three hosts; hint: pass --hosts 3");
    let mut worker = Worker::check_out(hosts, show).await?;
    show.heading("One voter, then three");
    grow(hosts, &mut worker).await?;
    show.heading("Deploys");
    deploy(hosts, &mut worker).await?;
    show.heading("An upgrade of relupd");
    let mut figures = vec![upgrade(hosts, &mut worker).await?];
    figures.extend(outages::play(hosts, image, &mut worker).await?);

    worker.expect(hosts, 0, "status").await?;
    worker.expect(hosts, 0, "schedule show tick").await?;
    worker.runs.collect(&hosts.ctl(worker.at)?).await?;
    let events = worker.expect(hosts, 0, "events --last 1000").await?;
    figures.push(Figure::counted("singleton_starts", worker.starts()));
    figures.push(Figure::exactly("singleton_overlaps", worker.witness.overlaps(WORKER), 0));
    figures.extend(worker.runs.figures(&worker.witness, &events)?);
    Ok(figures)
}

async fn grow(hosts: &ContainerHosts, worker: &mut Worker) -> anyhow::Result<()> {
    for host in hosts.all() {
        install_package(host, hosts.package()).await?;
        host.write("/etc/relupd/relupd.toml", &configuration(host))?;
        set_up(host).await?;
    }
    let first = &hosts.all()[0];
    first.run(&["systemctl", "start", "relupd"]).await?;
    first.run(&["relupctl", "cluster", "init"]).await?;
    worker.expect(hosts, 0, DEPLOY).await?;
    worker.wait_until_healthy(hosts, None).await?;

    first.run(&["systemctl", "stop", "relupd"]).await?;
    sleep(TERM + 2 * STOP_GRACE).await;
    ensure!(
        worker.witness.host_of(WORKER).is_some(),
        "with one voter, the worker stopped without the daemon"
    );
    first.run(&["systemctl", "start", "relupd"]).await?;
    for host in &hosts.all()[1..] {
        hosts.join(host).await?;
    }
    wait::until("the cluster has three voters", PATIENCE, async || {
        let nodes = hosts.ctl(0)?.status().await?.cluster.nodes;
        Ok(nodes.iter().all(|node| node.raft_role == "voter").then_some(()))
    })
    .await?;
    ensure!(worker.starts() == 1, "the worker restarted while the cluster grew");
    worker.show.confirmed("the worker ran without the daemon of the only voter, and while the cluster grew");
    Ok(())
}

/// The worker was started without a guard, and keeps the one that it got later until the first restart here.
async fn deploy(hosts: &mut ContainerHosts, worker: &mut Worker) -> anyhow::Result<()> {
    worker.commit().await?;
    worker.expect(hosts, 0, DEPLOY).await?;
    ensure!(worker.starts() == 1, "a hot deploy restarted the worker");
    outages::stop_daemon(hosts, worker).await?;

    worker.expect(hosts, 0, "schedule run slow --detach").await?;
    worker.commit().await?;
    worker.expect(hosts, 0, "deploy --yes --restart").await?;
    worker.expect(hosts, 0, "rollback --yes --watch").await?;
    worker.expect(hosts, 0, "restart --yes --watch").await?;
    ensure!(worker.witness.host_of("slow").is_some(), "the run has ended before the deploys");
    let ctl = hosts.ctl(worker.at)?;
    wait::until("the run has succeeded", PATIENCE, async || {
        Ok(ctl.run(&["schedule", "show", "hello", "slow"]).await?.stdout.contains("succeeded").then_some(()))
    })
    .await?;
    worker.show.confirmed("a run outlasted a deploy, a rollback and a restart");
    Ok(())
}

/// Every daemon restarts, so the leader changes too.
async fn upgrade(hosts: &ContainerHosts, worker: &mut Worker) -> anyhow::Result<Figure> {
    let holder = worker.leave_host(hosts).await?;
    let starts = worker.starts();
    let package = packages::build_package_as(hosts.binaries(), "99.0.0-1", hosts.directory())?;
    let key = hosts.directory().join("key.pem").to_string_lossy().into_owned();
    let ctl = hosts.ctl(worker.at)?;
    ctl.run(&["upgrade", "new-key", &key]).await?;
    let public = ctl.run(&["upgrade", "key", "--key", &key]).await?.stdout;
    for host in hosts.all() {
        host.write("/root/key.pem", &public)?;
        host.run(&["relupctl", "upgrade", "trust", "/root/key.pem"]).await?;
    }
    worker.expect(hosts, 0, &format!("cluster upgrade {} --key {key}", package.display())).await?;
    hosts.all()[holder].run(&["systemctl", "kill", "--signal=KILL", "relupd"]).await?;
    // A lease that was no longer renewed would end now.
    sleep(TERM + STOP_GRACE).await;
    worker.wait_until_healthy(hosts, None).await?;
    Ok(Figure::exactly("singleton_restarts_in_daemon_upgrade", worker.starts() - starts, 0))
}
