//! A cluster at its limit of listed names, each with a certificate.

use super::cluster::{self, Sites, Visit, domains};
use super::listed::{CUSTOMER, numbered};
use crate::hosts::rig::ContainerHosts;
use crate::hosts::scenes::proxy::app::PATIENCE;
use crate::hosts::scenes::proxy::https::ca::TestCa;
use crate::hosts::scenes::recovery::{BACKUP, boot_fresh, make_backup, replace};
use crate::report::{Figure, Show};
use crate::wait;
use crate::witness::Usage;
use anyhow::{Context as _, ensure};
use relupd_core::listed::MAX_NAMES;
use relupd_sys::clock::monotonic;
use serde_json::json;
use std::time::Duration;
use tokio::time::sleep;

const FEW: usize = 5;
const MEMORY_BOUND_MB: f64 = 100.0;

/// Daemons return memory and close unused connections within this time.
const CALM: Duration = Duration::from_secs(20);
const MEASURED: Duration = Duration::from_secs(120);

const ORDERS_PATIENCE: Duration = Duration::from_mins(40);

/// What an idle daemon uses. Each is the highest of all hosts.
#[derive(Clone, Copy)]
pub(super) struct IdleCost {
    cpu_seconds: f64,
    rss_mb: f64,
}

pub(super) async fn measure_few(hosts: &ContainerHosts, sites: &Sites) -> anyhow::Result<IdleCost> {
    TestCa::point_all_others(sites.addresses[2])?;
    Box::pin(certify(hosts, sites, FEW, 0)).await?;
    idle_cost(hosts).await
}

pub(super) async fn play(
    hosts: &mut ContainerHosts,
    sites: &Sites,
    few: IdleCost,
    show: Show,
) -> anyhow::Result<Vec<Figure>> {
    hosts.apply(&cluster::spec("shop", 100_000)).await?;
    let began = monotonic();
    Box::pin(certify(hosts, sites, MAX_NAMES, 3)).await?;
    let certified = monotonic().since(began);
    let status = hosts.ctl(0)?.run(&["status"]).await?.stdout;
    ensure!(status.contains("lists 3 more than the cluster's limit of 5000 names"), "{status}");
    show.confirmed("5,000 names have certificates, and further ones are refused");

    let many = idle_cost(hosts).await?;
    let began = monotonic();
    domains(hosts, &[]).await?;
    let listed = monotonic().since(began);
    let reloaded = reload(hosts, sites).await?;
    let joined = Box::pin(restore_and_join(hosts, sites)).await?;
    show.confirmed("a backup restores every certificate, and a joining host serves them without an order");
    Ok(vec![
        Figure::cost("listed_idle_cpu_ratio", many.cpu_seconds / few.cpu_seconds, "times").with_target(2.0),
        Figure::memory("listed_daemon_rss_mb", many.rss_mb, "MB", MEMORY_BOUND_MB),
        Figure::measured("few_listed_daemon_rss_mb", few.rss_mb, "MB"),
        Figure::seconds("listed_certified_s", certified),
        Figure::seconds("listed_domains_command_s", listed),
        Figure::seconds("listed_reload_s", reloaded),
        Figure::seconds("listed_joined_host_serves_s", joined),
    ])
}

/// Lists this many names and `beyond` further ones, and waits until every host serves the former over HTTPS.
async fn certify(hosts: &ContainerHosts, sites: &Sites, count: usize, beyond: usize) -> anyhow::Result<()> {
    let names = Vec::from_iter([CUSTOMER.to_owned()].into_iter().chain(numbered(count - 1 + beyond)));
    sites.list(hosts, &json!(names).to_string())?;
    domains(hosts, &["--refresh"]).await?;
    let are_certified = async || {
        sleep(CALM / 4).await;
        let valid = certified(hosts).await?;
        ensure!(valid == count, "{valid} names have a certificate");
        Ok(Some(()))
    };
    wait::until("every name has a certificate", ORDERS_PATIENCE, are_certified).await?;
    for name in names[..count].iter().step_by(count / FEW) {
        sites.wait_for(Visit::to(name, "/page"), "shop /page").await?;
    }
    Ok(())
}

