//! The ways in which an instance ends under systemd, and what relupd says about each.

use super::proxied::{self, UNITS, running_vm, wait_for_state};
use crate::checkout::SPEC;
use crate::hosts::rig::ContainerHosts;
use crate::hosts::rig::developer::{DEPLOY, Developer, HELLO, PATIENCE};
use crate::hosts::rig::host::ContainerHost;
use crate::report::Figure;
use crate::wait;
use anyhow::ensure;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

/// While this file exists, the app takes four seconds to stop, and then appends to it.
const STOPS: &str = "/var/lib/relupd-app/hello/stops";

const RESTART: &str = "restart hello --node n1 --watch";

pub(super) async fn play(hosts: &ContainerHosts, developer: &mut Developer) -> anyhow::Result<Vec<Figure>> {
    let slow_stop = format!(
        r#"use Application

  @impl true
  def prep_stop(_state) do
    if File.exists?("{STOPS}") do
      Process.sleep(4000)
      File.write!("{STOPS}", "x", [:append])
    end
  end"#
    );
    developer.checkout.edit("lib/application.ex", "use Application", &slow_stop)?;
    proxied::enter(hosts, developer).await?;
    let host = &hosts.all()[0];
    stop_slowly(hosts, host, developer).await?;
    cut_short(hosts, host, developer).await?;
    crash(hosts, host, developer).await?;
    proxied::leave(hosts, developer).await?;
    Ok(Vec::new())
}

/// The units' own limit is lowered, so that exceeding it does not take minutes.
async fn stop_slowly(
    hosts: &ContainerHosts,
    host: &ContainerHost,
    developer: &Developer,
) -> anyhow::Result<()> {
    for unit in UNITS {
        let directory = format!("/run/systemd/system/{unit}.d");
        host.run(&["mkdir", "-p", &directory]).await?;
        host.write(&format!("{directory}/short.conf"), "[Service]\nTimeoutStopSec=2s\n")?;
    }
    host.run(&["systemctl", "daemon-reload"]).await?;
    host.run(&["install", "--mode=666", "/dev/null", STOPS]).await?;
    for _slot in UNITS {
        let (before, _) = running_vm(host).await?;
        let output = developer.expect(hosts, 0, RESTART).await?;
        ensure!(!output.contains("killed"), "{before} was killed:\n{output}");
        ensure!(running_vm(host).await?.0 != before, "the restart did not change the slot");
    }
    let stops = host.run(&["cat", STOPS]).await?;
    ensure!(stops == "xx", "only {} of two instances finished their work", stops.len());
    developer.show.confirmed("`stop_grace` held in both slots, beyond the units' own limit");
    Ok(())
}

async fn cut_short(
    hosts: &ContainerHosts,
    host: &ContainerHost,
    developer: &Developer,
) -> anyhow::Result<()> {
    developer.checkout.edit(SPEC, "[upgrade]", "[service]\nstop_grace = '1s'\n[upgrade]\ndrain = '1s'")?;
    developer.expect(hosts, 0, DEPLOY).await?;
    restart_with_open_request(hosts, host, developer, "`upgrade.drain`").await?;
    developer.checkout.edit(SPEC, "drain = '1s'\nrestart = \"overlap\"", "hold_drain = '1s'")?;
    developer.expect(hosts, 0, DEPLOY).await?;
    restart_with_open_request(hosts, host, developer, "`upgrade.hold_drain`").await?;
    host.run(&["rm", STOPS]).await?;
    let events = developer.expect(hosts, 0, "events").await?;
    ensure!(!events.contains("went down"), "a restart by relupd counts as a crash:\n{events}");
    developer.show.confirmed("restarts that cut off a request and killed the VM named the keys to raise");
    Ok(())
}

async fn restart_with_open_request(
    hosts: &ContainerHosts,
    host: &ContainerHost,
    developer: &Developer,
    key: &str,
) -> anyhow::Result<()> {
    let mut visitor = TcpStream::connect((host.public_address(), 80)).await?;
    visitor.write_all(b"GET /endless HTTP/1.1\r\nhost: example.com\r\n\r\n").await?;
    tokio::time::timeout(PATIENCE, visitor.read_u8()).await??;
    let output = developer.expect(hosts, 0, RESTART).await?;
    for part in ["1 request was still open", key, "`service.stop_grace`"] {
        ensure!(output.contains(part), "the restart does not say {part}:\n{output}");
    }
    Ok(())
}

async fn crash(hosts: &ContainerHosts, host: &ContainerHost, developer: &Developer) -> anyhow::Result<()> {
    let (unit, _) = running_vm(host).await?;
    for note in ["killed by signal 9", "killed by signal 9, 2 times", "killed by signal 9, 3 times"] {
        wait::until("a VM runs", PATIENCE, async || running_vm(host).await.map(Some)).await?;
        host.run(&["systemctl", "kill", "--signal=KILL", unit]).await?;
        let shown = wait_for_note(hosts, note).await?;
        ensure!(!shown.contains("last output"), "output cannot explain a kill:\n{shown}");
    }
    wait_for_state(hosts, host, "healthy").await?;
    developer.show.confirmed("crashes were counted, with the cause that systemd saw");
    Ok(())
}

async fn wait_for_note(hosts: &ContainerHosts, note: &str) -> anyhow::Result<String> {
    wait::until(&format!("a note says {note}"), PATIENCE, async || {
        let shown = hosts.ctl(0)?.run(&["app", "show", HELLO]).await?.stdout;
        ensure!(shown.contains(note), "{shown}");
        Ok(Some(shown))
    })
    .await
}
