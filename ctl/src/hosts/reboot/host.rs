//! A host that is to be rebooted, reached over ssh. It keeps the record of its own progress, so that the command can
//! continue from any machine.

use crate::connection::{Session, Target};
use crate::error::{Context as _, describe};
use crate::hosts::shell::Shell;
use crate::output::human;
use crate::ssh::Prompts;
use relupd_core::{Message, bail, message};
use relupd_proto::api::v1;
use serde_json::Value;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::sleep;

/// Exists from the start of `--all` until the host has been rebooted.
const QUEUED: &str = "/var/lib/relupd-reboot.queued";

/// Exists while this command has the node drained, and has the ID of the boot that is to end.
const DRAINED: &str = "/var/lib/relupd-reboot.drained";

const BOOT_ID: &str = "cat /proc/sys/kernel/random/boot_id";

/// ufw's `limit` blocks a client that connects six times in 30 seconds.
const LOGIN_INTERVAL: Duration = Duration::from_secs(10);

pub(crate) struct RebootHost {
    pub(crate) node: v1::Node,
    shell: Shell,
    old_boot: String,
    pub(crate) stays_drained: bool,
    /// Whether an earlier `--all` has left it unfinished.
    pub(crate) is_queued: bool,
}

/// Fails unless there is a login with root's rights for each of the nodes.
pub(crate) async fn log_in(nodes: Vec<v1::Node>, session: &Session) -> anyhow::Result<Vec<RebootHost>> {
    let hosts = match session.target() {
        Target::Remote(remote) => remote.ssh.clone(),
        Target::Socket(_) => Vec::new(),
    };
    let mut shells = BTreeMap::new();
    let mut failures = Vec::new();
    for host in hosts {
        if nodes.iter().all(|node| shells.contains_key(&node.id)) {
            break;
        }
        let mut shell = Shell::new(host, session.format);
        match identify(&mut shell).await {
            Ok(node) => drop(shells.insert(node, shell)),
            Err(error) => failures.push(describe(&error).context(shell.host.to_string())),
        }
    }
    let mut found = Vec::new();
    for node in nodes {
        let Some(shell) = shells.remove(&node.id) else {
            let refusal = format!("cannot log in to {}, so nothing was drained or rebooted", node.name);
            if failures.is_empty() {
                bail!("{refusal}"; hint: "run this on your own machine, with a context that has the host, or with --ssh HOST");
            }
            return Err(Message::join(failures, "; ").context(refusal).into());
        };
        found.push(RebootHost::read(node, shell).await?);
    }
    Ok(found)
}

/// The ID of the node that a host runs. Names and addresses may also exist in another cluster.
async fn identify(shell: &mut Shell) -> anyhow::Result<String> {
    let login = shell.log_in(Prompts::Never).await;
    shell.finish_login(login).await?;
    let status: Value = serde_json::from_str(&shell.relupctl(&["status", "--output", "json"], &[]).await?)?;
    Ok(status["cluster"]["this_node"].as_str().context("its daemon names no node")?.to_owned())
}

/// After a day, a record more likely belongs to an abandoned run than to this one.
async fn recent_record(shell: &Shell, path: &str) -> anyhow::Result<Option<String>> {
    let text = shell.run("[ ! -e \"$1\" ] || find \"$1\" -mtime -1 -exec cat {} +", &[path], &[]).await?;
    Ok(text.split_whitespace().next().map(str::to_owned))
}

impl RebootHost {
    async fn read(node: v1::Node, shell: Shell) -> anyhow::Result<Self> {
        let is_queued = recent_record(&shell, QUEUED).await?.is_some();
        // Whoever undrains the node by hand has ended that run.
        let drained_in = if node.drain.is_some() { recent_record(&shell, DRAINED).await? } else { None };
        let stays_drained = node.drain.is_some() && drained_in.is_none();
        let old_boot = match drained_in {
            Some(boot) => boot,
            None => shell.run(BOOT_ID, &[], &[]).await?.trim().to_owned(),
        };
        Ok(Self { node, shell, old_boot, stays_drained, is_queued })
    }

    pub(crate) async fn mark_queued(&mut self) -> anyhow::Result<()> {
        self.write_record(QUEUED).await
    }

    pub(crate) async fn mark_drained(&mut self) -> anyhow::Result<()> {
        self.write_record(DRAINED).await
    }

    async fn write_record(&mut self, path: &str) -> anyhow::Result<()> {
        let written =
            self.shell.run_or_ask("echo \"$2\" >\"$1\" && sync \"$1\"", &[path, &self.old_boot]).await;
        written.map(drop).with_context(|| format!("cannot write {path} on {}", self.node.name))
    }

    pub(crate) async fn mark_done(&mut self) -> anyhow::Result<()> {
        self.shell.run_or_ask(&format!("rm -f {QUEUED} {DRAINED}"), &[]).await.map(drop)
    }

    pub(crate) async fn has_rebooted(&mut self) -> anyhow::Result<bool> {
        Ok(self.shell.run_or_ask(BOOT_ID, &[]).await?.trim() != self.old_boot)
    }

    /// Returns when the host has booted again.
    pub(crate) async fn reboot(&mut self, limit: Duration) -> anyhow::Result<()> {
        // The delay lets ssh report the result before its connection ends.
        let script = "systemd-run --quiet --on-active=1 --timer-property=AccuracySec=100ms systemctl reboot";
        self.shell.run_or_ask(script, &[]).await.context("cannot reboot it")?;
        let booted = async {
            while !self.has_rebooted().await.unwrap_or(false) {
                sleep(LOGIN_INTERVAL).await;
            }
        };
        tokio::time::timeout(limit, booted).await.ok().context(message!(
            "it has not come back within {}", human::span(limit); hint: "look at its console, or raise --timeout"
        ))
    }
}
