//! A one-off command runs in a VM of its own while a deploy brings a new host variable.

use crate::hosts::rig::ContainerHosts;
use crate::hosts::rig::developer::{Developer, HELLO};
use crate::report::Figure;
use anyhow::{Context as _, ensure};
use std::process::Stdio;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

const ECHO: &str = r#"IO.write(">"); IO.write(IO.read(:line))"#;

pub(super) async fn play(hosts: &ContainerHosts, developer: &mut Developer) -> anyhow::Result<Vec<Figure>> {
    let ctl = hosts.ctl(0)?;
    let mut command = ctl.command(&["run", HELLO, "--raw", "eval", ECHO]);
    let mut command = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
    command.stdout.as_mut().context("no output")?.read_u8().await.context("the command did not start")?;

    for host in hosts.all() {
        host.run(&["sh", "-c", &format!("echo REGION=north >>/etc/relupd/apps/{HELLO}.env")]).await?;
    }
    developer.checkout.configure_at_boot(r#"System.fetch_env!("REGION")"#).await?;
    developer.commit().await?;
    developer.deploy(hosts).await?;
    let region = ctl.run(&["run", HELLO, "/usr/bin/printenv", "REGION"]).await?.stdout;
    ensure!(region == "north\n", "a second command has REGION={region:?}");

    command.stdin.take().context("no input")?.write_all(b"still here\n").await?;
    let ended = command.wait_with_output().await?;
    ensure!(ended.status.success() && ended.stdout == b"still here\n", "the command ended with {ended:?}");
    developer
        .show
        .confirmed("a deploy with a new host variable and a running command did not disturb each other");

    // Later incidents replace the hosts, which then lack the variable.
    developer.checkout.edit("config/runtime.exs", "fetch_env!", "get_env")?;
    developer.commit().await?;
    developer.deploy(hosts).await?;
    Ok(Vec::new())
}
