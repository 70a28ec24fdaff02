//! Installs the sample app `proxied`, and reads the logs that it writes on each host.

use super::client::{DOMAIN, get};
use crate::artifacts::Samples;
use crate::cluster::APP;
use crate::hosts::rig::ContainerHosts;
use crate::hosts::rig::host::ContainerHost;
use crate::wait;
use anyhow::{Context as _, ensure};
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

pub(super) const PATIENCE: Duration = Duration::from_secs(60);

pub(super) const BASE: &str = "1.0.0";
/// Has a relup from [`BASE`].
pub(super) const HOT: &str = "1.1.0";
/// Has no relup.
pub(super) const RESTARTED: &str = "2.0.0";
/// Has no relup, and fails its health checks on the second host.
pub(super) const UNHEALTHY: &str = "3.0.0";

/// The index of the host on which [`UNHEALTHY`] fails its health check.
pub(super) const UNHEALTHY_HOST: usize = 1;

/// A line `start VM` or `stop VM` for each of these events.
pub(super) const VMS_LOG: &str = "vms.log";
/// The id of each request that has reached the app.
pub(super) const REQUESTS_LOG: &str = "requests.log";

const SHORT_INTERVAL: &str = r#"interval = "300ms""#;

/// Forms the cluster unless an earlier scene has done so, starts the proxies, and pushes these versions.
pub(super) async fn prepare(
    hosts: &ContainerHosts,
    samples: &Samples,
    versions: &[&str],
) -> anyhow::Result<()> {
    if !hosts.has_cluster()? {
        hosts.form().await?;
    }
    let setups = hosts.all().iter().map(set_up);
    futures::future::try_join_all(setups).await?;
    let ctl = hosts.ctl(0)?;
    for version in versions {
        ctl.run(&["release", "push", &samples.archive(version).to_string_lossy()]).await?;
    }
    Ok(())
}

/// Pushes these versions, and serves [`BASE`] over plain HTTP.
pub(super) async fn install_behind_proxy(
    hosts: &ContainerHosts,
    samples: &Samples,
    versions: &[&str],
) -> anyhow::Result<()> {
    prepare(hosts, samples, versions).await?;
    hosts.apply(&spec("overlap", &alias(0))).await?;
    let rolled = hosts.ctl(0)?.roll(APP, BASE).await?.summary;
    ensure!(rolled.phase == "completed", "the first rollout is {}: {}", rolled.phase, rolled.reason);
    wait_until_healthy(hosts).await.map(drop)
}

/// The app serves port 80 itself afterwards.
pub(super) async fn install(hosts: &ContainerHosts, samples: &Samples) -> anyhow::Result<()> {
    prepare(hosts, samples, &[BASE, HOT, RESTARTED, UNHEALTHY]).await?;
    hosts.apply(&direct_spec()).await?;
    let rolled = hosts.ctl(0)?.roll(APP, BASE).await?.summary;
    ensure!(rolled.phase == "completed", "the first rollout is {}: {}", rolled.phase, rolled.reason);
    wait_until_healthy(hosts).await?;
    Ok(fs::write(data(&hosts.all()[UNHEALTHY_HOST])?.join(format!("unhealthy-{UNHEALTHY}")), "")?)
}

async fn set_up(host: &ContainerHost) -> anyhow::Result<()> {
    host.run(&["sh", "-c", "echo 80 >/proc/sys/net/ipv4/ip_unprivileged_port_start"]).await?;
    host.run(&["relupctl", "app", "setup", APP, "--proxy"]).await?;
    let socket = host.path("/run/relupd-proxy/master.sock")?;
    let what = format!("the proxy runs on {}", host.name());
    wait::until(&what, PATIENCE, async || Ok(socket.exists().then_some(()))).await
}

/// The app's second domain after this many changes.
pub(super) fn alias(changes: usize) -> String {
    format!("www{changes}.example.com")
}

/// A long `start_grace` would delay the verdict on the unhealthy release.
pub(super) fn spec(restart: &str, alias: &str) -> String {
    format!(
        r#"name = "{APP}"
root = "/opt/{APP}"
user = "{APP}"
service = {{ kind = "systemd", stop_grace = "5s" }}
proxy = {{ domains = ["{DOMAIN}", "{alias}"] }}
environment = {{ PORT = "{{{{app.port}}}}", DATA = "/var/lib/relupd-app/{APP}" }}

[health]
{SHORT_INTERVAL}
start_grace = "10s"
check = [{{ name = "ready", http = "http://127.0.0.1:{{{{app.port}}}}/health", timeout = "10s" }}]

[upgrade]
restart = "{restart}"
bake = "500ms"
"#
    )
}

/// Checks health at the default interval.
pub(super) fn quiet_spec() -> String {
    spec("overlap", &alias(0)).replace(SHORT_INTERVAL, "")
}

fn direct_spec() -> String {
    let spec = spec("stop", "").replace("{{app.port}}", "80").replace("{ PORT", "{ IP = \"0.0.0.0\", PORT");
    Vec::from_iter(spec.lines().filter(|line| !line.starts_with("proxy"))).join("\n")
}

/// Returns the version that each host serves.
pub(super) async fn wait_until_healthy(hosts: &ContainerHosts) -> anyhow::Result<Vec<String>> {
    wait::until("the app is healthy on every host", PATIENCE, async || {
        let mut versions = Vec::new();
        for (name, address) in hosts.apps() {
            // The request comes first: it waits for the end of a hold, when the status may still be the old VM's.
            let version =
                get(address, DOMAIN, "/health").await.with_context(|| format!("on {name}"))?.version;
            let status = hosts.ctl(0)?.status().await?;
            let instance = status.instance(&name, APP)?;
            let is_healthy = instance.health == "healthy" && instance.condition == "clean";
            ensure!(is_healthy && instance.running == version, "relupd reports {instance:?} on {name}");
            versions.push(version);
        }
        Ok(Some(versions))
    })
    .await
}

/// The length and the CRC-32 of an upload, as the app computes them.
pub(super) fn checksum(body: &[u8]) -> String {
    let mut crc = flate2::Crc::new();
    crc.update(body);
    format!("{}-{}", body.len(), crc.sum())
}

/// The app's directory `DATA`, as seen from outside until the host reboots.
pub(super) fn data(host: &ContainerHost) -> anyhow::Result<PathBuf> {
    host.path(&format!("/var/lib/relupd-app/{APP}"))
}

pub(super) fn read_log(data: &Path, name: &str) -> anyhow::Result<String> {
    fs::read_to_string(data.join(name)).with_context(|| format!("cannot read the app's {name}"))
}
