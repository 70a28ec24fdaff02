//! The fifth host is compromised, an old backup of the first has leaked, and the fourth is off.

use super::apps::Apps;
use crate::artifacts::CHOIR_SOURCES;
use crate::choir::{PATIENCE, let_in};
use crate::hosts::rig::ContainerHosts;
use crate::hosts::rig::faults::HostFault;
use crate::intruder::{Loot, add_node, api_let_in, nodes_let_in};
use crate::report::Show;
use crate::wait;
use anyhow::{Context as _, ensure};
use relupd_core::state::ClusterState;
use relupd_sys::clock::wall;
use serde_json::Value;
use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Stdio;
use tokio::io::AsyncReadExt as _;
use tokio::process::Command;

/// Returns how often anything from before was let in.
pub(super) async fn play(
    hosts: &mut ContainerHosts,
    apps: &Apps,
    ada: &str,
    show: Show,
) -> anyhow::Result<u64> {
    let (ctl, taken, directory) = (hosts.ctl(0)?, hosts.ctl(4)?, hosts.directory().to_owned());
    let (backup, disk) = (Loot::take(&ctl).await?, Loot::take(&taken).await?);
    let (eve, spare_token) = (taken.add_admin("eve", &directory).await?, taken.token().await?);
    let forged_ada = directory.join("forged");
    Command::new("cp").arg("-r").arg(ada).arg(&forged_ada).status().await?;
    disk.reissue(&forged_ada, wall(), true)?;
    let forged_node = disk.forge_node(backup.identity.node)?;
    let nodes =
        [forged_node, backup.identity.clone(), disk.identity.clone(), add_node(&taken.token().await?).await?];
    let roster = directory.join("old-roster");
    fs::copy(hosts.all()[0].path("/opt/choir/versions/.roster")?, &roster)?;
    let doors: Vec<SocketAddr> =
        hosts.all()[..3].iter().map(|host| (host.cluster_address(), 7410).into()).collect();
    let attempts = async |state: &ClusterState| {
        let mut admitted = vec![
            let_in(&roster, &roster, &doors).await?,
            api_let_in(&ctl, Path::new(&eve), state).await?,
            backup.opens(state),
        ];
        for node in &nodes {
            admitted.push(nodes_let_in(node, state).await?);
        }
        anyhow::Ok(admitted)
    };
    let control = attempts(&backup.state).await?;
    ensure!(!control.contains(&0), "an attempt fails even before the CA is replaced: {control:?}");
    let mut connected = stay_connected(&roster, doors[1]).await?;

    HostFault::PowerCut.inject(hosts, 3, "").await?;
    wait::until("there is a leader", PATIENCE, async || ctl.run(&["cluster", "ca"]).await.map(Some)).await?;
    let keep = ["--keep-nodes", "n1,n2,n3,n4", "--keep-operators", "ada"];
    let replaced: Value =
        ctl.json(&[&["cluster", "rotate-ca", "--now", "--yes"][..], &keep].concat()).await?;
    let exposed = replaced["exposed"].to_string();
    ensure!(exposed.contains("PASSWORD") && replaced["absent_nodes"][0] == "n4", "{replaced}");
    let stayed = tokio::time::timeout(PATIENCE, connected.wait()).await.is_err();

    HostFault::PowerCut.heal(hosts, 3).await?;
    let (absent, fingerprint) = (hosts.ctl(3)?, replaced["fingerprint"].as_str().context("no fingerprint")?);
    wait::until("n4 has started", PATIENCE, async || absent.status().await.map(Some)).await?;
    absent.expect_refusal(&["cluster", "rejoin"]).await?;
    ctl.expect_refusal(&["--identity", ada, "operator", "list", "--timeout", "10s"]).await?;
    absent.run(&["cluster", "rejoin", "--ca", fingerprint]).await?;
    ctl.run(&["--identity", ada, "cluster", "rejoin", "--ca", fingerprint]).await?;
    ctl.run(&["--identity", ada, "status"]).await?;
    hosts.all()[3].run(&["systemctl", "restart", "relupd-app@radio"]).await?;
    apps.radio.in_tune().await?;
    show.confirmed(
        "after --now, an absent host and an operator came back by the fingerprint, and only by it",
    );

    let state = Loot::take(&ctl).await?.state;
    let mut admitted = attempts(&state).await?;
    admitted.extend([
        api_let_in(&ctl, &forged_ada, &state).await?,
        add_node(&spare_token).await.is_ok().into(),
        stayed.into(),
    ]);
    show.say(&format!("let in before: {control:?}; after: {admitted:?}"));
    Ok(admitted.iter().sum())
}

/// A node that exits when its connection is closed.
async fn stay_connected(roster: &Path, door: SocketAddr) -> anyhow::Result<tokio::process::Child> {
    let mut knock = Command::new("escript");
    knock.arg(Path::new(CHOIR_SOURCES).join("knock.escript")).args([roster, roster]).env("STAY", "1");
    knock.args([door.ip().to_string(), door.port().to_string()]).stdout(Stdio::piped()).kill_on_drop(true);
    let mut child = knock.spawn()?;
    ensure!(child.stdout.as_mut().context("no output")?.read_u8().await? == b'+', "it did not connect");
    Ok(child)
}