async fn certified(hosts: &ContainerHosts) -> anyhow::Result<usize> {
    Ok(domains(hosts, &[])
        .await?
        .iter()
        .filter(|domain| domain.listed && domain.certificate == "valid")
        .count())
}

async fn idle_cost(hosts: &ContainerHosts) -> anyhow::Result<IdleCost> {
    let sample = || {
        let usages = hosts
            .all()
            .iter()
            .map(|host| Usage::of(host.main_pid("relupd")?).context("the daemon has exited"));
        usages.collect::<anyhow::Result<Vec<_>>>()
    };
    sleep(CALM).await;
    let before = sample()?;
    sleep(MEASURED).await;
    let after = sample()?;
    let used = before.iter().zip(&after).map(|(before, after)| after.cpu_seconds - before.cpu_seconds);
    Ok(IdleCost {
        cpu_seconds: used.fold(0.0, f64::max),
        rss_mb: after.iter().map(|usage| usage.rss_mb).fold(0.0, f64::max),
    })
}

/// How long a change of a spec takes to reach every proxy, which then reads all certificates again.
async fn reload(hosts: &ContainerHosts, sites: &Sites) -> anyhow::Result<Duration> {
    let began = monotonic();
    hosts.apply(&cluster::spec("blog", 0).replace("\"/blog\"", "\"/blog\", \"/news\"")).await?;
    sites.wait_for(Visit::to(crate::hosts::scenes::proxy::client::DOMAIN, "/news"), "blog /news").await?;
    let took = monotonic().since(began);
    sites.expect(Visit::to(CUSTOMER, "/page"), "shop /page").await?;
    Ok(took)
}

/// Returns the time from the join until the new host has every certificate. It runs no app.
async fn restore_and_join(hosts: &mut ContainerHosts, sites: &Sites) -> anyhow::Result<Duration> {
    let backup = make_backup(hosts, 0).await?;
    let counts = sites.ca.counts()?;
    for index in 0..hosts.all().len() {
        hosts.host_mut(index).cut_power();
    }
    boot_fresh(hosts, 0).await?;
    let first = &hosts.all()[0];
    first.copy(&backup, BACKUP)?;
    let restore = ["relupctl", "cluster", "restore", BACKUP, "--keep-operators", "all"];
    wait::until("the cluster is restored", PATIENCE, async || first.run(&restore).await.map(Some)).await?;
    let restored =
        wait::until("the cluster responds", PATIENCE, async || certified(hosts).await.map(Some)).await?;
    ensure!(restored == MAX_NAMES, "the backup has {restored} certificates");

    // The host keeps its other disk, and with it the files that it is about to get.
    boot_fresh(hosts, 2).await?;
    let third = &hosts.all()[2];
    third
        .run(&[
            "sh",
            "-ec",
            "cd /var/lib/relupd-proxy; : >listed.certificates; find . -name '*.listed' -delete",
        ])
        .await?;
    third.run(&["systemctl", "restart", "relupd-proxy"]).await?;
    ensure!(
        sites.trust.certificate(sites.addresses[2], CUSTOMER).await.is_err(),
        "the host has kept a certificate"
    );
    hosts.host_mut(2).cut_power();
    replace(hosts, 2, 0, None).await?;
    let began = monotonic();
    for name in numbered(MAX_NAMES - 1).step_by(50) {
        let is_served = async || sites.trust.certificate(sites.addresses[2], &name).await.map(Some);
        wait::until(&format!("the new host has the certificate of {name}"), PATIENCE * 5, is_served).await?;
    }
    let took = monotonic().since(began);
    ensure!(sites.ca.counts()? == counts, "certificates were ordered again");
    Ok(took)
}
