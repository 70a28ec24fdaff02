//! Hosts that were off for longer than their certificates live. Only the daemons' clocks move.

use crate::choir::PATIENCE;
use crate::hosts::rig::ContainerHosts;
use crate::hosts::rig::clock_faults::set_clock;
use crate::report::Show;
use crate::wait;
use anyhow::{Context as _, ensure};
use serde_json::Value;

/// The fifth host has been removed.
const MEMBERS: [usize; 4] = [0, 1, 2, 3];

pub(super) async fn play(hosts: &ContainerHosts, show: Show) -> anyhow::Result<()> {
    let before = nodes(hosts).await?;
    systemctl(hosts, &MEMBERS, "stop").await?;
    start_on_day(hosts, &MEMBERS, 40).await?;
    rejoin(hosts, &MEMBERS, 40).await?;
    show.confirmed("a whole cluster came back after 40 days");

    let learner =
        nodes(hosts).await?.into_iter().find(|node| node["raft_role"] == "learner").context("no learner")?;
    let learner = hosts.index_of(learner["name"].as_str().unwrap_or_default())?;
    let others: Vec<usize> = MEMBERS.into_iter().filter(|index| *index != learner).collect();
    systemctl(hosts, &MEMBERS, "stop").await?;
    start_on_day(hosts, &others, 60).await?;
    rejoin(hosts, &others, 60).await?;
    systemctl(hosts, &others, "stop").await?;
    start_on_day(hosts, &MEMBERS, 72).await?;
    rejoin(hosts, &[learner], 72).await?;
    let ids = |nodes: &[Value]| Vec::from_iter(nodes.iter().map(|node| node["id"].clone()));
    ensure!(ids(&nodes(hosts).await?) == ids(&before), "a node has changed its identity");
    let set = ["app", "secret", "set", "choir", "PASSWORD", "--output", "json"];
    let unchanged = hosts.ctl(0)?.run_with_input(&set, "correct horse").await?;
    ensure!(
        serde_json::from_str::<Value>(&unchanged.stdout)?["unchanged"] == true,
        "a secret was lost: {unchanged:?}"
    );
    show.confirmed("a learner came back after 32 days, and the cluster still has its nodes and secrets");
    Ok(())
}

async fn systemctl(hosts: &ContainerHosts, which: &[usize], verb: &str) -> anyhow::Result<()> {
    for index in which {
        hosts.all()[*index].run(&["systemctl", verb, "relupd"]).await?;
    }
    Ok(())
}

async fn start_on_day(hosts: &ContainerHosts, which: &[usize], day: i64) -> anyhow::Result<()> {
    for index in which {
        set_clock(&hosts.all()[*index], &format!("+{day}d")).await?;
    }
    systemctl(hosts, which, "start").await
}

/// Also waits until each of the nodes has a certificate from that day on record.
async fn rejoin(hosts: &ContainerHosts, which: &[usize], day: i64) -> anyhow::Result<()> {
    let at_least = relupd_sys::clock::wall() + jiff::SignedDuration::from_hours(24 * (day + 29));
    for index in which {
        let (ctl, name) = (hosts.ctl(*index)?, hosts.all()[*index].name());
        ctl.run(&["cluster", "rejoin"]).await?;
        wait::until(&format!("{name} has renewed its certificate"), PATIENCE, async || {
            let shown: Value = ctl.json(&["cluster", "status"]).await?;
            let own = shown["nodes"].as_array().into_iter().flatten().find(|node| node["name"] == name);
            let until =
                own.and_then(|own| own["certificate_expires_at"].as_str()).context("no certificate")?;
            Ok((until.parse::<jiff::Timestamp>()? > at_least).then_some(()))
        })
        .await?;
    }
    Ok(())
}

async fn nodes(hosts: &ContainerHosts) -> anyhow::Result<Vec<Value>> {
    let mut status: Value = hosts.ctl(0)?.json(&["cluster", "status"]).await?;
    Ok(serde_json::from_value(status["nodes"].take())?)
}
