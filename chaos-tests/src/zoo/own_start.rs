//! Starts a release with its own script, in a unit as one would write it without relupd, and compares the VM
//! with the one that relupd starts.

use crate::hosts::rig::host::ContainerHost;
use crate::{http, wait};
use anyhow::{Context as _, ensure};
use relupd_core::spec::BIND_VARIABLE;
use relupd_otp::launcher::proc::StartedVm;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

/// Variables that systemd sets for each unit.
const OF_SYSTEMD: [&str; 7] = [
    "CREDENTIALS_DIRECTORY",
    "INVOCATION_ID",
    "JOURNAL_STREAM",
    "MEMORY_PRESSURE_WATCH",
    "MEMORY_PRESSURE_WRITE",
    "STATE_DIRECTORY",
    "SYSTEMD_EXEC_PID",
];

const PATIENCE: Duration = Duration::from_secs(60);

pub(super) async fn observe_vm(host: &ContainerHost, unit: &str, tree: &str) -> anyhow::Result<StartedVm> {
    let pid = host.unit(unit, "MainPID").await?.parse()?;
    let read = |path: &str| std::fs::read(host.path(path).map_err(std::io::Error::other)?);
    let mut seen = StartedVm::look(read, pid, Path::new(tree))
        .with_context(|| format!("cannot observe the VM of {unit}"))?;
    seen.environment.retain(|name, _| !OF_SYSTEMD.contains(&name.as_str()) && name != BIND_VARIABLE);
    // relupd keeps the release's distribution off the public network.
    if let Some(at) = seen.arguments.iter().position(|argument| argument == "inet_dist_use_interface") {
        seen.arguments.drain(at - 1..=at + 1);
    }
    Ok(seen)
}

/// Unpacks the archive on the host, and starts the release with its own script, on the app's port.
pub(super) async fn start_with_own_script(
    host: &ContainerHost,
    app: (&str, SocketAddr),
    archive: &str,
    command: &str,
) -> anyhow::Result<StartedVm> {
    let (name, address) = app;
    let (tree, unit) = (format!("/opt/own/{name}"), format!("own-{name}"));
    host.run(&["mkdir", "-p", &tree]).await?;
    host.run(&["tar", "xzf", archive, "-C", &tree]).await?;
    host.run(&["chown", "-R", &format!("{name}:"), &tree]).await?;
    let program = format!("{tree}/bin/{name}");
    let properties = [
        format!("--unit={unit}"),
        format!("--uid={name}"),
        format!("--property=EnvironmentFile=/etc/relupd/apps/{name}.env"),
        format!("--property=WorkingDirectory=/var/lib/relupd-app/{name}"),
        "--property=LimitNOFILE=65536".to_owned(),
        // As in relupd's own units: other apps need epmd.
        "--property=KillMode=process".to_owned(),
        "--property=ExecStopPost=/usr/bin/relupd end-leftovers".to_owned(),
    ];
    let mut run = vec!["systemd-run", "--quiet"];
    run.extend(properties.iter().map(String::as_str).chain([program.as_str()]).chain(command.split(' ')));
    host.run(&run).await?;
    let answers = wait::until(&format!("{name}, started by its own script, answers"), PATIENCE, async || {
        let answer = http::get(address, "/").await?;
        Ok((answer.status == 200).then_some(()))
    })
    .await;
    let seen = observe_vm(host, &unit, &tree).await;
    host.try_run(&["systemctl", "stop", &unit]).await?;
    answers.with_context(|| format!("started by {program} {command}"))?;
    seen
}

/// Differences between both VMs, one a line.
pub(super) fn differences(own: &StartedVm, ours: &StartedVm) -> Vec<String> {
    let mut found = Vec::new();
    let mut compare = |what: &str, own: String, ours: String| {
        if own != ours {
            found.push(format!("{what}: {own} with its own script, {ours} with relupd"));
        }
    };
    compare("arguments", format!("{:?}", own.arguments), format!("{:?}", ours.arguments));
    compare("limits", format!("{:?}", own.limits), format!("{:?}", ours.limits));
    compare("configuration", own.configuration.clone(), ours.configuration.clone());
    for name in own.environment.keys().chain(ours.environment.keys()) {
        let [own, ours] = [own, ours].map(|seen| format!("{:?}", seen.environment.get(name)));
        compare(&format!("${name}"), own, ours);
    }
    found.dedup();
    found
}

pub(super) fn expect_vm(seen: &StartedVm) -> anyhow::Result<()> {
    ensure!(seen.arguments.iter().any(|argument| argument == "-boot"), "not a VM: {:?}", seen.arguments);
    Ok(())
}
