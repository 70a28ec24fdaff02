//! From bare hosts to a cluster with an app, with the commands that hosts.md gives to administrators.

use super::container_hosts::ContainerHosts;
use super::host::ContainerHost;
use super::network::{APP_PORT, PORT, PUBLIC_PORT};
use crate::artifacts::Samples;
use crate::cluster::APP;
use crate::ctl::RolloutJson;
use crate::witness::AppInfo;
use crate::{http, variables, wait};
use anyhow::{Context as _, ensure};
use relupd_sys::clock::monotonic;
use std::fs;
use std::time::Duration;

pub(crate) const MAX_IN_FLIGHT: usize = 1;

/// Failures within one window count as simultaneous. Clients send 200 requests a second.
pub(crate) const WINDOW: Duration = Duration::from_millis(500);

/// Between health checks. Every cell waits for a health result, so this is short.
pub(crate) const SHORT_INTERVAL: &str = "300ms";

/// Path of the package on a host.
const PACKAGE: &str = "/root/relupd.deb";

/// A start, an election and a join, on a busy machine.
const PATIENCE: Duration = Duration::from_secs(60);

#[must_use]
pub fn configuration(host: &ContainerHost) -> String {
    format!(
        "listen = \"{}:{PORT}\"\n\n[node]\nname = \"{}\"\nlabels = {{ role = \"web\" }}\n",
        host.cluster_address(),
        host.name()
    )
}

/// Installs the package, which neither configures nor starts anything.
pub async fn install_package(host: &ContainerHost, package: &std::path::Path) -> anyhow::Result<()> {
    host.copy(package, PACKAGE)?;
    host.run(&["dpkg", "--install", PACKAGE]).await.map(drop)
}

impl ContainerHosts {
    /// Installs and configures every host, and joins them into one cluster. All but the first use the token
    /// in their unit's credential. Returns the longest time from the package to having joined.
    pub async fn form(&self) -> anyhow::Result<Duration> {
        self.form_with(&configuration).await
    }

    /// The same with another configuration.
    pub(crate) async fn form_with(
        &self,
        configuration: &dyn Fn(&ContainerHost) -> String,
    ) -> anyhow::Result<Duration> {
        let first = &self.all()[0];
        install_package(first, self.package()).await?;
        first.write("/etc/relupd/relupd.toml", &configuration(first))?;
        first.run(&["systemctl", "start", "relupd"]).await?;
        first.run(&["relupctl", "cluster", "init"]).await?;
        let mut slowest = Duration::ZERO;
        for host in &self.all()[1..] {
            let begin = monotonic();
            install_package(host, self.package()).await?;
            host.write("/etc/relupd/relupd.toml", &configuration(host))?;
            self.join(host).await?;
            slowest = slowest.max(monotonic().since(begin));
        }
        self.wait_until_settled().await?;
        Ok(slowest)
    }

    /// Starts a configured host with a token, and waits until it has joined.
    pub(crate) async fn join(&self, host: &ContainerHost) -> anyhow::Result<()> {
        let token = self.all()[0].run(&["relupctl", "cluster", "token"]).await?;
        host.write("/etc/relupd/join-token", &token)?;
        host.run(&["chmod", "600", "/etc/relupd/join-token"]).await?;
        host.run(&["systemctl", "start", "relupd"]).await?;
        wait::until(&format!("{} has joined", host.name()), PATIENCE, async || {
            let index = self.index_of(host.name())?;
            let status = self.ctl(index)?.status().await?;
            Ok((!status.cluster.leader.is_empty()).then_some(()))
        })
        .await?;
        host.run(&["rm", "/etc/relupd/join-token"]).await.map(drop)
    }

    /// Does what needs root for the app, on every host.
    pub async fn set_up_app(&self) -> anyhow::Result<()> {
        for host in self.all() {
            host.run(&["relupctl", "app", "setup", APP]).await?;
            host.write(HOST_VARIABLES, &host_variables(COLOUR))?;
            host.write("/etc/nftables.conf", &firewall())?;
            host.run(&["systemctl", "enable", "--quiet", "--now", "nftables"]).await?;
        }
        Ok(())
    }

