//! One node that runs the unchanged project of a language, ready for one change after another.

use super::change::{Change, Step};
use super::probes::Reference;
use super::project::{Project, Toolchain};
use crate::artifacts::Binaries;
use crate::cluster::{APP, LocalCluster};
use crate::ctl::{Ctl, RolloutJson};
use crate::files::copy;
use crate::{http, verdicts, wait};
use anyhow::{Context as _, ensure};
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

pub const BASE: &str = "1.0.0";

const PROXY_PATIENCE: Duration = Duration::from_secs(60);

pub struct Stage {
    pub ctl: Ctl,
    pub app: SocketAddr,
    pub(super) base: Reference,
    pub(super) project: Project,
    pub(super) toolchain: Toolchain,
    directory: PathBuf,
    /// The versions that were pushed for the last change.
    pushed: Vec<String>,
    builds: u32,
    /// The last VM that was loaded.
    used_vm: String,
    /// The ports of the app behind the proxy, which then has the address `app`.
    slots: Option<[u16; 2]>,
    pub(super) cluster: LocalCluster,
}

impl Stage {
    pub async fn set_up(
        directory: &Path,
        binaries: Binaries,
        toolchain: &Toolchain,
        language: &str,
    ) -> anyhow::Result<Self> {
        let mut cluster = LocalCluster::prepare(directory, binaries, 1)?;
        cluster.set_environment("RELUPD_LOG", verdicts::LOG_LEVEL);
        cluster.enable_proxies()?;
        cluster.form().await?;
        let directory = cluster.directory().to_owned();
        let mut project = Project::copied(toolchain, language, directory.join("project")).await?;
        project.build(BASE, None).await?;
        copy(&project.directory, &directory.join("unchanged")).await?;
        let stage = Self {
            ctl: cluster.ctl(0),
            app: cluster.apps().remove(0).1,
            base: project.reference().await?,
            project,
            toolchain: toolchain.clone(),
            directory,
            pushed: Vec::new(),
            builds: 0,
            used_vm: String::new(),
            slots: None,
            cluster,
        };
        stage.apply_spec("", "").await?;
        stage.ctl.run(&["release", "push", &stage.project.release().to_string_lossy()]).await?;
        completed(&stage.ctl.roll(APP, BASE).await?)?;
        Ok(stage)
    }

    /// Leaves a new, loaded VM that runs the unchanged project, with the change's spec.
    pub async fn prepare(&mut self, change: &Change) -> anyhow::Result<()> {
        self.apply_spec("", &change.upgrade).await?;
        if self.ctl.status().await?.instance("n1", APP)?.settled != BASE {
            completed(&self.ctl.roll(APP, BASE).await?)?;
        }
        if self.vm().await? == self.used_vm {
            completed(&self.ctl.roll_by(&["app", "restart", APP]).await?)?;
        }
        self.undo_edits(change).await?;
        self.load().await
    }

    /// Leaves the unchanged project, ready for this change.
    pub(super) async fn undo_edits(&mut self, change: &Change) -> anyhow::Result<()> {
        for version in self.pushed.drain(..) {
            // One of them may still be the target of a rollback.
            self.ctl.try_run(&["release", "rm", "--drop-plans", &version]).await?;
        }
        let directory = self.directory.join(if change.elsewhere { "elsewhere" } else { "project" });
        if change.elsewhere {
            self.project = Project::copied(&self.toolchain, change.language, directory).await?;
        } else {
            copy(&self.directory.join("unchanged"), &directory).await?;
            self.project.directory = directory;
        }
        Ok(())
    }

    pub async fn move_behind_proxy(&mut self) -> anyhow::Result<()> {
        self.slots = Some([self.cluster.another_app_port()?, self.cluster.another_app_port()?]);
        self.apply_spec("", "").await?;
        completed(&self.ctl.carry_out(&self.ctl.plan_settings(APP).await?).await?)?;
        wait::until("the proxy serves the app", PROXY_PATIENCE, async || self.vm().await.map(|_| Some(())))
            .await
    }

    pub(super) async fn load(&mut self) -> anyhow::Result<()> {
        self.used_vm = self.vm().await?;
        ensure!(http::get(self.app, "/load").await?.status == 200, "/load failed");
        Ok(())
    }

    /// Builds and pushes the next release, and derives its relup. Returns its version.
    pub async fn push(&mut self, change: &Change, step: &Step, from: &str) -> anyhow::Result<String> {
        let version = self.build(step).await?;
        self.derive(change, from, &version).await?;
        Ok(version)
    }

    pub(super) async fn build(&mut self, step: &Step) -> anyhow::Result<String> {
        self.builds += 1;
        let version = format!("1.0.{}", self.builds);
        self.project.build(&version, Some(step)).await?;
        Ok(version)
    }

    /// Pushes the last build, and derives its relup. Returns the verdict.
    pub(super) async fn derive(
        &mut self,
        change: &Change,
        from: &str,
        version: &str,
    ) -> anyhow::Result<String> {
        let mut release = self.project.release();
        if change.without_build {
            release = self.directory.join("alone");
            copy(&self.project.release(), &release).await?;
        }
        self.ctl.run(&["release", "push", &release.to_string_lossy()]).await?;
        self.pushed.push(version.to_owned());
        let derived =
            self.ctl.run(&["release", "relup", "--derive", "--from", from, "--to", version]).await?;
        derived.stdout.lines().next().map(str::to_owned).context("the derived relup has no verdict")
    }

    /// Identifies this boot of the app's VM. It starts with the process id.
    pub async fn vm(&self) -> anyhow::Result<String> {
        Ok(http::get(self.app, "/vm").await?.body)
    }

    /// The arguments are further lines for `[environment]` and `[upgrade]`.
    pub async fn apply_spec(&self, environment: &str, upgrade: &str) -> anyhow::Result<()> {
        let directory = self.directory.display();
        let port = if self.slots.is_some() { "{{app.port}}".to_owned() } else { self.app.port().to_string() };
        let proxy = self.slots.map(|ports| format!("proxy.ports = {ports:?}")).unwrap_or_default();
        let libraries =
            self.toolchain.libraries().map(|path| format!("LD_LIBRARY_PATH = \"{}\"", path.display()));
        let bake = if upgrade.contains("bake") { "" } else { "bake = \"200ms\"" };
        // A change that keeps state is meant to show what that does.
        let stateful = if upgrade.contains("stateful") { "" } else { "\nstateful = \"hot\"" };
        let bake = format!("{bake}{stateful}");
        let spec = format!(
            r#"name = "{APP}"
root = "{directory}/n1/opt/{APP}"
distribution.mode = "off"
{proxy}

[environment]
LANG = "C.UTF-8"
PORT = "{port}"
{environment}
{}

[health]
interval = "100ms"
healthy_after = 1
check = [{{ name = "ready", http = "http://127.0.0.1:{port}/health", timeout = "20s" }}]

[upgrade]
{bake}
{upgrade}
"#,
            libraries.unwrap_or_default()
        );
        let path = self.directory.join("app.toml");
        fs::write(&path, spec)?;
        self.ctl.run(&["app", "apply", &path.to_string_lossy()]).await.map(drop)
    }
}

pub(super) fn completed(rollout: &RolloutJson) -> anyhow::Result<()> {
    ensure!(rollout.summary.phase == "completed", "{}: {}", rollout.summary.phase, rollout.summary.reason);
    Ok(())
}
