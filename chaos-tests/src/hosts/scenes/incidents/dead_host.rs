//! The leader's host is off during a rollback, and then during a deploy. Each time it returns and catches up.

use crate::hosts::rig::ContainerHosts;
use crate::hosts::rig::developer::{DEPLOY, Developer, PATIENCE, break_next_start, start_load};
use crate::limit::WaitLimit;
use crate::load::LoadRecord;
use crate::report::Figure;
use crate::wait;
use anyhow::ensure;
use relupd_sys::clock::monotonic;
use std::time::Duration;

/// How much longer a rollback may take with a dead host than without.
const RATIO_BOUND: f64 = 1.2;

/// It includes the build.
const STOP: WaitLimit = WaitLimit::new(Duration::from_secs(12), 20);

/// A table names every host, so a result must also use one of these words about a dead one.
const LEFT_OUT: [&str; 5] = ["skip", "left out", "without", "unreachable", "catch"];

pub(super) async fn play(
    hosts: &mut ContainerHosts,
    developer: &mut Developer,
) -> anyhow::Result<Vec<Figure>> {
    let mut figures = during_rollback(hosts, developer).await?;
    figures.extend(during_deploy(hosts, developer).await?);
    Ok(figures)
}

/// Both rollbacks are hot, undo the same kind of change, and return to the same release.
async fn during_rollback(
    hosts: &mut ContainerHosts,
    developer: &mut Developer,
) -> anyhow::Result<Vec<Figure>> {
    let earlier = developer.deployed;
    developer.commit().await?;
    developer.deploy(hosts).await?;
    let (all_alive, _, control) = roll_back(hosts, developer, earlier).await?;
    developer.wait_until_recovered(hosts).await?;

    developer.commit().await?;
    developer.deploy(hosts).await?;
    let dead = leader(hosts).await?;
    let name = cut_power(hosts, developer, dead).await?;
    let (one_dead, output, record) = roll_back(hosts, developer, earlier).await?;
    check_named(&output, &name)?;
    bring_back(hosts, developer, dead).await?;
    developer.show.confirmed(&format!("a rollback went on without {name}, which returned and caught up"));
    let limit = WaitLimit::new(all_alive.mul_f64(RATIO_BOUND), 1);
    Ok(vec![
        Figure::seconds("rollback_with_all_hosts_s", all_alive),
        limit.judge("rollback_with_dead_host_s", one_dead).await?,
        Figure::exactly("requests_lost_in_rollbacks", lost(&control) + lost(&record), 0),
    ])
}

async fn during_deploy(hosts: &mut ContainerHosts, developer: &mut Developer) -> anyhow::Result<Vec<Figure>> {
    let dead = leader(hosts).await?;
    break_next_start(&hosts.all()[dead]).await?;
    let name = cut_power(hosts, developer, dead).await?;
    developer.commit().await?;
    let load = start_load(hosts)?;
    let begin = monotonic();
    let stopped = developer.expect(hosts, 1, DEPLOY).await?;
    let took = monotonic().since(begin);
    developer.check_answers(hosts).await?;
    let (commands, output) = developer.deploy_by_hints(hosts, Some(stopped)).await?;
    developer.check_answers(hosts).await?;
    let record = load.stop().await?;
    check_named(&output, &name)?;
    bring_back(hosts, developer, dead).await?;
    developer.show.confirmed(&format!(
        "a deploy stopped for {name}, and its hint worked; {name} returned with a release that cannot start, and caught up"
    ));
    Ok(vec![
        STOP.judge("deploy_stops_for_dead_host_s", took).await?,
        Figure::exactly("commands_to_deploy_with_dead_host", commands, 2),
        Figure::exactly("requests_lost_in_deploy_with_dead_host", lost(&record), 0),
    ])
}

/// Returns how long the command took, its output, and the requests meanwhile.
async fn roll_back(
    hosts: &ContainerHosts,
    developer: &mut Developer,
    to: u32,
) -> anyhow::Result<(Duration, String, LoadRecord)> {
    let load = start_load(hosts)?;
    let begin = monotonic();
    let output = developer.expect(hosts, 0, "rollback hello --yes --watch").await?;
    let took = monotonic().since(begin);
    developer.deployed = to;
    developer.check_answers(hosts).await?;
    let record = load.stop().await?;
    ensure!(record.requests() > 0, "there was no load");
    Ok((took, output, record))
}

fn lost(record: &LoadRecord) -> u64 {
    record.failures().len() as u64 + record.counters_lost()
}

fn check_named(output: &str, name: &str) -> anyhow::Result<()> {
    let names_it = |line: &str| line.contains(name) && LEFT_OUT.iter().any(|word| line.contains(word));
    ensure!(output.lines().any(names_it), "the result does not say that {name} was left out:\n{output}");
    Ok(())
}

async fn leader(hosts: &ContainerHosts) -> anyhow::Result<usize> {
    hosts.index_of(hosts.wait_until_settled().await?.leader()?)
}

/// Connects the developer to another host, and waits until `status` there shows the loss. Returns the host's name.
async fn cut_power(
    hosts: &mut ContainerHosts,
    developer: &mut Developer,
    index: usize,
) -> anyhow::Result<String> {
    hosts.host_mut(index).cut_power();
    developer.at = (index + 1) % hosts.all().len();
    let (name, ctl) = (hosts.all()[index].name(), hosts.ctl(developer.at)?);
    wait::until(&format!("{name} is dead, and another node leads"), PATIENCE, async || {
        let status = ctl.status().await?;
        let is_dead = status.cluster.nodes.iter().any(|node| node.name == name && node.liveness == "dead");
        Ok((is_dead && status.leader()? != name).then_some(()))
    })
    .await?;
    Ok(name.to_owned())
}

async fn bring_back(hosts: &mut ContainerHosts, developer: &Developer, index: usize) -> anyhow::Result<()> {
    let load = start_load(hosts)?;
    let host = hosts.host_mut(index);
    host.power_on()?;
    host.wait_until_booted().await?;
    developer.wait_until_recovered(hosts).await?;
    let record = load.stop().await?;
    ensure!(lost(&record) == 0, "the catch-up disturbed other hosts: {:?}", record.failures().first());
    Ok(())
}
