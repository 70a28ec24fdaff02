//! The scene's app, as its developer and the witness see it.

use super::runs::{Runs, TICK};
use super::witness::Witness;
use crate::checkout::{Checkout, GREETING, SPEC};
use crate::hosts::rig::ContainerHosts;
use crate::hosts::rig::developer::{COMMAND_PATIENCE, HELLO};
use crate::report::Show;
use crate::wait;
use anyhow::{Context as _, ensure};
use std::path::PathBuf;
use std::time::Duration;

pub(super) const WORKER: &str = "worker";

/// A lease has to expire first.
const MOVE_PATIENCE: Duration = Duration::from_secs(180);

pub(super) struct Worker {
    pub(super) witness: Witness,
    pub(super) runs: Runs,
    pub(super) show: Show,
    checkout: Checkout,
    relupctl: PathBuf,
    /// Index of the host that relupctl connects to.
    pub(super) at: usize,
}

impl Worker {
    pub(super) async fn check_out(hosts: &ContainerHosts, show: Show) -> anyhow::Result<Self> {
        let witness = Witness::start().await?;
        let relupctl = std::path::absolute(hosts.relupctl())?;
        let checkout = Checkout::of_hello(&hosts.directory().join("developer"), &relupctl).await?;
        checkout.write("lib/application.ex", include_str!("worker.ex"))?;
        let (address, port) = (witness.address.ip(), witness.address.port());
        let spec = format!(
            r#"name = "{HELLO}"
instances = 1
environment = {{ WITNESS = "{address}", WITNESS_PORT = "{port}", NODE = "{{{{node.name}}}}" }}
upgrade = {{ stateful = "hot", bake = "1s" }}

[[schedule]]
name = "{TICK}"
cron = "* * * * *"
run = ["eval", 'Hello.Work.report("{TICK}", 20)']
timeout = "30s"

[[schedule]]
name = "slow"
cron = "0 0 29 2 *"
time_zone = "UTC"
run = ["eval", 'Hello.Work.report("slow", 900)']
"#
        );
        checkout.write(SPEC, &spec)?;
        checkout.commit("Report to a witness").await?;
        Ok(Self { witness, runs: Runs::default(), show, checkout, relupctl, at: 0 })
    }

    /// Commits a change that can be deployed hot.
    pub(super) async fn commit(&self) -> anyhow::Result<()> {
        self.checkout.edit(GREETING, "visitor", "dear visitor")?;
        self.checkout.commit("Be more polite").await.map(drop)
    }

    /// Runs relupctl in the checkout. Returns the output of a command that must exit with `code`.
    pub(super) async fn expect(
        &self,
        hosts: &ContainerHosts,
        code: i32,
        arguments: &str,
    ) -> anyhow::Result<String> {
        self.show.prompt("developer", &[arguments]);
        let mut command = self.checkout.program(&self.relupctl);
        command.args(arguments.split(' ')).env("RELUPCTL_SOCKET", hosts.ctl(self.at)?.socket());
        let ended = tokio::time::timeout(COMMAND_PATIENCE, command.output()).await;
        let output = ended.with_context(|| format!("relupctl {arguments} takes too long"))??;
        let text = String::from_utf8_lossy_owned([output.stdout, output.stderr].concat());
        self.show.block(&text);
        ensure!(output.status.code() == Some(code), "relupctl {arguments} exits with {}", output.status);
        Ok(text)
    }

    /// How often the worker has started.
    pub(super) fn starts(&self) -> u64 {
        self.witness.lives(WORKER).len() as u64
    }

    /// Waits until the worker is at work and healthy, on any host but `left`. Returns the index of its host.
    pub(super) async fn wait_until_healthy(
        &mut self,
        hosts: &ContainerHosts,
        left: Option<usize>,
    ) -> anyhow::Result<usize> {
        let ctl = hosts.ctl(self.at)?;
        let index = wait::steadily("the worker is healthy", MOVE_PATIENCE, async || {
            let host = self.witness.host_of(WORKER).context("the witness hears nothing")?;
            let index = hosts.index_of(&host)?;
            ensure!(Some(index) != left, "it is still on {host}");
            let status = ctl.status().await?;
            let instance = status.instance(&host, HELLO)?;
            Ok((instance.health == "healthy" && instance.settled == instance.running).then_some(index))
        });
        let index = index.await?;
        self.runs.collect(&ctl).await?;
        Ok(index)
    }

    /// Returns the index of the worker's host, and connects relupctl to another one.
    pub(super) async fn leave_host(&mut self, hosts: &ContainerHosts) -> anyhow::Result<usize> {
        hosts.wait_until_settled().await?;
        let index = self.wait_until_healthy(hosts, None).await?;
        self.at = (index + 1) % hosts.all().len();
        Ok(index)
    }
}
