//! Drives the sample apps `choir` and `radio`, and checks their Erlang cluster by the messages that their nodes
//! exchange.

use crate::artifacts::CHOIR_SOURCES;
use crate::cluster::{LocalCluster, listen_by_socket};
use crate::ctl::Ctl;
use crate::{http, wait};
use anyhow::{Context as _, ensure};
use serde::Deserialize;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::process::Command;

/// Longer than OTP takes to give up a silent connection.
pub const PATIENCE: Duration = Duration::from_secs(120);

/// A node's report about itself.
#[derive(Clone, Debug, Deserialize)]
pub struct Voice {
    pub node: String,
    pub version: String,
    pub pid: u32,
    /// Other nodes.
    pub sees: usize,
    /// Messages that never came.
    pub lost: i64,
    heard: BTreeMap<String, u64>,
}

#[derive(Clone, Debug)]
pub struct Choir {
    /// `choir` or `radio`.
    pub app: &'static str,
    pub ctl: Ctl,
    /// Where its nodes answer.
    pub nodes: Vec<SocketAddr>,
    /// For its spec.
    pub directory: PathBuf,
    /// The spec's first lines, which end within `[environment]`.
    pub head: String,
    /// Ports of the two slots, if it takes its socket from relupd.
    pub slots: Option<[u16; 2]>,
}

impl Choir {
    /// `environment`: more lines of `[environment]`.
    pub fn on(cluster: &LocalCluster, app: &'static str, environment: &str) -> anyhow::Result<Self> {
        let directory = cluster.directory().to_owned();
        let root = format!("{}/{{{{node.id}}}}/{app}", directory.display());
        Ok(Self {
            app,
            ctl: cluster.ctl(0),
            nodes: cluster
                .apps_at(cluster.another_app_port()?)
                .into_iter()
                .map(|(_, address)| address)
                .collect(),
            head: format!(
                "root = \"{root}\"\n[environment]\nLANG = \"C.UTF-8\"\nLISTEN_IP = \"{{{{node.address}}}}\"\n{environment}"
            ),
            directory,
            slots: None,
        })
    }

    /// Pushes 1.0.0 and 1.1.0, and applies a spec with these lines of `[distribution]`.
    pub async fn prepare(&self, archives: &Path, distribution: &str) -> anyhow::Result<()> {
        let file = |name: String| archives.join(name).to_string_lossy().into_owned();
        for version in ["1.0.0", "1.1.0"] {
            self.ctl.run(&["release", "push", &file(format!("{}-{version}.tar.gz", self.app))]).await?;
        }
        self.apply(distribution).await?;
        let appup = file(format!("{}.appup", self.app));
        self.ctl
            .run(&[
                "release", "relup", "--name", self.app, "--from", "1.0.0", "--to", "1.1.0", "--appup", &appup,
            ])
            .await
            .map(drop)
    }

    pub async fn apply(&self, distribution: &str) -> anyhow::Result<()> {
        self.apply_with(distribution, "").await
    }

    /// With more lines of `[upgrade]`.
    pub async fn apply_with(&self, distribution: &str, upgrade: &str) -> anyhow::Result<()> {
        let (app, head, port) = (self.app, &self.head, self.nodes[0].port());
        let path = self.directory.join(format!("{app}.toml"));
        // Without a mode, the tests mean the release's own distribution.
        let mode = if distribution.contains("mode") { "" } else { "mode = \"release\"\n" };
        let quick = "[health]\ninterval = \"200ms\"\n[upgrade]\nbake = \"500ms\"";
        let port = match self.slots {
            None => format!("PORT = \"{port}\""),
            Some(ports) => format!("PORT = \"{{{{app.port}}}}\"\n{}", listen_by_socket(port, ports)),
        };
        std::fs::write(
            &path,
            format!(
                "name = \"{app}\"\n{head}\n{port}\n{quick}\n{upgrade}\n[distribution]\n{mode}{distribution}"
            ),
        )?;
        self.ctl.run(&["app", "apply", &path.to_string_lossy()]).await.map(drop)
    }

    /// To this version, or to the spec's settings alone.
    pub async fn roll(&self, version: Option<&str>) -> anyhow::Result<()> {
        let plan = match version {
            Some(version) => self.ctl.plan(self.app, version).await?,
            None => self.ctl.plan_settings(self.app).await?,
        };
        let rolled = self.ctl.carry_out(&plan).await?.summary;
        ensure!(rolled.phase == "completed", "{} ended {}: {}", self.app, rolled.phase, rolled.reason);
        Ok(())
    }

