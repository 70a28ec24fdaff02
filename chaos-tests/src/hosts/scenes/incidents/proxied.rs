//! Moves the developer's app behind the proxy for one incident.

use crate::checkout::SPEC;
use crate::hosts::rig::ContainerHosts;
use crate::hosts::rig::developer::{self, DEPLOY, Developer, HELLO, PATIENCE};
use crate::hosts::rig::host::ContainerHost;
use crate::wait;
use anyhow::bail;

pub(super) const UNITS: [&str; 2] = ["relupd-app@hello.service", "relupd-app-b@hello.service"];

/// What `relupctl init` writes for a web app, with a shorter bake. The incidents test commands, so relupd replaces no instance.
const BEHIND_PROXY: &str = r#"name = "hello"
environment = { PASSWORD = "{{secret.PASSWORD}}" }

[health]
restart_after = "never"
check = [{ http = "http://127.0.0.1:{{app.port}}/health" }]

[proxy]

[upgrade]
restart = "overlap"
bake = "1s"
"#;

pub(super) async fn enter(hosts: &ContainerHosts, developer: &mut Developer) -> anyhow::Result<()> {
    for host in hosts.all() {
        host.run(&["relupctl", "app", "setup", HELLO, "--proxy"]).await?;
    }
    developer.checkout.write(SPEC, BEHIND_PROXY)?;
    developer.commit().await?;
    developer.expect(hosts, 0, DEPLOY).await.map(drop)
}

pub(super) async fn leave(hosts: &ContainerHosts, developer: &mut Developer) -> anyhow::Result<()> {
    developer.checkout.write(SPEC, &developer::spec())?;
    developer.commit().await?;
    developer.deploy(hosts).await
}

/// The unit that runs the app, and the VM's pid on its host.
pub(super) async fn running_vm(host: &ContainerHost) -> anyhow::Result<(&'static str, String)> {
    for unit in UNITS {
        let pid = host.unit(unit, "MainPID").await?;
        if pid != "0" {
            return Ok((unit, pid));
        }
    }
    bail!("no VM runs on {}", host.name())
}

pub(super) async fn wait_for_state(
    hosts: &ContainerHosts,
    host: &ContainerHost,
    state: &str,
) -> anyhow::Result<()> {
    wait::until(&format!("the instance is {state}"), PATIENCE, async || {
        let status = hosts.ctl(0)?.status().await?;
        Ok((status.instance(host.name(), HELLO)?.state == state).then_some(()))
    })
    .await
}
