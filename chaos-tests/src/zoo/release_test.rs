//! Tests one release on a host.

use super::builder::ReleaseBuilder;
use super::clients::{AppClients, ClientResults, HealthServer};
use super::own_start;
use super::release::{ExpectedMethod, Language, RelupSource, ZooRelease};
use crate::ctl::{Ctl, RolloutJson};
use crate::hosts::rig::host::ContainerHost;
use crate::verdicts::{Source, is_recording};
use crate::{http, wait};
use anyhow::{Context as _, bail, ensure};
use serde::Deserialize;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;
use tokio::sync::Mutex;

/// A start on a busy machine.
const PATIENCE: Duration = Duration::from_secs(90);

/// Shared by all tests of a run.
pub(super) struct ZooSetup<'a> {
    pub(super) builder: &'a ReleaseBuilder,
    pub(super) health_server: HealthServer,
    /// Changes when the host boots.
    pub(super) ctl: Ctl,
    pub(super) directory: PathBuf,
    /// A node accepts only a few uploads at the same time.
    pub(super) pushing: Mutex<()>,
}

#[derive(Clone, Copy)]
pub(super) struct ReleaseTest<'a> {
    pub(super) release: &'a ZooRelease,
    pub(super) setup: &'a ZooSetup<'a>,
    pub(super) host: &'a ContainerHost,
    pub(super) port: u16,
}

#[derive(Debug, Default)]
pub(super) struct ReleaseResult {
    pub(super) clients: ClientResults,
    pub(super) ended_by_commands: u64,
    pub(super) differences: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
struct AppAnswer {
    version: String,
    boot: String,
}

#[derive(Debug, Deserialize)]
struct Quarantine {
    name: String,
    digest: String,
}

impl ReleaseTest<'_> {
    fn name(&self) -> &str {
        &self.release.name
    }

    fn app(&self) -> SocketAddr {
        SocketAddr::from((self.host.public_address(), self.port))
    }

    fn archive(&self, version: &str) -> PathBuf {
        self.setup.builder.archive(self.release, version)
    }

    /// Everything but the boot of the host, which the releases share. An error includes the last output of
    /// the app.
    pub(super) async fn play(&self) -> anyhow::Result<ReleaseResult> {
        match self.go_through_all().await {
            Ok(seen) => Ok(seen),
            Err(error) => {
                let unit = format!("relupd-app@{}", self.name());
                let journal =
                    ["journalctl", "--unit", &unit, "--lines", "12", "--output", "cat", "--no-pager"];
                let output = self.host.run(&journal).await.unwrap_or_default();
                Err(error.context(output))
            }
        }
    }

    async fn go_through_all(&self) -> anyhow::Result<ReleaseResult> {
        if self.release.way == ExpectedMethod::Refused {
            self.expect_push_refused().await?;
            return Ok(ReleaseResult::default());
        }
        self.install().await.context("the first installation")?;
        let mut seen = ReleaseResult::default();
        let is_hot = self.release.way == ExpectedMethod::Hot;
        let log = self.setup.directory.join(format!("{}.log", self.name()));
        let clients = is_hot.then(|| AppClients::start(self.name(), self.app(), &log)).transpose()?;
        let before = self.app_answer().await?;
        self.run_read_only_commands().await.context("the read-only commands")?;
        seen.ended_by_commands = u64::from(self.app_answer().await? != before);
        self.revert_by_health().await.context("the automatic rollback")?;
        self.roll(self.release.newer(), is_hot).await.context("the upgrade")?;
        self.roll(self.release.older(), is_hot).await.context("the planned downgrade")?;
        if let Some(clients) = clients {
            seen.clients = clients.stop().await?;
        }
        self.apply("restart").await?;
        self.roll(self.release.newer(), false).await.context("the upgrade by restart")?;
        self.roll(self.release.older(), false).await.context("the downgrade by restart")?;
        self.restart_after_crash().await.context("after a crash")?;
        seen.differences = self.compare_with_own_script().await.context("the start with its own script")?;
        Ok(seen)
    }

    async fn expect_push_refused(&self) -> anyhow::Result<()> {
        let archive = self.archive(self.release.older());
        let output = self.setup.ctl.expect_refusal(&["release", "push", &archive.to_string_lossy()]).await?;
        self.expect_output(&output)?;
        let known = self.setup.ctl.run(&["release", "list"]).await?.stdout;
        ensure!(!known.contains(self.name()), "the cluster lists a refused release: {known}");
        Ok(())
    }

    fn expect_output(&self, output: &str) -> anyhow::Result<()> {
        // Tables wrap lines.
        let plain = output.split_whitespace().collect::<Vec<_>>().join(" ");
        match self.release.says.iter().find(|wanted| !plain.contains(wanted.as_str())) {
            None => Ok(()),
            Some(missing) => bail!("{missing:?} is missing in: {output}"),
        }
    }

