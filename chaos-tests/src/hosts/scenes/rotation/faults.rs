//! Ordinary rotations, started by a remote admin.

use super::apps::Apps;
use crate::choir::PATIENCE;
use crate::ctl::Ctl;
use crate::hosts::rig::ContainerHosts;
use crate::hosts::rig::faults::HostFault;
use crate::report::Show;
use crate::wait;
use anyhow::ensure;
use serde_json::{Value, json};
use std::process::Stdio;

/// Returns the number of API calls that another operator made in the meantime, and of those that failed.
pub(super) async fn without_faults(hosts: &ContainerHosts, ada: &str) -> anyhow::Result<(u64, u64)> {
    let ctl = hosts.ctl(0)?;
    let bob = ctl.add_admin("bob", hosts.directory()).await?;
    let mut rotation = ctl.command(&["--identity", ada, "cluster", "rotate-ca", "--yes"]).spawn()?;
    let (mut calls, mut failed) = (0, 0);
    while rotation.try_wait()?.is_none() {
        let address = format!("{}:7400", hosts.all()[calls % 5].cluster_address());
        let set = ["--identity", &bob, "--address", &address, "app", "secret", "set", "spare", "COUNT"];
        let done = ctl.run_with_input(&set, &calls.to_string()).await;
        (calls, failed) =
            (calls + 1, failed + u64::from(done.inspect_err(|error| eprintln!("{error:#}")).is_err()));
    }
    ensure!(rotation.wait().await?.success(), "the rotation failed");
    ctl.run(&["operator", "revoke", "bob"]).await?;
    Ok((calls as u64, failed))
}

/// The last two hosts take turns to lose their power, so that each step waits. While it does, the leader is killed.
pub(super) async fn at_every_step(
    hosts: &mut ContainerHosts,
    apps: &Apps,
    ada: &str,
    show: Show,
) -> anyhow::Result<()> {
    let mut off = 4;
    HostFault::PowerCut.inject(hosts, off, "").await?;
    let ctl = hosts.ctl(0)?;
    wait::until("there is a leader", PATIENCE, async || ctl.run(&["cluster", "ca"]).await.map(Some)).await?;
    let rotation =
        ctl.command(&["--identity", ada, "cluster", "rotate-ca", "--yes"]).stderr(Stdio::piped()).spawn()?;
    for step in 1..=5 {
        let absent = hosts.all()[off].name().to_owned();
        waits_for(&ctl, step, &absent).await?;
        let leader = hosts.index_of(ctl.status().await?.leader()?)?;
        HostFault::KillDaemon.inject(hosts, leader, "").await?;
        if off == 3 {
            // Its VM boots without the daemon, and so with the certificates of the step before.
            HostFault::PowerCut.heal(hosts, off).await?;
            hosts.all()[1].run(&["systemctl", "restart", "relupd-app@radio"]).await?;
            apps.radio.in_tune().await?;
        }
        // Each must be back, because the next power cut leaves a bare quorum.
        for index in (0..5).filter(|index| *index != off) {
            waits_for(&hosts.ctl(index)?, step, &absent).await?;
        }
        let next = 7 - off;
        if next == 3 && step < 5 {
            hosts.all()[next].run(&["sh", "-c", "systemctl disable --quiet relupd && sync"]).await?;
        }
        if step < 5 {
            HostFault::PowerCut.inject(hosts, next, "").await?;
        }
        match off {
            3 => drop(hosts.all()[off].run(&["systemctl", "enable", "--quiet", "--now", "relupd"]).await?),
            _ => HostFault::PowerCut.heal(hosts, off).await?,
        }
        show.confirmed(&format!("step {step} waited for {absent}, and outlasted its leader"));
        off = next;
    }
    let ended = tokio::time::timeout(PATIENCE, rotation.wait_with_output()).await??;
    let progress = String::from_utf8_lossy(&ended.stderr);
    ensure!(ended.status.success() && progress.contains("waiting for node n4"), "{progress}");
    hosts.wait_until_settled().await?;
    apps.radio.in_tune().await.map(drop)
}

async fn waits_for(ctl: &Ctl, step: u64, node: &str) -> anyhow::Result<()> {
    wait::until(&format!("step {step} waits for {node} alone"), PATIENCE, async || {
        let rotation = &ctl.json::<Value>(&["cluster", "ca"]).await?["rotation"];
        let awaited = (&rotation["waiting_for_nodes"], &rotation["waiting_for_operators"]);
        ensure!(rotation["step"] == step && awaited == (&json!([node]), &json!([])), "{rotation}");
        Ok(Some(()))
    })
    .await
}
