//! Installs, starts and moves the daemon on one host.

use super::facts::{Node, Status, state_directory};
use super::package::Package;
use super::shell::Shell;
use crate::error::Context as _;
use relupd_core::{bail, ensure, message};
use std::net::SocketAddr;
use std::time::Duration;
use toml_edit::{DocumentMut, value};

const INSTALL: &str = concat!(include_str!("scripts/apt.sh"), include_str!("scripts/install.sh"));

const MOVE: &str = include_str!("scripts/move.sh");

/// One script, so that no interruption can come between the two and lose the old address.
const MOVE_AND_FORWARD: &str =
    concat!(include_str!("scripts/move.sh"), "shift\n", include_str!("scripts/forward.sh"));

/// An election takes seconds, and so does the search for a node that has moved.
const LEADER_TRIES: u32 = 120;
const LEADER_PAUSE: Duration = Duration::from_millis(500);

pub(crate) async fn install(shell: &Shell, Package { bytes, version, .. }: &Package) -> anyhow::Result<()> {
    let installed = shell.run(INSTALL, &[&bytes.len().to_string()], bytes).await;
    let missing = installed.context(message!(
        "cannot install the package"; hint: "check its free space, and that apt-get works there"
    ))?;
    shell.report(&format!("installed relupd {version}"));
    if !missing.trim().is_empty() {
        let warning = message!(
            "warning: cannot install {}", missing.trim();
            hint: "deploy windows need tzdata, and HTTPS needs ca-certificates, so install them there with apt-get"
        );
        shell.report(&warning.lines(""));
    }
    Ok(())
}

/// Starts a daemon that is in no cluster. An existing relupd.toml is kept.
pub(crate) async fn start(shell: &Shell, configuration: &str) -> anyhow::Result<()> {
    let status = shell.run(include_str!("scripts/start.sh"), &[configuration], &[]).await;
    let status = status.context(message!("cannot start relupd"; hint: "see `journalctl -u relupd` there"))?;
    // Its configuration may name another state directory, or a join token.
    let Status { cluster_id, .. } = serde_json::from_str(&status)?;
    ensure!(cluster_id.is_empty(), "once started, relupd reported that it is in cluster {cluster_id}");
    Ok(())
}

/// Leaves the daemon stopped. Apps and the proxy keep running.
pub(crate) async fn set_state_aside(shell: &Shell, configuration: &str) -> anyhow::Result<()> {
    let moved =
        shell.run(include_str!("scripts/set-aside.sh"), &[&state_directory(configuration)], &[]).await;
    let directory = moved.context("cannot set its old state aside")?;
    shell.report(&format!("moved its old state to {}", directory.trim()));
    Ok(())
}

pub(crate) async fn status(shell: &Shell) -> anyhow::Result<Status> {
    let status = shell.relupctl(&["--output=json", "cluster", "status"], &[]).await;
    Ok(serde_json::from_str(&status.with_context(|| format!("cannot query {}", shell.host))?)?)
}

pub(crate) async fn move_to(
    shell: &Shell,
    configuration: &str,
    from: SocketAddr,
    to: SocketAddr,
) -> anyhow::Result<()> {
    let configuration = listening_on(configuration, to)?.to_string();
    let arguments = [&*configuration.len().to_string(), &from.to_string(), &to.to_string()];
    let script = if from.ip().is_loopback() { MOVE_AND_FORWARD } else { MOVE };
    let moved = shell.run(script, &arguments, configuration.as_bytes()).await;
    moved.with_context(|| format!("cannot move relupd to {to}"))?;
    shell.report(&format!("moved relupd to {to}"));
    Ok(())
}

pub(crate) async fn forward(shell: &Shell, from: SocketAddr, to: SocketAddr) -> anyhow::Result<()> {
    let forwarded =
        shell.run(include_str!("scripts/forward.sh"), &[&from.to_string(), &to.to_string()], &[]).await;
    forwarded.map(drop).with_context(|| format!("cannot forward {from} to relupd"))
}

/// Waits until the node has a leader, and the cluster has recorded this address, which join tokens contain.
pub(crate) async fn wait_until_known_at(shell: &Shell, address: SocketAddr) -> anyhow::Result<()> {
    let is_known = |status: Status| {
        let is_own = |node: &Node| node.id == status.this_node && node.address == address;
        !status.leader.is_empty() && status.nodes.iter().any(is_own)
    };
    for _ in 0..LEADER_TRIES {
        if status(shell).await.is_ok_and(is_known) {
            return Ok(());
        }
        tokio::time::sleep(LEADER_PAUSE).await;
    }
    bail!("relupd has not reached its cluster from {address}"; hint: "see `journalctl -u relupd` there")
}

/// A relupd.toml with another address. Its comments and other keys are kept.
pub(crate) fn listening_on(configuration: &str, address: SocketAddr) -> anyhow::Result<DocumentMut> {
    let mut document: DocumentMut = configuration.parse()?;
    document["listen"] = value(address.to_string());
    document.remove("interface");
    Ok(document)
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Stdio};

    /// apt installs relupd's package, and others only if there is a mirror.
    const HOST: &str = r#"
        apt_get() { case $* in *.deb) ;; *) [ -n "$MIRROR" ] && echo "$*" >>installed;; esac; }
        dpkg() { grep -qs "$2" installed && echo 'Status: install ok installed'; }"#;

    #[test]
    fn time_zones_and_public_cas_are_installed_or_reported_missing() {
        for (mirror, missing) in [("yes", ""), ("", "ca-certificates tzdata ")] {
            let host = tempfile::tempdir().unwrap();
            let script = format!("{HOST}\n{}", super::INSTALL.replace("apt-get", "apt_get"));
            let mut sh = Command::new("sh");
            sh.args(["-ec", &script, "sh", "0"]).current_dir(host.path()).env("MIRROR", mirror);
            let output = sh.stdin(Stdio::null()).output().unwrap();
            assert!(output.status.success(), "{output:?}");
            assert_eq!(String::from_utf8_lossy(&output.stdout), missing);
        }
    }
}