    /// Pushes releases, applies the spec and rolls out the first release.
    pub async fn install_app(&self, samples: &Samples, versions: &[&str]) -> anyhow::Result<RolloutJson> {
        let ctl = self.ctl(0)?;
        for version in versions {
            ctl.run(&["release", "push", &samples.archive(version).to_string_lossy()]).await?;
        }
        self.apply_spec("auto").await?;
        let rollout = ctl.roll(APP, versions[0]).await?;
        ensure!(rollout.summary.phase == "completed", "the first rollout: {}", rollout.summary.reason);
        Ok(rollout)
    }

    /// `promote` is `auto` or `manual`.
    pub(crate) async fn apply_spec(&self, promote: &str) -> anyhow::Result<()> {
        self.apply(&spec(promote, SHORT_INTERVAL, variables::ENVIRONMENT)).await
    }

    pub(crate) async fn apply(&self, spec: &str) -> anyhow::Result<()> {
        let path = self.directory().join("app.toml");
        fs::write(&path, spec)?;
        self.ctl(0)?.run(&["app", "apply", &path.to_string_lossy()]).await.map(drop)
    }

    /// The app's report about itself, and the start time of its process.
    pub async fn app_info(&self, index: usize) -> anyhow::Result<(AppInfo, u64)> {
        let (name, app) = &self.apps()[index];
        let answer = http::get(*app, "/info").await.with_context(|| format!("on {name}"))?;
        ensure!(answer.status == 200, "the app on {name} answers {}", answer.status);
        let info: AppInfo = serde_json::from_str(&answer.body).context("unexpected answer from /info")?;
        let stat = fs::read_to_string(self.all()[index].path(&format!("/proc/{}/stat", info.os_pid))?)?;
        // Field 22 of proc(5). The fields here begin with the third.
        let fields = stat.rsplit_once(") ").context("unexpected format of /proc/PID/stat")?.1;
        let start_time = fields.split_whitespace().nth(19).and_then(|time| time.parse().ok());
        Ok((info, start_time.context("unexpected format of /proc/PID/stat")?))
    }
}

/// While this file exists, release 0.3.0 fails its health checks.
pub(crate) fn unhealthy_file() -> String {
    format!("/var/lib/relupd-app/{APP}/sick")
}

/// Variables of the app that only its host knows. They win over those of the spec.
pub(crate) const HOST_VARIABLES: &str = "/etc/relupd/apps/shop.env";

/// The host's value for a variable that the spec has, too.
pub(crate) const COLOUR: &str = "host";

/// The content of [`HOST_VARIABLES`].
pub(crate) fn host_variables(colour: &str) -> String {
    format!(
        "LISTEN_IP=0.0.0.0\nPORT={APP_PORT}\nSHOP_SICK_FILE={}\nCOLOUR={colour}\nSHOP_MIGRATION=1\n",
        unhealthy_file()
    )
}

/// It lasts long enough to be broken.
const TASK: &str = r#"
[[task]]
run = ["bin/migrate"]
if_unknown = "again"
"#;

/// `promote` is `auto` or `manual`, `interval` the time between health checks, and `environment` has lines of
/// `[environment]`.
pub(crate) fn spec(promote: &str, interval: &str, environment: &str) -> String {
    format!(
        r#"name = "{APP}"
root = "/opt/{APP}"
user = "{APP}"

[nodes]
labels = {{ role = "web" }}

[service]
kind = "systemd"
stop_grace = "5s"

[environment]
{environment}

[health]
interval = "{interval}"
healthy_after = 2
unhealthy_after = 3
start_grace = "30s"

[[health.check]]
name = "ready"
http = "http://{{{{node.address}}}}:{APP_PORT}/health"
status = 200
timeout = "2s"

[upgrade]
canary = 1
promote = "{promote}"
max_in_flight = {MAX_IN_FLIGHT}
bake = "2s"
permanent = "at-end"
on_failure = "revert"
{TASK}"#
    )
}

/// The example from the package, with these networks. Health checks come from the host itself.
fn firewall() -> String {
    let example = include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/../deploy/examples/relupd.nft"));
    let text = example
        .replace("\"eth1\"", "\"host0\"")
        .replace("10.0.0.0/24", "10.77.0.0/24")
        .replace("# fib daddr", "fib daddr")
        .replace("tcp dport 80 redirect", &format!("tcp dport {PUBLIC_PORT} redirect"));
    debug_assert!(text.contains("10.77.0.0/24"), "the example has changed");
    text
}
