//! relupd as a contestant, in each of its ways to upgrade.

use super::upgrades::{Contestant, FIRST, START_GRACE, UNHEALTHY_HOST, apps_on};
use crate::artifacts::Samples;
use crate::cluster::APP;
use crate::hosts::rig::{ContainerHosts, install};
use anyhow::ensure;
use std::fs;
use std::net::SocketAddr;

/// What relupd's ways differ in.
#[derive(Clone, Copy, Debug)]
pub(super) struct Way {
    /// The app's variable `PORT`, and the port of its health check.
    port: &'static str,
    /// The last lines of the spec, beginning within `[upgrade]`.
    lines: &'static str,
}

pub(super) const HOT: Way = Way { port: "4000", lines: r#"method = "hot""# };

pub(super) const RESTART: Way = Way { lines: r#"method = "restart""#, ..HOT };

pub(super) const OVERLAP: Way = Way {
    port: "{{app.port}}",
    lines: r#"method = "restart"
restart = "overlap"

[listen]
address = "0.0.0.0:4000"
by = "socket"
ports = [4001, 4002]"#,
};

pub(super) struct Relupd<'a> {
    hosts: &'a ContainerHosts,
    samples: &'a Samples,
}

impl<'a> Relupd<'a> {
    pub(super) async fn install(
        hosts: &'a ContainerHosts,
        samples: &'a Samples,
        way: Way,
    ) -> anyhow::Result<Self> {
        hosts.form().await?;
        for host in hosts.all() {
            host.run(&["relupctl", "app", "setup", APP]).await?;
        }
        let path = hosts.directory().join("app.toml");
        fs::write(&path, spec(way))?;
        hosts.ctl(0)?.run(&["app", "apply", &path.to_string_lossy()]).await?;
        let relupd = Self { hosts, samples };
        ensure!(relupd.upgrade(FIRST).await?, "cannot install {FIRST}");
        hosts.all()[UNHEALTHY_HOST].write(&install::unhealthy_file(), "")?;
        Ok(relupd)
    }
}

impl Contestant for Relupd<'_> {
    fn apps(&self) -> Vec<(String, SocketAddr)> {
        apps_on(self.hosts)
    }

    async fn upgrade(&self, version: &str) -> anyhow::Result<bool> {
        let ctl = self.hosts.ctl(0)?;
        ctl.run(&["release", "push", &self.samples.archive(version).to_string_lossy()]).await?;
        let ended = ctl.roll(APP, version).await?.summary;
        let is_judged = matches!(ended.phase.as_str(), "completed" | "reverted");
        ensure!(is_judged, "the rollout of {version} is {}: {}", ended.phase, ended.reason);
        Ok(ended.phase == "completed")
    }
}

/// As for the others: a host is done with its first healthy answer, and has ten seconds for that after a
/// start. So there is no bake.
fn spec(Way { port, lines }: Way) -> String {
    let (unhealthy, start_grace) = (install::unhealthy_file(), START_GRACE.as_secs());
    format!(
        r#"name = "{APP}"
root = "/opt/{APP}"
user = "{APP}"

[service]
kind = "systemd"
stop_grace = "5s"

[environment]
LISTEN_IP = "0.0.0.0"
PORT = "{port}"
SHOP_SICK_FILE = "{unhealthy}"

[health]
interval = "200ms"
healthy_after = 1
unhealthy_after = 3
start_grace = "{start_grace}s"

[[health.check]]
http = "http://127.0.0.1:{port}/health"
timeout = "2s"

[upgrade]
max_in_flight = 1
bake = "0s"
{lines}
"#
    )
}