    /// `command` starts a rollout.
    pub async fn roll_by(&self, command: &[&str]) -> anyhow::Result<()> {
        let rolled = self.ctl.roll_by(&[command, &[self.app]].concat()).await?.summary;
        ensure!(rolled.phase == "completed", "{command:?} ended {}: {}", rolled.phase, rolled.reason);
        Ok(())
    }

    pub async fn ask(&self, node: usize, path: &str) -> anyhow::Result<String> {
        Ok(http::get_within(self.nodes[node], path, PATIENCE).await?.body)
    }

    pub async fn voices(&self) -> anyhow::Result<Vec<Voice>> {
        let mut voices = Vec::new();
        for node in &self.nodes {
            voices.push(serde_json::from_str(&http::get(*node, "/").await?.body)?);
        }
        Ok(voices)
    }

    /// Waits until each node sees exactly the others, and has got a new message from each.
    pub async fn in_tune(&self) -> anyhow::Result<Vec<Voice>> {
        let mut before: Option<Vec<Voice>> = None;
        wait::until(&format!("all nodes of {} are connected", self.app), PATIENCE, async || {
            let now = self.voices().await?;
            let before = before.get_or_insert_with(|| now.clone());
            let hears_all = |(ear, earlier): (&Voice, &Voice)| {
                ear.sees + 1 == now.len()
                    && now.iter().all(|other| ear.heard.get(&other.node) != earlier.heard.get(&other.node))
            };
            ensure!(now.iter().zip(&*before).all(hears_all), "{now:?}");
            Ok(Some(now))
        })
        .await
    }

    /// Hot up and back without losing a message, and then through a restart. Starts and ends on 1.0.0.
    pub async fn roll_around(&self) -> anyhow::Result<()> {
        let kept = |voices: &[Voice]| voices.iter().map(|voice| (voice.pid, voice.lost)).collect::<Vec<_>>();
        let before = self.in_tune().await?;
        self.roll(Some("1.1.0")).await?;
        ensure!(self.in_tune().await?.iter().all(|voice| voice.version == "1.1.0"));
        self.roll_by(&["rollback"]).await?;
        let back = self.in_tune().await?;
        ensure!(
            kept(&back) == kept(&before),
            "a VM has restarted, or lost messages: {before:?}, then {back:?}\n{}",
            self.ctl.try_run(&["rollout", "show", self.app, "--verbose"]).await?.stdout
        );
        self.roll_by(&["app", "restart"]).await?;
        let after = self.in_tune().await?;
        ensure!(
            after.iter().zip(&before).all(|(now, then)| now.node == then.node && now.version == "1.0.0"),
            "{after:?}"
        );
        Ok(())
    }

    /// Waits until the certificates that the VMs have now have expired, and has them reconnect.
    pub async fn outlive_certificates(&self) -> anyhow::Result<()> {
        let listed: serde_json::Value = self.ctl.json(&["app", "peers", self.app]).await?;
        let end =
            |peer: &serde_json::Value| peer["certificate_until"].as_str()?.parse::<jiff::Timestamp>().ok();
        let last = listed["peers"]
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(end)
            .max()
            .context("no certificate")?;
        let is_over =
            async || Ok((relupd_sys::clock::wall().as_second() > last.as_second() + 1).then_some(()));
        wait::until("the certificates have expired", PATIENCE, is_over).await?;
        self.ask(0, "/disconnect").await?;
        self.in_tune().await.map(drop)
    }
}

/// The number of these ports that admit a client with the cookie in `peer_list`. See `knock.escript` for `how`.
pub async fn let_in(how: impl AsRef<Path>, peer_list: &Path, ports: &[SocketAddr]) -> anyhow::Result<u64> {
    let mut command = Command::new("escript");
    command.arg(Path::new(CHOIR_SOURCES).join("knock.escript")).arg(how.as_ref()).arg(peer_list);
    let told = command
        .args(ports.iter().flat_map(|port| [port.ip().to_string(), port.port().to_string()]))
        .output()
        .await?;
    String::from_utf8_lossy(&told.stdout).parse().with_context(|| format!("{told:?}"))
}
