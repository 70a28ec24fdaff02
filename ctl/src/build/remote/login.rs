//! The ssh login to the machine that builds.

use super::snapshot::with_input;
use crate::build::step::Step;
use crate::error::Context as _;
use crate::ssh::{self, Host, Prompts};
use anyhow::anyhow;
use relupd_core::duration;
use std::process::{Output, Stdio};
use std::time::Duration;
use tokio::process::Command;

const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) struct Login<'a> {
    host: &'a Host,
    prompts: Prompts,
}

impl<'a> Login<'a> {
    /// Runs the first command, which shows whether ssh has to ask for anything.
    pub(super) async fn open(
        host: &'a Host,
        (remote, input): (&str, &str),
        step: &Step,
        timeout: Option<Duration>,
    ) -> anyhow::Result<(Self, Output)> {
        let (limit, mut login) = (timeout.unwrap_or(ANSWER_TIMEOUT), Self { host, prompts: Prompts::Never });
        let silent = |_| anyhow!("the build host {host} did not answer in {}", duration::format(limit));
        let mut ran = tokio::time::timeout(limit, login.output(remote, input)).await.map_err(silent)??;
        if !ran.status.success() && ssh::can_ask(&String::from_utf8_lossy(&ran.stderr)) {
            step.hide();
            login.prompts = Prompts::Allowed;
            ran = login.output(remote, input).await?;
        }
        Ok((login, ran))
    }

    pub(super) fn command(&self, remote: &str) -> Command {
        let mut command = self.host.command(self.prompts, &[]);
        command.arg(remote);
        command
    }

    pub(super) async fn output(&self, remote: &str, input: &str) -> anyhow::Result<Output> {
        let mut command = self.command(remote);
        command.stdin(with_input(|file| Ok(file.write_all(input.as_bytes())?))?);
        let ssh = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().with_context(ssh::missing)?;
        Ok(ssh.wait_with_output().await?)
    }
}
