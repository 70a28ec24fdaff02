//! A developer who deploys numbered releases of `hello` from a checkout, and follows relupctl's hints.

mod hints;

use super::container_hosts::ContainerHosts;
use super::host::ContainerHost;
use crate::checkout::{Checkout, GREETING, SPEC};
use crate::ctl::SummaryJson;
use crate::load::LoadClient;
use crate::report::Show;
use crate::{http, wait};
use anyhow::{Context as _, ensure};
use hints::Advice;
use serde_json::Value;
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

pub(crate) const HELLO: &str = "hello";

pub(crate) const SERVER: &str = "lib/server.ex";

pub(crate) const DEPLOY: &str = "deploy --yes";

const PORT: u16 = 7000;

const PASSWORD: &str = "only-in-the-cluster";

/// A build and a rollout with a saturated host, but less than the default `progress_deadline`.
pub(crate) const COMMAND_PATIENCE: Duration = Duration::from_secs(280);

/// A boot, an election and a catch-up, on a busy machine.
pub(crate) const PATIENCE: Duration = Duration::from_secs(120);

/// A saturated host answers late, which is not a failure.
const REQUEST_PATIENCE: Duration = Duration::from_secs(15);

/// Hints that need more commands than this lead in circles.
const MAX_COMMANDS: u64 = 5;

/// See `exit_if_broken` in `server.ex`.
pub(crate) const BROKEN_FILE: &str = "/var/lib/relupd-app/hello/broken";

/// It sets no key for unhealthy or unreachable nodes, and keeps the default deadlines.
pub(crate) fn spec() -> String {
    format!(
        r#"name = "{HELLO}"
distribution.mode = "off"
environment = {{ PORT = "{PORT}", PASSWORD = "{{{{secret.PASSWORD}}}}" }}
upgrade.stateful = "hot"
upgrade.bake = "1s"

[health]
interval = "300ms"
check = [{{ http = "http://{{{{node.address}}}}:{PORT}/health", timeout = "15s" }}]
"#
    )
}

fn greeting(release: u32) -> String {
    format!("defmodule Hello.Greeting do\n  def release, do: \"{release}\"\nend\n")
}

#[derive(Debug)]
pub(crate) struct Developer {
    pub(crate) checkout: Checkout,
    /// An absolute path, because commands run in the checkout.
    pub(crate) relupctl: PathBuf,
    /// Index of the host that relupctl connects to.
    pub(crate) at: usize,
    /// The number that the last commit answers with.
    committed: u32,
    /// The number that the hosts should answer with.
    pub(crate) deployed: u32,
    pub(crate) show: Show,
}

impl Developer {
    /// Prepares the hosts of a cluster for the app, sets its secret, and deploys its first release. `keys` are added to
    /// its spec.
    pub(crate) async fn install(
        hosts: &ContainerHosts,
        relupctl: &Path,
        keys: &str,
        show: Show,
    ) -> anyhow::Result<Self> {
        let relupctl = std::path::absolute(relupctl)?;
        let checkout = Checkout::of_hello(&hosts.directory().join("developer"), &relupctl).await?;
        checkout.write(SERVER, include_str!("server.ex"))?;
        checkout.write(GREETING, &greeting(1))?;
        checkout.write(SPEC, &spec())?;
        if !keys.is_empty() {
            checkout.set_keys(keys)?;
        }
        checkout.commit("Answer the load client").await?;
        for host in hosts.all() {
            set_up(host).await?;
        }
        hosts.ctl(0)?.run_with_input(&["app", "secret", "set", HELLO, "PASSWORD"], PASSWORD).await?;
        let mut developer = Self { checkout, relupctl, at: 0, committed: 1, deployed: 0, show };
        developer.deploy(hosts).await?;
        Ok(developer)
    }

    /// Commits the next release, with any other edits. By itself it can be deployed hot.
    pub(crate) async fn commit(&mut self) -> anyhow::Result<()> {
        self.checkout.edit(GREETING, &greeting(self.committed), &greeting(self.committed + 1))?;
        self.committed += 1;
        self.checkout.commit(&format!("Release {}", self.committed)).await.map(drop)
    }

    /// Deploys the last commit without any incident.
    pub(crate) async fn deploy(&mut self, hosts: &ContainerHosts) -> anyhow::Result<()> {
        self.expect(hosts, 0, DEPLOY).await?;
        self.deployed = self.committed;
        self.wait_until_recovered(hosts).await
    }

    /// Returns the exit code, and stdout followed by stderr.
    async fn run(&self, hosts: &ContainerHosts, arguments: &str) -> anyhow::Result<(i32, String)> {
        self.show.prompt("developer", &[arguments]);
        let mut command = self.checkout.program(&self.relupctl);
        command.args(arguments.split(' ')).env("RELUPCTL_SOCKET", hosts.ctl(self.at)?.socket());
        let ended = tokio::time::timeout(COMMAND_PATIENCE, command.output()).await;
        let output = ended.with_context(|| format!("relupctl {arguments} takes too long"))??;
        let code = output.status.code().context("relupctl was killed")?;
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        self.show.block(&text);
        Ok((code, text))
    }