    async fn install(&self) -> anyhow::Result<()> {
        let [older, newer] = &self.release.versions;
        let one_at_a_time = self.setup.pushing.lock().await;
        for version in [older, newer] {
            self.setup.ctl.run(&["release", "push", &self.archive(version).to_string_lossy()]).await?;
        }
        drop(one_at_a_time);
        if let Some(command) = &self.release.host {
            self.host.run(&["sh", "-c", command]).await?;
        }
        let variables = self.release.environment.iter().map(|(name, value)| format!("{name}={value}\n"));
        let variables: String = variables.collect();
        let common = format!("LISTEN_IP=0.0.0.0\nPORT={}\nLC_ALL=C.UTF-8\n", self.port);
        self.host.run(&["relupctl", "app", "setup", self.name()]).await?;
        self.host.write(&format!("/etc/relupd/apps/{}.env", self.name()), &format!("{common}{variables}"))?;
        self.apply("auto").await?;
        self.roll(older, false).await?;
        self.make_relup().await
    }

    /// The cluster generates the relup on a node that runs the app, as the app's user.
    async fn make_relup(&self) -> anyhow::Result<()> {
        let by_cluster = match self.release.relup {
            RelupSource::Usual => self.release.language == Language::Elixir,
            RelupSource::Cluster => true,
            RelupSource::None => false,
        };
        if !by_cluster {
            return Ok(());
        }
        let [older, newer] = &self.release.versions;
        let make = ["release", "relup", "--name", self.name(), "--from", older, "--to", newer];
        let project = self.setup.builder.project(self.release);
        let made = self.setup.ctl.command(&make).current_dir(project).output().await?;
        ensure!(made.status.success(), "no relup was generated: {made:?}");
        Ok(())
    }

    async fn apply(&self, method: &str) -> anyhow::Result<()> {
        let (name, port, health_server) = (self.name(), self.port, self.setup.health_server.url(self.name()));
        let spec = &self.release.spec;
        let text = format!(
            r#"name = "{name}"
root = "/opt/{name}"
user = "{name}"
distribution.mode = "release"

[nodes]
labels = {{ role = "web" }}

[service]
kind = "systemd"
stop_grace = "5s"

[health]
interval = "300ms"
start_grace = "30s"

[[health.check]]
name = "answers"
http = "http://{{{{node.address}}}}:{port}/"
timeout = "5s"

[[health.check]]
name = "server"
http = "{health_server}"
timeout = "5s"

[upgrade]
method = "{method}"
bake = "1s"
{spec}
"#
        );
        let path = self.setup.directory.join(format!("{name}.toml"));
        std::fs::write(&path, text)?;
        self.setup.ctl.run(&["app", "apply", &path.to_string_lossy()]).await.map(drop)
    }

    async fn app_answer(&self) -> anyhow::Result<AppAnswer> {
        let answer = http::get_within(self.app(), "/", PATIENCE).await?;
        serde_json::from_str(&answer.body).with_context(|| format!("unexpected answer: {answer:?}"))
    }

    async fn record(&self) -> anyhow::Result<()> {
        let (release, store) = (self.release, self.host.path("/var/lib/relupd/store")?);
        let source =
            Source::find(&self.setup.ctl, store, self.name(), [release.older(), release.newer()]).await?;
        let of_app = format!("F_APP={}", self.name());
        let logged = ["journalctl", "--all", "--output=cat", "--output-fields=F_INSPECTION", &of_app];
        let seen = self.host.run(&logged).await?.lines().next_back().map(serde_json::from_str).transpose()?;
        Source { has_packages: !release.debian.is_empty(), ..source }.record(
            "zoo",
            self.name(),
            release.definition(),
            [seen, None],
        )
    }

    /// Runs everything that must not change the app: a plan, queries, and the release's own commands.
    async fn run_read_only_commands(&self) -> anyhow::Result<()> {
        let newer = self.release.newer();
        // Releases share the host, so a busy node is asked again.
        let output = wait::until("the node answers in time", PATIENCE, async || {
            let output = self.setup.ctl.run(&["plan", self.name(), newer]).await?.stdout;
            Ok((!output.contains("not checked:")).then_some(output))
        })
        .await?;
        if is_recording() {
            self.record().await?;
        }
        self.expect_output(&output)?;
        ensure!(!output.contains(": unknown"), "the plan has unknown checks: {output}");
        self.setup.ctl.run(&["app", "show", self.name()]).await?;
        self.setup.ctl.run(&["release", "diff", self.release.older(), newer, "--name", self.name()]).await?;
        let script = format!("/opt/{0}/bin/{0}", self.name());
        let asked = self.release.script_commands().into_iter().map(|command| format!("{script} {command}"));
        for command in
            asked.chain(self.release.tools.iter().map(|command| command.replace("@SCRIPT@", &script)))
        {
            self.host.run(&["sh", "-c", &command]).await?;
        }
        Ok(())
    }

