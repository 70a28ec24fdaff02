//! Certificates outlast a CA that fails, a leader that dies during an order, and the loss of every host.

use super::ca::{Behaviour, RETRY_AFTER, TestCa};
use super::site::{self, ELSEWHERE, REACHABLE, WITHOUT_ADDRESS, wait_for_certificate};
use crate::artifacts::Samples;
use crate::cluster::APP;
use crate::hosts::rig::{ContainerHosts, checks};
use crate::hosts::scenes::proxy::app::{BASE, PATIENCE};
use crate::hosts::scenes::proxy::tls::Trust;
use crate::hosts::scenes::recovery::{BACKUP, boot_fresh, make_backup, replace};
use crate::report::Show;
use crate::wait;
use anyhow::ensure;
use relupd_sys::clock::wall;

pub(super) async fn play(
    hosts: &mut ContainerHosts,
    samples: &Samples,
    ca: &mut TestCa,
    trust: &Trust,
    show: Show,
) -> anyhow::Result<()> {
    let (ctl, served) = (hosts.ctl(0)?, site::served(hosts, trust, &REACHABLE).await?);
    ca.behave(Behaviour::Down).await?;
    site::renew(&ctl).await?;
    for domain in [WITHOUT_ADDRESS, ELSEWHERE] {
        wait_for_certificate(&ctl, domain, |found| found.text.contains("cannot reach the CA")).await?;
    }
    let rolled = ctl.roll_by(&["app", "restart", APP, "--node", "n1"]).await?.summary;
    ensure!(rolled.phase == "completed", "the restart is {}: {}", rolled.phase, rolled.reason);
    show.confirmed("a CA that is down is reported, and fails no rollout");

    // Only the other domain may order during the next step.
    ca.behave(Behaviour::LimitsOrders).await?;
    let spec = site::spec();
    hosts.apply(&spec.replace(&format!("{WITHOUT_ADDRESS:?}, "), "")).await?;
    let asked = wall() + RETRY_AFTER;
    site::renew(&ctl).await?;
    let limited =
        wait_for_certificate(&ctl, ELSEWHERE, |found| found.text.contains("too many new orders")).await?;
    ensure!(limited.retry_at >= Some(asked), "Retry-After is ignored: {limited:?}");
    site::renew(&ctl).await?;
    show.confirmed("a CA that limits the rate sets the time of the next attempt");

    Box::pin(kill_leader_during_order(hosts, ca, trust)).await?;
    show.confirmed(
        "the next leader completes the order of one that has died, and the CA issues one certificate",
    );

    let counts = ca.counts()?;
    hosts.ctl(0)?.run(&["cluster", "rotate-ca", "--yes"]).await?;
    Box::pin(lose_all_hosts(hosts, samples)).await?;
    // The catch-up has just reported the new hosts as ready, so there is no waiting here.
    ensure!(site::served(hosts, trust, &REACHABLE).await? == served, "the certificates have changed");
    wait_for_certificate(&hosts.ctl(0)?, ELSEWHERE, |found| found.retry_at == limited.retry_at).await?;
    ensure!(ca.counts()? == counts, "the CA got another order");
    show.confirmed("new hosts serve the same certificates after a rotation, a recovery and a restore; the back-off holds");
    Ok(())
}

async fn kill_leader_during_order(
    hosts: &mut ContainerHosts,
    ca: &mut TestCa,
    trust: &Trust,
) -> anyhow::Result<()> {
    let leader = hosts.index_of(hosts.wait_until_settled().await?.leader()?)?;
    let other = (leader + 1) % hosts.all().len();
    TestCa::point(WITHOUT_ADDRESS, &[hosts.all()[other].public_address()])?;
    ca.behave(Behaviour::Stalls).await?;
    let expected = ca.counts()?.map(|count| count + 1);
    hosts.apply(&site::spec()).await?;
    wait::until("the CA has issued the certificate", PATIENCE, async || {
        Ok((ca.counts()? == expected).then_some(()))
    })
    .await?;
    hosts.host_mut(leader).cut_power();
    ca.behave(Behaviour::Normal).await?;
    wait_for_certificate(&hosts.ctl(other)?, WITHOUT_ADDRESS, |found| found.state == "valid").await?;
    ensure!(
        ca.counts()? == expected,
        "the CA has {:?} orders and certificates, not {expected:?}",
        ca.counts()?
    );
    let host = hosts.host_mut(leader);
    host.power_on()?;
    host.wait_until_booted().await?;
    hosts.wait_until_settled().await?;
    site::wait_until_served(hosts, trust, &[WITHOUT_ADDRESS], &[]).await.map(drop)
}

/// Two hosts are lost, the third recovers the cluster and makes a backup, and is lost too.
async fn lose_all_hosts(hosts: &mut ContainerHosts, samples: &Samples) -> anyhow::Result<()> {
    let wipe = "systemctl stop relupd 'relupd-app*'; rm -rf /var/lib/relupd-proxy/* /opt/shop/*; relupctl app setup shop; sync";
    for index in [1, 2] {
        hosts.all()[index].run(&["sh", "-ec", wipe]).await?;
        hosts.host_mut(index).cut_power();
    }
    let recover = ["relupctl", "cluster", "recover", "--yes", "--lost", "n2", "--lost", "n3"];
    wait::until("the cluster is recovered", PATIENCE, async || hosts.all()[0].run(&recover).await.map(Some))
        .await?;
    let backup =
        wait::until("the backup is made", PATIENCE, async || make_backup(hosts, 0).await.map(Some)).await?;
    hosts.all()[0].run(&["sh", "-ec", wipe]).await?;
    hosts.host_mut(0).cut_power();

    boot_fresh(hosts, 0).await?;
    let host = &hosts.all()[0];
    host.copy(&backup, BACKUP)?;
    let restore = ["relupctl", "cluster", "restore", BACKUP, "--keep-operators", "all"];
    wait::until("the cluster is restored", PATIENCE, async || host.run(&restore).await.map(Some)).await?;
    let (ctl, archive) = (hosts.ctl(0)?, samples.archive(BASE).to_string_lossy().into_owned());
    wait::until("the release is pushed", PATIENCE, async || {
        ctl.run(&["release", "push", &archive]).await.map(Some)
    })
    .await?;
    for index in [1, 2] {
        replace(hosts, index, 0, None).await?;
    }
    hosts.wait_until_settled().await?;
    checks::wait_until_caught_up(&ctl, BASE).await
}
