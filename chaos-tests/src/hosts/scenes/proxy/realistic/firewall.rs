//! Checks from the public network that ufw denies by default and limits ssh.

use crate::hosts::rig::host::ContainerHost;
use crate::hosts::scenes::proxy::app::PATIENCE;
use crate::report::Figure;
use crate::wait;
use anyhow::{Context as _, bail, ensure};
use std::io::ErrorKind;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::timeout;

/// No rule mentions this port.
const PORT: u16 = 5432;

/// ufw drops packets silently, so only a timeout shows it. This one includes a retransmission.
const SILENCE: Duration = Duration::from_secs(2);

/// `ufw limit` refuses the sixth connection within 30 seconds.
const SSH_LIMIT: u64 = 5;

pub(super) async fn check(host: &ContainerHost) -> anyhow::Result<Figure> {
    expect_blocked_until_allowed(host).await?;
    host.run(&["systemctl", "start", "ssh"]).await?;
    let accepted = connections_until_refused(host).await?;
    Ok(Figure::exactly("ufw_ssh_connections_accepted", accepted, SSH_LIMIT))
}

async fn expect_blocked_until_allowed(host: &ContainerHost) -> anyhow::Result<()> {
    let listen = format!("--listen=0.0.0.0:{PORT}");
    host.run(&["systemd-run", "--unit=listener", "systemd-socket-activate", "--accept", &listen, "true"])
        .await?;
    let connect = || timeout(SILENCE, TcpStream::connect((host.public_address(), PORT)));
    let attempt = connect().await;
    ensure!(attempt.is_err(), "ufw does not drop packets for port {PORT} on {}: {attempt:?}", host.name());

    // This shows that the timeout had no other cause.
    host.run(&["ufw", "allow", &PORT.to_string()]).await?;
    wait::until("the allowed port accepts a connection", PATIENCE, async || Ok(Some(connect().await??)))
        .await?;
    host.run(&["systemctl", "stop", "listener"]).await.map(drop)
}

async fn connections_until_refused(host: &ContainerHost) -> anyhow::Result<u64> {
    for accepted in 0..=SSH_LIMIT {
        let attempt = timeout(PATIENCE, TcpStream::connect((host.public_address(), 22))).await;
        match attempt.context("the ssh port does not respond")? {
            Ok(_) => {}
            Err(error) if error.kind() == ErrorKind::ConnectionRefused => return Ok(accepted),
            Err(error) => return Err(error).context("cannot connect to the ssh port"),
        }
    }
    bail!("ufw does not limit ssh on {}; check that the kernel has the module xt_recent", host.name())
}