    async fn revert_by_health(&self) -> anyhow::Result<()> {
        let before = self.app_answer().await?;
        let plan = self.setup.ctl.plan(self.name(), self.release.newer()).await?;
        let id = self.setup.ctl.start(&plan).await?;
        let touched = |rollout: &RolloutJson| {
            rollout.summary.is_over() || rollout.nodes.iter().any(|node| node.touched)
        };
        self.setup.ctl.wait_for_rollout(&id, "the node has started", touched).await?;
        self.setup.health_server.set_unhealthy(self.name(), true);
        let judged =
            |rollout: &RolloutJson| !["preparing", "rolling"].contains(&rollout.summary.phase.as_str());
        let judged = self.setup.ctl.wait_for_rollout(&id, "the rollout has halted", judged).await;
        // The old version must be healthy again, or the rollback would not end with the relup.
        self.setup.health_server.set_unhealthy(self.name(), false);
        judged?;
        let ended = self.setup.ctl.watch_to_end(&id).await?;
        ensure!(ended.summary.phase == "reverted", "{}: {}", ended.summary.phase, ended.summary.reason);
        for release in self.setup.ctl.json::<Vec<Quarantine>>(&["quarantine", "list"]).await? {
            if release.name == self.name() {
                self.setup.ctl.run(&["quarantine", "lift", &release.digest]).await?;
            }
        }
        let after = self.app_answer().await?;
        ensure!(after.version == self.release.older(), "{after:?} serves");
        if self.release.way == ExpectedMethod::Hot {
            ensure!(after == before, "the VM was restarted: {after:?}, before {before:?}");
        }
        self.wait_until_healthy().await
    }

    /// The next rollout needs a healthy app.
    async fn wait_until_healthy(&self) -> anyhow::Result<()> {
        wait::until(&format!("{} is healthy", self.name()), PATIENCE, async || {
            let status = self.setup.ctl.status().await?;
            let instance = status.instance(self.host.name(), self.name())?;
            Ok((instance.health == "healthy").then_some(()))
        })
        .await
    }

    async fn roll(&self, version: &str, is_hot: bool) -> anyhow::Result<()> {
        let ended = self.setup.ctl.roll(self.name(), version).await?;
        ensure!(ended.summary.phase == "completed", "{}: {}", ended.summary.phase, ended.summary.reason);
        let went_hot = ended.nodes.iter().all(|node| node.measured.is_some());
        let checks = || {
            let told = ended.nodes.iter().flat_map(|node| &node.checks);
            let bad = told.filter(|check| check.result != "passed");
            bad.map(|check| format!("{}: {} {}", check.name, check.result, check.reason)).collect::<Vec<_>>()
        };
        ensure!(
            went_hot == is_hot,
            "it went {}: {:?}",
            if went_hot { "hot" } else { "by restart" },
            checks()
        );
        let app_answer = self.app_answer().await?;
        ensure!(app_answer.version == version, "{app_answer:?} serves");
        Ok(())
    }

    async fn restart_after_crash(&self) -> anyhow::Result<()> {
        let before = self.app_answer().await?;
        let unit = format!("relupd-app@{}", self.name());
        self.host.run(&["systemctl", "kill", "--kill-who=main", "--signal=KILL", &unit]).await?;
        self.wait_until_restarted(&before.boot).await
    }

    /// Waits until another VM serves the permanent version.
    async fn wait_until_restarted(&self, before: &str) -> anyhow::Result<()> {
        wait::until(&format!("{} is restarted", self.name()), PATIENCE, async || {
            let now = self.app_answer().await?;
            ensure!(now.version == self.release.older(), "{now:?} serves");
            Ok((now.boot != before).then_some(()))
        })
        .await?;
        self.wait_until_healthy().await
    }

    pub(super) async fn check_after_boot(&self) -> anyhow::Result<()> {
        self.wait_until_restarted("").await.context("after a boot of the host")
    }

    /// The unit of a stopped app still starts at boot, and exits at once. Sixty of those would time out the last boots.
    pub(super) async fn stop(&self) -> anyhow::Result<()> {
        self.setup.ctl.run(&["app", "stop", self.name(), "--allow-downtime"]).await?;
        let unit = format!("relupd-app@{}", self.name());
        self.host.run(&["systemctl", "disable", "--no-reload", &unit]).await.map(drop)
    }

    async fn compare_with_own_script(&self) -> anyhow::Result<Vec<String>> {
        let Some(command) = self.release.start_command() else { return Ok(Vec::new()) };
        let (name, older) = (self.name(), self.release.older());
        let tree = format!("/opt/{name}/versions/{older}");
        let ours = own_start::observe_vm(self.host, &format!("relupd-app@{name}"), &tree).await?;
        own_start::expect_vm(&ours)?;
        let there = format!("/opt/{name}.tar.gz");
        self.host.copy(&self.archive(older), &there)?;
        self.setup.ctl.run(&["app", "stop", name, "--allow-downtime"]).await?;
        let unit = format!("relupd-app@{name}");
        wait::until(&format!("{name} is down"), PATIENCE, async || {
            Ok((self.host.unit(&unit, "ActiveState").await? == "inactive").then_some(()))
        })
        .await?;
        let own = own_start::start_with_own_script(self.host, (name, self.app()), &there, command).await;
        self.setup.ctl.run(&["app", "start", name]).await?;
        self.wait_until_restarted("").await?;
        Ok(own_start::differences(&own?, &ours))
    }
}