    /// Returns the output of a command that must exit with `code`.
    pub(crate) async fn expect(
        &self,
        hosts: &ContainerHosts,
        code: i32,
        arguments: &str,
    ) -> anyhow::Result<String> {
        let (found, text) = self.run(hosts, arguments).await?;
        ensure!(found == code, "relupctl {arguments} exits with {found}:\n{text}");
        Ok(text)
    }

    /// Deploys the last commit, and follows the hint of each deploy that stops. `stopped` is the output of one that
    /// has stopped already. Returns the number of commands, including that one, and the output of the last.
    pub(crate) async fn deploy_by_hints(
        &mut self,
        hosts: &ContainerHosts,
        mut stopped: Option<String>,
    ) -> anyhow::Result<(u64, String)> {
        let nodes: Vec<&str> = hosts.all().iter().map(ContainerHost::name).collect();
        let (mut command, mut commands) = (DEPLOY.to_owned(), u64::from(stopped.is_some()));
        loop {
            if let Some(output) = &stopped {
                ensure!(commands < MAX_COMMANDS, "{commands} commands did not deploy it:\n{output}");
                let advice = hints::advice(output, &nodes);
                match advice.with_context(|| format!("no hint names a command or flag:\n{output}"))? {
                    Advice::Add(flags) => command = format!("{command} {flags}"),
                    Advice::Run(other) if other.starts_with("deploy") => command = other,
                    Advice::Run(other) => {
                        // The next deploy shows whether it has helped.
                        self.run(hosts, &other).await?;
                        commands += 1;
                    }
                }
            }
            let (code, output) = self.run(hosts, &command).await?;
            commands += 1;
            if code == 0 {
                self.deployed = self.committed;
                return Ok((commands, output));
            }
            stopped = Some(output);
        }
    }

    /// Asks the app itself, on each host that is on, for its release and its secret.
    pub(crate) async fn check_answers(&self, hosts: &ContainerHosts) -> anyhow::Result<()> {
        for (name, address) in apps(hosts) {
            let answer = http::get_within(address, "/info", REQUEST_PATIENCE).await;
            let info: Value = serde_json::from_str(&answer.with_context(|| format!("on {name}"))?.body)?;
            let release = self.deployed.to_string();
            ensure!(info["version"] == release, "{name} serves release {}, not {release}", info["version"]);
            ensure!(info["password"] == PASSWORD, "the app on {name} lacks its secret");
        }
        Ok(())
    }

    /// Waits until every host serves the deployed release, and relupd is ready for the next rollout.
    pub(crate) async fn wait_until_recovered(&self, hosts: &ContainerHosts) -> anyhow::Result<()> {
        wait::until(&format!("every host serves release {}", self.deployed), PATIENCE, async || {
            self.check_answers(hosts).await?;
            let ctl = hosts.ctl(self.at)?;
            let status = ctl.status().await?;
            for host in hosts.all() {
                let instance = status.instance(host.name(), HELLO)?;
                let is_ready = instance.health == "healthy" && instance.settled == instance.running;
                ensure!(is_ready, "relupd reports {instance:?} on {}", host.name());
            }
            let rollouts: Vec<SummaryJson> = ctl.json(&["rollout", "list", HELLO]).await?;
            Ok(rollouts.iter().all(SummaryJson::is_over).then_some(()))
        })
        .await
    }
}

pub(crate) async fn served_release(host: &ContainerHost) -> anyhow::Result<u32> {
    let answer = http::get_within((host.public_address(), PORT).into(), "/info", REQUEST_PATIENCE).await?;
    let info: Value = serde_json::from_str(&answer.body)?;
    Ok(info["version"].as_str().context("no version")?.parse()?)
}

/// The release that the host starts next exits at each start. A VM that already runs is not affected.
pub(crate) async fn break_next_start(host: &ContainerHost) -> anyhow::Result<()> {
    host.run(&["install", "--mode=666", "/dev/null", BROKEN_FILE]).await.map(drop)
}

/// Kills the app on these hosts, and waits until it has failed to start again twice on each.
pub(crate) async fn take_down(hosts: &[ContainerHost]) -> anyhow::Result<()> {
    for host in hosts {
        break_next_start(host).await?;
        host.run(&["systemctl", "kill", "--signal=KILL", &format!("relupd-app@{HELLO}")]).await?;
    }
    for host in hosts {
        let file = host.path(BROKEN_FILE)?;
        let has_failed = async || Ok((fs::read_to_string(&file)?.lines().count() >= 2).then_some(()));
        wait::until(&format!("the app fails to start on {}", host.name()), PATIENCE, has_failed).await?;
    }
    Ok(())
}

/// Does what needs root for the app.
pub(crate) async fn set_up(host: &ContainerHost) -> anyhow::Result<()> {
    host.run(&["relupctl", "app", "setup", HELLO]).await.map(drop)
}

fn apps(hosts: &ContainerHosts) -> Vec<(String, SocketAddr)> {
    let on = hosts.all().iter().filter(|host| host.is_on());
    on.map(|host| (host.name().to_owned(), SocketAddr::from((host.public_address(), PORT)))).collect()
}

/// Puts load on the hosts that are on.
pub(crate) fn start_load(hosts: &ContainerHosts) -> anyhow::Result<LoadClient> {
    LoadClient::start_within(&apps(hosts), &hosts.directory().join("hello.log"), REQUEST_PATIENCE)
}
